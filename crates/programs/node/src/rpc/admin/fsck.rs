//! Runs the namespace check for `Cluster.Fsck`.
//!
//! The check reads a RocksDB snapshot on a blocking thread, so apply continues meanwhile. It uses the locally applied
//! state, and therefore also works without a quorum.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use namespace::{Inconsistency, StoreError, View};
use runtime::OnError;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use types::{ErrorKind, NodeId};
use wire::{ErrorCode, Failure, v1};

use crate::daemon::Member;

pub type ReportStream = ReceiverStream<Result<v1::FsckReport, Status>>;

/// Starts a check unless one is running. Dropping the stream or shutting down cancels it.
pub fn start(Member { state, background, fsck_slot, .. }: &Member) -> Result<ReportStream, Failure> {
    let node = state.node;
    let permit = Arc::clone(fsck_slot).try_acquire_owned().map_err(|_| {
        let message = format!("a check is already running on node {node}: wait for it to finish");
        Failure::new(ErrorKind::Conflict, ErrorCode::FsckRunning, message)
    })?;
    let (sender, reports) = mpsc::channel(1);
    let state = state.clone();
    let shutdown = background.shutdown();
    background.spawn("fsck", OnError::Log, async move {
        let cancelled = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&cancelled);
        let checking = state.read_local(move |view| {
            // Held by the blocking thread, which outlives this task briefly when cancelled.
            let _permit = permit;
            check(node, &view, &flag)
        });
        tokio::select! {
            report = checking => drop(sender.send(report.map_err(Status::from)).await),
            () = sender.closed() => {}
            () = shutdown.cancelled() => {}
        }
        cancelled.store(true, Ordering::Relaxed);
    });
    Ok(ReceiverStream::new(reports))
}

fn check(node: NodeId, view: &View, cancelled: &AtomicBool) -> Result<v1::FsckReport, StoreError> {
    let report = view.fsck(cancelled)?;
    tracing::info!(revision = %view.revision(), inconsistencies = report.total, "fsck finished");
    let encode = |Inconsistency { family, key, reason }| v1::Inconsistency {
        family: family.name().to_owned(),
        key,
        message: reason,
    };
    Ok(v1::FsckReport {
        node: node.get(),
        revision: view.revision().get(),
        inodes: view.usage().inodes,
        inconsistencies: report.inconsistencies.into_iter().map(encode).collect(),
        total: report.total,
        complete: report.is_complete,
    })
}
