//! The temporary directory of a command that reads a repository.

use std::path::PathBuf;

use repo::RebuildOptions;
use runtime::{Files, Seed};

use crate::RestoreOptions;

/// Holds spilled file lists and rebuilt tables. It is removed on drop, also after an error or signal.
pub struct Spool(PathBuf);

impl Default for Spool {
    fn default() -> Self {
        Self(Self::new_path())
    }
}

impl Spool {
    /// Returns the options for replaying a journal. The result removes its own directory.
    pub fn for_replay() -> RebuildOptions {
        RebuildOptions { files: Files::real(), seed: Seed::from_os(), dir: Self::new_path() }
    }

    /// Returns a path for a temporary directory. It is random, so that another user cannot create it in advance.
    fn new_path() -> PathBuf {
        std::env::temp_dir().join(format!("holdfast-restore-{}", Seed::from_os().uuid()))
    }

    /// Returns the path of a subdirectory, which does not exist yet.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Returns the default options, with a subdirectory to spill into.
    pub fn options(&self, name: &str) -> RestoreOptions {
        RestoreOptions::new(self.path(name))
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        // Best effort: the system eventually cleans its temporary directory.
        let _ = Files::real().remove_dir_all(&self.0);
    }
}
