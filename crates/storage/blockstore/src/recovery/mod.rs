//! Crash recovery: brings the index up to date with the segments and finds the end of the log.
//!
//! Records past the position that the index covers are replayed. An index that is missing, corrupt, or from another
//! volume or format version is rebuilt from all segments. The newest segment is truncated to its last intact record,
//! and its tail is made durable before it is indexed. Finally, retired segments that still exist are deleted. Replay is
//! idempotent, so a crash or shutdown during recovery is safe.
//!
//! # Undetectable loss
//!
//! Indexed blocks in missing or truncated segments are quarantined, but other losses leave no trace. On power failure a
//! disk may drop writes that it reported as synced; if the log then ends on a record boundary, it looks intact, and so
//! does an older copy of the whole volume. So every volume that is not new is marked as needing reconciliation with the
//! replicated state.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

pub(crate) mod lost;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use runtime::{FileError, Files, Shutdown};
use types::VolumeId;

use self::lost::{detect_lost_segments, detect_lost_tail};
use crate::format::record::{RecordHeader, RecordKind};
use crate::format::segment::{SEGMENT_HEADER_LENGTH, SegmentHeader, SegmentNumber};
use crate::index::{Changes, Index, LogPosition, Reconciled, Row};
use crate::segments::{ActiveSegment, ScanItem, Segment, SegmentFiles};
use crate::{BlockStoreError, Cache, Result};

/// Further damaged ranges are only counted in `damaged_bytes`.
const DAMAGED_RANGES_MAX: usize = 1024;
/// Free space that RocksDB may need in order to open.
const INDEX_OPEN_BYTES: u64 = 32 << 20;
/// Records per index write batch.
pub(crate) const BATCH_RECORDS: usize = 4096;

/// What recovery found when the volume was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Records replayed into the index.
    pub replayed_records: u64,
    /// Bytes of torn tail removed. They were never acknowledged.
    pub truncated_bytes: u64,
    /// Previously synced bytes that no longer hold valid records. Their blocks are missing from this volume.
    pub damaged_bytes: u64,
    /// The first 1024 damaged ranges.
    pub damaged: Vec<DamagedRange>,
}

/// A byte range of a segment that should hold valid records but does not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRange {
    /// The segment number.
    pub segment: u64,
    /// Start offset.
    pub begin: u64,
    /// End offset, exclusive: the next valid record, or the expected end of the segment.
    pub end: u64,
}

/// A recovered volume.
pub(crate) struct Recovered {
    pub(crate) index: Index,
    pub(crate) segments: Arc<SegmentFiles>,
    pub(crate) active: ActiveSegment,
    pub(crate) recovery: Recovery,
    pub(crate) was_closed: bool,
}

/// Recovers a volume. Fails with [`BlockStoreError::Closed`] if `stop` is cancelled first.
pub(crate) fn recover(files: &Files, dir: &Path, volume: VolumeId, cache: Cache, stop: &Shutdown) -> Result<Recovered> {
    let segments = Arc::new(SegmentFiles::open(files.clone(), dir, volume, cache)?);
    recover_or_rebuild(&segments, stop)
}

/// Recovers with the existing index, falling back to a rebuild if it is corrupt.
fn recover_or_rebuild(segments: &Arc<SegmentFiles>, stop: &Shutdown) -> Result<Recovered> {
    match recover_index(segments, stop) {
        Err(damage @ BlockStoreError::IndexDamaged { .. }) => discard_index(segments, &damage)?,
        result => return result,
    }
    recover_index(segments, stop)
}

/// Deletes the index, which must be closed.
fn discard_index(segments: &SegmentFiles, damage: &BlockStoreError) -> Result<(), FileError> {
    tracing::error!(error = %damage, "deleting corrupt index");
    segments.files.remove_dir_all(&segments.volume_dir.join("index"))
}

