//! Defragmentation after writes.
//!
//! The writer lists the extents around what it wrote, [chooses](plan) those worth moving, reads them back and stores them
//! in new blocks. The cluster skips whatever has changed in the meantime.
//!
//! The writer does this work so that no background task has to find it. It is best effort: the next write to the same
//! window tries again. Holes are preserved.

mod plan;

use std::collections::VecDeque;
use std::iter::once;
use std::ops::Range;

use runtime::blocking;
use tracing::debug;
use types::{Change, Extent, FileExtent, Lin, NewExtent, Revision, Rewrite};
use wire::ErrorCode;

use self::plan::{Listing, WINDOW_EXTENTS_MAX, WINDOW_LENGTH, window_of};
use crate::blocks::pack::{chunk_pieces, pack};
use crate::blocks::put::encode;
use crate::file::reader::FileReader;
use crate::{ClientError, PlacementKey, Result, Session};

/// Written ranges closer than this share a listing, in bytes.
const LISTING_GAP_MAX: u64 = 8 << 20;
/// A round lists no further range once it has this many extents.
const ROUND_EXTENTS_MAX: usize = 32_768;
/// The bytes that one round moves, which bounds its memory.
const ROUND_LENGTH_MAX: u64 = 16 << 20;
/// The extents that one round moves. A tail counts as up to 17 against the 65,536 that one change may replace.
const ROUND_MOVES_MAX: usize = 2048;
/// A concurrent write keeps at most this much of a rewrite from taking effect, in bytes.
const CONFLICT_LENGTH: u32 = 64 << 10;

impl Session {
    /// Defragments a file around ranges that were written: moves patches to blocks, merges windows with too many extents,
    /// and releases blocks that are mostly overwritten. Errors are only logged.
    ///
    /// If there is nothing to do, this costs one listing for each cluster of ranges and no commit.
    #[runtime::boxed]
    pub async fn defragment(&self, lin: Lin, mut written: Vec<Range<u64>>) {
        written.sort_by_key(|range| range.start);
        let mut spans = spans(&written);
        while !spans.is_empty() {
            if let Err(error) = Box::pin(self.defragment_round(lin, &written, &mut spans)).await {
                return debug!(%error, %lin, "failed to defragment a file");
            }
        }
    }

    /// Like [`Session::defragment`], for one range.
    pub(crate) async fn merge_around(&self, lin: Lin, written: Range<u64>) {
        self.defragment(lin, once(written).collect()).await;
    }

    /// Defragments the first of `spans` with one rewrite, and leaves the remainder there.
    async fn defragment_round(&self, lin: Lin, written: &[Range<u64>], spans: &mut VecDeque<Range<u64>>) -> Result<()> {
        let mut moves: Vec<FileExtent> = Vec::new();
        let mut as_of = None;
        let mut listed = 0;
        let mut length = 0;
        'spans: while listed < ROUND_EXTENTS_MAX
            && let Some(span) = spans.pop_front()
        {
            let (listing, changed) = self.list_span(lin, span.clone()).await?;
            // An extent that is older than the first listing and still there is the one that a later listing saw.
            as_of.get_or_insert(changed);
            listed += listing.extents.len();
            for extent in listing.extents_to_move(written) {
                // An extent may reach into two spans.
                let Some(extent) = extent.clip(moves.last().map_or(0, FileExtent::end), u64::MAX) else { continue };
                // Rounds end between windows, except in one that is too large for a round of its own.
                let is_next_window =
                    moves.last().is_some_and(|last| window_of(last.offset()) < window_of(extent.offset()));
                let is_full = length >= ROUND_LENGTH_MAX || moves.len() >= ROUND_MOVES_MAX / 2;
                if (is_full && is_next_window) || moves.len() >= ROUND_MOVES_MAX {
                    spans.push_front(extent.offset()..span.end);
                    break 'spans;
                }
                length += extent.end() - extent.offset();
                moves.push(extent);
            }
            if listing.range.end < span.end {
                spans.push_front(listing.range.end..span.end);
                break;
            }
        }
        self.rewrite(lin, as_of.unwrap_or_default(), moves).await
    }

