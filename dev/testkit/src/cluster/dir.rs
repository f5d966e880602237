//! The files of one node under test.

use std::fs;
use std::path::{Path, PathBuf};

use super::ClusterError;

/// The paths and ports of one node.
#[derive(Clone, Debug)]
pub(super) struct NodeDir {
    root: PathBuf,
    pub(super) port: u16,
    pub(super) metrics_port: u16,
}

impl NodeDir {
    /// Creates the directory and a configuration with paths relative to it.
    pub(super) fn create(root: PathBuf, name: &str, port: u16, metrics_port: u16) -> Result<Self, ClusterError> {
        let dir = Self { root, port, metrics_port };
        fs::create_dir_all(&dir.root).map_err(|source| dir.error("create", &dir.root, source))?;
        let configuration = format!(
            "name = \"{name}\"\n\
             data_dir = \"data\"\n\
             volumes = [\"volume\"]\n\
             [network]\nlisten = \"127.0.0.1:{port}\"\nadvertise = \"127.0.0.1:{port}\"\n\
             [confinement]\ndirectories = [\"/\"]\nnetworks = [\"127.0.0.0/8\", \"::1\"]\nlend_credentials = true\n\
             [admin]\nsocket = \"admin.sock\"\n\
             [metrics]\nlisten = \"127.0.0.1:{metrics_port}\"\n"
        );
        let path = dir.configuration();
        fs::write(&path, configuration).map_err(|source| dir.error("write", &path, source))?;
        Ok(dir)
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    pub(super) fn configuration(&self) -> PathBuf {
        self.root.join("holdfastd.toml")
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.root.join("admin.sock")
    }

    pub(super) fn log(&self) -> PathBuf {
        self.root.join("log")
    }

    /// Returns the log, or an empty string if there is none yet.
    pub(super) fn logged(&self) -> String {
        fs::read(self.log()).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    pub(super) fn error(&self, action: &'static str, path: &Path, source: std::io::Error) -> ClusterError {
        ClusterError::File { action, path: path.to_owned(), source }
    }
}
