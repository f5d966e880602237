//! The file that makes a directory a copy. Replacing it switches to a new checkpoint atomically.

use std::path::{Path, PathBuf};

use runtime::{FileError, Files};
use serde::{Deserialize, Serialize};
use types::{ClusterId, NodeId};

use crate::LogError;
use crate::raft::Position;
use crate::repair::markers;
use crate::state::FileEntry;

pub(crate) const VERSION: u8 = 1;
const FILE_NAME: &str = "label";
const CHECKPOINT_PREFIX: &str = "checkpoint-";
const LOG_PREFIX: &str = "log-";

/// Describes a copy. All methods block.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Label {
    pub version: u8,
    pub cluster: ClusterId,
    /// The member that writes the copy.
    pub node: NodeId,
    /// The number of the checkpoint's directory.
    pub checkpoint: u64,
    /// The number of the log's directory.
    pub log: u64,
    /// The last entry that the checkpoint includes.
    pub position: Position,
    /// The files of the checkpoint.
    pub files: Vec<FileEntry>,
    /// When the checkpoint was verified, in Unix seconds.
    pub verified_seconds: i64,
}

impl Label {
    /// Returns the label of the copy in `dir`, or `None` if there is none.
    ///
    /// # Errors
    /// The label is damaged, or a later release has written it.
    pub fn read(files: &Files, dir: &Path) -> Result<Option<Self>, LogError> {
        let path = dir.join(FILE_NAME);
        if !files.exists(&path)? {
            return Ok(None);
        }
        let is_valid = |label: &Self| label.version == VERSION && label.files.iter().all(FileEntry::has_safe_name);
        markers::read(files, &path).filter(is_valid).map(Some).ok_or(LogError::Foreign { path, what: "label" })
    }

    /// Durably replaces the label, and then removes the checkpoints and logs that it does not name.
    pub fn publish(&self, files: &Files, dir: &Path) -> Result<(), LogError> {
        markers::write(files, &dir.join(FILE_NAME), self)?;
        let named = [self.checkpoint_dir(dir), self.log_dir(dir)];
        for entry in files.list(dir)? {
            let name = entry.name.to_string_lossy();
            if [CHECKPOINT_PREFIX, LOG_PREFIX].iter().any(|prefix| name.starts_with(prefix))
                && !named.contains(&entry.path)
            {
                files.remove_dir_all(&entry.path)?;
            }
        }
        Ok(())
    }

    /// Removes the copy in `dir`. The label goes first, so a crash leaves nothing that looks like a damaged copy.
    pub fn remove_copy(files: &Files, dir: &Path) -> Result<(), FileError> {
        if files.exists(dir)? {
            files.remove_if_exists(&dir.join(FILE_NAME))?;
            files.sync_dir(dir)?;
        }
        files.remove_dir_all(dir)
    }

    pub fn checkpoint_dir(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{CHECKPOINT_PREFIX}{:08}", self.checkpoint))
    }

    pub fn log_dir(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{LOG_PREFIX}{:08}", self.log))
    }

    /// Returns the size of the checkpoint.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.length).fold(0, u64::saturating_add)
    }
}
