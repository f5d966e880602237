//! Commits a record to the Raft log of a stopped cluster of one node, in place of a release whose programs the tests do not have.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::{Context, Handle, MessageKind, Options, Transport, TransportError};
use futures::future::BoxFuture;
use runtime::{Clock, Files, Metrics, Tasks};
use types::{NodeId, RecordUpdate, RecordWrite, Request};

const DEADLINE: Duration = Duration::from_secs(60);

/// The transport of a member that has no peers.
struct Alone;

impl Transport for Alone {
    fn send<'a>(
        &'a self,
        node: NodeId,
        address: &'a str,
        _: MessageKind,
        _: Bytes,
        _: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        let reason = "not running".to_owned();
        Box::pin(async move { Err(TransportError::Unreachable { node, address: address.to_owned(), reason }) })
    }
}

/// Runs only the Raft member of the node in `dir`, until it has applied `write`.
pub fn commit(dir: &Path, write: RecordWrite) {
    let threads = tokio::runtime::Runtime::new().unwrap();
    let mut options = Options::new(NodeId(1), String::new(), dir.join("data/raft"), dir.join("data/raft.marker"));
    options.timing.request_deadline = DEADLINE;
    let member = threads.block_on(Box::pin(start(options, Arc::new(Alone))));

    // A read waits for the election, which a write that cannot be repeated might not survive.
    threads.block_on(Box::pin(member.read())).unwrap();
    let update = RecordUpdate { writes: vec![write], audit: None };
    let request = Request { key: None, author: None, operation: update.into() };
    let results = threads.block_on(Box::pin(member.propose(vec![request]))).unwrap();
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    // A linearizable read waits until the member has applied the write, and stopping then flushes it.
    threads.block_on(Box::pin(member.read())).unwrap();
    threads.block_on(Box::pin(member.stop(DEADLINE))).unwrap();
}

async fn start(options: Options, transport: Arc<dyn Transport>) -> Handle {
    let tasks = Tasks::new("test");
    let context = Context { tasks, clock: Clock::real(), files: Files::real(), metrics: Metrics::new(), transport };
    Box::pin(consensus::start(options, context)).await.unwrap()
}
