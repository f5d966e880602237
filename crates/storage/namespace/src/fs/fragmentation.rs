//! Records where changes fragment a file, and how much the defragmenter may rewrite for them
//! (docs/protocols/storage-data.md#defragmentation).
//!
//! The change index cannot list this work: its rows move only after a snapshot, and name no range. So each change leaves a
//! [`FragmentedRegion`] record, which survives restarts, and tells the local [`crate::storage::write_feed`] its windows.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use types::{Lin, Record};

use crate::error::Result;
use crate::record;
use crate::schema::keys::RecordKey;
use crate::schema::rows::Body;
use crate::schema::tables::Records;
use crate::storage::write_feed::WrittenWindow;
use crate::storage::{Inode, Read as _, Rows as _, Transaction};

/// Fragmentation is measured in aligned windows of this many bytes.
pub const WINDOW_LENGTH: u64 = 1 << 20;
/// No block packs ranges from two aligned regions of this many bytes.
const REGION_LENGTH: u64 = types::PACKED_SPAN;
/// The bytes that may be rewritten for each byte that a client overwrites or discards.
const BUDGET_FACTOR: u64 = 3;
/// The budget pays for at most this many rewrites of the whole file: one to catch up with a burst of writes, and one when the file
/// has gone cold. More would let old writes pay for later backups.
const BUDGET_REWRITES_MAX: u64 = 2;
/// A shorter write counts like an overwrite even in a hole or at the end, or a log could have an extent for each line for ever.
const SHORT_LENGTH: u64 = 64 << 10;

/// An aligned 512 MiB of a file, which is examined as a whole. It is displayed as the name of its [`FragmentedRegion`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Region {
    /// The file.
    pub lin: Lin,
    index: u64,
}

impl Region {
    /// Returns the region that contains a file offset.
    pub const fn at(lin: Lin, offset: u64) -> Self {
        Self { lin, index: offset / REGION_LENGTH }
    }

    /// Returns the region of the record with this name.
    pub fn named(name: &str) -> Option<Self> {
        let (lin, index) = name.split_once('/')?;
        Some(Self { lin: lin.parse().ok()?, index: index.parse().ok()? })
    }

    /// Returns its file offsets.
    pub const fn range(self) -> Range<u64> {
        let start = self.index.saturating_mul(REGION_LENGTH);
        start..start.saturating_add(REGION_LENGTH)
    }
}

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.lin, self.index)
    }
}

/// Marks a [`Region`] that may have tails, too many extents or mostly dead blocks.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FragmentedRegion {}

impl Record for FragmentedRegion {
    const KIND: &'static str = "fragmented region";
}

/// Returns the offset of the window that contains a file offset.
pub const fn window_of(offset: u64) -> u64 {
    offset - offset % WINDOW_LENGTH
}

/// What the current operation has done to the extents of its file.
#[derive(Default)]
pub struct Churn {
    /// The bytes that it has overwritten or discarded.
    removed: u64,
    /// Those of them that were tails.
    removed_tails: u64,
    /// The bytes of its short writes.
    short: u64,
    windows: BTreeMap<u64, Touch>,
}

#[derive(Default)]
struct Touch {
    weight: u64,
    has_tails: bool,
}

impl Churn {
    /// Notes that `length` bytes at `offset` were overwritten or discarded.
    pub fn remove(&mut self, offset: u64, length: u64, is_tail: bool) {
        self.removed = self.removed.saturating_add(length);
        self.removed_tails += if is_tail { length } else { 0 };
        self.touch(offset).weight += length.min(REGION_LENGTH).div_ceil(SHORT_LENGTH);
    }

    /// Notes a new extent of a block. One at the start may be all of a small file, which has nothing to merge.
    pub fn add_extent(&mut self, offset: u64, length: u64) {
        if length < SHORT_LENGTH && offset > 0 {
            self.add_short(offset, length);
        }
    }

    /// Notes new tails.
    pub fn add_tails(&mut self, offset: u64, length: u64) {
        self.add_short(offset, length).has_tails = true;
        self.touch(offset + length.saturating_sub(1)).has_tails = true;
    }

    /// Keeps the operation from adding to the budget.
    pub const fn earn_nothing(&mut self) {
        (self.removed, self.short) = (0, 0);
    }

    fn add_short(&mut self, offset: u64, length: u64) -> &mut Touch {
        self.short += length;
        let touch = self.touch(offset);
        touch.weight += 1;
        touch
    }

    fn touch(&mut self, offset: u64) -> &mut Touch {
        self.windows.entry(window_of(offset)).or_default()
    }
}

impl Transaction<'_> {
    /// Adds the operation's changes of a file to its budget, and marks their regions. The caller saves the inode.
    pub fn note_fragmentation(&mut self, inode: &mut Inode) -> Result<()> {
        let Churn { removed, short, mut windows, .. } = std::mem::take(&mut self.churn);
        let (lin, row) = (inode.lin, &mut inode.row);
        if (windows.is_empty() && row.rewrite_budget == 0) || !self.has_level_4()? {
            return Ok(());
        }
        let size = if matches!(row.body, Body::Extents(_)) { row.size } else { 0 };
        let earned = removed.max(short).saturating_mul(BUDGET_FACTOR);
        row.rewrite_budget = row.rewrite_budget.saturating_add(earned).min(size.saturating_mul(BUDGET_REWRITES_MAX));
        windows.retain(|offset, _| *offset < size);
        for region in windows.keys().map(|offset| Region::at(lin, *offset)).collect::<BTreeSet<_>>() {
            // Writing a record empties the cache of all records, so one that exists is left alone.
            if !self.has_row::<Records>(&RecordKey::of::<FragmentedRegion>(region.to_string()))? {
                record::request::<FragmentedRegion>(self, region.to_string());
            }
        }
        let revision = self.revision();
        let written =
            |(offset, Touch { weight, has_tails })| WrittenWindow { lin, offset, weight, has_tails, revision };
        if let Some(caches) = self.caches() {
            caches.writes.extend(windows.into_iter().map(written));
        }
        Ok(())
    }

    /// Charges a file for a rewrite that has stored `length` bytes. The tails among them are free.
    pub const fn charge_rewrite(&self, inode: &mut Inode, length: u64) {
        let cost = length.saturating_sub(self.churn.removed_tails);
        inode.row.rewrite_budget = inode.row.rewrite_budget.saturating_sub(cost);
    }
}
