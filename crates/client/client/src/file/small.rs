//! Batched creation of small files: a few block writes and one metadata request for many files.

use std::collections::BTreeSet;

use types::{Change, Content, Create, FileKind, INLINE_LENGTH_MAX, Lin, Name, NewInode};

use crate::blocks::publish::{PublishRetries, Remedy, Unpublished};
use crate::blocks::put::{PlainBlock, plain_blocks};
use crate::{ChangeResult, Piece, PlacementKey, Result, Session};

/// Files of this size or larger should be streamed with a [`crate::FileWriter`]. Smaller ones are placed by directory.
pub const SMALL_FILE_LENGTH_MAX: u64 = 1 << 20;
/// A file, directory or symbolic link to create, with all its data in memory.
#[derive(Clone, Debug)]
pub struct SmallFile {
    /// The directory.
    pub parent: Lin,
    /// The name of the new entry.
    pub name: Name,
    /// The inode to create. A regular file's content comes from `pieces`.
    pub inode: NewInode,
    /// The file data, sorted by offset. Gaps are holes.
    pub pieces: Vec<Piece>,
    /// Whether an existing non-directory of that name is replaced.
    pub replace: bool,
}

/// A file that has not been created yet.
struct PendingFile {
    /// Its position in the batch.
    index: usize,
    file: SmallFile,
    /// Set once its blocks are stored; cleared if they must be stored again.
    extents: Option<Vec<Unpublished>>,
}

impl Session {
    /// Creates files, each with its own result. Pass at most [`crate::CHANGES_MAX`] files and about 8 MiB per call.
    ///
    /// # Errors
    /// Fails if blocks cannot be stored or the outcome is unknown.
    #[runtime::boxed]
    pub async fn create_small_files(&self, files: Vec<SmallFile>) -> Result<Vec<ChangeResult>> {
        let mut results: Vec<Option<ChangeResult>> = files.iter().map(|_| None).collect();
        let files = files.into_iter().enumerate();
        let mut remaining: Vec<_> = files.map(|(index, file)| PendingFile { index, file, extents: None }).collect();
        let mut retries = PublishRetries::default();
        while !remaining.is_empty() {
            self.prepare(&mut remaining).await?;
            let outcomes = self.execute(remaining.iter().map(PendingFile::create).collect()).await?;
            let mut rejected = Vec::new();
            let mut remedies = BTreeSet::new();
            for (mut pending, outcome) in remaining.into_iter().zip(outcomes) {
                if let Some(remedy) = outcome.as_ref().err().and_then(|failure| retries.remedy(self, failure)) {
                    pending.extents = pending.extents.filter(|_| remedy != Remedy::PutAgain);
                    remedies.insert(remedy);
                    rejected.push(pending);
                } else if let Some(result) = results.get_mut(pending.index) {
                    *result = Some(outcome);
                }
            }
            remaining = rejected;
            for remedy in remedies {
                retries.prepare(self, remedy).await;
            }
        }
        self.report_published().await;
        Ok(results.into_iter().flatten().collect())
    }

    /// Stores the blocks of the files that are not prepared yet.
    async fn prepare(&self, files: &mut [PendingFile]) -> Result<()> {
        let mut blocks = Vec::new();
        let mut counts = Vec::new();
        let mut unprepared: Vec<_> = files.iter_mut().filter(|pending| pending.extents.is_none()).collect();
        for pending in &unprepared {
            let of_file = pending.file.blocks(self.gear_seed());
            counts.push(of_file.len());
            blocks.extend(of_file);
        }
        let mut put = self.put_blocks(blocks).await?.into_iter();
        for (pending, count) in unprepared.iter_mut().zip(counts) {
            pending.extents = Some(put.by_ref().take(count).collect());
        }
        Ok(())
    }
}

