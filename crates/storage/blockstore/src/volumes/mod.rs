//! The volumes of one node: one [`BlockStore`](crate::BlockStore) per directory, usually one per disk.
//!
//! Disks fail independently. Operations on a volume have timeouts, and the failure of one does not affect the others.
//! After a read times out with no other read completing, the disk counts as hung and is skipped until it answers a
//! probe or an earlier read. A single unreadable block does not mark the disk as hung.
//!
//! A volume that failed to open rejects all operations. A read of a block that no other volume has then fails instead
//! of reporting the block as absent.

mod capacity;
mod claim;
mod error;
#[cfg(any(test, feature = "test-fixtures"))]
#[path = "../../tests/internal/fixture.rs"]
pub mod fixture;
mod load;
mod metadata;
mod open;
mod previous;
mod read_ahead;
mod reconcile;
mod remove;
mod volume;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{OptionFuture, join_all};
use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::{Mutex, RwLock};
use types::{BlockId, BlockPart, Revision, VolumeId, WritePriority};

pub use self::capacity::Capacity;
pub use self::claim::{Claim, Claimed};
pub use self::error::VolumeError;
pub use self::load::Requester;
pub use self::metadata::{ClosedVolume, MetadataPlace, metadata_dir};
pub use self::open::Opener;
use self::previous::PreviousVolumes;
pub use self::remove::Removal;
use self::volume::Volume;
use crate::format::identity;
use crate::sequential::SEQUENTIAL_BYTES;
use crate::{
    BlockRanges, BlockStoreError, CompactionCursor, CompactionStep, NewBlock, ScrubCursor, ScrubProgress, ScrubReport,
    Selection, StoredBlock, Usage,
};

/// A result whose error is a [`VolumeError`], unless it names another.
type Result<T, E = VolumeError> = std::result::Result<T, E>;

/// Timeout of a write to a volume.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Half the timeout of a remote read, so that a node with a hung disk still responds to its peer in time.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Below the two seconds that a peer waits for this node's status, so that a hung disk does not hide the others.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Safe to abandon: the next open recovers all acknowledged writes from the segments.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The volumes of a node.
///
/// Methods that take a [`VolumeId`] fail with a [`VolumeError`] if the volume is unknown, is not open, reports an I/O
/// error or, unless documented otherwise, times out.
pub struct Volumes {
    opener: Opener,
    /// In the order in which they were added.
    volumes: RwLock<Vec<Arc<Volume>>>,
    previous: RwLock<PreviousVolumes>,
    announced: Mutex<BTreeMap<BlockId, read_ahead::Announced>>,
}

/// Capacity and health of all volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumesStatus {
    /// Summed over the readable volumes.
    pub capacity: Capacity,
    /// Every volume, including failed ones.
    pub volumes: Vec<VolumeSpace>,
    /// Corrupt blocks that have not been repaired yet.
    pub damaged_blocks: u64,
    /// Volumes that may have lost blocks and are waiting for reconciliation.
    pub unreconciled: Vec<VolumeId>,
    /// Those of `unreconciled` with evidence of a loss.
    pub suspect: Vec<VolumeId>,
    /// Volumes that need attention.
    pub failed: Vec<FailedVolume>,
}

/// The capacity of one volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeSpace {
    /// The volume's ID.
    pub volume: VolumeId,
    /// The volume's directory.
    pub dir: PathBuf,
    /// Zero if the volume cannot be read.
    pub capacity: Capacity,
}

/// A volume that is not open, is read-only or does not respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedVolume {
    /// The volume's ID.
    pub volume: VolumeId,
    /// The volume's directory.
    pub dir: PathBuf,
    /// The error message.
    pub reason: String,
    /// Whether it may recover by itself: it is still opening, or has timed out.
    pub transient: bool,
}

/// A page of corrupt or unreadable blocks.
#[derive(Debug)]
pub struct BadBlocks {
    /// The blocks, in ID order.
    pub blocks: Vec<BlockId>,
    /// The cursor for the next page; `None` after the last.
    pub next: Option<BlockId>,
}

impl Volumes {
    fn empty(opener: Opener) -> Self {
        Self { opener, volumes: RwLock::default(), previous: RwLock::default(), announced: Mutex::default() }
    }

    fn add(&self, volume: Volume) {
        self.volumes.write().push(Arc::new(volume));
    }

    fn all(&self) -> Vec<Arc<Volume>> {
        self.volumes.read().clone()
    }

    /// Returns the volume IDs in the order in which they were added.
    pub fn ids(&self) -> Vec<VolumeId> {
        self.volumes.read().iter().map(|volume| volume.id).collect()
    }

