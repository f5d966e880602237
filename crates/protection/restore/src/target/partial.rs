//! Partial files, which let a later restore continue a large file.
//!
//! A partial file lies beside its destination, under a name that is derived from that. A later restore keeps each block that
//! has the right digest. An extent that is only part of a block, as in a disk image after random writes, has no digest. So a
//! *trailer* after the content says up to which offset which version of the file is durable.

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use repo::{Backup, ExtentRecord, WriterKeys};
use rustix::fs::{self, AtFlags, FileType, FlockOperation, OFlags};

use super::file::Temporary;
use super::local::FILE_MODE;
use super::{LocalFile, LocalTarget, NewFile, Result};
use crate::RelativePath;
use crate::plan::PlannedFile;

pub(super) const PARTIAL_PREFIX: &str = ".holdfast-partial-";
/// Files of fewer bytes are downloaded again.
const SIZE_MIN: u64 = 16 << 20;
/// The version and the offset, in bytes.
const TRAILER_LENGTH: usize = 32 + 8;

/// Identifies the partial file of a file in a backup. Name and version are keyed, so that no user can forge them.
#[derive(Clone)]
pub struct Partial {
    path: RelativePath,
    name: OsString,
    version: [u8; 32],
    size: u64,
    /// The offset up to which an earlier restore has completed this version.
    complete: u64,
}

impl Partial {
    /// Returns `None` for a small file.
    pub fn of(backup: &Backup, naming_keys: Option<&WriterKeys>, file: &PlannedFile) -> Option<Self> {
        let path = file.paths.first().filter(|_| file.size >= SIZE_MIN)?.clone();
        let hash = naming_keys.unwrap_or(backup.keys()).keyed(&block::digest(path.split()?.1));
        let name = format!("{PARTIAL_PREFIX}{:.32}", blake3::Hash::from(hash.0).to_hex().as_str()).into();
        let info = backup.info();
        let version = (info.set, info.epoch, info.snapshot_time, backup.interval(), file.lin, file.metadata.mtime);
        let version = backup.keys().keyed(&block::digest(&types::encoding::encode(&version))).0;
        Some(Self { path, name, version, size: file.size, complete: 0 })
    }

    /// Opens what an earlier restore of the same user has left. Waits if that restore is still running.
    pub fn open(&mut self, target: &LocalTarget) -> Option<NewFile> {
        let file = self.open_with(target.parent_and_name(&self.path).ok()?.0, OFlags::NONBLOCK)?;
        let stat = fs::fstat(&file.handle).ok()?;
        let is_own = stat.st_uid == rustix::process::geteuid().as_raw() && stat.st_nlink == 1;
        if !is_own || !FileType::from_raw_mode(stat.st_mode).is_file() {
            return None;
        }
        // Not every file system has locks.
        let _ = fs::flock(&file.handle, FlockOperation::LockExclusive);
        let trailer = file.read_at(self.size, TRAILER_LENGTH).ok()?;
        let offset = trailer.strip_prefix(&self.version).and_then(|offset| offset.try_into().ok());
        self.complete = offset.map_or(0, u64::from_be_bytes);
        file.has_its_name().then_some(file)
    }

    /// Creates an empty partial file, if the directory allows that.
    pub fn create(&self, target: &LocalTarget) -> Option<NewFile> {
        let (parent, _) = target.parent_and_name(&self.path).ok()?;
        let _ = fs::unlinkat(&parent, &self.name, AtFlags::empty());
        let file = self.open_with(parent, OFlags::CREATE | OFlags::EXCL)?;
        let _ = fs::flock(&file.handle, FlockOperation::LockExclusive);
        Some(file)
    }

    fn open_with(&self, parent: Arc<OwnedFd>, flags: OFlags) -> Option<NewFile> {
        let flags = flags | OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let handle = fs::openat(&parent, &self.name, flags, FILE_MODE).ok()?;
        let file = Arc::new(LocalFile { handle: handle.into(), path: self.path.clone() });
        Some(NewFile { file, temporary: Some(Temporary { parent, name: self.name.clone(), is_kept: true }) })
    }

    /// Durably removes the trailer of another version. Call before writing to the result of [`Self::open`].
    pub fn claim(&self, file: &LocalFile) -> Result<()> {
        if self.complete > 0 {
            return Ok(());
        }
        let length = file.length()?;
        file.clear(length.saturating_sub(TRAILER_LENGTH as u64)..length)?;
        file.set_length(self.size)?;
        file.sync()
    }

    /// Returns whether the result of [`Self::open`] has an extent at `offset`.
    pub fn contains(&self, file: &LocalFile, offset: u64, extent: &ExtentRecord, keys: &WriterKeys) -> bool {
        offset < self.complete || matches!(file.read_block(offset, extent, keys), Ok(Some(_)))
    }

    /// Records that all extents before the offset `end` have been written.
    pub fn record(&self, file: &LocalFile, end: u64) -> Result<()> {
        file.sync()?;
        file.write_at(&[&self.version[..], &end.to_be_bytes()].concat(), self.size)
    }
}
