//! Divides the extents of a file into parts, so that each block is stored once (docs/protocols/protection-repository.md#shared-blocks).
//!
//! Only the first extent that uses a block gets it. The later ones, in the same part or another, refer to that extent.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use repo::{ExtentRecord, ExtentRow, KeyedDigest, RowStream};
use types::{Digest, ExtentSource, INLINE_LENGTH_MAX, Lin, PACKED_SPAN, SharedExtent};

use super::fetch::Wanted;
use crate::Result;
use crate::job::Scope;
use crate::plan::{Item, UNIT_BYTES, UNIT_ROWS};

/// The most extents that are read ahead, and the most blocks that are remembered: a span of 4 KiB writes, in about 20 MiB each.
pub const WINDOW_ROWS_MAX: usize = 1 << 17;

/// An extent with its offset in the file.
pub type Extent = (u64, ExtentRecord);

/// Consecutive extents of a file, which one step imports.
#[derive(Default)]
pub struct Part {
    /// The extents whose blocks the file does not have yet.
    pub firsts: Vec<FirstUse>,
    repeats: Vec<(Extent, Home)>,
    /// The offset at which its last extent ends.
    pub end: u64,
    /// The total length of its extents, in bytes.
    pub bytes: u64,
}

/// The first extent of a file that uses a block.
pub struct FirstUse {
    pub offset: u64,
    pub wanted: Wanted,
    /// Receives the digest of the block in the cluster.
    pub digest: Arc<OnceLock<Digest>>,
}

/// Where a file has a block, or will have it.
#[derive(Clone)]
struct Home {
    offset: u64,
    /// See [`Wanted::start`].
    start: u32,
    digest: Arc<OnceLock<Digest>>,
}

impl Part {
    /// Returns all extents of an item that lists them.
    pub fn of(item: &Item, scope: &Scope) -> Self {
        let mut blocks = Blocks::default();
        blocks.begin_window(item.extents(), scope);
        let mut part = Self::default();
        item.extents().iter().for_each(|extent| blocks.add(*extent, &mut part));
        if let ([(0, only)], [first]) = (item.extents(), part.firsts.as_mut_slice()) {
            first.wanted.is_inline = only.length as usize <= INLINE_LENGTH_MAX;
        }
        part
    }

    /// Returns the extents of the file `lin` that refer to earlier ones. Returns `None` unless all of those have got their blocks.
    pub fn repeats(&self, lin: Lin) -> Option<Vec<SharedExtent>> {
        let share = |&((offset, extent), ref home): &(Extent, Home)| {
            let block_offset = extent.block_offset.saturating_sub(home.start);
            let source = ExtentSource { lin, snapshot: None, offset: home.offset };
            Some(SharedExtent { offset, length: extent.length, block_offset, digest: *home.digest.get()?, source })
        };
        self.repeats.iter().map(share).collect()
    }
}

/// The blocks that the earlier extents of a file use.
#[derive(Default)]
struct Blocks {
    homes: BTreeMap<KeyedDigest, Home>,
    /// The ranges of each block that the window uses, if the job trims blocks.
    used: BTreeMap<KeyedDigest, Vec<Range<u32>>>,
}

impl Blocks {
    /// Announces the next extents.
    fn begin_window(&mut self, extents: &[Extent], scope: &Scope) {
        // A trimmed block lacks what later windows use.
        if scope.trims_blocks() {
            *self = Self::default();
            for (_, extent) in extents {
                let range = extent.block_offset..extent.block_offset.saturating_add(extent.length);
                self.used.entry(extent.digest).or_default().push(range);
            }
        } else if self.homes.len() > WINDOW_ROWS_MAX {
            self.homes.clear();
        }
    }

    fn add(&mut self, (offset, extent): Extent, part: &mut Part) {
        part.end = offset.saturating_add(extent.length.into());
        part.bytes += u64::from(extent.length);
        if let Some(home) = self.homes.get(&extent.digest) {
            part.repeats.push(((offset, extent), home.clone()));
            return;
        }
        let wanted = match self.used.remove(&extent.digest) {
            Some(used) => Wanted::trimmed(extent, used),
            None => Wanted::whole(extent),
        };
        let digest = Arc::default();
        self.homes.insert(extent.digest, Home { offset, start: wanted.start(), digest: Arc::clone(&digest) });
        part.firsts.push(FirstUse { offset, wanted, digest });
    }
}

/// The parts of a large file.
pub struct Parts<'a> {
    rows: RowStream<ExtentRow>,
    scope: &'a Scope,
    /// The offset of the first extent to restore.
    start: u64,
    window: VecDeque<Extent>,
    /// The first extent of the next window, if it has been read.
    following: Option<Extent>,
    blocks: Blocks,
}

impl<'a> Parts<'a> {
    /// Skips the extents before the offset `start`.
    pub fn new(rows: RowStream<ExtentRow>, start: u64, scope: &'a Scope) -> Self {
        Self { rows, scope, start, window: VecDeque::new(), following: None, blocks: Blocks::default() }
    }

    /// Records an extent that an earlier attempt has imported. `keyed` is its digest in the repository.
    pub fn add_present(&mut self, keyed: KeyedDigest, extent: &types::Extent) {
        let home = Home { offset: extent.offset, start: 0, digest: Arc::new(OnceLock::from(extent.digest)) };
        self.blocks.homes.insert(keyed, home);
    }

    pub async fn next(&mut self) -> Result<Option<Part>> {
        if self.window.is_empty() {
            self.read_window().await?;
        }
        let mut part = Part::default();
        let mut downloaded = 0;
        while downloaded < UNIT_BYTES
            && part.firsts.len() + part.repeats.len() < UNIT_ROWS
            && let Some(extent) = self.window.pop_front()
        {
            let known = part.firsts.len();
            self.blocks.add(extent, &mut part);
            downloaded += part.firsts.get(known).map_or(0, |new| self.scope.download_length(&new.wanted.extent));
        }
        Ok((!part.firsts.is_empty() || !part.repeats.is_empty()).then_some(part))
    }

    /// Reads enough extents for a part, and on to the end of their span.
    async fn read_window(&mut self) -> Result<()> {
        let mut extents = Vec::from_iter(self.following.take());
        while extents.len() < WINDOW_ROWS_MAX
            && let Some(row) = self.rows.next().await?
        {
            let Some(extent) = row.extent.filter(|_| row.offset >= self.start) else { continue };
            let leaves_span = extents.last().is_some_and(|(last, _)| last / PACKED_SPAN != row.offset / PACKED_SPAN);
            if leaves_span && extents.len() >= UNIT_ROWS {
                self.following = Some((row.offset, extent));
                break;
            }
            extents.push((row.offset, extent));
        }
        self.blocks.begin_window(&extents, self.scope);
        self.window = extents.into();
        Ok(())
    }
}
