//! The file that says which volume a directory is (rule P6).
//!
//! It is written before the first segment, and never again. A directory with segments and without it was put together by
//! hand, or lost a file: it is refused rather than given a new name.

use std::path::Path;

use runtime::{FileError, Files, Seed};
use types::VolumeId;

use crate::BlockStoreError;
use crate::error::FoundVolume;
use crate::volume_file::Kind;

pub(crate) const VERSION: u8 = 1;
const KIND: Kind = Kind { magic: *b"HFVO", version: VERSION };
const FILE_MODE: u32 = 0o600;
const FILE_NAME: &str = "volume";

/// Which volume may be in a directory.
pub(crate) struct Wanted {
    pub(crate) expected: Option<VolumeId>,
    pub(crate) has_segments: HasSegments,
}

/// Whether there are segments in the directory already.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum HasSegments {
    Yes,
    No,
}

/// Whether the directory is a volume already.
pub(crate) fn is_there(files: &Files, dir: &Path) -> Result<bool, FileError> {
    files.exists(&dir.join(FILE_NAME))
}

/// Finds out which volume the directory is, or makes it a new one.
pub(crate) fn identify(files: &Files, dir: &Path, wanted: &Wanted, seed: &Seed) -> Result<VolumeId, BlockStoreError> {
    let path = dir.join(FILE_NAME);
    let found = if files.exists(&path)? { Some(read(files, &path)?) } else { None };
    let other = |expected, found| BlockStoreError::OtherVolume { dir: dir.to_owned(), expected, found };
    match (found, wanted.expected) {
        (Some(found), Some(expected)) if found != expected => Err(other(expected, FoundVolume::Volume(found))),
        (Some(found), _) => Ok(found),
        (None, _) if wanted.has_segments == HasSegments::Yes => {
            Err(BlockStoreError::NoIdentity { dir: dir.to_owned() })
        }
        (None, Some(expected)) => Err(other(expected, FoundVolume::Nothing)),
        (None, None) => write(files, &path, VolumeId(seed.uuid())),
    }
}

fn write(files: &Files, path: &Path, volume: VolumeId) -> Result<VolumeId, BlockStoreError> {
    files.write_atomic(path, &encode(volume), FILE_MODE)?;
    Ok(volume)
}

pub(crate) fn encode(volume: VolumeId) -> Vec<u8> {
    KIND.seal([0; 3], volume, &[])
}

fn read(files: &Files, path: &Path) -> Result<VolumeId, BlockStoreError> {
    let bytes = files.read_for_good(path)?;
    parse(&bytes).map_err(|reason| BlockStoreError::BadIdentity { path: path.to_owned(), reason })
}

pub(crate) fn parse(bytes: &[u8]) -> Result<VolumeId, &'static str> {
    let opened = KIND.open(bytes)?;
    if opened.body.0.is_empty() { Ok(opened.volume) } else { Err("it has another length") }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::volume_file::tests::assert_only_whole;

    fn look(dir: &Path, expected: Option<VolumeId>, has_segments: HasSegments) -> Result<VolumeId, BlockStoreError> {
        identify(&Files::real(), dir, &Wanted { expected, has_segments }, &Seed::from_os())
    }

    #[test]
    fn a_directory_stays_the_volume_that_it_became() {
        let dir = tempfile::tempdir().unwrap();
        let made = look(dir.path(), None, HasSegments::No).unwrap();
        assert_eq!(look(dir.path(), Some(made), HasSegments::Yes).unwrap(), made);
    }

    #[test]
    fn another_volume_or_none_is_refused_where_one_is_expected() {
        let dir = tempfile::tempdir().unwrap();
        let expected = Some(VolumeId(Uuid::from_u128(7)));
        let nothing = look(dir.path(), expected, HasSegments::No);
        assert!(matches!(nothing, Err(BlockStoreError::OtherVolume { found: FoundVolume::Nothing, .. })));
        let made = look(dir.path(), None, HasSegments::No).unwrap();
        let other = look(dir.path(), expected, HasSegments::No);
        assert!(matches!(other, Err(BlockStoreError::OtherVolume { found, .. }) if found == FoundVolume::Volume(made)));
    }

    #[test]
    fn segments_without_an_identity_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let refused = look(dir.path(), None, HasSegments::Yes);
        assert!(matches!(refused, Err(BlockStoreError::NoIdentity { .. })));
    }

    #[test]
    fn any_flipped_bit_and_any_cut_is_found() {
        let dir = tempfile::tempdir().unwrap();
        look(dir.path(), None, HasSegments::No).unwrap();
        let good = Files::real().read(&dir.path().join("volume")).unwrap();
        assert_only_whole(&good, |bytes| parse(bytes).ok());
    }
}
