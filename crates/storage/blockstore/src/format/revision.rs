//! The revision file, which says how far the cluster's metadata had advanced while the volume was in use
//! (docs/protocols/storage-cluster.md#reverted-metadata).

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use runtime::{File, FileError, Files};
use types::{Revision, VolumeId};

use crate::format::envelope::FileType;
use crate::format::identity;

pub(crate) const VERSION: u8 = 1;
const FILE_TYPE: FileType = FileType { magic: *b"HFRV", version: VERSION };
const FILE_MODE: u32 = 0o600;
const FILE_NAME: &str = "revision";
/// The file has two slots, in different pages. A write replaces the older one, so a torn write leaves the newer.
const SLOT_OFFSETS: [usize; 2] = [0, File::PAGE_LENGTH];
const SLOT_LENGTH: usize = 36;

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
        let files = files.clone();
        let dir = dir.to_owned();
        Self { files, dir, volume, recorded: found.into(), known: found.into(), is_superseded: false.into() }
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
        let path = self.dir.join(FILE_NAME);
        if let [Some(first), Some(_)] = read_slots(&self.files, &self.dir, self.volume) {
            // Overwriting spares the two commits of the file system's journal that a rename needs.
            let offset = if first == self.recorded().0 { SLOT_OFFSETS[1] } else { SLOT_OFFSETS[0] };
            let file = self.files.open_update(&path)?;
            file.write_all_at(offset as u64, &bytes)?;
            file.sync_data()?;
        } else {
            let both = [&bytes[..], &[0; SLOT_OFFSETS[1] - SLOT_LENGTH], &bytes].concat();
            self.files.write_atomic(&path, &both, FILE_MODE)?;
        }
        self.recorded.store(revision.0, Ordering::SeqCst);
        Ok(())
    }
}

/// Returns `None` if the file is missing, unreadable or damaged.
fn read(files: &Files, dir: &Path, volume: VolumeId) -> Option<u64> {
    read_slots(files, dir, volume).into_iter().flatten().max()
}

fn read_slots(files: &Files, dir: &Path, volume: VolumeId) -> [Option<u64>; 2] {
    let bytes = files.read(&dir.join(FILE_NAME)).unwrap_or_default();
    SLOT_OFFSETS.map(|offset| FILE_TYPE.decode_for(bytes.get(offset..offset + SLOT_LENGTH)?, volume)?.body.u64())
}
