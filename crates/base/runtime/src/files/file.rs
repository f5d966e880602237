//! An open file with positional reads and writes.

use std::io::{self, ErrorKind, IoSliceMut};
use std::num::NonZeroU64;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use rustix::fs::{Advice, FallocateFlags, Mode, OFlags, fadvise, fallocate};
use rustix::io::{Errno, ReadWriteFlags};

use super::Result;
use super::hook::OptionalHook;
use crate::buffers::Buffer;
use crate::{FileChange, FileOperation};

/// An open file with positional I/O. Clones share the descriptor and can be used from several threads.
///
/// Methods block unless they say otherwise; call them through [`crate::blocking()`] from async code.
#[derive(Clone, Debug)]
pub struct File {
    open: Arc<Open>,
}

#[derive(Debug)]
struct Open {
    inner: std::fs::File,
    /// A second descriptor with `O_DIRECT`, opened on first use; `None` if the file system does not support it.
    direct: OnceLock<Option<std::fs::File>>,
    path: Box<Path>,
    hook: OptionalHook,
}

/// The page in which a direct read ended. Reading it again would cost a hard disk a rotation.
#[derive(Debug, Default)]
pub struct LastPage {
    offset: u64,
    bytes: Vec<u8>,
}

impl File {
    /// The alignment of direct I/O in the file and in memory, in bytes.
    pub const PAGE_LENGTH: usize = 4096;

    pub(crate) fn new(inner: std::fs::File, path: &Path, hook: OptionalHook) -> Self {
        Self { open: Arc::new(Open { inner, direct: OnceLock::new(), path: path.into(), hook }) }
    }

    /// Returns the path the file was opened with.
    pub fn path(&self) -> &Path {
        &self.open.path
    }

    /// Returns the file length in bytes.
    pub fn len(&self) -> Result<u64> {
        self.run(FileOperation::Inspect, |file| file.metadata().map(|metadata| metadata.len()))
    }

    /// Returns whether the file is empty.
    pub fn is_empty(&self) -> Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads into `buffer` from `offset` and returns the count, which is short only at end of file.
    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize> {
        self.open.hook.read(self.path(), offset, buffer.len());
        self.run(FileOperation::Read, |file| read_up_to(file, offset, buffer))
    }

    /// Reads exactly `length` bytes from `offset`.
    ///
    /// # Errors
    /// Returns the OS error with the path and operation. See also [`crate::FileError::is_unexpected_eof`].
    pub fn read_exact_at(&self, offset: u64, length: usize) -> Result<Vec<u8>> {
        let mut buffer = vec![0; length];
        self.open.hook.read(self.path(), offset, length);
        self.run(FileOperation::Read, |file| file.read_exact_at(&mut buffer, offset))?;
        Ok(buffer)
    }

    /// Like [`File::read_exact_at`], but never sleeps, so async code may call it. Returns `None` on any error, and unless the bytes
    /// are cached or the disk delivers them in about 0.1 ms.
    ///
    /// On recent kernels, a read with `RWF_NOWAIT` (preadv2(2)) that misses the cache starts the disk's read. Polling an SSD for it
    /// takes less time than waking another thread and being woken by it.
    pub fn poll_exact_at(&self, offset: u64, length: usize) -> Option<Vec<u8>> {
        const POLLS_MAX: usize = 128;
        // A hook may block.
        if self.open.hook.0.is_some() {
            return None;
        }
        let mut buffer = vec![0; length];
        let mut done = 0;
        for _ in 0..POLLS_MAX {
            let rest = &mut [IoSliceMut::new(buffer.split_at_mut(done).1)];
            match rustix::io::preadv2(&self.open.inner, rest, offset + done as u64, ReadWriteFlags::NOWAIT) {
                Ok(read) if done + read == length => return Some(buffer),
                Ok(read @ 1..) => done += read,
                Err(Errno::AGAIN) => {}
                Ok(0) | Err(_) => break,
            }
        }
        None
    }

    /// Like [`File::read_exact_at`], but bypasses the page cache if the file system has direct I/O. That takes a third of the
    /// CPU time of a read that misses the cache. The result is a slice of a [`Buffer`].
    pub fn read_direct_at(&self, offset: u64, length: usize) -> Result<Bytes> {
        self.read_direct_after(&mut LastPage::default(), offset, length)
    }

    /// Like [`File::read_direct_at`], but takes the first page from `last` if that has its offset, and then replaces `last`. The
    /// caller must verify the bytes, because the page may be outdated or from another file.
    pub fn read_direct_after(&self, last: &mut LastPage, offset: u64, length: usize) -> Result<Bytes> {
        self.open.hook.read(self.path(), offset, length);
        let skipped = (offset % Self::PAGE_LENGTH as u64) as usize;
        let pages_length = (skipped + length).next_multiple_of(Self::PAGE_LENGTH);
        // Only a short buffer, which comes from the heap, needs the additional page for alignment.
        let mut buffer = Buffer::with_capacity(pages_length + Self::PAGE_LENGTH);
        let padding = buffer.as_ptr().addr().wrapping_neg() % Self::PAGE_LENGTH;
        buffer.resize(padding);
        let start = padding + skipped;
        let first_page = offset - skipped as u64;
        let known: &[u8] = if last.offset == first_page { &last.bytes } else { &[] };
        buffer.extend_from_slice(known);
        self.run(FileOperation::Read, |file| {
            let read = |direct: &std::fs::File| {
                let unknown = pages_length.saturating_sub(known.len());
                buffer.append_with(unknown, |pages| rustix::io::pread(direct, pages, first_page + known.len() as u64))
            };
            match self.direct().map(read) {
                Some(Ok(read)) if known.len() + read >= skipped + length => Ok(()),
                Some(Err(error)) if !matches!(error, Errno::INVAL | Errno::INTR) => Err(error.into()),
                _ => {
                    buffer.resize(start + length);
                    file.read_exact_at(buffer.split_at_mut(start).1, offset)
                }
            }
        })?;
        let before = pages_length.saturating_sub(Self::PAGE_LENGTH);
        let page = buffer.get(padding + before..padding + pages_length).unwrap_or_default();
        *last = LastPage { offset: first_page + before as u64, bytes: page.to_vec() };
        Ok(buffer.freeze().slice(start..start + length))
    }

