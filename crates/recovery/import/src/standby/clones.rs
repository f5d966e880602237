//! Finds the blocks that a standby has already, so that clones take no more space than on the primary
//! (docs/protocols/protection-standby.md#clones).

use std::collections::BTreeMap;

use backup::{Item, Piece, Pieces};
use control::optional;
use namespace::{Failure, View};
use repo::{KeyedDigest, WriterKeys};
use types::{Digest, FileKind, Lin};

use super::local::PAGE;
use crate::Unreadable;

/// The blocks of a file with fewer bytes are not worth an entry.
pub const FILE_LENGTH_MIN: u64 = 32 << 10;
/// The most entries, at about 80 bytes each.
pub const ENTRIES_MAX: usize = 1 << 20;
/// The most downloads that are remembered beside those.
const RECENT_MAX: usize = 1 << 17;

/// An offset in a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub lin: Lin,
    pub offset: u64,
}

/// Where blocks have been seen, by digest. A full index keeps the lowest digests, which are a sample of every large file.
#[derive(Default)]
pub struct BlockIndex {
    positions: BTreeMap<KeyedDigest, Position>,
    /// The last downloads. The extents of a packed block arrive far apart, and the sample would have it downloaded for each.
    recent: BTreeMap<KeyedDigest, Position>,
    /// Present until it has learnt of the files that clients read. The scan ends early when this returns false.
    pub may_scan: Option<Box<dyn Fn() -> bool + Send + Sync>>,
    /// The file that was cloned last. It probably has the next blocks too, which the sample may lack.
    pub last_source: Option<Lin>,
}

/// Returns the start of the extent at or after `at`, if its file has a name, and its block has `digest` and can be read. Performs
/// blocking I/O.
pub fn find_block(
    view: &View,
    at: Position,
    digest: &Digest,
    unreadable: &Unreadable,
) -> Result<Option<Position>, Failure> {
    if !optional(view.attributes(at.lin))?.is_some_and(|file| file.kind == FileKind::File && file.nlink > 0) {
        return Ok(None);
    }
    let piece = view.list_extents(at.lin, at.offset, 1)?.extents.pop();
    let Some(piece) = piece.filter(|piece| matches!(piece, Piece::Block(extent) if extent.digest == *digest)) else {
        return Ok(None);
    };
    Ok((!unreadable.contains(&piece)?).then(|| Position { offset: piece.offset(), ..at }))
}

impl BlockIndex {
    fn insert(&mut self, digest: KeyedDigest, position: Position) {
        if self.positions.len() >= ENTRIES_MAX {
            self.positions.pop_last();
        }
        self.positions.insert(digest, position);
    }

    /// Records the position of a block that is being downloaded.
    pub fn add_download(&mut self, digest: KeyedDigest, position: Position) {
        if self.recent.len() >= RECENT_MAX {
            self.recent.clear();
        }
        self.recent.insert(digest, position);
        self.insert(digest, position);
    }

    /// Returns the positions that may have the block which a file needs at `to`. The first is the extent that it replaces, of
    /// which a write into its middle leaves two parts.
    pub fn candidates(&self, digest: &KeyedDigest, to: Position) -> Vec<Position> {
        let known = self.recent.get(digest).or_else(|| self.positions.get(digest)).copied();
        let others = known.map(|known| known.lin).into_iter().chain(self.last_source);
        let mut candidates =
            Vec::from_iter([to].into_iter().chain(known).chain(others.map(|lin| Position { lin, ..to })));
        candidates.dedup();
        candidates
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
                if file.attributes.kind != FileKind::File || file.attributes.size < FILE_LENGTH_MIN {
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
