//! Opening what a crash, or a damaged disk, left.
//!
//! The index says how far it covers the segments; what is behind that is replayed. An index that is lost, damaged, or of
//! another volume or version is rebuilt from all of them. Then the tail of the newest segment is cut to its last whole
//! record, and what is left of it is made durable before the index learns of it. Replaying twice gives the same, so a crash
//! in here costs nothing, and neither does an end of the process, which a rebuild does not hold up. Last, segments that are
//! recorded as gone and still there are removed.
//!
//! **What is lost.** The index still names the blocks of a segment, or of the end of one, that is not there any more: they
//! go into quarantine. Others may be lost that nothing here names; only who knows what should be here can miss them. A disk
//! that loses its power may lose what it had said to be synced, back to a place where a record ends: then the log looks
//! whole, and the index, which was brought to the medium before, knows nothing of it. So unless the volume was closed and
//! its log ends where it did then, the index is left without the word that the volume has been compared with what should be
//! here (`reconciliation`).

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use runtime::{FileError, Files, Shutdown};
use types::VolumeId;

use crate::BlockStoreError;
use crate::compaction;
use crate::index::{Changes, Covered, Index, Reconciled, Row};
use crate::lost::{miss_lost_end, miss_lost_segments};
use crate::record::{RecordHeader, RecordKind};
use crate::segment::{SEGMENT_HEADER_LENGTH, SegmentHeader, SegmentNumber};
use crate::segment_files::SegmentFiles;
use crate::walk::{Found, Segment};
use crate::writer::ActiveSegment;

/// Damaged ranges that are listed one by one; more of them are only summed up.
const LISTED_MAX: usize = 1024;
/// What RocksDB may write while it is opened.
const INDEX_ROOM_BYTES: u64 = 32 << 20;
/// Records that are replayed into the index as one.
pub(crate) const PART_RECORDS: usize = 4096;

/// What was found when the volume was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Records that were not in the index yet.
    pub replayed_records: u64,
    /// Bytes of a cut tail that were removed: no caller was answered for them.
    pub cut_bytes: u64,
    /// Bytes that were on the medium once and are no records now. What they held is missing here.
    pub damaged_bytes: u64,
    /// The first of those ranges.
    pub damaged: Vec<DamagedRange>,
}

/// A range of a segment that should hold records and does not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRange {
    /// The segment's number.
    pub segment: u64,
    /// Its first bad byte.
    pub begin: u64,
    /// The first byte behind that is good again, or where the segment should have ended.
    pub end: u64,
}

/// A volume that is ready.
pub(crate) struct Recovered {
    pub(crate) index: Index,
    pub(crate) segments: Arc<SegmentFiles>,
    pub(crate) active: ActiveSegment,
    pub(crate) recovery: Recovery,
}

/// Makes index and segments agree, and finds the end of the log; or fails, if it is told to stop before.
pub(crate) fn recover(
    files: &Files,
    dir: &Path,
    volume: VolumeId,
    stop: &Shutdown,
) -> Result<Recovered, BlockStoreError> {
    let segments = Arc::new(SegmentFiles::of(files.clone(), dir, volume)?);
    recover_or_rebuild(files, dir, &segments, stop)
}

/// Recovers with the index that is there, or without it if it turns out to be damaged.
fn recover_or_rebuild(
    files: &Files,
    dir: &Path,
    segments: &Arc<SegmentFiles>,
    stop: &Shutdown,
) -> Result<Recovered, BlockStoreError> {
    match recover_index(files, dir, segments, stop) {
        Err(damage @ BlockStoreError::IndexDamaged { .. }) => discard_index(files, dir, &damage)?,
        done => return done,
    }
    recover_index(files, dir, segments, stop)
}

/// Throws away an index that is not open.
fn discard_index(files: &Files, dir: &Path, damage: &BlockStoreError) -> Result<(), FileError> {
    tracing::error!(error = %damage, "the index is thrown away");
    files.remove_dir_all(&dir.join("index"))
}

fn recover_index(
    files: &Files,
    dir: &Path,
    segments: &Arc<SegmentFiles>,
    stop: &Shutdown,
) -> Result<Recovered, BlockStoreError> {
    let found = SegmentFiles::list(files, &dir.join("segments"))?;
    let (gone, mut numbers): (Vec<_>, Vec<_>) = found.into_iter().partition(|number| segments.is_gone(*number));
    remove_unborn(segments, &mut numbers)?;
    let mut recovery = Recovery::default();
    let index = Index::open(&dir.join("index"))?;
    let (index, begin) = agree(index, files, segments, &gone)?;
    distrust_unless_closed(&index, segments, &numbers)?;
    let begin = begin.map(|covered| miss_lost_end(&index, segments, &mut numbers, covered)).transpose()?;
    let active = Replay { index: &index, segments, stop, recovery: &mut recovery }.run(&numbers, begin)?;
    index.flush()?;
    gone.into_iter().try_for_each(|number| compaction::finish(&index, segments, number))?;
    miss_lost_segments(&index, segments, &numbers, &mut recovery)?;
    Ok(Recovered { index, segments: Arc::clone(segments), active, recovery })
}