    /// Drops the file's synced pages from the page cache, so that the next reads show what the disk has.
    pub fn evict_cached(&self) -> Result<()> {
        self.run(FileOperation::Read, |file| Ok(fadvise(file, 0, None, Advice::DontNeed)?))
    }

    /// Writes all of `bytes` at `offset`. The data is not durable until synced.
    ///
    /// # Errors
    /// Returns the OS error with the path and operation. A prefix may have been written.
    pub fn write_all_at(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        let change = FileChange::Wrote { path: self.path(), offset, bytes };
        self.change(change, |file| file.write_all_at(bytes, offset))
    }

    /// Like [`File::write_all_at`], but whole pages bypass the page cache, which takes a tenth of the CPU time. Partial
    /// pages at either end go through it, so the bytes around the range are as safe as with any other write.
    ///
    /// The address of `bytes` must equal `offset` modulo [`File::PAGE_LENGTH`]. Otherwise, or if the file system has no
    /// direct I/O, this is an ordinary write.
    ///
    /// # Errors
    /// Returns the OS error with the path and operation. A prefix may have been written.
    pub fn write_direct_at(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        let to_boundary = offset.next_multiple_of(Self::PAGE_LENGTH as u64) - offset;
        let (head, rest) = bytes.split_at(bytes.len().min(to_boundary as usize));
        let (pages, tail) = rest.split_at(rest.len() - rest.len() % Self::PAGE_LENGTH);
        self.change(FileChange::Wrote { path: self.path(), offset, bytes }, |file| {
            let pages_offset = offset + head.len() as u64;
            file.write_all_at(head, offset)?;
            // This starts the write of the first page. A hard disk would otherwise seek back to it at the next sync.
            let _advice_only = fadvise(file, offset, Some(NonZeroU64::MIN), Advice::DontNeed);
            match self.direct().map(|direct| direct.write_all_at(pages, pages_offset)) {
                Some(Err(error)) if error.kind() != ErrorKind::InvalidInput => return Err(error),
                Some(Ok(())) => {}
                Some(Err(_)) | None => file.write_all_at(pages, pages_offset)?,
            }
            file.write_all_at(tail, pages_offset + pages.len() as u64)
        })
    }

    /// Makes the data and length durable (`fdatasync`).
    ///
    /// After a failure, writes since the last sync are in an unknown state, and a later successful sync does not cover
    /// them. Reopen and verify the file.
    pub fn sync_data(&self) -> Result<()> {
        self.change(FileChange::Synced(self.path()), std::fs::File::sync_data)
    }

    /// Truncates the file or extends it with a hole.
    pub fn set_len(&self, length: u64) -> Result<()> {
        self.change(FileChange::Resized { path: self.path(), length }, |file| file.set_len(length))
    }

    /// Deallocates a range, which then reads as zeros. The file length is unchanged.
    pub fn punch_hole(&self, offset: u64, length: u64) -> Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let change = FileChange::Punched { path: self.path(), offset, length };
        self.change(change, |file| Ok(fallocate(file, flags, offset, length)?))
    }

    fn direct(&self) -> Option<&std::fs::File> {
        self.open.direct.get_or_init(|| reopen_direct(&self.open.inner)).as_ref()
    }

    /// Runs a write or sync and reports it to the hook.
    fn change(&self, change: FileChange<'_>, work: impl FnOnce(&std::fs::File) -> io::Result<()>) -> Result<()> {
        self.open.hook.change(change, || work(&self.open.inner))
    }

    fn run<T>(&self, operation: FileOperation, work: impl FnOnce(&std::fs::File) -> io::Result<T>) -> Result<T> {
        self.open.hook.run(operation, self.path(), || work(&self.open.inner))
    }
}

/// Opens a file again by its descriptor, because its path may name another file by now.
fn reopen_direct(file: &std::fs::File) -> Option<std::fs::File> {
    let flags = (rustix::fs::fcntl_getfl(file).ok()? & OFlags::RWMODE) | OFlags::DIRECT | OFlags::CLOEXEC;
    rustix::fs::open(format!("/proc/self/fd/{}", file.as_raw_fd()), flags, Mode::empty()).ok().map(Into::into)
}

/// Reads into `buffer` from `offset` and returns the count, which is short only at end of file. It is for files that
/// were not opened through this module, and blocks the calling thread.
pub fn read_up_to(file: &std::fs::File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut done = 0;
    while let Some(rest) = buffer.get_mut(done..).filter(|rest| !rest.is_empty()) {
        match file.read_at(rest, offset + done as u64) {
            Ok(0) => break,
            Ok(read) => done += read,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}
