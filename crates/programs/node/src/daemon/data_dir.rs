//! The layout of the data directory.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use runtime::{FileError, Files, LockGuard};
use rustix::process::geteuid;

use crate::NodeError;

const KEYSTORE: &str = "keystore";
const TOKENS: &str = "tokens.toml";
const CONSOLE_CERTIFICATE: &str = "console.pem";

/// The data directory of a node, locked for this process.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Held for the life of the process: two daemons would corrupt the directory.
    _lock: LockGuard,
}

impl DataDir {
    /// Creates the directory if needed, and locks it.
    pub fn open(files: &Files, path: &Path) -> Result<Self, NodeError> {
        check_user(files, path)?;
        files.create_dirs(path)?;
        let lock = files.lock(&path.join("lock"))?;
        Ok(Self { path: path.to_owned(), _lock: lock })
    }

    /// Makes the identity files in the data directory `path` agree with their second copies, and returns the bytes
    /// checked. Blocks.
    pub fn heal_identity_files(files: &Files, path: &Path) -> Result<u64, FileError> {
        let names = [auth::IDENTITY_FILE, TOKENS, CONSOLE_CERTIFICATE].into_iter();
        let single = names.map(|name| auth::heal_file(files, &path.join(name)));
        single.chain([auth::heal_files_in(files, &path.join(KEYSTORE))]).sum()
    }

    /// Returns the file in the data directory `path` that lists what `--repair` has lost.
    pub fn repair_report(path: &Path) -> PathBuf {
        path.join("repair-report.txt")
    }

    /// Returns the directory, which also holds the identity file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory of the Raft log, vote and state store.
    pub fn raft(&self) -> PathBuf {
        self.path.join("raft")
    }

    /// Returns the marker file that distinguishes a lost Raft log from a new one.
    pub fn raft_marker(&self) -> PathBuf {
        self.path.join("raft.marker")
    }

    /// Returns the marker file that keeps `--force-new-cluster` from taking effect twice.
    pub fn force_marker(&self) -> PathBuf {
        self.path.join("forced.marker")
    }

    /// Returns the marker file that lets the repair after a restart give up a damaged state.
    pub fn discard_marker(&self) -> PathBuf {
        self.path.join("discard.marker")
    }

    /// Returns the directory for the metadata of the node that this one was before it joined again.
    pub fn former(&self) -> PathBuf {
        self.path.join("former")
    }

    /// Returns the keystore directory.
    pub fn keystore(&self) -> PathBuf {
        self.path.join(KEYSTORE)
    }

    /// Returns the file with the fingerprints of the members' keys.
    pub fn member_keys(&self) -> PathBuf {
        self.path.join("member-keys")
    }

    /// Returns the file of issued join tokens.
    pub fn tokens(&self) -> PathBuf {
        self.path.join(TOKENS)
    }

    /// Returns the file that records when the clock last agreed with state time.
    pub fn clock(&self) -> PathBuf {
        self.path.join("clock.toml")
    }

    /// Returns the file of the notifications that were sent without a quorum.
    pub fn notified(&self) -> PathBuf {
        self.path.join("notified.json")
    }

    /// Returns the file with the revision of the last audit record that was sent to syslog.
    pub fn syslog_position(&self) -> PathBuf {
        self.path.join("syslog.position")
    }

    /// Like [`Self::syslog_position`], for the file audit.
    pub fn file_syslog_position(&self) -> PathBuf {
        self.path.join("syslog-files.position")
    }

    /// Returns the file of the console's self-signed certificate and its key.
    pub fn console_certificate(&self) -> PathBuf {
        self.path.join(CONSOLE_CERTIFICATE)
    }

    /// Returns the file with the digest of the console's setup link.
    pub fn setup_link(&self) -> PathBuf {
        self.path.join("setup-link")
    }

    /// Returns the directory for the temporary files of backup jobs.
    pub fn scratch(&self) -> PathBuf {
        self.path.join("scratch")
    }
}

/// Keeps root, as under `sudo`, from leaving files that the node's own user cannot open.
fn check_user(files: &Files, data_dir: &Path) -> Result<(), NodeError> {
    // Each election replaces the vote, so it belongs to whoever runs the node. The directory may be anybody's.
    match data_dir.join("raft/vote").metadata().map(|vote| vote.uid()) {
        Ok(owner) if owner != 0 && geteuid().is_root() && owner_of_new_file(files, data_dir) != Some(owner) => {
            Err(NodeError::WrongUser { data_dir: data_dir.to_owned(), owner })
        }
        _ => Ok(()),
    }
}

/// Returns who owns a file that this process creates in `dir`. A file system may map root to another user.
fn owner_of_new_file(files: &Files, dir: &Path) -> Option<u32> {
    let path = dir.join("owner.probe");
    files.write_atomic(&path, b"", 0o600).ok()?;
    let owner = path.metadata().ok().map(|probe| probe.uid());
    files.remove(&path).ok().and(owner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locked_directory_cannot_be_opened_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data");
        let first = DataDir::open(&Files::real(), &path).unwrap();
        let second = DataDir::open(&Files::real(), &path).unwrap_err();
        assert!(matches!(second, NodeError::Lock(runtime::LockError::Held { .. })), "{second}");
        assert!(second.to_string().contains(path.to_str().unwrap()), "{second}");
        drop(first);
        DataDir::open(&Files::real(), &path).unwrap();
    }
}
