//! The helpers that work on real and on simulated daemons. `dev/sim/tests/node` includes this file too.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, ClientError, Options, Session, SmallFile};
use repo::names::BOOTSTRAP_NAME;
use repo::{Bootstrap, Secret, WriterKeys};
use runtime::{Clock, Files};
use types::{Change, Create, FileKind, Generation, Lin, Name, NewInode, Removal, RepositoryId, Site, SnapshotId};
use wire::{Endpoint, v1};

use super::{DEADLINE, Daemons};

impl Daemons {
    /// Starts unjoined daemons.
    pub fn start(nodes: usize) -> Self {
        Self::start_with(nodes, "")
    }

    /// Starts unjoined daemons with `more` appended to their configuration.
    pub fn start_with(nodes: usize, more: &str) -> Self {
        let mut daemons = Self::prepare(nodes, more);
        (0..nodes).for_each(|number| daemons.spawn(number));
        daemons
    }

    /// Returns a node's directory.
    pub fn home(&self, number: usize) -> PathBuf {
        self.node(number).dir().to_owned()
    }

    /// Returns the directory of a node's state store.
    pub fn state_store(&self, number: usize) -> PathBuf {
        let dir = self.home(number).join("disk/data/raft/state");
        let current = Files::real().read(&dir.join("CURRENT")).expect("a state store has a pointer");
        dir.join(String::from_utf8(current).expect("the pointer is a name").trim())
    }

    /// Connects to a node's admin socket, waiting until it is up.
    pub async fn client(&self, number: usize) -> Client {
        self.client_of([number]).await
    }

    /// Connects a client that fails over between the admin sockets of `nodes`.
    pub async fn client_of(&self, nodes: impl IntoIterator<Item = usize>) -> Client {
        let socket = |number| Endpoint::Unix(self.node(number).socket());
        self.connect(nodes.into_iter().map(socket).collect()).await
    }

    /// Connects a client that fails over between `endpoints`, waiting until one is up.
    pub async fn connect(&self, endpoints: Vec<Endpoint>) -> Client {
        let options = Options { retry_timeout: DEADLINE, ..Options::new(endpoints, self.tasks.clone()) };
        let connect = || async { Client::connect(options.clone()).await.map_err(|error| error.to_string()) };
        self.until("the client connects", connect).await
    }

    /// Retries `attempt` until it succeeds, or panics at the deadline.
    pub async fn until<T, F: Future<Output = Result<T, String>>>(&self, what: &str, attempt: impl Fn() -> F) -> T {
        let clock = Clock::real();
        let start = clock.now();
        loop {
            let result = attempt().await;
            let waited = clock.now() - start;
            // An attempt often queries all nodes, so attempts become rarer as the wait goes on.
            let pause = (waited / 8).clamp(Duration::from_millis(100), Duration::from_secs(1));
            match result {
                Ok(value) => return value,
                Err(_) if waited < DEADLINE => clock.sleep(pause).await,
                Err(last) => panic!("{what}: {last}"),
            }
        }
    }

    /// Forms a cluster of all nodes and waits until it is ready.
    pub async fn form(&self) -> v1::InitializeResponse {
        self.form_of(self.count()).await
    }

    /// Forms a cluster of the first `nodes` nodes and waits until it is ready.
    pub async fn form_of(&self, nodes: usize) -> v1::InitializeResponse {
        let bootstrap_expect = u32::try_from(nodes).expect("few nodes");
        let request = v1::InitializeRequest { bootstrap_expect, admin: "test".to_owned(), labels: None };
        let made = self.client(0).await.initialize(request).await.expect("bootstrap");
        assert_eq!(made.tokens.len(), nodes - 1);
        for (number, token) in (1..).zip(&made.tokens) {
            self.join(number, token).await;
        }
        self.ready(0).await;
        made
    }

    /// Joins a node to the cluster.
    pub async fn join(&self, number: usize, token: &str) {
        self.client(number).await.join(token.to_owned(), None).await.unwrap();
    }

    /// Waits until a node reports that the cluster is ready.
    pub async fn ready(&self, number: usize) -> v1::ClusterStatus {
        let client = self.client(number).await;
        let poll = || async {
            let status = client.status().await.map_err(|error| error.to_string())?;
            // Not `status.ready`, which also requires a write quorum of volumes.
            if !status.pools.is_empty() && status.leader.is_some() { Ok(status) } else { Err(format!("{status:?}")) }
        };
        self.until("the cluster is ready", poll).await
    }