fn recover_index(segments: &Arc<SegmentFiles>, stop: &Shutdown) -> Result<Recovered> {
    let found = SegmentFiles::list(&segments.files, &segments.volume_dir)?;
    let (retired, mut numbers): (Vec<_>, Vec<_>) = found.into_iter().partition(|number| segments.is_retired(*number));
    remove_incomplete_segment(segments, &mut numbers)?;
    let mut recovery = Recovery::default();
    let mut index = Index::open(&segments.volume_dir.join("index"), &segments.cache.index)?;
    if !is_usable(&index, segments, &retired)? {
        index = index.reset(&segments.files, &segments.cache.index)?;
    }
    let begin = index.covered()?;
    let was_closed = index.swap_closed(false)?;
    if !numbers.is_empty() {
        index.set_reconciled(match index.reconciled()? {
            Reconciled::Yes | Reconciled::Routine => Reconciled::Routine,
            Reconciled::No | Reconciled::Running => Reconciled::No,
        })?;
    }
    let begin = begin.map(|covered| detect_lost_tail(&index, segments, &mut numbers, covered)).transpose()?;
    let active = Replay { index: &index, segments, stop, recovery: &mut recovery }.run(&numbers, begin)?;
    index.flush()?;
    retired.into_iter().try_for_each(|number| finish_retirement(&index, segments, number))?;
    detect_lost_segments(&index, segments, &numbers, &mut recovery)?;
    Ok(Recovered { index, segments: Arc::clone(segments), active, recovery, was_closed })
}

/// Recovers the log online after a failed write or sync. Reads continue meanwhile.
///
/// The index covers only synced records, so replay resumes from its position. A failed index is reopened and a corrupt
/// one rebuilt, but only once the disk accepts writes: until then the old index can still serve reads.
pub(crate) fn resume(index: &Index, segments: &Arc<SegmentFiles>, stop: &Shutdown) -> Result<ActiveSegment> {
    segments.close_all();
    match index.check().and_then(|()| resume_log(index, segments, stop)) {
        Err(
            error @ (BlockStoreError::Index { .. }
            | BlockStoreError::IndexClosed { .. }
            | BlockStoreError::IndexDamaged { .. }),
        ) => {
            check_disk(segments)?;
            tracing::warn!(%error, "reopening index");
            index.replace(|| {
                if let Err(damage) = index.check() {
                    discard_index(segments, &damage)?;
                }
                let recovered = recover_or_rebuild(segments, stop)?;
                Ok((recovered.index, recovered.active))
            })
        }
        result => result,
    }
}

/// Checks that the disk has space and accepts writes. Uses the lock file, whose content is irrelevant.
fn check_disk(segments: &SegmentFiles) -> Result<()> {
    let free = segments.files.free_space(&segments.volume_dir)?.free;
    if free < INDEX_OPEN_BYTES {
        return Err(BlockStoreError::NoSpace { volume: segments.volume, free, needed: INDEX_OPEN_BYTES, reserve: 0 });
    }
    let file = segments.files.open_update(&segments.volume_dir.join("lock"))?;
    file.write_all_at(0, b"\n")?;
    Ok(file.sync_data()?)
}

fn resume_log(index: &Index, segments: &Arc<SegmentFiles>, stop: &Shutdown) -> Result<ActiveSegment> {
    let mut numbers = SegmentFiles::list(&segments.files, &segments.volume_dir)?;
    numbers.retain(|number| !segments.is_retired(*number));
    remove_incomplete_segment(segments, &mut numbers)?;
    let covered = index.covered()?;
    if let Some(covered) = covered {
        let length = segments.get(covered.segment)?.file.len()?;
        if length < covered.offset {
            let reason =
                format!("segment {} has {length} bytes, expected at least {}", covered.segment.0, covered.offset);
            return Err(BlockStoreError::Unwritable { volume: covered.volume, reason });
        }
    }
    let active = Replay { index, segments, stop, recovery: &mut Recovery::default() }.run(&numbers, covered)?;
    index.flush()?;
    Ok(active)
}

/// Deletes the newest segment if a crash interrupted its creation. It cannot contain records.
fn remove_incomplete_segment(segments: &SegmentFiles, numbers: &mut Vec<SegmentNumber>) -> Result<(), FileError> {
    let Some(last) = numbers.last().copied() else { return Ok(()) };
    let segment = segments.get(last)?;
    if segment.file.len()? <= SEGMENT_HEADER_LENGTH && segment.read_header()?.is_none() {
        numbers.pop();
        segments.remove(last)?;
    }
    Ok(())
}

