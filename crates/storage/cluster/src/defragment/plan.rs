//! The choice of the extents that are worth moving to new blocks.
//!
//! Whatever is still being written would soon need another rewrite, so it is only kept within bounds. Those apply to the average:
//! a limit for each window would be reached by all windows of an image at once, and cost a third more.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use block::CHUNK_LENGTH_MIN;
use namespace::window_of;
use types::{BlockId, FileExtent};

use super::batch::{in_block, length_of};
use super::survey::Survey;

/// A window is fragmented if merging saves this many extents. A single write never causes that.
const SAVED_MIN: u64 = 4;
/// The extents that merging would save in the warm windows: on average, and in any one.
const WARM_SAVED_MEAN_MAX: u64 = 112;
const WARM_SAVED_MAX: u64 = 256;
/// Warm blocks are replaced while a region's blocks have more than this percentage of its data.
const WARM_STORED_PERCENT_MAX: u64 = 170;
/// Smaller blocks are not worth replacing, however little of them is in use.
const REPLACED_LENGTH_MIN: u32 = 64 << 10;

/// The windows that have been written within the cold period.
#[derive(Clone, Debug, Default)]
pub struct Warmth {
    /// Whether any window may have been.
    pub is_unknown: bool,
    /// Their offsets.
    pub windows: BTreeSet<u64>,
}

/// How far a plan goes.
#[derive(Clone, Copy)]
pub enum Effort<'a> {
    /// It keeps to the file's budget, and leaves clones shared.
    Background(&'a Warmth),
    /// An administrator has asked for it, whatever it costs.
    Requested,
}

/// Returns the extents to move, the most urgent first. Tails are among them only where they help to merge others.
pub fn plan(survey: &Survey, effort: Effort<'_>) -> Vec<FileExtent> {
    let budget = if matches!(effort, Effort::Requested) { u64::MAX } else { survey.budget };
    let mut planner = Planner { survey, effort, budget, chosen: BTreeSet::new() };
    let mut moves = Vec::new();
    // Merges leave blocks mostly dead, which are cheap to replace, so they must not use up the budget first.
    for reserve in [budget / 8, 0] {
        let merged = planner.merge_windows(reserve);
        moves.extend(planner.replace_blocks().into_iter().chain(merged).cloned());
    }
    moves
}

struct Planner<'a> {
    survey: &'a Survey,
    effort: Effort<'a>,
    /// The bytes that are left.
    budget: u64,
    /// The offsets of the extents that will move.
    chosen: BTreeSet<u64>,
}

/// Extents that move together or not at all.
#[derive(Default)]
struct Candidate<'a> {
    extents: Vec<&'a FileExtent>,
    /// The extents that a merge saves, or the dead bytes of a block.
    gain: u64,
}

impl Candidate<'_> {
    /// Returns the bytes that count against the budget.
    fn cost(&self) -> u64 {
        self.extents.iter().copied().filter_map(in_block).map(|extent| u64::from(extent.length)).sum()
    }
}

