//! The volume identity file (volumes are identified by UUID, not by path; see
//! docs/protocols/storage-cluster.md#node-identity).
//!
//! It is created before the first segment. A directory that has segments but no identity file has lost the file
//! or was assembled by hand, so it is rejected instead of being assigned a new UUID.

use std::path::Path;

use runtime::{FileError, Files, Seed};
use types::VolumeId;

use crate::error::FoundVolume;
use crate::format::envelope::FileType;
use crate::{BlockStoreError, Result};

/// The version that a stamp gives the file. It changes nothing but which releases open the volume: 0.4.0 refuses it.
pub(crate) const VERSION: u8 = 3;
/// The version of a new volume. Every release opens it, so a join that is refused leaves a usable directory.
const FIRST_VERSION: u8 = 1;
const FILE_MODE: u32 = 0o600;
const FILE_NAME: &str = "volume";

const fn file_type(version: u8) -> FileType {
    FileType { magic: *b"HFVO", version }
}

fn encode_version(version: u8, volume: VolumeId) -> Vec<u8> {
    file_type(version).encode([0; 3], volume, &[])
}

/// Durably raises the file to [`VERSION`], if it is intact and belongs to this volume.
pub(crate) fn raise_version(files: &Files, dir: &Path, volume: VolumeId) -> Result<()> {
    let path = dir.join(FILE_NAME);
    let found = files.read(&path)?;
    let wanted = encode_version(VERSION, volume);
    if found != wanted && parse(&found) == Ok(volume) {
        files.write_atomic(&path, &wanted, FILE_MODE)?;
    }
    Ok(())
}

pub(crate) fn exists(files: &Files, dir: &Path) -> Result<bool, FileError> {
    files.exists(&dir.join(FILE_NAME))
}

/// Returns the ID of the volume in `dir`, if it has one.
pub(crate) fn find(files: &Files, dir: &Path) -> Result<Option<VolumeId>> {
    exists(files, dir)?.then(|| read(files, &dir.join(FILE_NAME))).transpose()
}

/// Returns whether `dir` has the intact identity file of this volume.
pub(crate) fn is_in(files: &Files, dir: &Path, volume: VolumeId) -> bool {
    read(files, &dir.join(FILE_NAME)).is_ok_and(|found| found == volume)
}

/// Returns the ID of the volume in `dir`, creating an identity if the directory is new and none is expected.
pub(crate) fn identify(
    files: &Files,
    dir: &Path,
    expected: Option<VolumeId>,
    has_segments: bool,
    seed: &Seed,
) -> Result<VolumeId> {
    let path = dir.join(FILE_NAME);
    let found = match files.exists(&path)?.then(|| read(files, &path)).transpose() {
        Err(error @ BlockStoreError::BadIdentity { .. }) => Some(restore(files, &path, expected)?.ok_or(error)?),
        other => other?,
    };
    let other = |expected, found| BlockStoreError::VolumeMismatch { dir: dir.to_owned(), expected, found };
    match (found, expected) {
        (Some(found), Some(expected)) if found != expected => Err(other(expected, FoundVolume::Volume(found))),
        (Some(found), _) => Ok(found),
        (None, _) if has_segments => Err(BlockStoreError::NoIdentity { dir: dir.to_owned() }),
        (None, Some(expected)) => Err(other(expected, FoundVolume::Nothing)),
        (None, None) => write(files, &path, VolumeId(seed.uuid())),
    }
}

/// Rewrites a damaged file if it differs in one byte from that of the expected volume, which the node's identity names.
fn restore(files: &Files, path: &Path, expected: Option<VolumeId>) -> Result<Option<VolumeId>> {
    let Some(expected) = expected else { return Ok(None) };
    let bytes = files.read(path)?;
    let is_close = |intact: &Vec<u8>| {
        bytes.len() == intact.len() && bytes.iter().zip(intact).filter(|(one, other)| one != other).count() == 1
    };
    let Some(intact) = (FIRST_VERSION..=VERSION).map(|version| encode_version(version, expected)).find(is_close) else {
        return Ok(None);
    };
    tracing::error!(path = %path.display(), "rewriting a damaged file");
    files.write_atomic(path, &intact, FILE_MODE)?;
    Ok(Some(expected))
}

fn write(files: &Files, path: &Path, volume: VolumeId) -> Result<VolumeId> {
    files.write_atomic(path, &encode(volume), FILE_MODE)?;
    Ok(volume)
}

pub(crate) fn encode(volume: VolumeId) -> Vec<u8> {
    encode_version(FIRST_VERSION, volume)
}

fn read(files: &Files, path: &Path) -> Result<VolumeId> {
    let bytes = files.read_durable(path)?;
    parse(&bytes).map_err(|reason| BlockStoreError::BadIdentity { path: path.to_owned(), reason })
}

pub(crate) fn parse(bytes: &[u8]) -> Result<VolumeId, &'static str> {
    let version = bytes.get(4).map_or(VERSION, |version| (*version).clamp(FIRST_VERSION, VERSION));
    let opened = file_type(version).decode(bytes)?;
    if opened.body.0.is_empty() { Ok(opened.volume) } else { Err("unexpected trailing bytes") }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::format::envelope::tests::assert_detects_corruption;

    fn identify_dir(dir: &Path, expected: Option<VolumeId>, has_segments: bool) -> Result<VolumeId> {
        identify(&Files::real(), dir, expected, has_segments, &Seed::from_os())
    }

    #[test]
    fn identity_is_stable() {
        let dir = tempfile::tempdir().unwrap();
        let created = identify_dir(dir.path(), None, false).unwrap();
        assert_eq!(identify_dir(dir.path(), Some(created), true).unwrap(), created);
    }

    #[test]
    fn rejects_unexpected_or_missing_volume() {
        let dir = tempfile::tempdir().unwrap();
        let expected = Some(VolumeId(Uuid::from_u128(7)));
        let nothing = identify_dir(dir.path(), expected, false);
        assert!(matches!(nothing, Err(BlockStoreError::VolumeMismatch { found: FoundVolume::Nothing, .. })));
        let created = identify_dir(dir.path(), None, false).unwrap();
        let other = identify_dir(dir.path(), expected, false);
        assert!(
            matches!(other, Err(BlockStoreError::VolumeMismatch { found, .. }) if found == FoundVolume::Volume(created))
        );
    }

    #[test]
    fn rejects_segments_without_identity() {
        let dir = tempfile::tempdir().unwrap();
        let rejected = identify_dir(dir.path(), None, true);
        assert!(matches!(rejected, Err(BlockStoreError::NoIdentity { .. })));
    }

    #[test]
    fn detects_bit_flips_and_truncation() {
        let dir = tempfile::tempdir().unwrap();
        identify_dir(dir.path(), None, false).unwrap();
        let good = Files::real().read(&dir.path().join("volume")).unwrap();
        assert_detects_corruption(&good, |bytes| parse(bytes).ok());
    }
}