/// Finds the end of the log again after a write or sync has failed, while others read.
///
/// The index says how far it covers the segments: nothing is told to it before it is synced. One that takes nothing any more
/// is opened anew, and a damaged one is rebuilt, but only on a disk that takes writes: until then it can still be read.
pub(crate) fn resume(
    files: &Files,
    dir: &Path,
    index: &Index,
    segments: &Arc<SegmentFiles>,
    stop: &Shutdown,
) -> Result<ActiveSegment, BlockStoreError> {
    segments.close_all();
    match index.check().and_then(|()| resume_log(files, dir, index, segments, stop)) {
        Err(
            error @ (BlockStoreError::Index { .. }
            | BlockStoreError::IndexClosed { .. }
            | BlockStoreError::IndexDamaged { .. }),
        ) => {
            check_disk(files, dir, segments)?;
            tracing::warn!(%error, "the index is opened anew");
            index.replace(|| {
                if let Err(damage) = index.check() {
                    discard_index(files, dir, &damage)?;
                }
                let recovered = recover_or_rebuild(files, dir, segments, stop)?;
                Ok((recovered.index, recovered.active))
            })
        }
        done => done,
    }
}

/// Looks whether the disk has room and takes writes, with the one file of the volume whose bytes mean nothing.
fn check_disk(files: &Files, dir: &Path, segments: &SegmentFiles) -> Result<(), BlockStoreError> {
    let (free, needed) = (files.free_space(dir)?.free, INDEX_ROOM_BYTES);
    if free < needed {
        return Err(BlockStoreError::NoSpace { volume: segments.volume(), free, needed, reserve: 0 });
    }
    let file = files.open_update(&dir.join("lock"))?;
    file.write_all_at(0, b"\n")?;
    Ok(file.sync_data()?)
}

fn resume_log(
    files: &Files,
    dir: &Path,
    index: &Index,
    segments: &Arc<SegmentFiles>,
    stop: &Shutdown,
) -> Result<ActiveSegment, BlockStoreError> {
    let mut numbers = SegmentFiles::list(files, &dir.join("segments"))?;
    numbers.retain(|number| !segments.is_gone(*number));
    remove_unborn(segments, &mut numbers)?;
    let covered = index.covered()?;
    if let Some(covered) = covered {
        let segment = segments.get(covered.segment)?;
        let length = segment.file.len()?;
        if length < covered.offset {
            let reason = format!("segment {} has {length} bytes and had {}", covered.segment.0, covered.offset);
            return Err(BlockStoreError::Unwritable { volume: covered.volume, reason });
        }
    }
    let mut recovery = Recovery::default();
    let active = Replay { index, segments, stop, recovery: &mut recovery }.run(&numbers, covered)?;
    index.flush()?;
    Ok(active)
}

/// Forgets that the volume has been compared with what should be here, unless it was closed and its log ends where it did
/// then. From now on it is open.
fn distrust_unless_closed(
    index: &Index,
    segments: &SegmentFiles,
    numbers: &[SegmentNumber],
) -> Result<(), BlockStoreError> {
    let end = match numbers.last() {
        Some(&segment) => {
            Some(Covered { volume: segments.volume(), segment, offset: segments.get(segment)?.file.len()? })
        }
        None => None,
    };
    let mut changes = index.changes();
    if index.closed()? != end {
        changes.reconcile(Reconciled::No);
    }
    changes.open();
    changes.commit()
}

/// A crash while a segment is made leaves one without a whole header; nothing was written to it yet.
fn remove_unborn(segments: &SegmentFiles, numbers: &mut Vec<SegmentNumber>) -> Result<(), FileError> {
    let Some(last) = numbers.last().copied() else { return Ok(()) };
    let segment = segments.get(last)?;
    if segment.file.len()? <= SEGMENT_HEADER_LENGTH && segment.own_header()?.is_none() {
        numbers.pop();
        segments.remove(last)?;
    }
    Ok(())
}

