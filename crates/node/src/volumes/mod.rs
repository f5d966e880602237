//! The volumes of this node: one block store a directory.
//!
//! A disk may break or hang without the others: what concerns one volume is bounded in time, and its failure is no
//! failure of the rest. Readers wait once for a disk that hangs: then it is asked for nothing more until it has answered a
//! probe, or whoever asked before. One that gives everything but a single block does not hang. A volume that did not open
//! refuses: a put fails, and a read of a block that no other volume has fails and never says that the block is not there.

mod opening;
mod reconciling;
mod removing;
mod room;
mod volume;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use blockstore::{
    BlockStoreError, Compacted, CompactionPoint, NewBlock, ScrubDepth, ScrubProgress, Scrubbed, StoredBlock, Usage,
};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use types::{BlockId, BlockPart, PgId, VolumeId};

use self::opening::Opening;
pub use self::removing::Removal;
use self::room::Room;
use self::volume::Volume;
use crate::replication::{self, PUT_DEADLINE};
use crate::{Daemon, NodeError};

/// A busy disk answers within it. A disk that does not is taken for one that hangs, and another holder is asked, which
/// has the same time and answers before its own caller gives it up.
const READ_DEADLINE: Duration = Duration::from_secs(5);

/// Another node that asks how this one is waits for two seconds, and one disk that hangs is no reason to say nothing.
const CONDITION_DEADLINE: Duration = Duration::from_secs(1);

/// What a volume has not written by then, nobody was told of: the next start reads it from the segments.
const CLOSE_DEADLINE: Duration = Duration::from_secs(10);

/// The volumes of this node.
pub struct Volumes {
    opening: Opening,
    volumes: BTreeMap<VolumeId, Volume>,
    /// In the order of the configuration.
    ids: Vec<VolumeId>,
}

/// How the volumes are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    /// The room of those that can be read.
    pub room: Room,
    /// Blocks on them that were found damaged, and that no good copy has replaced.
    pub damaged_blocks: u64,
    /// Those that may lack more than is known, until they have been compared with what they should hold.
    pub unreconciled: Vec<VolumeId>,
    /// Those that an admin should look at, by number.
    pub failed: Vec<FailedVolume>,
}

/// A volume that does not do all that it should.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedVolume {
    /// The volume.
    pub volume: VolumeId,
    /// Its directory.
    pub dir: PathBuf,
    /// What it does not do, and why.
    pub reason: String,
    /// Whether that may be over without anybody's help: it is still being opened, or does not answer now.
    pub passing: bool,
}

/// Copies of a volume that cannot be counted on.
#[derive(Debug)]
pub struct BadBlocks {
    /// The blocks.
    pub blocks: Vec<BlockId>,
    /// Where to go on; none at the end.
    pub next: Option<BlockId>,
}

impl Volumes {
    /// Opens the directories of the configuration as new volumes; refused if one of them holds blocks, because the blocks of
    /// another life would meet new ones of the same numbers.
    ///
    /// # Errors
    /// A directory holds blocks, is in use, or cannot be used.
    pub async fn create(daemon: &Daemon) -> Result<Self, NodeError> {
        let volumes = Opening::of(daemon).new_volumes(&daemon.config.volumes).await?;
        match volumes.require_empty().await {
            Ok(()) => Ok(volumes),
            Err(error) => {
                volumes.close().await;
                Err(error)
            }
        }
    }

    async fn require_empty(&self) -> Result<(), NodeError> {
        for volume in self.volumes.values() {
            if self.usage_of(volume, READ_DEADLINE).await?.blocks > 0 {
                return Err(NodeError::Unexplained { path: volume.dir.clone() });
            }
        }
        Ok(())
    }

    /// Opens the volumes that a member has; one whose disk fails, or takes long, is there and refuses.
    ///
    /// # Errors
    /// There are more or fewer directories than volumes, a directory holds another volume, or another process uses one.
    pub async fn open(daemon: &Daemon, expected: &[VolumeId]) -> Result<Self, NodeError> {
        Opening::of(daemon).volumes(&daemon.config.volumes, expected).await
    }

    const fn none(opening: Opening) -> Self {
        Self { opening, volumes: BTreeMap::new(), ids: Vec::new() }
    }

    fn add(&mut self, volume: Volume) {
        self.ids.push(volume.id);
        self.volumes.insert(volume.id, volume);
    }

    /// The volumes, in the order of the configuration.
    #[must_use]
    pub fn ids(&self) -> Vec<VolumeId> {
        self.ids.clone()
    }

    /// Puts blocks on a volume; they are on disk when it returns.
    ///
    /// # Errors
    /// The volume is not here, did not open, has no room, refuses a block, or did not answer in time.
    pub async fn put(
        &self,
        volume: VolumeId,
        pg: PgId,
        blocks: Vec<replication::StoredBlock>,
    ) -> Result<(), NodeError> {
        let found = self.volume(volume)?;
        let new =
            |block: replication::StoredBlock| NewBlock { id: block.id, pg, digest: block.digest, stored: block.stored };
        let blocks = blocks.into_iter().map(new).collect();
        self.within(PUT_DEADLINE, found, found.store()?.put(blocks)).await
    }

