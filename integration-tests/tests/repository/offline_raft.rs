//! Commits a record to the Raft logs of stopped nodes, in place of a release whose programs the tests do not have.

use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use consensus::{Context, Handle, MessageKind, Options, Transport, TransportError};
use futures::future::BoxFuture;
use runtime::{Clock, Files, Metrics, Tasks};
use types::{NodeId, RecordUpdate, RecordWrite, Request};

const DEADLINE: Duration = Duration::from_secs(60);

/// Delivers messages among the members in this process, once all have started. Node 1 is the first in the list.
struct InProcess(Weak<OnceLock<Vec<Handle>>>);

impl Transport for InProcess {
    fn send<'a>(
        &'a self,
        node: NodeId,
        address: &'a str,
        _: MessageKind,
        message: Bytes,
        _: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        let index = usize::try_from(node.0).unwrap() - 1;
        let member = self.0.upgrade().and_then(|members| members.get()?.get(index).cloned());
        Box::pin(async move {
            let Some(member) = member else {
                let reason = "not running".to_owned();
                return Err(TransportError::Unreachable { node, address: address.to_owned(), reason });
            };
            let response = Box::pin(member.serve(message)).await;
            response.map_err(|error| TransportError::Rejected { node, reason: error.to_string() })
        })
    }
}

/// Runs only the Raft members of the nodes in `dir`, which are `n1`, `n2` and so on, until each has applied `write`.
pub fn commit(dir: &Path, nodes: u64, write: RecordWrite) {
    let threads = tokio::runtime::Runtime::new().unwrap();
    let group = Arc::new(OnceLock::new());
    let mut started = Vec::new();
    for node in 1..=nodes {
        let data = dir.join(format!("n{node}/data"));
        let mut options = Options::new(NodeId(node), String::new(), data.join("raft"), data.join("raft.marker"));
        options.timing.request_deadline = DEADLINE;
        let transport = Arc::new(InProcess(Arc::downgrade(&group)));
        started.push(threads.block_on(Box::pin(start(options, transport))));
    }
    let members = group.get_or_init(|| started);

    // A read waits for the election, which a write that cannot be repeated might not survive.
    threads.block_on(Box::pin(members[0].read())).unwrap();
    let update = RecordUpdate { writes: vec![write], audit: None };
    let request = Request { key: None, author: None, operation: update.into() };
    let results = threads.block_on(Box::pin(members[0].propose(vec![request]))).unwrap();
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    // A linearizable read waits until the member has applied the write, and stopping then flushes it.
    for member in members {
        threads.block_on(Box::pin(member.read())).unwrap();
    }
    for member in members {
        threads.block_on(Box::pin(member.stop(DEADLINE))).unwrap();
    }
}

async fn start(options: Options, transport: Arc<dyn Transport>) -> Handle {
    let tasks = Tasks::new("test");
    let context = Context { tasks, clock: Clock::real(), files: Files::real(), metrics: Metrics::new(), transport };
    Box::pin(consensus::start(options, context)).await.unwrap()
}
