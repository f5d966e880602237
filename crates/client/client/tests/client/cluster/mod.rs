//! A fake single-node cluster with four placement groups, which enforces the rules that these tests exercise.

mod blocks;
mod namespace;
mod state;

use std::sync::Arc;
use std::time::Duration;

use auth::LocalConnection;
use client::{Client, Options, Piece, Session, SmallFile};
use parking_lot::{Mutex, MutexGuard};
use runtime::{Clock, OnError, Tasks};
pub use testkit::noise as content;
use tonic::transport::Server;
use types::{Create, FileKind, Lin, Name, NewInode};
use wire::v1::{blocks_server, namespace_server};
use wire::{Endpoint, MESSAGE_LENGTH_MAX};

pub use state::{File, State};

pub struct Cluster {
    node: Node,
    dir: tempfile::TempDir,
    tasks: Tasks,
}

/// The fake node; clones share its state.
#[derive(Clone)]
pub struct Node {
    state: Arc<Mutex<State>>,
}

impl Node {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Cluster {
    pub fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (listener, _name) = runtime::net::listen_unix(&dir.path().join("socket"), 0o600).unwrap();
        let node = Node { state: Arc::default() };
        let tasks = Tasks::new("test");
        let mut methods = namespace_server::methods(node.clone());
        methods.extend(blocks_server::methods(node.clone()));
        let server = Server::builder().add_routes(wire::routes(methods, |_| MESSAGE_LENGTH_MAX));
        tasks.spawn("node", OnError::Log, async move {
            let served = server.serve_with_incoming(LocalConnection::incoming(listener)).await;
            served.map_err(|error| error.to_string())
        });
        Self { node, dir, tasks }
    }

    /// Returns the node's state, for inspection and fault injection.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.node.state()
    }

    pub async fn client(&self) -> Client {
        let endpoint = Endpoint::Unix(self.dir.path().join("socket"));
        let retry_timeout = Duration::from_secs(20);
        let options = Options { retry_timeout, ..Options::new(vec![endpoint], self.tasks.clone()) };
        Client::connect(options).await.unwrap()
    }

    /// Opens a session on a new client.
    pub async fn session(&self) -> Session {
        self.client().await.open_session("test").await.unwrap()
    }

    /// Waits until the node's state satisfies `condition`.
    pub async fn until(&self, what: &str, condition: impl Fn(&State) -> bool) {
        let clock = Clock::real();
        let reached = async {
            while !condition(&self.state()) {
                clock.sleep(Duration::from_millis(5)).await;
            }
        };
        let waited = clock.timeout(Duration::from_secs(20), reached).await;
        waited.unwrap_or_else(|_| panic!("timed out waiting for {what}"));
    }
}

/// Returns the arguments to create a file in the root directory.
pub fn target(name: &str) -> Create {
    let inode = NewInode::new(FileKind::File, 0o644);
    Create::new(Lin::ROOT, Name::new(name.to_owned()).unwrap(), inode)
}

/// Returns a small file in the root directory.
pub fn small(name: &str, bytes: Vec<u8>) -> SmallFile {
    let inode = NewInode { size: bytes.len() as u64, ..NewInode::new(FileKind::File, 0o644) };
    let pieces = vec![Piece { offset: 0, bytes: bytes.into() }];
    SmallFile { parent: Lin::ROOT, name: Name::new(name.to_owned()).unwrap(), inode, pieces, replace: false }
}

/// Reads a whole file, with holes as zeros.
pub async fn read(client: &Client, lin: Lin) -> Vec<u8> {
    let mut reader = client.read_file(lin, None).await.unwrap();
    let mut bytes = vec![0; usize::try_from(reader.size()).unwrap()];
    while let Some(piece) = reader.next().await.unwrap() {
        let begin = usize::try_from(piece.offset).unwrap();
        bytes.get_mut(begin..begin + piece.bytes.len()).unwrap().copy_from_slice(&piece.bytes);
    }
    bytes
}
