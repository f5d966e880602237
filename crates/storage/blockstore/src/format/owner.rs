//! The owner file, which names the cluster whose blocks a volume holds
//! (docs/protocols/storage-cluster.md#returning-volumes).
//!
//! Only a node without an identity reads it. A member writes it again if it is missing or damaged.

use std::path::Path;

use runtime::{FileError, Files};
use types::{ClusterId, VolumeId};
use uuid::Uuid;

use crate::format::envelope::FileType;
use crate::format::identity;

pub(crate) const VERSION: u8 = 1;
const FILE_TYPE: FileType = FileType { magic: *b"HFOW", version: VERSION };
const FILE_MODE: u32 = 0o600;
const FILE_NAME: &str = "owner";

/// Returns the owner, or `None` if the file is missing, unreadable or damaged.
pub(crate) fn read(files: &Files, dir: &Path, volume: VolumeId) -> Option<ClusterId> {
    let bytes = files.read(&dir.join(FILE_NAME)).ok()?;
    let body = FILE_TYPE.decode_for(&bytes, volume)?.body;
    Uuid::from_slice(body.0).ok().map(ClusterId)
}

/// Makes `cluster` the owner. Writes nothing under the mount point of an unmounted disk.
pub(crate) fn write(files: &Files, dir: &Path, volume: VolumeId, cluster: ClusterId) -> Result<(), FileError> {
    if read(files, dir, volume) == Some(cluster) || !identity::exists(files, dir)? {
        return Ok(());
    }
    files.write_atomic(&dir.join(FILE_NAME), &FILE_TYPE.encode([0; 3], volume, cluster.0.as_bytes()), FILE_MODE)
}