impl PendingFile {
    fn create(&self) -> Change {
        let file = &self.file;
        let extents: Vec<_> = self.extents.iter().flatten().map(|extent| extent.new.clone()).collect();
        let content = if extents.is_empty() { file.content_without_blocks() } else { Content::Extents(extents) };
        let inode = NewInode { content, ..file.inode.clone() };
        Change::Create(Create { replace: file.replace, ..Create::new(file.parent, file.name.clone(), inode) })
    }
}

impl SmallFile {
    /// Returns the bytes held in memory: content, name, link target and extended attributes.
    pub fn length(&self) -> u64 {
        let pieces: usize = self.pieces.iter().map(|piece| piece.bytes.len()).sum();
        let xattrs: usize = self.inode.xattrs.iter().map(|(name, value)| name.len() + value.len()).sum();
        (pieces + xattrs + self.name.as_bytes().len() + self.inode.target.len()) as u64
    }

    fn is_inline(&self) -> bool {
        self.inode.size <= INLINE_LENGTH_MAX as u64
    }

    fn blocks(&self, gear_seed: u64) -> Vec<PlainBlock> {
        if self.is_inline() {
            return Vec::new();
        }
        let key = PlacementKey::of_directory(self.parent);
        self.pieces.iter().flat_map(|piece| plain_blocks(piece.offset, &piece.bytes, gear_seed, |_| key)).collect()
    }

    fn content_without_blocks(&self) -> Content {
        if self.inode.kind != FileKind::File {
            return self.inode.content.clone();
        }
        if self.is_inline() { inline_content(&self.pieces, self.inode.size) } else { Content::Empty }
    }
}

/// Returns the content of a file that is short enough to be stored in its inode, filling holes with zeros.
pub fn inline_content(pieces: &[Piece], size: u64) -> Content {
    if pieces.is_empty() {
        return Content::Empty;
    }
    let mut whole = vec![0; usize::try_from(size).unwrap_or(INLINE_LENGTH_MAX).min(INLINE_LENGTH_MAX)];
    for piece in pieces {
        let target = whole.iter_mut().skip(usize::try_from(piece.offset).unwrap_or(usize::MAX));
        target.zip(&piece.bytes).for_each(|(to, from)| *to = *from);
    }
    Content::Inline(whole.into())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn file(size: u64, pieces: Vec<Piece>) -> SmallFile {
        let inode = NewInode { size, ..NewInode::new(FileKind::File, 0o644) };
        SmallFile { parent: Lin::ROOT, name: Name::new("f").unwrap(), inode, pieces, replace: false }
    }

    fn piece(offset: u64, bytes: &'static [u8]) -> Piece {
        Piece { offset, bytes: Bytes::from_static(bytes) }
    }

    #[test]
    fn small_file_is_inline_with_zeroed_holes() {
        let file = file(8, vec![piece(1, b"ab"), piece(6, b"c")]);
        assert!(file.blocks(1).is_empty());
        assert_eq!(file.content_without_blocks(), Content::Inline(Bytes::from_static(b"\0ab\0\0\0c\0")));
    }

    #[test]
    fn fully_sparse_file_has_no_content() {
        assert_eq!(file(0, Vec::new()).content_without_blocks(), Content::Empty);
        assert_eq!(file(1 << 19, Vec::new()).content_without_blocks(), Content::Empty);
    }

    #[test]
    fn blocks_cover_data_and_skip_holes() {
        static BYTES: [u8; 700_000] = [7; 700_000];
        let file = file(1 << 20, vec![piece(4096, &BYTES[..5000]), piece(300_000, &BYTES)]);
        let blocks = file.blocks(1);
        let mut covered: Vec<(u64, u64)> = Vec::new();
        for block in &blocks {
            match covered.last_mut() {
                Some((_, end)) if *end == block.offset => *end += block.plain.len() as u64,
                _ => covered.push((block.offset, block.offset + block.plain.len() as u64)),
            }
        }
        assert_eq!(covered, [(4096, 9096), (300_000, 1_000_000)]);
    }
}