/// Returns whether the index matches the segments. `retired` lists the retired segments whose files still exist.
fn is_usable(index: &Index, segments: &SegmentFiles, retired: &[SegmentNumber]) -> Result<bool> {
    if index.has_other_version()? {
        return Ok(false);
    }
    let Some(covered) = index.covered()? else { return Ok(true) };
    let is_stale = segments.is_retired(covered.segment) || references_deleted_segment(index, segments, retired)?;
    Ok(covered.volume == segments.volume && !is_stale)
}

/// Returns whether the index predates a segment's deletion, as when an old copy was restored. Replay cannot fix it,
/// because the records that superseded its rows may be gone.
fn references_deleted_segment(index: &Index, segments: &SegmentFiles, retired: &[SegmentNumber]) -> Result<bool> {
    for known in index.segments_after(None) {
        let (number, _) = known?;
        if segments.is_retired(number) && !retired.contains(&number) {
            return Ok(true);
        }
    }
    Ok(false)
}

struct Replay<'a> {
    index: &'a Index,
    segments: &'a Arc<SegmentFiles>,
    /// Checked between records, because rebuilding the index of a large disk takes hours.
    stop: &'a Shutdown,
    recovery: &'a mut Recovery,
}

impl Replay<'_> {
    fn run(mut self, numbers: &[SegmentNumber], begin: Option<LogPosition>) -> Result<ActiveSegment> {
        let first = begin.map_or(SegmentNumber::FIRST, |covered| covered.segment);
        let mut active = None;
        for number in numbers.iter().copied().filter(|number| *number >= first) {
            let from = begin.filter(|covered| covered.segment == number).map(|covered| covered.offset);
            let is_newest = numbers.last() == Some(&number);
            active = Some(self.segment(number, from, is_newest)?);
        }
        active.map_or_else(|| Ok(ActiveSegment::new(self.create_first()?, SEGMENT_HEADER_LENGTH)), Ok)
    }

    fn create_first(&self) -> Result<Segment, FileError> {
        let number = self.segments.next_number(None);
        self.segments.create(SegmentHeader { id: self.segments.id(number), previous_length: 0 })
    }

    /// Replays a segment from `from`, or from its header if none of it is indexed.
    fn segment(&mut self, number: SegmentNumber, from: Option<u64>, is_newest: bool) -> Result<ActiveSegment> {
        let segment = self.segments.get(number)?;
        if from.is_none() {
            self.check_header(&segment)?;
        }
        let known_synced = from;
        let from = from.unwrap_or(SEGMENT_HEADER_LENGTH);
        // Only the newest segment can have a torn tail.
        if is_newest {
            self.truncate_tail(&segment, from)?;
            segment.make_durable(known_synced)?;
            self.segments.sync()?;
        }
        self.replay(&segment, from)?;
        let end = segment.file.len()?.max(from);
        Ok(ActiveSegment::new(segment, end))
    }

    /// Validates the header, and the length that it records for the previous segment unless that is retired.
    fn check_header(&mut self, segment: &Segment) -> Result<()> {
        let Some(header) = segment.read_header()?.filter(|header| header.id == segment.id) else {
            self.recovery.report(segment.id.number, 0..SEGMENT_HEADER_LENGTH);
            return Ok(());
        };
        let previous = SegmentNumber(segment.id.number.0.saturating_sub(1));
        if self.segments.is_retired(previous) {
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

    fn truncate_tail(&mut self, segment: &Segment, from: u64) -> Result<(), FileError> {
        let Some(offset) = segment.torn_tail(from)? else { return Ok(()) };
        let truncated_bytes = segment.file.len()?.saturating_sub(offset);
        tracing::info!(segment = segment.id.number.0, offset, truncated_bytes, "truncating torn tail");
        segment.file.set_len(offset)?;
        segment.file.sync_data()?;
        self.recovery.truncated_bytes += truncated_bytes;
        Ok(())
    }

    fn replay(&mut self, segment: &Segment, from: u64) -> Result<()> {
        let mut scan = segment.scan(from)?;
        let mut end = from;
        loop {
            let records = scan.by_ref().take(BATCH_RECORDS).take_while(|_| !self.stop.is_cancelled());
            let batch = records.collect::<Result<Vec<_>, _>>()?;
            if self.stop.is_cancelled() {
                return Err(BlockStoreError::Closed { volume: self.segments.volume });
            }
            end = batch.last().map_or(end, ScanItem::end);
            self.replay_batch(segment.id.number, end, &batch)?;
            if batch.len() < BATCH_RECORDS {
                return Ok(());
            }
        }
    }

    fn replay_batch(&mut self, number: SegmentNumber, end: u64, batch: &[ScanItem]) -> Result<()> {
        let mut changes = self.index.changes();
        let mut dead = Vec::new();
        for found in batch {
            match found {
                ScanItem::Record { offset, header } => {
                    dead.extend(replay_record(&mut changes, header, Row::of(header, number, *offset))?);
                    self.recovery.replayed_records += 1;
                }
                ScanItem::Damage(range) => self.recovery.report(number, range.clone()),
            }
        }
        changes.cover(LogPosition { volume: self.segments.volume, segment: number, offset: end })?;
        changes.commit()?;
        // The crash may have preceded hole punching, which is idempotent.
        dead.iter().for_each(|row| self.segments.punch_hole(row));
        Ok(())
    }
}

/// Replays the record at `row` and returns the row that it supersedes.
fn replay_record(changes: &mut Changes<'_>, header: &RecordHeader, row: Row) -> Result<Option<Row>> {
    let before = changes.row(header.id)?;
    match header.kind {
        RecordKind::Block => changes.set(header.id, row)?,
        RecordKind::Tombstone => changes.remove(header.id, row.segment)?,
    }
    Ok(before.filter(|before| before.location() != row.location()))
}

impl Recovery {
    pub(crate) fn report(&mut self, number: SegmentNumber, range: Range<u64>) {
        tracing::error!(segment = number.0, begin = range.start, end = range.end, "segment has a damaged range");
        self.damaged_bytes += range.end - range.start;
        if self.damaged.len() < DAMAGED_RANGES_MAX {
            self.damaged.push(DamagedRange { segment: number.0, begin: range.start, end: range.end });
        }
    }
}

/// Finishes deleting a retired segment after a crash.
fn finish_retirement(index: &Index, segments: &SegmentFiles, number: SegmentNumber) -> Result<()> {
    let mut offset = Some(SEGMENT_HEADER_LENGTH);
    while let Some(from) = offset {
        let (ids, next) = segments.block_ids(number, from)?;
        index.drop_dead_records(number, &ids)?;
        offset = next;
    }
    index.forget_segment(number)?;
    segments.remove_retired(index, number)
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
    use runtime::{Metrics, Seed};
    use types::{BlockId, PgId, SessionId};

    use super::*;
    use crate::{BlockStore, BlockStoreMetrics, Context, NewBlock, Options};

    const BLOCKS: u64 = 64;

    /// Creates a closed volume with one segment per block.
    async fn many_segments() -> (tempfile::TempDir, VolumeId) {
        let dir = tempfile::tempdir().unwrap();
        let metrics = BlockStoreMetrics::new(&Metrics::new());
        let context = Context {
            files: Files::real(),
            tasks: testkit::tasks(),
            seed: Seed::from_os(),
            metrics,
            cache: Cache::default(),
        };
        let options = Options { segment_bytes: 0, reserve_bytes: 0, ..Options::new(dir.path()) };
        let store = BlockStore::open(options, context).await.unwrap();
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
    async fn lost_segments_need_one_index_scan() {
        let (dir, volume) = many_segments().await;
        let segments = Files::real().list(&dir.path().join("segments")).unwrap();
        let lost: Vec<_> = segments.iter().step_by(2).collect();
        lost.iter().for_each(|segment| Files::real().remove(&segment.path).unwrap());

        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counts = PerfContext::default();
        counts.reset();
        let recovered = recover(&Files::real(), dir.path(), volume, Cache::default(), &Shutdown::new()).unwrap();
        let steps = counts.metric(PerfMetric::InternalKeySkippedCount);
        assert_eq!((segments.len() as u64, recovered.recovery.damaged.len()), (BLOCKS, lost.len()));
        assert_eq!(recovered.index.quarantined(None, usize::MAX).unwrap().len(), lost.len());
        assert!((BLOCKS..8 * BLOCKS).contains(&steps), "scanned {steps} rows");
    }
}
