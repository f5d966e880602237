//! Skips the revisions that a lost part of the cluster's history may have used (docs/protocols/storage-cluster.md#revisions).
//!
//! Sessions, and so blocks, take their IDs from revisions, as do inodes, snapshots, sites and backup sets. Volumes, clients
//! and repositories outlive the metadata, and would take a new object for the old one with the same ID.

use blockstore::volumes::Volumes;
use futures::future::join_all;
use types::{
    BlockId, Condition, Import, ImportLock, ImportStep, Operation, RecordUpdate, Revision, SessionId, VolumeId,
};

use crate::gc::RevertGuard;
use crate::{ClusterError, ReplicatedState};

/// Forty days of 5,000 operations a second. It cannot be much larger, because mounts need LINs below 2⁴⁴ to number the
/// inodes of snapshots.
pub(super) const GAP: u64 = 1 << 34;
/// No cluster has issued such a session ID. Earlier releases let an admin store a block under any ID.
const SESSION_MAX: u64 = 1 << 43;
const LOCK: &str = "revision gap";

/// Returns the operations that skip `count` revisions. They are those of a restore job, which every release can apply.
pub(super) fn skip(count: u64) -> Vec<Operation> {
    let step = ImportStep::ReserveLins { count };
    vec![
        RecordUpdate::default().put(LOCK, &ImportLock, Condition::Any).into(),
        Operation::Import(Box::new(Import {
            lock: LOCK.to_owned(),
            step,
            tiered: Vec::new(),
            overwrite: false,
            coded: Vec::new(),
        })),
        RecordUpdate::default().delete::<ImportLock>(LOCK, Condition::Any).into(),
    ]
}

/// Advances the metadata from `revision` to far beyond `used`, a later revision of the lost history.
pub(crate) async fn skip_past(state: &ReplicatedState, revision: Revision, used: Revision) -> Result<(), ClusterError> {
    for result in <dyn control::State>::submit_all(state, skip(used.0 - revision.0 + GAP)).await? {
        result?;
    }
    Ok(())
}

/// Skips far past the sessions that have blocks on these volumes but are newer than the cluster's metadata. Ignores the
/// volumes that cannot be listed. `guard` first checks the volumes, since it could not notice a revert after a skip.
///
/// # Errors
/// There is no leader.
pub async fn skip_past_volumes(
    state: &ReplicatedState,
    guard: &RevertGuard,
    volumes: &Volumes,
    ids: &[VolumeId],
) -> Result<(), ClusterError> {
    Box::pin(guard.check()).await?;
    let mut revision = state.view()?.revision();
    while let Some(session) = later_session(volumes, ids, revision).await {
        // This read follows the listing, so it includes every session of this history that the listing has found.
        revision = state.latest().await?.revision();
        if session.0 <= revision.0 {
            continue;
        }
        tracing::error!(%session, %revision, "a volume has blocks of a session that the metadata lacks; skipping its ID");
        skip_past(state, revision, Revision(session.0)).await?;
        revision = Revision(session.0 + GAP);
    }
    Ok(())
}

/// Returns some session after `revision` that has a block on one of the volumes.
pub(crate) async fn later_session(volumes: &Volumes, ids: &[VolumeId], revision: Revision) -> Option<SessionId> {
    let after = BlockId { session: SessionId(revision.0), sequence: u64::MAX };
    let listings = join_all(ids.iter().map(|volume| volumes.list(*volume, Some(after), 1))).await;
    listings.into_iter().flatten().flatten().map(|block| block.session).filter(|session| session.0 < SESSION_MAX).max()
}
