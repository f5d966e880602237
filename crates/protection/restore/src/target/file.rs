//! Open files in the target, both existing and new.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::ops::{Deref, Range};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use repo::{ExtentRecord, WriterKeys};
use rustix::fs::{self, AtFlags, SeekFrom};
use rustix::io::{self, Errno};

use super::attributes::{Inode, set_metadata};
use super::{Result, TargetError};
use crate::{Metadata, RelativePath, Warnings};

/// Bytes compared or copied per read.
const CHUNK_LENGTH: u64 = 1 << 20;

/// An open regular file.
#[derive(Debug)]
pub struct LocalFile {
    pub(super) handle: File,
    pub(super) path: RelativePath,
}

/// A file being written. [`super::LocalTarget::finish_file`] atomically replaces any existing file with it. If it is
/// dropped first, the existing file is untouched.
#[derive(Debug)]
pub struct NewFile {
    pub(super) file: Arc<LocalFile>,
    /// The temporary name, of a partial file and on file systems without `O_TMPFILE`.
    pub(super) temporary: Option<Temporary>,
}

/// An entry other than a directory under a temporary name. It is unlinked on drop, unless it has been renamed or is a
/// partial file.
#[derive(Debug)]
pub(super) struct Temporary {
    pub(super) parent: Arc<OwnedFd>,
    pub(super) name: OsString,
    pub(super) is_kept: bool,
}

impl Temporary {
    /// Gives the entry its final name, in place of anything but a non-empty directory.
    pub(super) fn rename_to(mut self, name: &OsStr) -> io::Result<()> {
        let rename = || fs::renameat(&self.parent, &self.name, &self.parent, name);
        let renamed = match rename() {
            Err(Errno::ISDIR) => fs::unlinkat(&self.parent, name, AtFlags::REMOVEDIR).and_then(|()| rename()),
            renamed => renamed,
        };
        self.is_kept = renamed.is_ok();
        renamed
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if !self.is_kept {
            // Best effort: a leftover is recognizable by its prefix.
            let _ = fs::unlinkat(&self.parent, &self.name, AtFlags::empty());
        }
    }
}

impl Deref for NewFile {
    type Target = LocalFile;

    fn deref(&self) -> &LocalFile {
        &self.file
    }
}

impl NewFile {
    /// Returns a shared handle for writer threads. Writes after the `NewFile` is dropped are never visible.
    pub fn file(&self) -> Arc<LocalFile> {
        Arc::clone(&self.file)
    }

    /// Deletes the file, even if it is a partial one.
    pub(crate) fn discard(mut self) {
        if self.has_its_name()
            && let Some(temporary) = &mut self.temporary
        {
            temporary.is_kept = false;
        }
    }

    /// Returns `false` for a partial file that another restore has renamed or replaced.
    pub(super) fn has_its_name(&self) -> bool {
        let Some(Temporary { parent, name, is_kept: true }) = &self.temporary else { return true };
        let named = fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW);
        matches!((named, fs::fstat(&self.handle)), (Ok(named), Ok(open)) if named.st_ino == open.st_ino)
    }
}

impl LocalFile {
    /// Returns an extent's bytes if the file has them at `offset`. Only an entire block can be verified by its digest.
    pub(crate) fn read_block(&self, offset: u64, extent: &ExtentRecord, keys: &WriterKeys) -> Result<Option<Vec<u8>>> {
        let location = extent.location;
        if extent.block_offset != 0 || extent.length != location.plain_length || !location.is_within_limits() {
            return Ok(None);
        }
        let bytes = self.read_at(offset, extent.length as usize)?;
        Ok((keys.keyed(&block::digest(&bytes)) == extent.digest).then_some(bytes))
    }

    /// Returns the size in bytes.
    pub fn length(&self) -> Result<u64> {
        let stat = fs::fstat(&self.handle).map_err(|source| self.error("stat", source))?;
        Ok(u64::try_from(stat.st_size).unwrap_or_default())
    }

    /// Writes bytes at an offset.
    pub fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        let written = self.handle.write_all_at(bytes, offset);
        written.map_err(|error| self.error("write", Errno::from_io_error(&error).unwrap_or(Errno::IO)))
    }

    /// Reads a range. The result is shorter if the range extends past the end of the file.
    pub fn read_at(&self, offset: u64, length: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let read = runtime::read_up_to(&self.handle, offset, &mut bytes);
        bytes.truncate(read.map_err(|error| self.error("read", Errno::from_io_error(&error).unwrap_or(Errno::IO)))?);
        Ok(bytes)
    }

    /// Truncates the file or extends it with a hole.
    pub fn set_length(&self, length: u64) -> Result<()> {
        fs::ftruncate(&self.handle, length).map_err(|source| self.error("set length of", source))
    }

    /// Returns whether a range contains only zeros. Holes are skipped without being read.
    pub fn is_zero(&self, range: Range<u64>) -> Result<bool> {
        self.for_each_chunk(range, |_, bytes| Ok(bytes.iter().all(|byte| *byte == 0)))
    }

    /// Overwrites the data in a range with zeros.
    pub(crate) fn clear(&self, range: Range<u64>) -> Result<()> {
        self.for_each_chunk(range, |offset, bytes| self.write_at(&vec![0; bytes.len()], offset).map(|()| true))
            .map(drop)
    }

    pub(super) fn sync(&self) -> Result<()> {
        fs::fdatasync(&self.handle).map_err(|source| self.error("sync", source))
    }

    /// Copies the first `end` bytes to `other`, preserving holes.
    pub fn copy_to(&self, other: &Self, end: u64) -> Result<()> {
        self.for_each_chunk(0..end, |offset, bytes| other.write_at(&bytes, offset).map(|()| true)).map(drop)
    }

    /// Passes the data in a range to `visit` in chunks until it returns `false`. Returns whether it accepted all of
    /// them.
    fn for_each_chunk(&self, range: Range<u64>, mut visit: impl FnMut(u64, Vec<u8>) -> Result<bool>) -> Result<bool> {
        let mut at = range.start;
        while let Some(data) = self.next_data(at..range.end)? {
            at = data.start;
            while at < data.end {
                let length = usize::try_from(CHUNK_LENGTH.min(data.end - at)).unwrap_or_default();
                let bytes = self.read_at(at, length)?;
                if bytes.is_empty() {
                    return Ok(true); // The file was truncated concurrently.
                }
                let offset = at;
                at += bytes.len() as u64;
                if !visit(offset, bytes)? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Returns the first data region in a range, or the entire range if `SEEK_DATA` is unsupported.
    fn next_data(&self, range: Range<u64>) -> Result<Option<Range<u64>>> {
        if range.is_empty() {
            return Ok(None);
        }
        let start = match fs::seek(&self.handle, SeekFrom::Data(range.start)) {
            Ok(start) => start,
            Err(Errno::NXIO) => return Ok(None),
            Err(Errno::INVAL | Errno::OPNOTSUPP) => return Ok(Some(range)),
            Err(source) => return Err(self.error("read", source)),
        };
        if start >= range.end {
            return Ok(None);
        }
        let hole = fs::seek(&self.handle, SeekFrom::Hole(start)).map_err(|source| self.error("read", source))?;
        Ok(Some(start..hole.min(range.end)))
    }

    /// Sets owner, extended attributes, mode and times. Call after the last write.
    pub fn finish(&self, metadata: &Metadata) -> Result<Warnings> {
        set_metadata(Inode::Open(self.handle.as_fd()), &self.path, metadata)
    }

    fn error(&self, action: &'static str, source: Errno) -> TargetError {
        TargetError::Entry { path: self.path.clone(), action, source }
    }
}
