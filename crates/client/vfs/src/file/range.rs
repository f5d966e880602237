//! Holes and clones: `fallocate`, `lseek` and `copy_file_range`.

use rustix::io::Errno;
use types::{CLONE_ALIGNMENT, Clearing, CloneRange, SPARSE_SIZE_MIN, Seek};

use super::FileHandle;
use crate::{Result, Vfs};

/// The most that one call clones, in bytes. It fits the 32-bit result of FUSE.
const CLONE_LENGTH_MAX: u64 = 1 << 30;

/// A mode of `fallocate(2)`. Blocks are immutable, so space is never reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallocate {
    /// Extends the file to the end of the range.
    Extend,
    /// Turns the range into a hole.
    Clear(Clearing),
}

impl Vfs {
    /// Extends a file or punches a hole into it.
    ///
    /// # Errors
    /// `EDQUOT` or `EFBIG` if the new size exceeds a limit.
    #[runtime::boxed]
    pub async fn fallocate(&self, handle: &FileHandle, offset: u64, length: u64, mode: Fallocate) -> Result<()> {
        let lin = handle.writable()?.lin;
        let tenure = self.tenure_of(handle);
        self.flush(handle).await?;
        let (offset, length, clearing) = match mode {
            Fallocate::Clear(clearing) => (offset, length, clearing),
            Fallocate::Extend => {
                let end = offset.saturating_add(length);
                if end <= self.current_attributes(handle.node).await?.size {
                    return Ok(());
                }
                // Unlike a truncation, this cannot cut off what another client has appended meanwhile.
                (end - 1, 1, Clearing::Extend)
            }
        };
        let clear = |session: client::Session| async move { session.clear_range(lin, offset, length, clearing).await };
        let result = self.within(tenure, clear).await;
        self.invalidate(lin);
        result
    }

    /// Finds the next data or hole at or after `offset` (`SEEK_DATA`, `SEEK_HOLE`).
    ///
    /// # Errors
    /// `ENXIO` if there is none, or the offset is beyond the end of the file.
    pub async fn seek(&self, handle: &FileHandle, offset: u64, what: Seek) -> Result<u64> {
        self.write_back_node(handle.node).await;
        // Small files are reported as fully allocated, so `grep` and `cp` need no request to learn that they have no holes.
        if let Some(file) = self.leased_attributes(handle.node).filter(|file| file.size <= SPARSE_SIZE_MIN) {
            let found = if what == Seek::Data { offset } else { file.size };
            return if offset < file.size { Ok(found) } else { Err(Errno::NXIO.into()) };
        }
        self.drain_changes_to(handle.node.lin).await?;
        Ok(self.client.seek(handle.node.lin, offset, what, handle.node.snapshot()).await?.ok_or(Errno::NXIO)?)
    }

    /// Copies up to `length` bytes by sharing blocks, also from a snapshot. Returns the number of bytes copied.
    ///
    /// # Errors
    /// `EOPNOTSUPP` if the range is not aligned to 4 KiB: copy by reading and writing instead.
    #[runtime::boxed]
    pub async fn clone_range(&self, from: (&FileHandle, u64), to: (&FileHandle, u64), length: u64) -> Result<u64> {
        let (source, from_offset) = from;
        let (target, to_offset) = to;
        let to = target.writable()?.lin;
        let tenure = self.tenure_of(target);
        self.write_back_node(source.node).await;
        self.flush(target).await?;
        let available = self.current_attributes(source.node).await?.size.saturating_sub(from_offset);
        if available == 0 {
            return Ok(0);
        }
        // A clone is synchronous, so copying a small file through the log is faster.
        if available <= SPARSE_SIZE_MIN && self.leases().is_some_and(|local| local.tree.owned(to).is_some()) {
            return Err(Errno::OPNOTSUPP.into());
        }
        let length = length.min(CLONE_LENGTH_MAX);
        let length = if length >= available { available } else { length - length % CLONE_ALIGNMENT };
        if length == 0 || !from_offset.is_multiple_of(CLONE_ALIGNMENT) || !to_offset.is_multiple_of(CLONE_ALIGNMENT) {
            return Err(Errno::OPNOTSUPP.into());
        }
        let from = source.node.lin;
        let snapshot = source.node.snapshot();
        let clone = &CloneRange { from, snapshot, from_offset, to, to_offset, length, mtime: None };
        let result = self.within(tenure, |session| async move { session.clone_range(clone.clone()).await }).await;
        self.invalidate(to);
        match result {
            // The source changed size, so the range is no longer aligned.
            Err(error) if error.0 == Errno::INVAL => Err(Errno::OPNOTSUPP.into()),
            result => result.map(|()| length),
        }
    }
}