/// Where the replay begins: behind what the index covers, or at the start with an empty index. `gone` are the segments that
/// are recorded as gone and still there.
fn agree(
    index: Index,
    files: &Files,
    segments: &SegmentFiles,
    gone: &[SegmentNumber],
) -> Result<(Index, Option<Covered>), BlockStoreError> {
    if index.is_of_another_version()? {
        return Ok((index.reset(files)?, None));
    }
    let Some(covered) = index.covered()? else { return Ok((index, None)) };
    let is_of_before = segments.is_gone(covered.segment) || knows_a_removed_segment(&index, segments, gone)?;
    if covered.volume == segments.volume() && !is_of_before {
        return Ok((index, Some(covered)));
    }
    Ok((index.reset(files)?, None))
}

/// Whether the index is from before a segment was removed: somebody put an old one back. What it says about the blocks of
/// that segment may be what no record tells any more.
fn knows_a_removed_segment(
    index: &Index,
    segments: &SegmentFiles,
    gone: &[SegmentNumber],
) -> Result<bool, BlockStoreError> {
    for known in index.segments_behind(None) {
        let (number, _) = known?;
        if segments.is_gone(number) && !gone.contains(&number) {
            return Ok(true);
        }
    }
    Ok(false)
}

struct Replay<'a> {
    index: &'a Index,
    segments: &'a Arc<SegmentFiles>,
    /// Heard between two records: to replay all that a large disk has takes hours.
    stop: &'a Shutdown,
    recovery: &'a mut Recovery,
}

impl Replay<'_> {
    fn run(mut self, numbers: &[SegmentNumber], begin: Option<Covered>) -> Result<ActiveSegment, BlockStoreError> {
        let first = begin.map_or(SegmentNumber::FIRST, |covered| covered.segment);
        let mut active = None;
        for number in numbers.iter().copied().filter(|number| *number >= first) {
            let from = begin.filter(|covered| covered.segment == number).map(|covered| covered.offset);
            let tail = if numbers.last() == Some(&number) { Tail::MayBeCut } else { Tail::IsWhole };
            active = Some(self.segment(number, from, tail)?);
        }
        active.map_or_else(|| Ok(ActiveSegment::new(self.make_first()?, SEGMENT_HEADER_LENGTH)), Ok)
    }

    fn make_first(&self) -> Result<Segment, FileError> {
        let number = self.segments.number_behind(None);
        self.segments.create(SegmentHeader { id: self.segments.id(number), previous_length: 0 })
    }

    /// Replays a segment, from its header on if the index has nothing of it.
    fn segment(
        &mut self,
        number: SegmentNumber,
        from: Option<u64>,
        tail: Tail,
    ) -> Result<ActiveSegment, BlockStoreError> {
        let segment = self.segments.get(number)?;
        if from.is_none() {
            self.check_header(&segment)?;
        }
        let known_synced = from;
        let from = from.unwrap_or(SEGMENT_HEADER_LENGTH);
        if tail == Tail::MayBeCut {
            self.cut_tail(&segment, from)?;
            segment.make_durable(known_synced)?;
            self.segments.sync()?;
        }
        self.replay(&segment, from)?;
        let end = segment.file.len()?.max(from);
        Ok(ActiveSegment::new(segment, end))
    }

    /// Looks whether the segment is one, and the one before it is as long as it was, unless it is gone.
    fn check_header(&mut self, segment: &Segment) -> Result<(), BlockStoreError> {
        let Some(header) = segment.own_header()?.filter(|header| header.id == segment.id) else {
            self.recovery.report(segment.id.number, 0..SEGMENT_HEADER_LENGTH);
            return Ok(());
        };
        let previous = SegmentNumber(segment.id.number.0.saturating_sub(1));
        if self.segments.is_gone(previous) {
            return Ok(());
        }
        let length = match self.segments.get(previous) {
            Ok(previous) => previous.file.len()?,
            Err(error) if error.is_not_found() => 0,
            Err(error) => return Err(error.into()),
        };
        if length < header.previous_length {
            self.recovery.report(previous, length..header.previous_length);
        }
        Ok(())
    }

    fn cut_tail(&mut self, segment: &Segment, from: u64) -> Result<(), FileError> {
        let Some(cut) = segment.tail_cut(from)? else { return Ok(()) };
        let cut_bytes = segment.file.len()?.saturating_sub(cut);
        tracing::info!(segment = segment.id.number.0, cut, cut_bytes, "a cut tail is removed");
        segment.file.set_len(cut)?;
        segment.file.sync_data()?;
        self.recovery.cut_bytes += cut_bytes;
        Ok(())
    }

    fn replay(&mut self, segment: &Segment, from: u64) -> Result<(), BlockStoreError> {
        let mut walk = segment.walk(from)?;
        let mut end = from;
        loop {
            let records = walk.by_ref().take(PART_RECORDS).take_while(|_| !self.stop.is_cancelled());
            let part = records.collect::<Result<Vec<_>, _>>()?;
            if self.stop.is_cancelled() {
                return Err(BlockStoreError::Closed { volume: self.segments.volume() });
            }
            end = part.last().map_or(end, Found::end);
            self.replay_part(segment.id.number, end, &part)?;
            if part.len() < PART_RECORDS {
                return Ok(());
            }
        }
    }

    fn replay_part(&mut self, number: SegmentNumber, end: u64, part: &[Found]) -> Result<(), BlockStoreError> {
        let mut changes = self.index.changes();
        let mut dead = Vec::new();
        for found in part {
            match found {
                Found::Record { offset, header } => {
                    dead.extend(replay_record(&mut changes, header, number, *offset)?);
                    self.recovery.replayed_records += 1;
                }
                Found::Damage(range) => self.recovery.report(number, range.clone()),
            }
        }
        changes.cover(Covered { volume: self.segments.volume(), segment: number, offset: end })?;
        changes.commit()?;
        // The crash may have come before their space was given back; a hole again is no harm.
        dead.iter().for_each(|row| self.segments.give_back(row));
        Ok(())
    }
}

