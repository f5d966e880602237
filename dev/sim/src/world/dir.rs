//! The directory of a run. Paths end up in messages and hashes, so each seed always gets the same one.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

pub(super) const ROOT: &str = "/dev/shm/holdfast-sim";
/// All users share the root, as they do `/tmp`.
const ROOT_MODE: u32 = 0o1777;
/// With less free space, a run may fill the real file system. A container has 64 MiB by default.
const FREE_MIB_MIN: u64 = 256;

/// An empty directory in memory. A second run of the same seed waits until this one is dropped.
pub(super) struct RunDir {
    path: PathBuf,
    is_kept: bool,
    _lock: File,
}

impl RunDir {
    pub(super) fn create(root: &Path, seed: u64, is_kept: bool) -> io::Result<Self> {
        create_root(root)?;
        remove_abandoned(root)?;
        warn_if_nearly_full(root)?;
        let path = root.join(seed.to_string());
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

fn create_root(root: &Path) -> io::Result<()> {
    match fs::create_dir(root) {
        Ok(()) => fs::set_permissions(root, Permissions::from_mode(ROOT_MODE)),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

/// Frees the memory of runs that were killed. Only they leave a lock file that nobody holds.
fn remove_abandoned(root: &Path) -> io::Result<()> {
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        if let Some(seed) = entry.file_name().to_str().and_then(|name| name.strip_suffix(".lock")?.parse::<u64>().ok())
            && let Ok(lock) = File::open(entry.path())
            && lock.try_lock().is_ok()
            && lock.metadata()?.nlink() > 0
        {
            // They may belong to another user.
            let _removed = fs::remove_dir_all(root.join(seed.to_string()));
            let _removed = fs::remove_file(entry.path());
        }
    }
    Ok(())
}

/// The nodes see a fixed free space, so a real shortage looks like a bug in the product.
fn warn_if_nearly_full(root: &Path) -> io::Result<()> {
    let space = rustix::fs::statvfs(root)?;
    let free_mib = space.f_bavail.saturating_mul(space.f_frsize) >> 20;
    if free_mib < FREE_MIB_MIN {
        eprintln!("warning: {} has only {free_mib} MiB free, which can fail the run; enlarge it", root.display());
    }
    Ok(())
}

/// Waits for a lock file. Its holder removes it before unlocking, so a waiter must then lock a new one.
fn lock(path: &Path) -> io::Result<File> {
    loop {
        let file = File::create(path)?;
        if file.try_lock().is_err() {
            eprintln!("waiting for another run of this seed, which holds {}", path.display());
            file.lock()?;
        }
        if file.metadata()?.nlink() > 0 {
            return Ok(file);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_killed_runs_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let root = parent.path().join("runs");
        let running = RunDir::create(&root, 1, false).unwrap();
        drop(RunDir::create(&root, 2, true).unwrap());
        fs::create_dir_all(root.join("3/n1")).unwrap();
        fs::write(root.join("3.lock"), "").unwrap();

        drop(RunDir::create(&root, 4, false).unwrap());
        assert!(running.temporary().exists() && root.join("1.lock").exists());
        assert!(root.join("2").exists());
        assert!(!root.join("3").exists() && !root.join("3.lock").exists());
        assert_eq!(fs::metadata(&root).unwrap().mode() & 0o7777, ROOT_MODE);
    }
}
