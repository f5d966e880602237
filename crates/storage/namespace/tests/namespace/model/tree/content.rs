//! A model of file data: blocks, tails, inline bytes and holes.

use types::{
    Append, BlockId, CLONE_ALIGNMENT, Clearing, CloneFault, CloneRange, Content, FileKind, INLINE_LENGTH_MAX, Lin,
    NewExtent, OperationError, Outcome, Rewrite, Seek, Tail, Timestamp,
};

use super::{ByteSource, Inode, OperationResult, Tree};

impl Tree {
    pub(super) fn write(&mut self, lin: Lin, content: &Content, mtime: Timestamp, now: Timestamp) -> OperationResult {
        self.file(lin)?;
        let inode = self.inode_mut(lin)?;
        match content {
            Content::Empty => {
                inode.bytes.fill(None);
                inode.inline.clear();
            }
            Content::Inline(bytes) => {
                inode.bytes = vec![None; bytes.len()];
                inode.inline = bytes.clone();
            }
            Content::Extents(extents) => {
                inline_to_tail(inode);
                put_extents(inode, extents);
            }
            Content::Device(_) => return Err(OperationError::WrongKind { lin, kind: inode.kind }),
        }
        inode.written(mtime, now);
        self.attributes(lin).map(Outcome::Inode)
    }

    /// Appends content whose blocks are already validated.
    pub fn append(&mut self, append: &Append, now: Timestamp) -> OperationResult {
        self.file(append.lin)?;
        let inode = self.inode_mut(append.lin)?;
        let end = inode.bytes.len();
        match &append.content {
            Content::Empty => return self.attributes(append.lin).map(Outcome::Inode),
            Content::Inline(bytes) if bytes.is_empty() => return self.attributes(append.lin).map(Outcome::Inode),
            Content::Inline(bytes) => {
                let inline = end == inode.inline.len() && end + bytes.len() <= INLINE_LENGTH_MAX;
                inode.bytes.resize(end + bytes.len(), None);
                if inline {
                    inode.inline = [&inode.inline[..], bytes].concat().into();
                } else {
                    inline_to_tail(inode);
                    put_bytes(&mut inode.bytes[end..], bytes);
                }
            }
            Content::Extents(extents) => {
                inline_to_tail(inode);
                put_extents(inode, &rebased(end as u64, extents));
            }
            Content::Device(_) => return Err(OperationError::WrongKind { lin: append.lin, kind: inode.kind }),
        }
        inode.written(append.mtime.unwrap_or(now), now);
        self.attributes(append.lin).map(Outcome::Inode)
    }

    /// Applies a well-formed patch; files in these histories never reach the limit on tails.
    pub(super) fn patch(&mut self, lin: Lin, pieces: &[Tail], mtime: Timestamp, now: Timestamp) -> OperationResult {
        self.file(lin)?;
        let inode = self.inode_mut(lin)?;
        let range = |piece: &Tail| usize::try_from(piece.offset).map(|start| start..start + piece.bytes.len()).unwrap();
        let end = range(pieces.last().unwrap()).end;
        let stays_inline = end <= INLINE_LENGTH_MAX && (inode.bytes.is_empty() || !inode.inline.is_empty());
        inode.bytes.resize(inode.bytes.len().max(end), None);
        if stays_inline {
            let mut inline = inode.inline.to_vec();
            inline.resize(inline.len().max(end), 0);
            pieces.iter().for_each(|piece| inline[range(piece)].copy_from_slice(&piece.bytes));
            inode.inline = inline.into();
        } else {
            inline_to_tail(inode);
            pieces.iter().for_each(|piece| put_bytes(&mut inode.bytes[range(piece)], &piece.bytes));
        }
        inode.written(mtime, now);
        self.attributes(lin).map(Outcome::Inode)
    }

    /// Applies a rewrite whose precondition is already checked.
    pub fn rewrite(&mut self, rewrite: &Rewrite) -> OperationResult {
        self.file(rewrite.lin)?;
        let inode = self.inode_mut(rewrite.lin)?;
        put_extents(inode, &rewrite.extents);
        inode.changed(inode.ctime);
        self.attributes(rewrite.lin).map(Outcome::Inode)
    }

    /// Clears the entire range; files in these histories never need two steps.
    pub(super) fn clear(
        &mut self,
        lin: Lin,
        (offset, length): (u64, u64),
        clearing: Clearing,
        mtime: Timestamp,
        now: Timestamp,
    ) -> OperationResult {
        let inode = self.inode_mut(lin)?;
        match inode.kind {
            FileKind::File => {}
            FileKind::Directory => return Err(OperationError::IsDirectory { lin }),
            kind => return Err(OperationError::WrongKind { lin, kind }),
        }
        if length == 0 {
            return Ok(Outcome::Remaining(0));
        }
        let start = usize::try_from(offset).unwrap();
        let end = usize::try_from(offset + length).unwrap();
        if clearing == Clearing::Extend && inode.bytes.len() < end {
            inode.bytes.resize(end, None);
        }
        let within = start.min(inode.bytes.len())..end.min(inode.bytes.len());
        inode.bytes[within].fill(None);
        let mut inline = inode.inline.to_vec();
        let within = start.min(inline.len())..end.min(inline.len());
        inline[within.clone()].fill(0);
        if end >= inline.len() {
            inline.truncate(within.start);
        }
        inode.inline = inline.into();
        inode.written(mtime, now);
        Ok(Outcome::Remaining(0))
    }

