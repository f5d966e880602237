//! The revision file, which says how far the cluster's metadata had advanced while the volume was in use
//! (docs/protocols/storage-cluster.md#reverted-metadata).

use std::path::Path;

use runtime::{FileError, Files};
use types::{Revision, VolumeId};

use crate::format::envelope::FileType;
use crate::format::identity;

pub(crate) const VERSION: u8 = 1;
const FILE_TYPE: FileType = FileType { magic: *b"HFRV", version: VERSION };
const FILE_MODE: u32 = 0o600;
const FILE_NAME: &str = "revision";

/// Returns the recorded revision, or `None` if the file is missing, unreadable or damaged.
pub(crate) fn read(files: &Files, dir: &Path, volume: VolumeId) -> Option<Revision> {
    let bytes = files.read(&dir.join(FILE_NAME)).ok()?;
    FILE_TYPE.decode_for(&bytes, volume)?.body.u64().map(Revision)
}

/// Durably replaces the recorded revision. Writes nothing under the mount point of an unmounted disk.
pub(crate) fn write(files: &Files, dir: &Path, volume: VolumeId, revision: Revision) -> Result<(), FileError> {
    if !identity::exists(files, dir)? {
        return Ok(());
    }
    files.write_atomic(&dir.join(FILE_NAME), &FILE_TYPE.encode([0; 3], volume, &revision.0.to_le_bytes()), FILE_MODE)
}
