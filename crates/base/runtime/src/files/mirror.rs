//! Small files with a second copy.
//!
//! The copy, `NAME.copy`, holds `HFCP`, the BLAKE3 digest of the content, and the content. It is written after the file and
//! removed before it, and only [`Files::heal_mirrored`] reads it. A crash or an edit by hand may therefore leave a copy
//! that is out of date. Callers must not use one path from several threads at once.

use std::path::{Path, PathBuf};

use super::{FILE_MODE, Files, Result};

const MAGIC: &[u8] = b"HFCP";

impl Files {
    /// Like [`Files::write_atomic`] with mode 0600, and then writes the copy.
    pub fn write_mirrored(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        self.write_atomic(path, bytes, FILE_MODE)?;
        self.write_copy(path, bytes)
    }

    /// Removes a file and its copy, if they exist.
    pub fn remove_mirrored(&self, path: &Path) -> Result<()> {
        self.remove_if_exists(&copy_path(path))?;
        self.remove_if_exists(path)
    }

    /// Creates a missing file empty if its copy is intact, so that [`Files::heal_mirrored`] finds it damaged instead of deleted.
    pub fn reinstate_mirrored(&self, path: &Path) -> Result<()> {
        let has_copy = || self.read_from_disk(&copy_path(path)).is_ok_and(|stored| content_of(&stored).is_some());
        if !self.exists(path)? && has_copy() { self.write_atomic(path, b"", FILE_MODE) } else { Ok(()) }
    }

    /// Reads a file and its copy from the disk, makes them agree, and returns the length of the content in bytes.
    ///
    /// If they differ and the copy is intact, `is_damaged` gets the file's content and the copy's, and decides whether the
    /// file is restored. Otherwise the copy follows the file. An unreadable file counts as empty.
    pub fn heal_mirrored(&self, path: &Path, is_damaged: impl FnOnce(&[u8], &[u8]) -> bool) -> Result<u64> {
        if !self.exists(path)? {
            return self.remove_if_exists(&copy_path(path)).map(|()| 0);
        }
        let bytes =
            self.read_from_disk(path).or_else(|error| if error.is_eio() { Ok(Vec::new()) } else { Err(error) })?;
        let stored = self.read_from_disk(&copy_path(path)).unwrap_or_default();
        match content_of(&stored) {
            Some(copy) if copy == bytes => {}
            Some(copy) if is_damaged(&bytes, copy) => {
                self.write_atomic(path, copy, FILE_MODE)?;
                tracing::error!(path = %path.display(), "restored a damaged file from its second copy");
            }
            _ => {
                // A node must also start on a full disk.
                if let Err(error) = self.write_copy(path, &bytes) {
                    tracing::warn!(%error, "cannot write the second copy of a file");
                }
            }
        }
        Ok(bytes.len() as u64)
    }

    /// Like [`Files::read`], but takes synced data from the disk instead of the page cache.
    pub fn read_from_disk(&self, path: &Path) -> Result<Vec<u8>> {
        self.open_read(path)?.evict_cached()?;
        self.read(path)
    }

    fn write_copy(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let digest = blake3::hash(bytes);
        self.write_atomic(&copy_path(path), &[MAGIC, digest.as_bytes().as_slice(), bytes].concat(), FILE_MODE)
    }
}

fn copy_path(path: &Path) -> PathBuf {
    path.with_added_extension("copy")
}

/// Returns the content of an intact copy.
fn content_of(copy: &[u8]) -> Option<&[u8]> {
    let (digest, content) = copy.strip_prefix(MAGIC)?.split_first_chunk::<32>()?;
    (blake3::hash(content).as_bytes() == digest).then_some(content)
}