    /// Clones the entire range, stopping only at tails.
    pub fn clone_range(&mut self, source: &Inode, clone: &CloneRange, now: Timestamp) -> OperationResult {
        self.file(clone.to)?;
        let rejected = |reason| Err(OperationError::NotCloneable { lin: clone.from, reason });
        let size = source.bytes.len() as u64;
        let ends = clone.from_offset + clone.length == size;
        let aligned = |number: u64| number.is_multiple_of(CLONE_ALIGNMENT);
        let same_file = clone.snapshot.is_none() && clone.from == clone.to;
        if clone.from_offset + clone.length > size {
            return rejected(CloneFault::BeyondEnd);
        }
        if !aligned(clone.from_offset) || !aligned(clone.to_offset) || !(ends || aligned(clone.length)) {
            return rejected(CloneFault::Unaligned);
        }
        if same_file && clone.from_offset.abs_diff(clone.to_offset) < clone.length {
            return rejected(CloneFault::Overlap);
        }
        if clone.length == 0 {
            return Ok(Outcome::Remaining(0));
        }
        let index = |offset: u64| usize::try_from(offset).unwrap();
        let from = index(clone.from_offset)..index(clone.from_offset + clone.length);
        let to = index(clone.to_offset)..index(clone.to_offset + clone.length);
        let target = self.inode_mut(clone.to)?;
        let inline = &source.inline[from.start.min(source.inline.len())..from.end.min(source.inline.len())];
        let mut done = clone.length;
        if inline.is_empty() {
            let shared = &source.bytes[from];
            if let Some(tail) = shared.iter().position(|byte| matches!(byte, Some(ByteSource::Tail(_)))) {
                done = tail as u64 / CLONE_ALIGNMENT * CLONE_ALIGNMENT;
                if done == 0 {
                    let offset = clone.from_offset + tail as u64;
                    return Err(OperationError::NotInBlocks { lin: clone.from, offset });
                }
            }
            inline_to_tail(target);
            let to = to.start..index(clone.to_offset + done);
            target.bytes.resize(target.bytes.len().max(to.end), None);
            target.bytes[to].copy_from_slice(&shared[..index(done)]);
        } else {
            if to.start > 0 || (target.inline.is_empty() && to.end < target.bytes.len()) {
                return rejected(CloneFault::NoBlocks);
            }
            let mut laid = inline.to_vec();
            if to.end < target.inline.len() {
                laid.resize(to.end, 0);
                laid.extend_from_slice(&target.inline[to.end..]);
            }
            target.inline = laid.into();
            target.bytes = vec![None; target.bytes.len().max(to.end)];
        }
        target.written(clone.mtime.unwrap_or(now), now);
        Ok(Outcome::Remaining(clone.length - done))
    }

    /// Returns an upper bound on the extra weight of tails: one per 256 bytes.
    pub fn weight_of_tails(&self) -> u64 {
        let tails =
            self.0.values().flat_map(|inode| inode.bytes.split(|byte| !matches!(byte, Some(ByteSource::Tail(_)))));
        tails.map(|tail| tail.len() as u64 / 256).sum()
    }

    /// Returns the first data or hole byte at or after an offset.
    pub fn seek(&self, lin: Lin, offset: u64, what: Seek) -> Option<u64> {
        let inode = &self.0[&lin];
        let is_data = |index: usize| index < inode.inline.len() || inode.bytes[index].is_some();
        let start = usize::try_from(offset).unwrap();
        let found = (start..inode.bytes.len()).find(|&index| is_data(index) == (what == Seek::Data));
        let end = (what == Seek::Hole && start < inode.bytes.len()).then_some(inode.bytes.len());
        found.or(end).map(|index| index as u64)
    }
}

/// Converts inline bytes to a tail.
fn inline_to_tail(inode: &mut Inode) {
    let inline = std::mem::take(&mut inode.inline);
    put_bytes(&mut inode.bytes, &inline);
}

/// Converts offsets relative to the end of the file to absolute ones.
fn rebased(end: u64, extents: &[NewExtent]) -> Vec<NewExtent> {
    let mut placed = extents.to_vec();
    placed.iter_mut().for_each(|new| new.extent.offset += end);
    placed
}

/// Writes extents, extending the file if needed.
pub(super) fn put_extents(inode: &mut Inode, extents: &[NewExtent]) {
    for NewExtent { extent, .. } in extents {
        let start = usize::try_from(extent.offset).unwrap();
        let end = start + extent.length as usize;
        inode.bytes.resize(inode.bytes.len().max(end), None);
        put_block(&mut inode.bytes[start..end], extent.block, extent.block_offset);
    }
}

/// Overwrites bytes with a range of a block.
pub fn put_block(bytes: &mut [Option<ByteSource>], block: BlockId, offset: u32) {
    for (index, byte) in bytes.iter_mut().zip(offset..) {
        *index = Some(ByteSource::Block(block, byte));
    }
}

/// Overwrites bytes with tail data.
pub fn put_bytes(bytes: &mut [Option<ByteSource>], tail: &[u8]) {
    for (index, byte) in bytes.iter_mut().zip(tail) {
        *index = Some(ByteSource::Tail(*byte));
    }
}
