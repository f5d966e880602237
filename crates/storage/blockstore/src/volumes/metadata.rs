//! The place of a copy of the metadata on a volume (docs/protocols/storage-cluster.md#copies-of-the-metadata). The `consensus` crate
//! writes its contents.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use runtime::{FileError, Files};
use types::{ClusterId, Revision, VolumeId};

use super::{READ_TIMEOUT, Result, Volumes};
use crate::error::FoundVolume;
use crate::format::revision::RevisionFile;
use crate::format::{identity, owner};
use crate::{BlockStore, BlockStoreError};

pub(super) const DIRECTORY: &str = "metadata";
/// A copy may use the volume's reserve, apart from this fraction. Removals need that.
const MARGIN_DIVISOR: u64 = 4;

/// Returns the directory of the copy on the volume in `volume_dir`.
pub fn metadata_dir(volume_dir: &Path) -> PathBuf {
    volume_dir.join(DIRECTORY)
}

/// Where a working volume keeps its copy.
#[derive(Clone, Debug)]
pub struct MetadataPlace {
    /// The directory, which need not exist.
    pub dir: PathBuf,
    /// The free bytes that the copy must leave.
    pub margin_bytes: u64,
}

/// What the small files of a volume say about it.
#[derive(Clone, Copy, Debug)]
pub struct ClosedVolume {
    /// Its ID.
    pub id: VolumeId,
    /// Its cluster, if that is readable.
    pub owner: Option<ClusterId>,
    /// Its stamp, or 0.
    pub revision: Revision,
}

impl ClosedVolume {
    /// Examines `dir` without changing it. Returns `None` if it has no volume. Blocks.
    ///
    /// # Errors
    /// The identity file is unreadable or damaged, or a process has the volume open.
    pub fn read(files: &Files, dir: &Path) -> Result<Option<Self>, BlockStoreError> {
        let Some(id) = identity::find(files, dir)? else { return Ok(None) };
        drop(files.lock(&dir.join("lock"))?);
        Ok(Some(Self {
            id,
            owner: owner::read(files, dir, id),
            revision: RevisionFile::open(files, dir, id).recorded(),
        }))
    }
}

impl BlockStore {
    pub(super) async fn has_metadata_copy(&self) -> Result<bool, FileError> {
        self.in_dir(|files, dir, _| files.exists(&metadata_dir(dir))).await
    }
}

impl Volumes {
    /// Returns where a volume keeps its copy.
    ///
    /// # Errors
    /// The volume accepts no writes, or its directory no longer has it, as after an unmount.
    pub async fn metadata_place(&self, volume: VolumeId) -> Result<MetadataPlace> {
        let found = &self.volume(volume)?;
        found.check_writable()?;
        let store = found.store()?;
        let check = store.in_dir(|files, dir, expected| {
            let missing =
                || BlockStoreError::VolumeMismatch { dir: dir.to_owned(), expected, found: FoundVolume::Nothing };
            identity::exists(files, dir)?.then(|| metadata_dir(dir)).ok_or_else(missing)
        });
        let dir = self.with_timeout(READ_TIMEOUT, found, check).await?;
        Ok(MetadataPlace { dir, margin_bytes: self.opener.reserve_bytes / MARGIN_DIVISOR })
    }

    /// Returns whether a volume has a copy, or the remains of one.
    ///
    /// # Errors
    /// The volume is not open, or does not respond.
    pub async fn has_metadata_copy(&self, volume: VolumeId) -> Result<bool> {
        let found = &self.volume(volume)?;
        let store = found.store()?;
        self.with_timeout(READ_TIMEOUT, found, async { Ok(store.has_metadata_copy().await?) }).await
    }

    /// Makes puts to a volume leave `bytes` free in addition to its configured reserve. Does nothing if it is not open.
    pub fn reserve_for_metadata(&self, volume: VolumeId, bytes: u64) {
        if let Ok(found) = self.volume(volume)
            && let Ok(store) = found.store()
        {
            store.inner.metadata_reserve.store(bytes, Ordering::Relaxed);
        }
    }
}