    /// Returns the ID and directory of each volume.
    pub fn dirs(&self) -> Vec<(VolumeId, PathBuf)> {
        self.volumes.read().iter().map(|volume| (volume.id, volume.dir.clone())).collect()
    }

    /// Takes over the volumes of `other`.
    pub fn attach(&self, other: Self) {
        self.volumes.write().extend(other.volumes.into_inner());
    }

    /// Closes a volume and forgets it. Its files stay.
    pub async fn detach(&self, volume: VolumeId) {
        let Ok(found) = self.volume(volume) else { return };
        self.close_volume(&found).await;
        self.volumes.write().retain(|other| other.id != volume);
    }

    /// Writes blocks to a volume and returns once they are durable.
    pub async fn put(&self, volume: VolumeId, blocks: Vec<NewBlock>) -> Result<()> {
        self.put_for(volume, blocks, WritePriority::Client, Requester::Client).await
    }

    /// Reads a block, or part of it, from any volume. Queries all volumes concurrently, so a slow disk delays only the
    /// blocks that no other volume has.
    ///
    /// # Errors
    /// No volume returned the block and at least one failed.
    pub async fn get(&self, part: impl Into<BlockPart>) -> Result<Option<StoredBlock>> {
        let part = part.into();
        if let Some(block) = self.take_announced(part).await {
            return Ok(Some(block));
        }
        let volumes = self.all();
        let mut results: FuturesUnordered<_> = volumes.iter().map(|volume| self.get_from(volume, part)).collect();
        let mut failure = None;
        while let Some(result) = results.next().await {
            match result {
                Ok(Some(block)) => return Ok(Some(block)),
                Ok(None) => {}
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// Reads a block from one volume, as background work. Returns `None` also if the block is quarantined, unreadable or slow to read, in
    /// which case the next put rewrites it.
    ///
    /// # Errors
    /// The volume has failed, or this read is the first to find the block corrupt.
    pub async fn get_from_volume(&self, volume: VolumeId, id: BlockId) -> Result<Option<StoredBlock>> {
        let found = &self.volume(volume)?;
        found.check_responsive()?;
        if self.remaining_on(found, &[id]).await?.is_empty() {
            return Ok(None);
        }
        let _request = found.load.admit_read(&self.opener.clock, Requester::Background, 0).await;
        match self.read_and_track(found, id.into(), Requester::Background).await {
            Err(VolumeError::Store(BlockStoreError::Quarantined { .. })) => Ok(None),
            Err(error @ (VolumeError::Store(BlockStoreError::Unreadable { .. }) | VolumeError::Timeout { .. })) => {
                let is_suspect = self.with_read_timeout(found, found.store()?.mark_suspect(id)).await?;
                if is_suspect { Ok(None) } else { Err(error) }
            }
            result => result,
        }
    }

    async fn get_from(&self, volume: &Volume, part: BlockPart) -> Result<Option<StoredBlock>> {
        volume.check_responsive()?;
        let request = volume.load.begin(&self.opener.clock, Requester::Client, 1);
        let completed = volume.store()?.completed_reads();
        let found = self.read_and_track(volume, part, Requester::Client).await?;
        // A cached block says nothing about the disk.
        if found.is_some() && volume.store()?.completed_reads() != completed {
            request.served();
        }
        Ok(found)
    }

    async fn read_and_track(
        &self,
        volume: &Volume,
        part: BlockPart,
        requester: Requester,
    ) -> Result<Option<StoredBlock>> {
        let store = volume.store()?;
        let completed = store.completed_reads();
        let result = self.with_read_timeout(volume, store.get_for(part, requester)).await;
        if matches!(result, Err(VolumeError::Timeout { .. })) {
            volume.record_timeout(part.id, completed);
        }
        result
    }

    /// Checks whether a hung disk responds again. Reads the block after the one that timed out, since that one may be
    /// on a bad sector.
    pub async fn probe(&self, volume: VolumeId) {
        let Ok(found) = &self.volume(volume) else { return };
        let Some(timed_out) = found.hung_on() else { return };
        let next = match self.list(volume, Some(timed_out), 1).await {
            Ok(empty) if empty.is_empty() => self.list(volume, None, 1).await,
            next => next,
        };
        // The index is on the same disk and may hang too.
        let Ok(next) = next else { return };
        match next.first() {
            // Any response, even an error, clears the hung state.
            Some(id) => drop(self.read_and_track(found, (*id).into(), Requester::Background).await),
            None => found.clear_hang(),
        }
    }

    /// Returns up to `limit` corrupt or unreadable blocks with IDs greater than `after`.
    pub async fn bad_blocks(&self, volume: VolumeId, after: Option<BlockId>, limit: usize) -> Result<BadBlocks> {
        let found = &self.volume(volume)?;
        let store = found.store()?;
        let mut blocks = self.with_read_timeout(found, store.quarantined(after, limit)).await?;
        blocks.extend(store.suspect_blocks(after, limit));
        blocks.sort_unstable();
        blocks.dedup();
        blocks.truncate(limit);
        let next = blocks.last().copied().filter(|_| blocks.len() == limit);
        Ok(BadBlocks { blocks, next })
    }

    /// Returns whether the volume is open and accepts writes.
    pub fn is_writable(&self, volume: VolumeId) -> bool {
        self.volume(volume).and_then(|found| found.check_writable()).is_ok()
    }

    /// Returns up to `limit` block IDs greater than `after` in order, including those of corrupt blocks.
    pub async fn list(&self, volume: VolumeId, after: Option<BlockId>, limit: usize) -> Result<Vec<BlockId>> {
        let found = &self.volume(volume)?;
        self.with_read_timeout(found, found.store()?.all_ids(after, limit)).await
    }

    /// Returns the blocks that were written, or could not be removed, since the last call; at first, all blocks. The
    /// caller is responsible for them from now on.
    pub fn take_unchecked(&self, volume: VolumeId) -> Result<BlockRanges> {
        Ok(std::mem::take(&mut self.volume(volume)?.store()?.inner.unchecked.lock()))
    }

    /// Returns up to `limit` of the selected block IDs that are greater than `after`, in order.
    pub async fn select(
        &self,
        volume: VolumeId,
        selection: Selection,
        after: Option<BlockId>,
        limit: usize,
    ) -> Result<Vec<BlockId>> {
        let found = &self.volume(volume)?;
        self.with_read_timeout(found, found.store()?.select(selection, after, limit)).await
    }

    async fn remaining_on(&self, volume: &Volume, ids: &[BlockId]) -> Result<Vec<BlockId>> {
        self.with_read_timeout(volume, volume.store()?.existing(ids.to_vec())).await
    }

    /// Runs one compaction step that copies about `bytes_max` bytes. Yields to clients. Has no timeout: the work is
    /// bounded and no request waits for it.
    pub async fn compact(
        &self,
        volume: VolumeId,
        point: Option<CompactionCursor>,
        bytes_max: u64,
    ) -> Result<CompactionStep> {
        let found = &self.volume(volume)?;
        found.check_writable()?;
        // The first step only consults the index.
        let turn = point.map(|_| found.load.admit_read(&self.opener.clock, Requester::Background, bytes_max));
        let _request = OptionFuture::from(turn).await;
        Ok(found.store()?.compact(point, bytes_max).await?)
    }

    /// Returns whether the first attempt to open the volume is still running; [`Volumes::reopen`] waits for it.
    pub fn is_opening(&self, volume: VolumeId) -> bool {
        self.volume(volume).is_ok_and(|found| found.is_opening())
    }

    /// Retries a volume that failed to open, or makes one writable again after a write error. Has no timeout.
    pub async fn reopen(&self, volume: VolumeId) -> Result<()> {
        let found = &self.volume(volume)?;
        match found.store() {
            Ok(store) => Ok(store.reopen().await?),
            Err(_) => self.opener.retry(found).await,
        }
    }

    /// Returns the space usage of a volume.
    pub async fn usage(&self, volume: VolumeId) -> Result<Usage> {
        let found = &self.volume(volume)?;
        self.usage_of(found, READ_TIMEOUT).await
    }

    /// Verifies the digests of about `limit` blocks that follow `after` on the disk. Yields to clients, and has no timeout.
    pub async fn scrub(&self, volume: VolumeId, after: Option<ScrubCursor>, limit: usize) -> Result<ScrubReport> {
        let found = &self.volume(volume)?;
        let request = found.load.admit_read(&self.opener.clock, Requester::Background, SEQUENTIAL_BYTES).await;
        let report = found.store()?.scrub(after, limit).await?;
        request.served_in_sequence(report.blocks, report.bytes);
        Ok(report)
    }

    /// Returns the last saved scrub position.
    pub async fn scrub_progress(&self, volume: VolumeId) -> Result<Option<ScrubProgress>> {
        let found = &self.volume(volume)?;
        self.with_read_timeout(found, found.store()?.scrub_progress()).await
    }

    /// Saves the scrub position.
    pub async fn save_scrub_progress(&self, volume: VolumeId, progress: ScrubProgress) -> Result<()> {
        let found = &self.volume(volume)?;
        self.with_read_timeout(found, found.store()?.save_scrub_progress(progress)).await
    }

    /// Returns the revision of the cluster's metadata that was last recorded on the volume, or 0 if none is readable.
    /// Performs no I/O.
    pub fn recorded_revision(&self, volume: VolumeId) -> Result<Revision> {
        Ok(self.volume(volume)?.store()?.inner.revision.recorded())
    }

    /// Durably records on a volume that the cluster's metadata has reached `revision`, unless it has that or a later one.
    pub async fn record_revision(&self, volume: VolumeId, revision: Revision) -> Result<()> {
        let found = &self.volume(volume)?;
        let store = found.store()?;
        if store.inner.revision.recorded() >= revision {
            return Ok(());
        }
        found.check_writable()?;
        found.check_responsive()?;
        self.with_timeout(WRITE_TIMEOUT, found, store.record_revision(revision)).await
    }

    /// Durably gives a volume this release's version, so that earlier releases refuse it.
    pub async fn raise_version(&self, volume: VolumeId) -> Result<()> {
        let found = &self.volume(volume)?;
        found.check_responsive()?;
        let writing = found.store()?.in_dir(identity::raise_version);
        self.with_timeout(WRITE_TIMEOUT, found, writing).await
    }

    /// Returns whether a write or [`Self::status`] has found a revision on a volume that this process has not recorded. That
    /// volume accepts no changes until the process restarts.
    pub fn is_superseded(&self) -> bool {
        self.all().iter().any(|volume| volume.store().is_ok_and(|store| store.inner.revision.is_superseded()))
    }

    fn volume(&self, volume: VolumeId) -> Result<Arc<Volume>> {
        self.volumes.read().iter().find(|found| found.id == volume).cloned().ok_or(VolumeError::NotFound { volume })
    }

    /// Returns the capacity and health of all volumes.
    pub async fn status(&self) -> VolumesStatus {
        let mut status = VolumesStatus::default();
        let volumes = self.all();
        let usages = join_all(volumes.iter().map(|volume| self.usage_of(volume, STATUS_TIMEOUT))).await;
        for (volume, usage) in volumes.iter().zip(usages) {
            let mut capacity = Capacity::default();
            // The space under the mount point of an unmounted disk is not the volume's.
            let reason = match usage.and_then(|usage| Ok(volume.store()?.check_not_deleted().map(|()| usage)?)) {
                Ok(usage) => {
                    capacity.add(&usage);
                    status.capacity.add(&usage);
                    status.damaged_blocks += usage.quarantined_blocks;
                    status.unreconciled.extend((!usage.is_reconciled).then_some(volume.id));
                    status.suspect.extend(usage.is_suspect.then_some(volume.id));
                    let writes = volume.check_writes_complete(self.opener.clock.now());
                    volume.check_writable().and_then(|()| volume.check_responsive()).and(writes).err()
                }
                Err(error) => Some(error),
            };
            status.volumes.push(VolumeSpace { volume: volume.id, dir: volume.dir.clone(), capacity });
            status.failed.extend(reason.map(|reason| FailedVolume {
                volume: volume.id,
                dir: volume.dir.clone(),
                // The entry names the volume already, and its alert says what to do.
                reason: match &reason {
                    VolumeError::NotOpen { reason, .. } => reason.clone(),
                    other => other.to_string(),
                },
                transient: matches!(reason, VolumeError::StillOpening { .. } | VolumeError::Timeout { .. }),
            }));
        }
        status
    }

    async fn usage_of(&self, volume: &Volume, limit: Duration) -> Result<Usage> {
        self.with_timeout(limit, volume, volume.store()?.usage()).await
    }

    async fn with_read_timeout<T>(&self, volume: &Volume, work: impl Future<Output = crate::Result<T>>) -> Result<T> {
        self.with_timeout(READ_TIMEOUT, volume, work).await
    }

    async fn with_timeout<T>(
        &self,
        limit: Duration,
        volume: &Volume,
        work: impl Future<Output = crate::Result<T>>,
    ) -> Result<T> {
        Ok(self.opener.clock.timeout(limit, work).await.map_err(|_| volume.timeout_error(limit))??)
    }

    /// Closes all volumes, giving up on those that hang.
    pub async fn close(&self) {
        for volume in &self.all() {
            self.close_volume(volume).await;
        }
        self.close_previous().await;
    }

    async fn close_volume(&self, volume: &Volume) {
        let Ok(store) = volume.store() else { return };
        if self.opener.clock.timeout(CLOSE_TIMEOUT, store.close()).await.is_err() {
            tracing::warn!(path = %volume.dir.display(), "timed out closing volume");
        }
    }
}

#[cfg(test)]
mod tests;
