//! Iterates over a file's content in a snapshot.

use std::collections::VecDeque;

use bytes::Bytes;
use namespace::{Failure, FileExtents, StoredContent, View};
use types::{FileExtent, Lin, Tail};

use super::Item;

/// Maximum extents and tails read per page.
const PAGE: usize = 1024;
/// The first page of an item that ends before its file does. It may cover a single extent, so pages double from here.
const FIRST_PAGE: usize = 4;

/// A range of a file and the location of its bytes. Inline file content is a tail at offset 0.
pub type Piece = FileExtent;

/// Returns the row that a repository has for an inode with these extended attributes.
pub fn inode_record(file: &namespace::File, xattrs: Vec<(Bytes, Bytes)>) -> repo::InodeRecord {
    let types::Attributes { kind, mode, uid, gid, nlink, size, atime, mtime, ctime, .. } = file.attributes;
    let target = match &file.content {
        StoredContent::Target(target) => target.clone(),
        StoredContent::Device(device) => device.to_string().into(),
        StoredContent::Entries | StoredContent::Inline(_) | StoredContent::Extents | StoredContent::Nothing => {
            Bytes::new()
        }
    };
    repo::InodeRecord { kind, mode, uid, gid, nlink, size, atime, mtime, ctime, target, xattrs }
}

/// Returns what identifies a piece's data in a repository: the length in bytes, the block's digest, and the offset in that block.
pub fn piece_fingerprint(piece: &Piece, keys: &repo::WriterKeys) -> (u64, repo::KeyedDigest, u32) {
    match piece {
        Piece::Tail(tail) => (tail.bytes.len() as u64, keys.keyed(&block::digest(&tail.bytes)), 0),
        Piece::Block(extent) => (extent.length.into(), keys.keyed(&extent.digest), extent.block_offset),
    }
}

/// The pieces that belong to an item, in offset order.
pub struct Pieces {
    view: View,
    item: Item,
    page: VecDeque<Piece>,
    next: Option<u64>,
    page_length: usize,
    rows_read: u64,
}

impl Pieces {
    /// Starts at the item's first piece.
    pub fn new(view: &View, item: Item) -> Result<Self, Failure> {
        Ok(Self::of_content(view, item, view.content(item.lin)?))
    }

    /// Like [`Self::new`], for a caller that has read the inode.
    pub fn of_content(view: &View, item: Item, content: StoredContent) -> Self {
        let mut page = VecDeque::new();
        let mut next = None;
        match content {
            StoredContent::Inline(bytes) if item.covers(0) && !bytes.is_empty() => {
                page.push_back(Piece::Tail(Tail { offset: 0, bytes }));
            }
            StoredContent::Extents => next = Some(item.from),
            StoredContent::Inline(_)
            | StoredContent::Entries
            | StoredContent::Target(_)
            | StoredContent::Nothing
            | StoredContent::Device(_) => {}
        }
        let page_length = if item.until.is_some() { FIRST_PAGE } else { PAGE };
        Self { view: view.clone(), item, page, next, page_length, rows_read: 0 }
    }

    /// Returns an empty sequence, for an inode that is absent or outside the set.
    pub fn none(view: &View, lin: Lin) -> Self {
        Self::of_content(view, Item::whole(lin), StoredContent::Nothing)
    }

    /// Returns the number of extents that it has read from the state so far.
    pub const fn rows_read(&self) -> u64 {
        self.rows_read
    }

    /// Returns the next piece without consuming it.
    pub fn peek(&mut self) -> Result<Option<&Piece>, Failure> {
        while self.page.is_empty() && self.next.is_some() {
            self.read_page()?;
        }
        Ok(self.page.front())
    }

    /// Consumes the next piece.
    pub fn take(&mut self) -> Result<Option<Piece>, Failure> {
        self.peek()?;
        Ok(self.page.pop_front())
    }

    fn read_page(&mut self) -> Result<(), Failure> {
        let Some(from) = self.next.take() else { return Ok(()) };
        let FileExtents { extents, next, .. } = self.view.list_extents(self.item.lin, from, self.page_length)?;
        self.page_length = PAGE.min(2 * self.page_length);
        self.rows_read += extents.len() as u64;
        self.next = next.filter(|&next| self.item.until.is_none_or(|until| next < until));
        self.page.extend(extents.into_iter().filter(|piece| self.item.covers(piece.offset())));
        Ok(())
    }
}
