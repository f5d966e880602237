//! Finds the blocks that a standby has already, so that clones take no more space than on the primary
//! (docs/protocols/protection-standby.md#clones).

use std::collections::BTreeMap;

use backup::{Item, Piece, Pieces};
use namespace::{Failure, View};
use repo::{ExtentRecord, KeyedDigest, WriterKeys};
use types::{FileKind, Lin};

use super::local::{PAGE, is_same, piece_at};
use crate::Unreadable;

/// Blocks with fewer bytes are not worth an entry.
const BLOCK_LENGTH_MIN: u32 = 32 << 10;
/// The most entries, at about 80 bytes each.
const ENTRIES_MAX: usize = 1 << 20;

/// The start of an extent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub lin: Lin,
    pub offset: u64,
}

/// Where blocks have been seen, by digest. A full index keeps the lowest digests, which are a sample of every large file.
#[derive(Default)]
pub struct BlockIndex {
    positions: BTreeMap<KeyedDigest, Position>,
    /// Present until it has learnt of the files that clients read. The scan ends early when this returns false.
    pub may_scan: Option<Box<dyn Fn() -> bool + Send + Sync>>,
    /// The file that was cloned last. It probably has the next blocks too, which the sample may lack.
    pub last_source: Option<Lin>,
}

/// Returns whether an extent is all of a large block. A part is imported under another digest, and so cannot be found again.
pub const fn is_shareable(extent: &ExtentRecord) -> bool {
    extent.length >= BLOCK_LENGTH_MIN && extent.length == extent.location.plain_length
}

/// Returns whether `view` has the block of `extent` at a position, and can read it. Performs blocking I/O.
pub fn has_block(
    view: &View,
    at: Position,
    extent: &ExtentRecord,
    keys: &WriterKeys,
    unreadable: &Unreadable,
) -> Result<bool, Failure> {
    let piece = piece_at(view, at.lin, at.offset)?.filter(|piece| is_same(piece, extent, keys));
    let Some(piece @ Piece::Block(_)) = piece else { return Ok(false) };
    Ok(!unreadable.contains(&piece)?)
}

impl BlockIndex {
    /// Records the position of a block, and returns its previous one.
    pub fn insert(&mut self, digest: KeyedDigest, position: Position) -> Option<Position> {
        if self.positions.len() >= ENTRIES_MAX {
            self.positions.pop_last();
        }
        self.positions.insert(digest, position)
    }

    /// Records an extent, and returns whether another file has its block.
    pub fn is_repeated(&mut self, extent: &ExtentRecord, position: Position) -> bool {
        is_shareable(extent) && self.insert(extent.digest, position).is_some_and(|other| other.lin != position.lin)
    }

    /// Returns the positions that may have the block which a file needs at `offset`.
    pub fn candidates(&self, digest: &KeyedDigest, offset: u64) -> Vec<Position> {
        let continued = self.last_source.map(|lin| Position { lin, offset });
        self.positions.get(digest).copied().into_iter().chain(continued).collect()
    }

    /// Adds the blocks of all files, if that is still needed. Performs blocking I/O.
    pub fn scan(&mut self, view: &View, keys: &WriterKeys) -> Result<(), Failure> {
        let Some(may_scan) = self.may_scan.take() else { return Ok(()) };
        let mut after = None;
        while may_scan() {
            let lins = view.lins(after, PAGE)?;
            let Some(&last) = lins.last() else { break };
            after = Some(last);
            let view = view.with_read_ahead(lins.iter().copied());
            for lin in lins {
                let file = view.file(lin)?;
                if file.attributes.kind != FileKind::File || file.attributes.size < u64::from(BLOCK_LENGTH_MIN) {
                    continue;
                }
                let mut pieces = Pieces::of_content(&view, Item::whole(lin), file.content);
                while let Some(piece) = pieces.take()? {
                    if let Piece::Block(extent) = piece {
                        self.insert(keys.keyed(&extent.digest), Position { lin, offset: extent.offset });
                    }
                }
            }
        }
        Ok(())
    }
}