/// Replays one record; gives the row that it makes void.
fn replay_record(
    changes: &mut Changes<'_>,
    header: &RecordHeader,
    number: SegmentNumber,
    offset: u64,
) -> Result<Option<Row>, BlockStoreError> {
    let before = changes.row(header.id)?;
    match header.kind {
        RecordKind::Block => changes.set(header.id, Row::of(header, number, offset))?,
        RecordKind::Tombstone => changes.remove(header.id, number)?,
    }
    Ok(before.filter(|row| row.place() != (number, offset)))
}

/// Whether a segment is the newest one, whose tail a crash may have cut.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tail {
    MayBeCut,
    IsWhole,
}

impl Recovery {
    pub(crate) fn report(&mut self, number: SegmentNumber, range: Range<u64>) {
        tracing::error!(segment = number.0, begin = range.start, end = range.end, "a part of a segment is damaged");
        self.damaged_bytes += range.end - range.start;
        if self.damaged.len() < LISTED_MAX {
            self.damaged.push(DamagedRange { segment: number.0, begin: range.start, end: range.end });
        }
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
    use runtime::{Metrics, Seed};
    use types::{BlockId, PgId, SessionId};

    use super::*;
    use crate::{BlockStore, BlockStoreMetrics, NewBlock, Options, Outside};

    const BLOCKS: u64 = 64;

    /// A directory with a volume that is closed and has a segment for each of its blocks.
    async fn many_segments() -> (tempfile::TempDir, VolumeId) {
        let dir = tempfile::tempdir().unwrap();
        let metrics = BlockStoreMetrics::new(&Metrics::new());
        let outside = Outside { files: Files::real(), tasks: testkit::tasks(), seed: Seed::from_os(), metrics };
        let options = Options { segment_bytes: 0, reserve_bytes: 0, ..Options::new(dir.path()) };
        let store = BlockStore::open(options, outside).await.unwrap();
        let encoded = block::encode(&[7; 1000]).unwrap();
        let new = |sequence| {
            let id = BlockId { session: SessionId(1), sequence };
            NewBlock { id, pg: PgId(1), digest: encoded.digest, stored: encoded.stored.clone() }
        };
        store.put((0..BLOCKS).map(new).collect()).await.unwrap();
        store.close().await;
        (dir, store.volume())
    }

    #[tokio::test]
    async fn the_index_is_walked_once_for_all_segments_that_are_lost() {
        let (dir, volume) = many_segments().await;
        let segments = Files::real().list(&dir.path().join("segments")).unwrap();
        let lost: Vec<_> = segments.iter().step_by(2).collect();
        lost.iter().for_each(|segment| Files::real().remove(&segment.path).unwrap());

        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counts = PerfContext::default();
        counts.reset();
        let recovered = recover(&Files::real(), dir.path(), volume, &Shutdown::new()).unwrap();
        let steps = counts.metric(PerfMetric::InternalKeySkippedCount);
        assert_eq!((segments.len() as u64, recovered.recovery.damaged.len()), (BLOCKS, lost.len()));
        assert_eq!(recovered.index.quarantined(None, usize::MAX).unwrap().len(), lost.len());
        assert!((BLOCKS..8 * BLOCKS).contains(&steps), "{steps} rows were passed");
    }
}
