//! Reads what the plan for a region depends on.

use std::collections::BTreeSet;
use std::ops::Range;

use control::optional;
use namespace::{RangeExtents, Region, View};
use types::{BLOCK_LENGTH_MAX, BlockId, FileExtent, Lin};

use super::batch::in_block;
use crate::Result;

/// The extents of a region, or of a part of it.
#[derive(Debug, Default)]
pub struct Survey {
    /// The file offsets that were examined.
    pub range: Range<u64>,
    /// The extents in that range, and those around it that may use the same blocks.
    pub extents: Vec<FileExtent>,
    /// Whether it is the whole region. Otherwise it is unknown how much of a block is in use.
    pub is_complete: bool,
    /// The blocks that must stay, because they are tiered, lost or unreadable.
    pub fixed: BTreeSet<BlockId>,
    /// The blocks that clones use too.
    pub shared: BTreeSet<BlockId>,
    /// Those of them that no other file uses. A recovery shares all equal blocks, such as those of zeros.
    pub repeated: BTreeSet<BlockId>,
    /// The bytes of the file that may be rewritten.
    pub budget: u64,
}

impl Survey {
    /// Examines a file from an offset to the end of its region, or less if that has too many extents. Returns `None` if the file
    /// is gone. Blocks.
    pub fn read(view: &View, lin: Lin, start: u64, unreadable: &BTreeSet<BlockId>) -> Result<Option<Self>> {
        let region = Region::at(lin, start).range();
        let margin = u64::from(BLOCK_LENGTH_MAX);
        let is_whole = start == region.start;
        let listed = start.saturating_sub(if is_whole { margin } else { 0 })..region.end.saturating_add(margin);
        let Some(RangeExtents { extents, next }) = optional(view.extents_in(lin, listed))? else { return Ok(None) };
        let mut survey = Self {
            range: start..next.unwrap_or(region.end).clamp(start + 1, region.end),
            is_complete: is_whole && next.is_none(),
            budget: view.rewrite_budget(lin)?,
            ..Self::default()
        };
        for block in extents.iter().filter_map(in_block).map(|extent| extent.block).collect::<BTreeSet<_>>() {
            if unreadable.contains(&block) || view.block_location(block)?.and_then(|location| location.pg()).is_none() {
                survey.fixed.insert(block);
            } else if view.is_used_beyond(block, lin, &region)? {
                survey.shared.insert(block);
                if !view.is_used_beyond(block, lin, &(0..u64::MAX))? {
                    survey.repeated.insert(block);
                }
            }
        }
        Ok(Some(Self { extents, ..survey }))
    }

    /// Returns the extents that start in the examined range.
    pub fn own_extents(&self) -> impl Iterator<Item = &FileExtent> {
        self.extents.iter().filter(|extent| self.range.contains(&extent.offset()))
    }
}