    /// Lists the extents of a span, or of its start if there are very many. Also returns the file's revision before.
    async fn list_span(&self, lin: Lin, span: Range<u64>) -> Result<(Listing, Revision)> {
        let mut listing = Listing { extents: Vec::new(), range: span.start..span.start };
        let mut as_of = None;
        loop {
            let offset = listing.range.end;
            let windows = span.end.saturating_sub(offset).div_ceil(WINDOW_LENGTH);
            let limit = u32::try_from(windows.saturating_mul(2 * WINDOW_EXTENTS_MAX as u64)).unwrap_or(u32::MAX);
            let page = self.client().list_extents_up_to(lin, offset, limit, None).await?;
            let changed = *as_of.get_or_insert(page.changed);
            // After a concurrent write, a page may overlap the previous one.
            let from = listing.extents.last().map_or(0, FileExtent::end);
            listing.extents.extend(page.extents.iter().filter_map(|extent| extent.clip(from, u64::MAX)));
            listing.range.end = page.next_offset.filter(|next| *next > offset).unwrap_or(u64::MAX);
            if listing.range.end >= span.end || listing.extents.len() >= ROUND_EXTENTS_MAX {
                return Ok((listing, changed));
            }
        }
    }

    /// Moves sorted extents to new blocks, except the parts that have changed since revision `as_of`.
    pub(crate) async fn rewrite(&self, lin: Lin, as_of: Revision, extents: Vec<FileExtent>) -> Result<()> {
        let (Some(first), Some(last)) = (extents.first(), extents.last()) else { return Ok(()) };
        let offset = first.offset();
        let length = last.end() - offset;
        let mut reader = FileReader::from_extents(self.client(), lin, extents);
        let mut pieces = Vec::new();
        while let Some(piece) = reader.next().await? {
            pieces.push(piece);
        }
        let key = move |offset| PlacementKey::of_file(lin, offset);
        let gear_seed = self.gear_seed();
        let (blocks, layout) = blocking(move || {
            let (blocks, layout) = pack(chunk_pieces(&pieces, gear_seed), key);
            (encode(blocks), layout)
        })
        .await;
        let stored = self.put_encoded(blocks, 0).await?;
        let rewrite = |blocks: Vec<NewExtent>| {
            let extents = layout.extents(&blocks).iter().flat_map(divide).collect();
            Change::Rewrite(Rewrite { lin, offset, length, as_of, extents })
        };
        match self.publish("rewrite extents", stored, rewrite, key).await {
            Err(ClientError::Rejected { failure, .. }) if failure.code == ErrorCode::RangeChanged => Ok(()),
            rewritten => rewritten.map(drop),
        }
    }
}

/// Returns the ranges to list: the windows of sorted, written ranges and of the bytes next to them.
fn spans(written: &[Range<u64>]) -> VecDeque<Range<u64>> {
    let mut spans = VecDeque::<Range<u64>>::new();
    for range in written {
        let start = window_of(range.start.saturating_sub(1));
        let end = window_of(range.end).saturating_add(WINDOW_LENGTH);
        match spans.back_mut() {
            Some(last) if start <= last.end.saturating_add(LISTING_GAP_MAX) => last.end = last.end.max(end),
            None if start <= LISTING_GAP_MAX => spans.push_back(0..end),
            _ => spans.push_back(start..end),
        }
    }
    spans
}

/// Divides an extent into parts that conflict separately. The cluster joins them again.
fn divide(new: &NewExtent) -> impl Iterator<Item = NewExtent> {
    let whole = &new.extent;
    (0..whole.length).step_by(CONFLICT_LENGTH as usize).map(move |skipped| {
        let extent = Extent {
            offset: whole.offset + u64::from(skipped),
            length: CONFLICT_LENGTH.min(whole.length - skipped),
            block_offset: whole.block_offset + skipped,
            ..*whole
        };
        NewExtent { extent, ..*new }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearby_writes_share_a_listing() {
        const MIB: u64 = 1 << 20;
        let written = [3 * MIB + 5..3 * MIB + 9, 10 * MIB + 1..12 * MIB + 1, 100 * MIB..100 * MIB + 1];
        assert_eq!(spans(&written), [0..13 * MIB, 99 * MIB..101 * MIB]);
        assert_eq!(spans(&[]), []);
    }
}
