//! A directory handle that detects replacement of its path.

use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use super::Result;
use super::hook::OptionalHook;
use crate::FileOperation;

/// An open directory. Holding it prevents a normal unmount of its file system.
///
/// All methods block; call them through [`crate::blocking()`] from async code.
#[derive(Debug)]
pub struct DirHandle {
    handle: std::fs::File,
    path: PathBuf,
    hook: OptionalHook,
}

impl DirHandle {
    /// Uses `O_PATH`, which needs only search permission.
    pub(crate) fn open(path: &Path, hook: OptionalHook) -> io::Result<Self> {
        let flags = (OFlags::PATH | OFlags::DIRECTORY).bits().cast_signed();
        let handle = std::fs::OpenOptions::new().read(true).custom_flags(flags).open(path)?;
        Ok(Self { handle, path: path.to_owned(), hook })
    }

    /// Returns whether the original path still resolves to this directory. It does not after a forced unmount, a
    /// rename, or a mount on top of it.
    pub fn is_at_path(&self) -> Result<bool> {
        self.hook.run(FileOperation::Inspect, &self.path, || self.compare())
    }

    fn compare(&self) -> io::Result<bool> {
        let identity = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
        match self.path.metadata() {
            Ok(current) => Ok(identity(current) == identity(self.handle.metadata()?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Files;

    #[test]
    fn detects_replaced_directory() {
        let files = Files::real();
        let parent = tempfile::tempdir().unwrap();
        let [path, elsewhere] = ["a", "b"].map(|name| parent.path().join(name));
        files.create_dirs(&path).unwrap();
        let handle = files.open_dir(&path).unwrap();
        assert!(handle.is_at_path().unwrap());
        files.rename(&path, &elsewhere).unwrap();
        assert!(!handle.is_at_path().unwrap(), "path is missing");
        files.create_dirs(&path).unwrap();
        assert!(!handle.is_at_path().unwrap(), "path is another directory");
        files.remove_dir_all(&path).unwrap();
        files.rename(&elsewhere, &path).unwrap();
        assert!(handle.is_at_path().unwrap(), "directory was moved back");
    }

    #[test]
    fn rejects_non_directories() {
        let files = Files::real();
        let parent = tempfile::tempdir().unwrap();
        let file = parent.path().join("file");
        files.write_atomic(&file, b"", 0o600).unwrap();
        assert!(files.open_dir(&file).unwrap_err().to_string().contains(&file.display().to_string()));
        assert!(files.open_dir(&parent.path().join("absent")).unwrap_err().is_not_found());
    }
}
