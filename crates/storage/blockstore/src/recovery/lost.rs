//! Detection of missing and truncated segment files.
//!
//! Indexed blocks in the lost ranges are quarantined, so that they stop counting as replicas and get repaired.

use std::collections::BTreeMap;

use super::{BATCH_RECORDS, Recovery};
use crate::Result;
use crate::format::segment::{SegmentHeader, SegmentNumber};
use crate::index::{Index, LogPosition, Reconciled, Row, RowState};
use crate::segments::SegmentFiles;

/// Finds missing or truncated segments and quarantines the blocks in the lost ranges.
pub(crate) fn detect_lost_segments(
    index: &Index,
    segments: &SegmentFiles,
    numbers: &[SegmentNumber],
    recovery: &mut Recovery,
) -> Result<()> {
    let mut lost = BTreeMap::new();
    for known in index.segments_after(None) {
        let (number, used) = known?;
        if used.live_blocks == 0 || segments.is_retired(number) {
            continue;
        }
        // An I/O error does not prove loss. Later reads will find out.
        let Ok(length) = length_of(segments, numbers, number) else { continue };
        if length < used.length {
            recovery.report(number, length..used.length);
            lost.insert(number, length);
        }
    }
    if lost.is_empty() {
        return Ok(());
    }
    // Cached descriptors would keep unlinked files readable and hide the loss.
    segments.close_all();
    quarantine(index, |row| lost.get(&row.segment).is_some_and(|length| row.extends_past(row.segment, *length)))?;
    // Record the new lengths; otherwise every check would detect the same loss and scan all blocks again.
    let mut changes = index.changes();
    for (number, length) in lost.into_iter().filter(|(_, length)| *length > 0) {
        changes.shorten(number, length)?;
    }
    changes.commit()
}

/// Returns a segment's length, or zero if it is not among `numbers`.
pub(crate) fn length_of(segments: &SegmentFiles, numbers: &[SegmentNumber], number: SegmentNumber) -> Result<u64> {
    if numbers.binary_search(&number).is_ok() { Ok(segments.get(number)?.file.len()?) } else { Ok(0) }
}

/// Handles an index that covers more of a segment than exists, and returns the position that is actually covered.
///
/// Record locations are never reused, so if that segment is the newest, a new one is started. Its header records the
/// original length.
pub(crate) fn detect_lost_tail(
    index: &Index,
    segments: &SegmentFiles,
    numbers: &mut Vec<SegmentNumber>,
    covered: LogPosition,
) -> Result<LogPosition> {
    let number = covered.segment;
    let length = length_of(segments, numbers, number)?;
    if length >= covered.offset {
        return Ok(covered);
    }
    quarantine(index, |row| row.extends_past(number, length))?;
    if numbers.last().is_none_or(|newest| *newest <= number) {
        let next = segments.next_number(Some(number));
        let previous_length = if next == number.next() { covered.offset } else { 0 };
        segments.create(SegmentHeader { id: segments.id(next), previous_length })?;
        numbers.push(next);
    }
    Ok(LogPosition { offset: length, ..covered })
}

/// Quarantines the blocks that match `is_lost` in one index scan. Also requires reconciliation, because unindexed
/// blocks may have been lost with them.
fn quarantine(index: &Index, is_lost: impl Fn(&Row) -> bool) -> Result<()> {
    index.set_reconciled(Reconciled::No)?;
    let mut blocks = index.blocks();
    loop {
        let batch = blocks.by_ref().take(BATCH_RECORDS).collect::<Result<Vec<_>, _>>()?;
        let mut changes = index.changes();
        for (id, row) in batch.iter().filter(|(_, row)| row.is_live() && is_lost(row)) {
            changes.set(*id, Row { state: RowState::Quarantined, ..*row })?;
        }
        changes.commit()?;
        if batch.len() < BATCH_RECORDS {
            return Ok(());
        }
    }
}
