//! The directory of a run. Paths end up in messages and hashes, so each seed always gets the same one.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

const ROOT: &str = "/dev/shm/holdfast-sim";

/// An empty directory in memory. A second run of the same seed waits until this one is dropped.
pub(super) struct RunDir {
    path: PathBuf,
    is_kept: bool,
    _lock: File,
}

impl RunDir {
    pub(super) fn create(seed: u64, is_kept: bool) -> io::Result<Self> {
        let path = Path::new(ROOT).join(seed.to_string());
        fs::create_dir_all(ROOT)?;
        let lock = lock(&path.with_extension("lock"))?;
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        let dir = Self { path, is_kept, _lock: lock };
        fs::create_dir_all(dir.temporary())?;
        Ok(dir)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn temporary(&self) -> PathBuf {
        self.path.join("tmp")
    }
}

impl Drop for RunDir {
    fn drop(&mut self) {
        if !self.is_kept {
            // The next run of this seed removes what is left.
            let _removed = fs::remove_dir_all(&self.path);
        }
        let _removed = fs::remove_file(self.path.with_extension("lock"));
    }
}

/// Waits for a lock file. Its holder removes it before unlocking, so a waiter must then lock a new one.
fn lock(path: &Path) -> io::Result<File> {
    loop {
        let file = File::create(path)?;
        file.lock()?;
        if file.metadata()?.nlink() > 0 {
            return Ok(file);
        }
    }
}
