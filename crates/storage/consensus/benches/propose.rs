//! Measures concurrent proposals on a single-member group (batch, append, sync, apply), against a plain write and
//! `fdatasync` of the same size.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs, reason = "a bench fails by panicking")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::{Context, Handle, MessageKind, Options, Transport, TransportError, create, start};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use futures::future::{BoxFuture, join_all};
use runtime::{Clock, Files, Metrics, Tasks};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use types::{AttributeChanges, Change, Lin, NodeId, Operation, Request};

/// Per-entry and per-request sizes in the log, from `FORMAT.md`.
const HEADER_LENGTH: usize = 48 + 12;
const REQUEST_LENGTH: usize = 11;

/// The transport of a single-member group.
struct NoPeers;

impl Transport for NoPeers {
    fn send<'a>(
        &'a self,
        node: NodeId,
        address: &'a str,
        _: MessageKind,
        _: Bytes,
        _: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        let address = address.to_owned();
        let reason = "no peers".to_owned();
        Box::pin(async move { Err(TransportError::Unreachable { node, address, reason }) })
    }
}

async fn group_of_one(dir: &TempDir) -> Handle {
    let marker = dir.path().join("raft.marker");
    let raft = dir.path().join("raft");
    let options = Options::new(NodeId(1), "127.0.0.1:1".to_owned(), raft, marker);
    create(&options, &Files::real()).unwrap();
    let context = Context {
        tasks: Tasks::new("bench"),
        clock: Clock::real(),
        files: Files::real(),
        metrics: Metrics::new(),
        transport: Arc::new(NoPeers),
    };
    let handle = start(options, context).await.unwrap();
    handle.initialize().await.unwrap();
    handle
}

fn request() -> Request {
    let change = Change::SetAttributes { lin: Lin::ROOT, changes: AttributeChanges::default() };
    Request { key: None, author: None, operation: Operation::Change(change) }
}

async fn propose(handle: &Handle) {
    let results = handle.propose(vec![request()]).await.unwrap();
    assert!(results.iter().all(Result::is_ok));
}

fn proposals(criterion: &mut Criterion) {
    let runtime = Runtime::new().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let handle = runtime.block_on(group_of_one(&dir));
    let mut group = criterion.benchmark_group("propose");
    let file = Files::real().create(&dir.path().join("plain")).unwrap();
    let mut end = 0;
    for callers in [1_usize, 8, 64] {
        group.throughput(Throughput::Elements(callers as u64));
        group.bench_function(format!("{callers} concurrent"), |bencher| {
            bencher.iter(|| runtime.block_on(join_all((0..callers).map(|_| propose(&handle)))));
        });
        group.bench_function(format!("plain file, fdatasync, as many bytes as {callers}"), |bencher| {
            let bytes = vec![7; HEADER_LENGTH + callers * REQUEST_LENGTH];
            bencher.iter(|| {
                file.write_all_at(end, &bytes).unwrap();
                file.sync_data().unwrap();
                end += bytes.len() as u64;
            });
        });
    }
    group.finish();
    runtime.block_on(handle.stop(Duration::from_secs(10))).unwrap();
}

criterion_group!(benches, proposals);
criterion_main!(benches);
