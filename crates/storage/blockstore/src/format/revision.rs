//! The revision file, which says how far the cluster's metadata had advanced while the volume was in use
//! (docs/protocols/storage-cluster.md#reverted-metadata).

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use runtime::{FileError, Files};
use types::{Revision, VolumeId};

use crate::format::envelope::FileType;
use crate::format::identity;

pub(crate) const VERSION: u8 = 1;
const FILE_TYPE: FileType = FileType { magic: *b"HFRV", version: VERSION };
const FILE_MODE: u32 = 0o600;
const FILE_NAME: &str = "revision";

/// The revision file of an open volume.
pub(crate) struct RevisionFile {
    files: Files,
    dir: PathBuf,
    volume: VolumeId,
    /// What this process has found at first or last written, or 0 if nothing was readable.
    recorded: AtomicU64,
    /// The highest revision that this process has found at first or tried to write.
    known: AtomicU64,
    is_superseded: AtomicBool,
}

impl RevisionFile {
    /// Reads the file. Blocks.
    pub(crate) fn open(files: &Files, dir: &Path, volume: VolumeId) -> Self {
        let found = read(files, dir, volume).unwrap_or(0);
        Self {
            files: files.clone(),
            dir: dir.to_owned(),
            volume,
            recorded: found.into(),
            known: found.into(),
            is_superseded: false.into(),
        }
    }

    pub(crate) fn recorded(&self) -> Revision {
        Revision(self.recorded.load(Ordering::SeqCst))
    }

    /// Returns whether the file has had a revision that this process does not know. The volume has then been used without it,
    /// as after a snapshot of its memory, so it knows neither the end of the segments nor which blocks are wanted.
    pub(crate) fn is_superseded(&self) -> bool {
        self.is_superseded.load(Ordering::SeqCst)
    }

    /// Reads the file again, and returns [`Self::is_superseded`]. Blocks.
    pub(crate) fn check_superseded(&self) -> bool {
        let found = read(&self.files, &self.dir, self.volume);
        self.is_superseded.fetch_or(found > Some(self.known.load(Ordering::SeqCst)), Ordering::SeqCst);
        self.is_superseded()
    }

    /// Durably replaces the revision, unless this process is superseded or the disk is unmounted. Blocks.
    pub(crate) fn write(&self, revision: Revision) -> Result<(), FileError> {
        if self.check_superseded() || !identity::exists(&self.files, &self.dir)? {
            return Ok(());
        }
        self.known.fetch_max(revision.0, Ordering::SeqCst);
        let bytes = FILE_TYPE.encode([0; 3], self.volume, &revision.0.to_le_bytes());
        self.files.write_atomic(&self.dir.join(FILE_NAME), &bytes, FILE_MODE)?;
        self.recorded.store(revision.0, Ordering::SeqCst);
        Ok(())
    }
}

/// Returns `None` if the file is missing, unreadable or damaged.
fn read(files: &Files, dir: &Path, volume: VolumeId) -> Option<u64> {
    let bytes = files.read(&dir.join(FILE_NAME)).ok()?;
    FILE_TYPE.decode_for(&bytes, volume)?.body.u64()
}
