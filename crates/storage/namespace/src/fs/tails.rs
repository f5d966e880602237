//! Tails: small appends and overwrites, stored in the state until the defragmenter flushes them to a block
//! (docs/protocols/storage-data.md#block-integrity).
//!
//! Tails are split into 4 KiB rows, and an append extends the last row. Appending a line thus rewrites a few KiB rather
//! than the entire tail, without creating a row per line.

use bytes::Bytes;
use types::{FILE_TAILS_LENGTH_MAX, OperationError, TAIL_LENGTH_MAX, Tail};

use crate::blocks::publish::EXTENTS_MAX;
use crate::error::{Failure, Result};
use crate::fs::extents::FileRange;
use crate::fs::truncate::Truncations;
use crate::schema::keys::{ContentKey, ExtentKey, KeyRange};
use crate::schema::rows::{Body, ExtentRow, end_of};
use crate::schema::tables::{Extents, TailLengths};
use crate::storage::{Inode, Read as _, ReadPoint, Transaction, versions_down};

/// Maximum bytes per tail row, the same as for inline data. Bounds the cost of trimming one.
pub const ROW_LENGTH_MAX: usize = 4096;
/// The last this many extents of a file may hold at most [`TAIL_LENGTH_MAX`] bytes of tails. This bounds tail bytes
/// relative to the extent count, even if appends alternate with writes.
const WINDOW_EXTENTS: usize = 32;
/// Maximum rows scanned to find those extents among orphans.
const SEARCHED_MAX: usize = 1024;

impl Transaction<'_> {
    /// Converts an inline file to extents and returns its content generation. The inline data becomes the first tail,
    /// so writers need not know it and do not conflict with a concurrent small write.
    pub fn convert_to_extents(&mut self, inode: &mut Inode) -> Result<ContentKey, Failure> {
        let lin = inode.lin;
        let fresh = self.revision();
        let since = match &inode.row.body {
            Body::Extents(since) => *since,
            Body::Inline(bytes) => {
                let key = ExtentKey { content: ContentKey { lin, since: fresh }, offset: 0 };
                self.put_extent(key, ExtentRow::Tail(bytes.clone()))?;
                self.churn.add_tails(0, bytes.len() as u64);
                fresh
            }
            Body::Directory | Body::Target(_) | Body::Nothing | Body::Device(_) => fresh,
        };
        inode.row.body = Body::Extents(since);
        Ok(ContentKey { lin, since })
    }

    /// Appends bytes as a tail at offset `end`.
    pub fn append_tail(&mut self, content: ContentKey, end: u64, bytes: &Bytes) -> Result<(), Failure> {
        let range = FileRange { start: end, end: end + bytes.len() as u64 };
        let truncations = self.truncations(content)?;
        self.clear_range(content, &truncations, range, EXTENTS_MAX)?;
        let Some(last) = self.last_extents(content, &truncations, end)? else {
            self.budget.charge(SEARCHED_MAX);
            return Err(OperationError::TailFull { lin: content.lin, from: end }.into());
        };
        let tails = || last.iter().filter(|(_, extent)| matches!(extent, ExtentRow::Tail(_)));
        // Data just moved out of the inode is exempt: there was no chance to flush it.
        let is_fresh = content.since == self.revision();
        let tail_bytes: u64 = if is_fresh { 0 } else { tails().map(|(_, extent)| extent.length()).sum() };
        if tail_bytes + bytes.len() as u64 > TAIL_LENGTH_MAX as u64 {
            let from = tails().last().map_or(end, |(key, _)| key.offset);
            return Err(OperationError::TailFull { lin: content.lin, from }.into());
        }
        self.churn.add_tails(end, bytes.len() as u64);
        match last.first() {
            Some((key, extent @ ExtentRow::Tail(before)))
                if end_of(key.offset, extent) == end && before.len() < ROW_LENGTH_MAX =>
            {
                self.drop_extent(*key, extent, self.revision())?;
                self.put_tails(*key, &[&before[..], bytes].concat().into())
            }
            _ => self.put_tails(ExtentKey { content, offset: end }, bytes),
        }
    }

    /// Writes validated pieces as tails over the existing data.
    pub fn patch_tails(&mut self, content: ContentKey, pieces: &[Tail]) -> Result<(), Failure> {
        let truncations = self.truncations(content)?;
        let mut replaced = 0;
        for Tail { offset, bytes } in pieces {
            let range = FileRange { start: *offset, end: offset + bytes.len() as u64 };
            replaced += self.clear_range(content, &truncations, range, EXTENTS_MAX - replaced)?;
            self.put_tails(ExtentKey { content, offset: *offset }, bytes)?;
            self.churn.add_tails(*offset, bytes.len() as u64);
        }
        if self.tail_length(content)? > FILE_TAILS_LENGTH_MAX {
            return Err(OperationError::TailFull { lin: content.lin, from: 0 }.into());
        }
        Ok(())
    }

    /// Returns the total length of a content generation's tails in bytes, including orphans.
    pub fn tail_length(&self, content: ContentKey) -> Result<u64> {
        Ok(self.row::<TailLengths>(&content)?.unwrap_or(0))
    }

    pub fn set_tail_length(&mut self, content: ContentKey, length: u64) {
        if length == 0 { self.delete::<TailLengths>(&content) } else { self.put::<TailLengths>(&content, &length) }
    }

    /// Stores bytes in as many tail rows as needed.
    fn put_tails(&mut self, first: ExtentKey, bytes: &Bytes) -> Result<(), Failure> {
        for start in (0..bytes.len()).step_by(ROW_LENGTH_MAX) {
            let key = ExtentKey { offset: first.offset + start as u64, ..first };
            let part = ExtentRow::Tail(bytes.slice(start..bytes.len().min(start + ROW_LENGTH_MAX)));
            self.budget.charge(part.weight());
            self.put_extent(key, part)?;
        }
        Ok(())
    }

    /// Returns the last extents before `end`, last first, or `None` if the scan limit is reached.
    fn last_extents(
        &self,
        content: ContentKey,
        truncations: &Truncations,
        end: u64,
    ) -> Result<Option<Vec<(ExtentKey, ExtentRow)>>> {
        let before = KeyRange::of(content).until(&ExtentKey { content, offset: end });
        let mut last = Vec::new();
        for (searched, found) in versions_down::<Extents>(self, ReadPoint::Head, before).enumerate() {
            if last.len() == WINDOW_EXTENTS {
                break;
            }
            if searched == SEARCHED_MAX {
                return Ok(None);
            }
            let (key, version) = found?;
            if truncations.death(key.offset, version.revision).is_none() {
                last.push((key, version.row));
            }
        }
        Ok(Some(last))
    }
}