    /// Returns the index of the leader.
    pub async fn leader(&self) -> usize {
        let poll = || async {
            for number in 0..self.count() {
                let status = self.ready(number).await;
                if status.leader == Some(status.answered_by) {
                    return Ok(number);
                }
            }
            Err("the leader changed meanwhile".to_owned())
        };
        self.until("a node is the leader", poll).await
    }

    /// Waits for a node to log a line that contains `wanted`, and returns it.
    pub async fn line(&self, number: usize, wanted: &str) -> String {
        let poll = || async {
            let log = self.log(number);
            log.lines().find(|line| line.contains(wanted)).map(str::to_owned).ok_or_else(String::new)
        };
        self.until(wanted, poll).await
    }
}

/// Returns the inode of an empty regular file.
pub fn new_file() -> NewInode {
    NewInode::new(FileKind::File, 0o644)
}

/// Writes a file in the root directory.
pub async fn put(session: &Session, name: &str, bytes: &[u8]) {
    let name = Name::new(name.to_owned()).expect("a name");
    let target = Create::new(Lin::ROOT, name, new_file());
    let mut writer = session.write_file(target);
    for (index, part) in bytes.chunks(1 << 20).enumerate() {
        writer.write((index as u64) << 20, part).await.expect("blocks are put");
    }
    writer.finish().await.expect("the file is published");
}

/// Removes a file from the root directory.
pub async fn remove(session: &Session, name: &str) -> Result<(), ClientError> {
    let name = Name::new(name.to_owned()).expect("a name");
    let change = Change::Remove { parent: Lin::ROOT, name, expect: Removal::NotDirectory };
    session.execute_one("remove a file", change).await.map(drop)
}

/// Reads a file in the root directory.
pub async fn get(client: &Client, name: &str) -> Result<Vec<u8>, String> {
    let name = Name::new(name.to_owned()).map_err(|error| error.to_string())?;
    let steps = client.lookup(Lin::ROOT, &[name], None).await.map_err(|error| error.to_string())?;
    get_lin(client, steps.last().ok_or("no such file")?.lin).await
}

/// Looks up a file in the root directory.
pub async fn find(client: &Client, name: &str) -> Lin {
    let steps = client.lookup(Lin::ROOT, &[Name::new(name.to_owned()).expect("a name")], None).await;
    steps.expect("the file exists").last().expect("a step for each name").lin
}

/// Reads a file by LIN.
pub async fn get_lin(client: &Client, lin: Lin) -> Result<Vec<u8>, String> {
    get_at(client, lin, None).await
}

/// Reads a file, at a snapshot or at the head.
pub async fn get_at(client: &Client, lin: Lin, snapshot: Option<SnapshotId>) -> Result<Vec<u8>, String> {
    let mut reader = client.read_file(lin, snapshot).await.map_err(|error| error.to_string())?;
    let mut bytes = Vec::new();
    while let Some(piece) = reader.next().await.map_err(|error| error.to_string())? {
        assert_eq!(piece.offset, bytes.len() as u64, "the file has no holes");
        bytes.extend_from_slice(&piece.bytes);
    }
    Ok(bytes)
}

/// Describes a small file in the root directory.
pub fn small(name: &str, bytes: &'static [u8]) -> SmallFile {
    let pieces = vec![client::Piece { offset: 0, bytes: Bytes::from_static(bytes) }];
    let name = Name::new(name.to_owned()).expect("a name");
    let inode = NewInode { size: bytes.len() as u64, ..new_file() };
    SmallFile { parent: Lin::ROOT, name, inode, pieces, replace: false }
}

/// Builds the request with which the CLI would add a site.
pub fn site_request(daemons: &Daemons, name: &str, number: u128) -> v1::AddSiteRequest {
    let repository = RepositoryId(uuid::Uuid::from_u128(number));
    let keys = WriterKeys { data_public: [1; 32], metadata: Secret::new([2; 32]), digest: Secret::new([3; 32]) };
    let dir = daemons.home(0).with_file_name(name);
    Files::real().create_dirs(&dir).expect("the site's directory");
    let url = format!("file://{}", dir.display());
    let mut site = Site::proposed(name.to_owned(), url, repository, Generation(1));
    (site.data_key_public, site.keys_fingerprint) = (keys.data_public, keys.fingerprint());
    v1::AddSiteRequest {
        site: Some(site.into()),
        objects: vec![v1::NewObject { name: BOOTSTRAP_NAME.to_owned(), bytes: Bootstrap::new(repository).encode() }],
        metadata_key: vec![2; 32].into(),
        digest_key: vec![3; 32].into(),
        ..Default::default()
    }
}
