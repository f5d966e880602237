//! Skips the revisions that a lost part of the cluster's history may have used (docs/protocols/storage-cluster.md#revisions).
//!
//! Sessions, and so blocks, take their IDs from revisions, as do inodes, snapshots, sites and backup sets. Volumes, clients
//! and repositories outlive the metadata, and would take a new object for the old one with the same ID.

use blockstore::volumes::Volumes;
use types::{
    BlockId, Condition, Import, ImportLock, ImportStep, Operation, RecordUpdate, Revision, SessionId, VolumeId,
};

use crate::{ReplicatedState, Result};

/// Forty days of 5,000 operations a second. It cannot be much larger, because mounts need LINs below 2⁴⁴ to number the
/// inodes of snapshots.
pub(crate) const GAP: u64 = 1 << 34;
/// No cluster has issued such a session ID. A volume may still have a block that an admin once stored under an arbitrary ID.
const SESSION_MAX: u64 = 1 << 43;
const LOCK: &str = "revision gap";

/// Returns the operations that skip `count` revisions. They are those of a restore job.
pub(super) fn skip(count: u64) -> Vec<Operation> {
    let step = ImportStep::ReserveLins { count };
    let import = Import { lock: LOCK.to_owned(), step, tiered: Vec::new(), overwrite: false, coded: Vec::new() };
    vec![
        RecordUpdate::default().put(LOCK, &ImportLock, Condition::Any).into(),
        Operation::Import(Box::new(import)),
        RecordUpdate::default().delete::<ImportLock>(LOCK, Condition::Any).into(),
    ]
}

/// Advances the metadata to at least `revision`.
pub(crate) async fn skip_to(state: &ReplicatedState, revision: Revision) -> Result<()> {
    let count = revision.0.saturating_sub(state.latest().await?.revision().0);
    if count > 0 {
        for result in <dyn control::State>::submit_all(state, skip(count)).await? {
            result?;
        }
    }
    Ok(())
}

/// Returns the revision that opened a session which has blocks on the volume, but is later than the metadata. No such session is
/// more than [`GAP`] later still.
pub(crate) async fn unknown_session(
    state: &ReplicatedState,
    volumes: &Volumes,
    volume: VolumeId,
) -> Result<Option<Revision>> {
    let mut unknown = None;
    let mut after = state.view()?.revision();
    loop {
        let last = BlockId { session: SessionId(after.0), sequence: u64::MAX };
        let next = volumes.list(volume, Some(last), 1).await?.first().map(|block| Revision(block.session.0));
        let Some(opened) = next.filter(|opened| opened.0 < SESSION_MAX) else { return Ok(unknown) };
        // This read follows the listing, so it includes every session of this history that the listing has found.
        after = state.latest().await?.revision();
        if opened > after {
            unknown = Some(opened);
            after = Revision(opened.0 + GAP);
        }
    }
}