    /// Reads a block, or a part of it, from whichever volume has it. All are asked at once: only a block that no other one
    /// has is worth waiting for a disk.
    ///
    /// # Errors
    /// No volume gave it, and one did not open, cannot be read, or did not answer in time.
    pub async fn get(&self, part: impl Into<BlockPart>) -> Result<Option<StoredBlock>, NodeError> {
        let part = part.into();
        let mut answers: FuturesUnordered<_> =
            self.volumes.values().map(|volume| self.get_from(volume, part)).collect();
        let mut failure = None;
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(Some(block)) => return Ok(Some(block)),
                Ok(None) => {}
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// Reads the copy that one volume has of a block. One that was found damaged before, or that the disk does not give in
    /// time, is none to count on, and a put writes it anew.
    ///
    /// # Errors
    /// The volume is not here, did not open, cannot be read, or hangs; or the block is found damaged now.
    pub async fn get_from_one(&self, volume: VolumeId, id: BlockId) -> Result<Option<StoredBlock>, NodeError> {
        let found = self.volume(volume)?;
        found.responds()?;
        match self.ask_for(found, id.into()).await {
            Err(NodeError::Blocks(BlockStoreError::Quarantined { .. })) => Ok(None),
            Err(error @ (NodeError::Blocks(BlockStoreError::Unreadable { .. }) | NodeError::SlowVolume { .. })) => {
                let is_in_doubt = self.in_time(found, found.store()?.doubt(id)).await?;
                if is_in_doubt { Ok(None) } else { Err(error) }
            }
            answer => answer,
        }
    }

    async fn get_from(&self, volume: &Volume, part: BlockPart) -> Result<Option<StoredBlock>, NodeError> {
        volume.responds()?;
        self.ask_for(volume, part).await
    }

    async fn ask_for(&self, volume: &Volume, part: BlockPart) -> Result<Option<StoredBlock>, NodeError> {
        let store = volume.store()?;
        let answers = store.answers();
        let answer = self.in_time(volume, store.get(part)).await;
        if matches!(answer, Err(NodeError::SlowVolume { .. })) {
            volume.note_late(part.id, answers);
        }
        answer
    }

    /// Looks whether a disk that hangs answers again, by the block behind the one that it was asked for last: that one may
    /// lie on a bad sector, and be all that it does not give.
    pub async fn probe(&self, volume: VolumeId) {
        let Ok(found) = self.volume(volume) else { return };
        let Some(asked) = found.unanswered() else { return };
        let next = match self.blocks(volume, Some(asked), 1).await {
            Ok(none) if none.is_empty() => self.blocks(volume, None, 1).await,
            next => next,
        };
        // The index lies on the same disk, and may hang as well.
        let Ok(next) = next else { return };
        match next.first() {
            // What it answers is its own business: that it does is noted.
            Some(id) => drop(self.ask_for(found, (*id).into()).await),
            None => found.end_silence(),
        }
    }

    /// Up to `limit` blocks of a volume behind `after`, in order, whose bytes were found damaged, or that the disk did not
    /// give when they were last read.
    ///
    /// # Errors
    /// The volume is not here, did not open, cannot be read, or did not answer in time.
    pub async fn bad_blocks(
        &self,
        volume: VolumeId,
        after: Option<BlockId>,
        limit: usize,
    ) -> Result<BadBlocks, NodeError> {
        let found = self.volume(volume)?;
        let store = found.store()?;
        let mut blocks = self.in_time(found, store.quarantined(after, limit)).await?;
        blocks.extend(store.in_doubt(after, limit));
        blocks.sort_unstable();
        blocks.dedup();
        blocks.truncate(limit);
        let next = blocks.last().copied().filter(|_| blocks.len() == limit);
        Ok(BadBlocks { blocks, next })
    }

    /// Whether a volume is here, open, and takes blocks.
    #[must_use]
    pub fn takes_writes(&self, volume: VolumeId) -> bool {
        self.volume(volume).and_then(Volume::takes_writes).is_ok()
    }

    /// Up to `limit` blocks of a volume behind `after`, in order, those that were found damaged among them.
    ///
    /// # Errors
    /// The volume is not here, cannot be read, or did not answer in time.
    pub async fn blocks(
        &self,
        volume: VolumeId,
        after: Option<BlockId>,
        limit: usize,
    ) -> Result<Vec<BlockId>, NodeError> {
        let found = self.volume(volume)?;
        self.in_time(found, found.store()?.all_ids(after, limit)).await
    }

    async fn remaining_on(&self, volume: &Volume, ids: &[BlockId]) -> Result<Vec<BlockId>, NodeError> {
        self.in_time(volume, volume.store()?.remaining(ids.to_vec())).await
    }

    /// Does one step of a round that gives back segments of a volume of which little is needed. It has no deadline: what it
    /// reads and writes is bounded, and nobody waits for it.
    ///
    /// # Errors
    /// The volume is not here, did not open, takes no writes, or has no room even in the reserve.
    pub async fn compact(
        &self,
        volume: VolumeId,
        point: Option<CompactionPoint>,
        bytes_max: u64,
    ) -> Result<Compacted, NodeError> {
        let found = self.volume(volume)?;
        found.takes_writes()?;
        Ok(found.store()?.compact(point, bytes_max).await?)
    }

    /// Whether a volume is still being opened since the node has started: then [`Volumes::reopen`] waits for that.
    #[must_use]
    pub fn is_being_opened(&self, volume: VolumeId) -> bool {
        self.volume(volume).is_ok_and(Volume::is_being_opened)
    }

    /// Opens a volume that did not open, or lets one take writes again after one has failed. It has no deadline, as
    /// [`Volumes::compact`] has none.
    ///
    /// # Errors
    /// The volume is not here, or its disk fails still.
    pub async fn reopen(&self, volume: VolumeId) -> Result<(), NodeError> {
        let found = self.volume(volume)?;
        match found.store() {
            Ok(store) => Ok(store.reopen().await?),
            Err(_) => self.opening.again(found).await,
        }
    }

    /// How full a volume is.
    ///
    /// # Errors
    /// The volume is not here, did not open, cannot be read, or did not answer in time.
    pub async fn usage(&self, volume: VolumeId) -> Result<Usage, NodeError> {
        self.usage_of(self.volume(volume)?, READ_DEADLINE).await
    }

    /// Reads up to `limit` blocks of a volume behind `after` and compares their digests. It has no deadline, as
    /// [`Volumes::compact`] has none.
    ///
    /// # Errors
    /// The volume is not here, did not open, or its index cannot be read.
    pub async fn scrub(&self, volume: VolumeId, after: Option<BlockId>, limit: usize) -> Result<Scrubbed, NodeError> {
        Ok(self.volume(volume)?.store()?.scrub(after, limit, ScrubDepth::Digests).await?)
    }

    /// How far the scrub of a volume was when it was kept last.
    ///
    /// # Errors
    /// The volume is not here, did not open, cannot be read, or did not answer in time.
    pub async fn scrub_progress(&self, volume: VolumeId) -> Result<Option<ScrubProgress>, NodeError> {
        let found = self.volume(volume)?;
        self.in_time(found, found.store()?.scrub_progress()).await
    }

    /// Keeps how far the scrub of a volume is.
    ///
    /// # Errors
    /// The volume is not here, did not open, cannot be written, or did not answer in time.
    pub async fn keep_scrub_progress(&self, volume: VolumeId, progress: ScrubProgress) -> Result<(), NodeError> {
        let found = self.volume(volume)?;
        self.in_time(found, found.store()?.keep_scrub_progress(progress)).await
    }

    fn volume(&self, volume: VolumeId) -> Result<&Volume, NodeError> {
        self.volumes.get(&volume).ok_or(NodeError::NoVolume { volume })
    }

    /// How the volumes are, and how much room those have that can be read.
    pub async fn condition(&self) -> Condition {
        let mut condition = Condition::default();
        let usages = join_all(self.volumes.values().map(|volume| self.usage_of(volume, CONDITION_DEADLINE))).await;
        for (volume, usage) in self.volumes.values().zip(usages) {
            let reason = match usage {
                Ok(usage) => {
                    condition.room.add(&usage);
                    condition.damaged_blocks += usage.quarantined_blocks;
                    condition.unreconciled.extend((!usage.is_reconciled).then_some(volume.id));
                    volume.takes_writes().and_then(|()| volume.responds()).err()
                }
                Err(error) => Some(error),
            };
            condition.failed.extend(reason.map(|reason| FailedVolume {
                volume: volume.id,
                dir: volume.dir.clone(),
                reason: reason.to_string(),
                passing: matches!(reason, NodeError::VolumeOpening { .. } | NodeError::SlowVolume { .. }),
            }));
        }
        condition
    }

    async fn usage_of(&self, volume: &Volume, limit: Duration) -> Result<Usage, NodeError> {
        self.within(limit, volume, volume.store()?.usage()).await
    }

    async fn in_time<T>(
        &self,
        volume: &Volume,
        reading: impl Future<Output = Result<T, BlockStoreError>>,
    ) -> Result<T, NodeError> {
        self.within(READ_DEADLINE, volume, reading).await
    }

    async fn within<T>(
        &self,
        limit: Duration,
        volume: &Volume,
        work: impl Future<Output = Result<T, BlockStoreError>>,
    ) -> Result<T, NodeError> {
        Ok(self.opening.clock.timeout(limit, work).await.map_err(|_| volume.late(limit))??)
    }

    /// Closes all volumes.
    pub async fn close(&self) {
        for volume in self.volumes.values() {
            let Ok(store) = volume.store() else { continue };
            if self.opening.clock.timeout(CLOSE_DEADLINE, store.close()).await.is_err() {
                tracing::warn!(path = %volume.dir.display(), "a volume did not close in time");
            }
        }
    }
}

/// MiB as bytes.
#[must_use]
pub const fn mebibytes(count: u32) -> u64 {
    (count as u64) << 20
}

#[cfg(test)]
mod tests;
#[cfg(test)]
pub mod two_disks;