impl<'a> Planner<'a> {
    fn merge_windows(&mut self, reserve: u64) -> Vec<&'a FileExtent> {
        let mut windows = self.windows();
        let saved_min = if matches!(self.effort, Effort::Requested) { 1 } else { SAVED_MIN };
        windows.retain(|window| window.gain >= saved_min);
        windows.sort_by_key(|window| Reverse(window.gain));
        let warm_saved: u64 = windows.iter().filter(|window| self.is_warm(window)).map(|window| window.gain).sum();
        let starts = self.survey.own_extents().map(|extent| window_of(extent.offset()));
        let warm: BTreeSet<u64> = starts.filter(|window| self.is_warm_window(*window)).collect();
        let mut excess = warm_saved.saturating_sub(WARM_SAVED_MEAN_MAX * warm.len() as u64);
        let mut moves = Vec::new();
        for window in windows {
            let is_warm = self.is_warm(&window);
            if (!is_warm || excess > 0 || window.gain > WARM_SAVED_MAX) && self.choose(&window, reserve) {
                excess = excess.saturating_sub(if is_warm { window.gain } else { 0 });
                moves.extend(window.extents);
            }
        }
        moves
    }

    /// Returns for each window its runs of short, adjacent extents.
    fn windows(&self) -> Vec<Candidate<'a>> {
        let extents: Vec<&'a FileExtent> = self.survey.own_extents().filter(|extent| self.may_merge(extent)).collect();
        let mut windows = Vec::new();
        for window in extents.chunk_by(|extent, next| window_of(extent.offset()) == window_of(next.offset())) {
            let mut candidate = Candidate::default();
            for run in window.chunk_by(|extent, next| extent.end() == next.offset()).filter(|run| run.len() > 1) {
                // Adjacent tails become one extent anyway.
                let parts = run.chunk_by(|extent, next| in_block(extent).or_else(|| in_block(next)).is_none());
                candidate.gain += parts.count() as u64 - 1;
                candidate.extents.extend(run);
            }
            windows.push(candidate);
        }
        windows
    }

    fn may_merge(&self, extent: &FileExtent) -> bool {
        let may_move = |block: BlockId| {
            let is_cloned = self.survey.shared.contains(&block) && !self.survey.repeated.contains(&block);
            !self.survey.fixed.contains(&block) && (matches!(self.effort, Effort::Requested) || !is_cloned)
        };
        length_of(extent) < CHUNK_LENGTH_MIN as u64
            && !self.chosen.contains(&extent.offset())
            && in_block(extent).is_none_or(|extent| may_move(extent.block))
    }

    fn replace_blocks(&mut self) -> Vec<&'a FileExtent> {
        let mut blocks = self.blocks();
        let data: u64 = self.survey.own_extents().map(length_of).sum();
        let dead: u64 = blocks.iter().map(|block| block.gain).sum();
        let mut excess = dead.saturating_sub(data * (WARM_STORED_PERCENT_MAX - 100) / 100);
        let is_requested = matches!(self.effort, Effort::Requested);
        blocks.retain(|block| block.gain * if is_requested { 8 } else { 1 } > block.cost());
        blocks.sort_by_cached_key(|block| Reverse((block.gain << 10) / block.cost().max(1)));
        let mut moves = Vec::new();
        for block in blocks {
            if (excess > 0 || !self.is_warm(&block)) && self.choose(&block, 0) {
                excess = excess.saturating_sub(block.gain);
                moves.extend(block.extents);
            }
        }
        moves
    }

    /// Returns the blocks that replacing would free, each with what will be left of it after the moves so far.
    fn blocks(&self) -> Vec<Candidate<'a>> {
        let Survey { range, extents, is_complete, fixed, shared, .. } = self.survey;
        let mut blocks = BTreeMap::<BlockId, Candidate<'a>>::new();
        for extent in extents.iter().filter(|extent| *is_complete && !self.chosen.contains(&extent.offset())) {
            let Some(part) = in_block(extent).filter(|part| part.block_length >= REPLACED_LENGTH_MIN) else { continue };
            let unused = || Candidate { extents: Vec::new(), gain: part.block_length.into() };
            let block = blocks.entry(part.block).or_insert_with(unused);
            block.gain = block.gain.saturating_sub(part.length.into());
            block.extents.push(extent);
        }
        blocks.retain(|id, block| {
            let is_own = block.extents.iter().any(|extent| range.contains(&extent.offset()));
            is_own && !fixed.contains(id) && !shared.contains(id)
        });
        blocks.into_values().collect()
    }

    fn is_warm(&self, candidate: &Candidate<'_>) -> bool {
        candidate.extents.iter().any(|extent| self.is_warm_window(window_of(extent.offset())))
    }

    fn is_warm_window(&self, window: u64) -> bool {
        matches!(self.effort, Effort::Background(warmth) if warmth.is_unknown || warmth.windows.contains(&window))
    }

    /// Adds a candidate to the plan if that leaves `reserve` bytes of the budget, and returns whether it did.
    fn choose(&mut self, candidate: &Candidate<'_>, reserve: u64) -> bool {
        let Some(left) = self.budget.checked_sub(candidate.cost()).filter(|left| *left >= reserve) else {
            return false;
        };
        self.budget = left;
        self.chosen.extend(candidate.extents.iter().map(|extent| extent.offset()));
        true
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use types::{Digest, Extent, PgId, SessionId};

    use super::*;

    const MIB: u64 = 1 << 20;

    const fn id(sequence: u64) -> BlockId {
        BlockId { session: SessionId(1), sequence }
    }

    /// Returns an extent of the block `sequence`, which is `block_length` bytes long.
    fn extent(offset: u64, in_block: Range<u32>, sequence: u64, block_length: u32) -> FileExtent {
        let (length, block_offset) = (in_block.end - in_block.start, in_block.start);
        let (block, digest) = (id(sequence), Digest::default());
        FileExtent::Block(Extent { offset, length, block, block_offset, block_length, digest, pg: PgId(1) })
    }

    /// Returns a survey whose windows have these numbers of extents of 1000 bytes, each with its own block.
    fn windows(counts: &[u64], step: u64) -> Survey {
        let offsets = (0..).zip(counts).flat_map(|(window, count)| (0..*count).map(move |at| window * MIB + at * step));
        survey(offsets.map(|offset| extent(offset, 0..1000, offset, 1000)).collect())
    }

    fn survey(extents: Vec<FileExtent>) -> Survey {
        Survey { range: 0..512 * MIB, extents, is_complete: true, budget: 100 * MIB, ..Survey::default() }
    }

    /// Returns the windows that the moves are in, in the order of the plan.
    fn moved(survey: &Survey, effort: Effort<'_>) -> Vec<u64> {
        let mut windows: Vec<_> = plan(survey, effort).iter().map(|extent| extent.offset() / MIB).collect();
        windows.dedup();
        windows
    }

    fn when_cold(survey: &Survey) -> Vec<u64> {
        moved(survey, Effort::Background(&Warmth::default()))
    }

    fn when_warm(survey: &Survey) -> Vec<u64> {
        moved(survey, Effort::Background(&Warmth { is_unknown: true, ..Warmth::default() }))
    }

    #[test]
    fn warm_windows_are_merged_down_to_their_bounds() {
        assert!(when_warm(&windows(&[150, 70], 1000)).is_empty());
        assert_eq!(when_warm(&windows(&[110, 150, 120], 1000)), [1]);
        assert_eq!(when_warm(&windows(&[10, 10, 300], 1000)), [2]);
    }

    #[test]
    fn cold_windows_are_merged_worst_first_within_the_budget() {
        let file = || windows(&[4, 20, 50, 30], 1000);
        assert_eq!(when_cold(&file()), [2, 3, 1]);
        assert_eq!(when_cold(&Survey { budget: 50_000, ..file() }), [3, 1]);
        assert_eq!(when_cold(&Survey { budget: 60_000, ..file() }), [2]);
        assert_eq!(moved(&Survey { budget: 0, ..file() }, Effort::Requested), [2, 3, 1, 0]);
        let warmth = Warmth { is_unknown: false, windows: [2 * MIB].into() };
        assert_eq!(moved(&file(), Effort::Background(&warmth)), [3, 1]);
        assert!(when_cold(&windows(&[500], 2000)).is_empty(), "holes stay");
    }

    #[test]
    fn only_a_request_unshares_a_clone_and_nothing_moves_tiered_data() {
        let blocks = || (0..50).map(|index| id(index * 1000)).collect();
        let shared = Survey { shared: blocks(), ..windows(&[50], 1000) };
        let fixed = Survey { fixed: blocks(), ..windows(&[50], 1000) };
        assert!(when_cold(&shared).is_empty() && moved(&fixed, Effort::Requested).is_empty());
        assert_eq!(moved(&shared, Effort::Requested), [0]);
    }

    #[test]
    fn remnants_of_a_block_that_one_file_repeats_are_merged_but_it_is_not_replaced() {
        let blocks = || (0..50).map(|index| id(index * 1000)).collect();
        assert_eq!(when_cold(&Survey { shared: blocks(), repeated: blocks(), ..windows(&[50], 1000) }), [0]);
        let remnant = survey(vec![extent(0, 0..1000, 1, 400_000)]);
        assert!(when_cold(&Survey { shared: [id(1)].into(), repeated: [id(1)].into(), ..remnant }).is_empty());
    }

    #[test]
    fn mostly_dead_block_is_replaced_once_cold_or_if_the_region_wastes_too_much() {
        let file =
            |left: u32, intact: u32| survey(vec![extent(0, 0..left, 1, 400_000), extent(MIB, 0..intact, 2, intact)]);
        assert_eq!(when_cold(&file(190_000, 1 << 20)), [0]);
        assert!(when_cold(&file(200_000, 1 << 20)).is_empty(), "half is still in use");
        assert!(when_warm(&file(190_000, 1 << 20)).is_empty());
        assert_eq!(when_warm(&file(50_000, 100_000)), [0]);
        assert!(when_cold(&Survey { is_complete: false, ..file(1000, 1000) }).is_empty());
        assert!(when_cold(&Survey { shared: [id(1)].into(), ..file(1000, 1000) }).is_empty());
    }

    #[test]
    fn block_counts_all_its_extents_in_and_around_the_region() {
        let packed = (0..100).map(|index| extent(u64::from(index) * MIB, index * 4096..(index + 1) * 4096, 1, 409_600));
        assert!(when_cold(&survey(packed.collect())).is_empty());
        let across =
            vec![extent(512 * MIB - 1000, 0..1000, 1, 400_000), extent(512 * MIB + 1, 1001..400_000, 1, 400_000)];
        assert!(when_cold(&survey(across)).is_empty());
        assert!(
            when_cold(&survey(vec![extent(513 * MIB, 0..1000, 1, 400_000)])).is_empty(),
            "another region judges it"
        );
    }
}
