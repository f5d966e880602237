//! Protects the free space of the data directory, which holds the Raft log and the state store.
//!
//! If that disk fills up, Raft cannot write and the process exits. To prevent this, a node whose free space is below
//! the reserve rejects the changes it receives that would grow the state, unless a majority of the voters has
//! space and could do without it. Reads, including snapshot reads, and deletions still work.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use control::Task;
use parking_lot::Mutex;
use runtime::metrics::Gauge;
use runtime::{Clock, Files, Metrics, blocking};
use types::Change;
use wire::v1;

use crate::{ClusterError, Result};

/// Far less than the reserve can be written in this time.
const INTERVAL: Duration = Duration::from_millis(250);

/// Monitors the data directory's free space when run as a task. Clones share the result.
#[derive(Clone)]
pub struct MetadataSpace {
    files: Files,
    path: PathBuf,
    reserve: u64,
    space: Arc<Mutex<v1::DataDirSpace>>,
    has_margin: Arc<AtomicBool>,
    free_bytes: Gauge,
}

impl MetadataSpace {
    /// Creates a monitor that protects `reserve` bytes on the disk of `path`.
    pub fn new(files: Files, path: PathBuf, reserve: u64, metrics: &Metrics) -> Self {
        let free_bytes = metrics.gauge("node_data_free_bytes", "Free bytes on the data directory's disk");
        Self { files, path, reserve, space: Arc::default(), has_margin: Arc::default(), free_bytes }
    }

    /// Returns the last measurement.
    pub fn report(&self) -> v1::DataDirSpace {
        *self.space.lock()
    }

    /// Returns whether half of the reserve is still free. Changes that an allowance covers may use the other half.
    pub fn has_margin(&self) -> bool {
        self.has_margin.load(Ordering::Relaxed)
    }

    /// Checks that there is space for `requests`.
    ///
    /// # Errors
    /// [`ClusterError::DataDirFull`] if space is low and any request may grow the state.
    pub fn check(&self, requests: &[types::Request]) -> Result<()> {
        if requests.iter().any(grows) { self.check_growth() } else { Ok(()) }
    }

    /// Checks that the state may grow.
    ///
    /// # Errors
    /// [`ClusterError::DataDirFull`] if space is low.
    pub fn check_growth(&self) -> Result<()> {
        if self.report().full {
            return Err(ClusterError::DataDirFull { path: self.path.clone(), reserve: self.reserve });
        }
        Ok(())
    }
}

/// Returns whether requests of this kind can grow the state without bound.
///
/// Handles, locks, pins and leases are allowed: they are small and limited per session. Hole punches and rewrites
/// can add extents, and are not needed to free space.
fn grows(request: &types::Request) -> bool {
    let Some(change) = request.operation.change() else { return false };
    match change {
        Change::Create(_)
        | Change::Link { .. }
        | Change::SetXattr { .. }
        | Change::Write { .. }
        | Change::WriteInline { .. }
        | Change::MarkRead { .. }
        | Change::Clone(_)
        | Change::Append(_)
        | Change::Rewrite(_)
        | Change::Patch { .. }
        | Change::ClearRange { .. }
        | Change::CreateSnapshot { .. } => true,
        Change::Remove { .. }
        | Change::Rename(_)
        | Change::SetAttributes { .. }
        | Change::RemoveXattr { .. }
        | Change::OpenHandle { .. }
        | Change::Lock { .. }
        | Change::CloseHandle { .. }
        | Change::Unlock { .. }
        | Change::ReserveLins { .. }
        | Change::AcquireLeases { .. }
        | Change::ReleaseLeases { .. }
        | Change::PinSnapshot { .. }
        | Change::UnpinSnapshot { .. }
        | Change::DeleteSnapshot { .. }
        | Change::DropStep { .. }
        | Change::AcknowledgeFreed { .. } => false,
    }
}

impl Task for MetadataSpace {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let files = self.files.clone();
        let path = self.path.clone();
        let space = blocking(move || files.free_space(&path)).await?;
        let free = space.free;
        self.free_bytes.set(i64::try_from(free).unwrap_or(i64::MAX));
        self.has_margin.store(free >= self.reserve / 2, Ordering::Relaxed);
        let is_low = free < self.reserve;
        let free_bytes = free.saturating_sub(self.reserve);
        let report = v1::DataDirSpace { capacity_bytes: space.total, free_bytes, full: is_low };
        let before = std::mem::replace(&mut *self.space.lock(), report);
        if before.full != is_low {
            tracing::warn!(is_low, free, reserve = self.reserve, "free space for metadata crossed the reserve");
        }
        Ok(INTERVAL)
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::warn!(%error, "failed to read the data directory's free space");
        INTERVAL
    }
}

#[cfg(test)]
mod tests {
    use types::{AttributeChanges, Clearing, Lin, Name, Operation, Removal, Request, Revision, Rewrite, SnapshotId};

    use super::*;

    fn is_rejected(change: Change) -> bool {
        grows(&Request { key: None, author: None, operation: Operation::Change(change) })
    }

    #[test]
    fn low_space_allows_pins_and_deletes_but_not_rewrites() {
        let lin = Lin(2);
        let snapshot = SnapshotId(3);
        let changes = AttributeChanges { size: Some(0), ..AttributeChanges::default() };
        let name = Name::new("file").expect("a name");
        assert!(!is_rejected(Change::PinSnapshot { snapshot, label: "restore".to_owned() }));
        assert!(!is_rejected(Change::UnpinSnapshot { snapshot }));
        assert!(!is_rejected(Change::SetAttributes { lin, changes }));
        assert!(!is_rejected(Change::Remove { parent: Lin::ROOT, name, expect: Removal::NotDirectory }));
        let as_of = Revision(4);
        assert!(is_rejected(Change::Rewrite(Rewrite { lin, offset: 0, length: 9, as_of, extents: Vec::new() })));
        let clearing = Clearing::KeepLength;
        assert!(is_rejected(Change::ClearRange { lin, offset: 1, length: 1, clearing, mtime: None }));
    }
}
