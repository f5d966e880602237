//! The nodes that a user has started on this host, recorded outside their data directories.
//!
//! The CLI finds their admin sockets here. A record also outlives a lost data directory, which keeps that node from
//! creating a second cluster (docs/protocols/programs.md#creating-a-cluster).

use std::path::{Path, PathBuf};

use runtime::{FileError, Files};
use serde::{Deserialize, Serialize};
use types::ClusterId;

use crate::pki::sha256;

/// The admin socket of a packaged `holdfastd`.
pub const DEFAULT_SOCKET: &str = "/run/holdfast/holdfastd.sock";
const EXTENSION: &str = "toml";
const RECORD_MODE: u32 = 0o600;

/// What is known about one node, which need not be running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalNode {
    /// The absolute path of its data directory.
    pub data_dir: PathBuf,
    /// The absolute path of its admin socket.
    pub socket: PathBuf,
    /// The number of its set of default ports, if it has chosen one.
    pub instance: Option<u16>,
    /// The cluster that it last belonged to.
    pub cluster: Option<ClusterId>,
}

/// A directory with one file for each [`LocalNode`]. All methods block.
#[derive(Clone, Debug)]
pub struct LocalNodes {
    files: Files,
    dir: PathBuf,
}

impl LocalNodes {
    /// Refers to `holdfast/nodes` in `$XDG_STATE_HOME`, or else in `~/.local/state`.
    pub fn of_user(files: Files) -> Self {
        let configured = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|dir| dir.is_absolute());
        let home = || std::env::home_dir().unwrap_or_else(|| PathBuf::from("/"));
        let state = configured.unwrap_or_else(|| home().join(".local/state"));
        Self { files, dir: state.join("holdfast/nodes") }
    }

    /// Returns the records that can be read, in no particular order.
    pub fn list(&self) -> Vec<LocalNode> {
        let entries = self.files.list(&self.dir).unwrap_or_default();
        let is_record = |path: &PathBuf| path.extension().is_some_and(|extension| extension == EXTENSION);
        entries.into_iter().map(|entry| entry.path).filter(is_record).filter_map(|path| self.read(&path)).collect()
    }

    /// Returns the record of the node with this absolute data directory.
    pub fn get(&self, data_dir: &Path) -> Option<LocalNode> {
        self.read(&self.path(data_dir))
    }

    /// Creates or replaces the record of a node, durably.
    ///
    /// # Errors
    /// The directory is not writable. A node whose paths are not UTF-8 is not recorded.
    pub fn put(&self, node: &LocalNode) -> Result<(), FileError> {
        let Ok(text) = toml::to_string(node) else { return Ok(()) };
        self.files.create_dirs(&self.dir)?;
        self.files.write_atomic(&self.path(&node.data_dir), text.as_bytes(), RECORD_MODE)
    }

    /// Returns the file of the node with this absolute data directory.
    pub fn path(&self, data_dir: &Path) -> PathBuf {
        let digest = sha256(data_dir.as_os_str().as_encoded_bytes());
        let name: String = hex::encode(digest).chars().take(16).collect();
        self.dir.join(name).with_extension(EXTENSION)
    }

    fn read(&self, path: &Path) -> Option<LocalNode> {
        let text = String::from_utf8(self.files.read(path).ok()?).ok()?;
        toml::from_str(&text).ok()
    }
}
