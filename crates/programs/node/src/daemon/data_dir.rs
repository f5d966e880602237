//! The layout of the data directory.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use runtime::{FileError, Files, LockGuard};
use rustix::process::geteuid;

use crate::{NodeError, Result};

const KEYSTORE: &str = "keystore";
const RAFT: &str = "raft";
const TOKENS: &str = "tokens.toml";
const CONSOLE_CERTIFICATE: &str = "console.pem";

/// The data directory of a node, locked for this process.
#[derive(Debug)]
pub struct DataDir {
    /// The directory, which also holds the identity file.
    pub path: PathBuf,
    /// The directory of the Raft log, vote and state store.
    pub raft: PathBuf,
    /// The marker file that distinguishes a lost Raft log from a new one.
    pub raft_marker: PathBuf,
    /// The marker file that keeps `--force-new-cluster` from taking effect twice.
    pub force_marker: PathBuf,
    /// The marker file that lets the repair after a restart give up a damaged state.
    pub discard_marker: PathBuf,
    /// The directory for the metadata of the node that this one was before it joined again.
    pub former: PathBuf,
    /// The keystore directory.
    pub keystore: PathBuf,
    /// The file with the fingerprints of the members' keys.
    pub member_keys: PathBuf,
    /// The file of issued join tokens.
    pub tokens: PathBuf,
    /// The file that records when the clock last agreed with state time.
    pub clock: PathBuf,
    /// The file of the notifications that were sent without a quorum.
    pub notified: PathBuf,
    /// The file with the revision of the last audit record that was sent to syslog.
    pub syslog_position: PathBuf,
    /// Like [`Self::syslog_position`], for the file audit.
    pub file_syslog_position: PathBuf,
    /// The file of the console's self-signed certificate and its key.
    pub console_certificate: PathBuf,
    /// The file with the digest of the console's setup link.
    pub setup_link: PathBuf,
    /// The directory for the temporary files of backup jobs.
    pub scratch: PathBuf,
    /// Held for the life of the process: two daemons would corrupt the directory.
    _lock: LockGuard,
}

impl DataDir {
    /// Creates the directory if needed, and locks it.
    pub fn open(files: &Files, path: &Path) -> Result<Self> {
        check_user(files, path)?;
        files.create_dirs(path)?;
        let lock = files.lock(&path.join("lock"))?;
        Ok(Self {
            path: path.to_owned(),
            raft: path.join(RAFT),
            raft_marker: path.join("raft.marker"),
            force_marker: path.join("forced.marker"),
            discard_marker: path.join("discard.marker"),
            former: path.join("former"),
            keystore: path.join(KEYSTORE),
            member_keys: path.join("member-keys"),
            tokens: path.join(TOKENS),
            clock: path.join("clock.toml"),
            notified: path.join("notified.json"),
            syslog_position: path.join("syslog.position"),
            file_syslog_position: path.join("syslog-files.position"),
            console_certificate: path.join(CONSOLE_CERTIFICATE),
            setup_link: path.join("setup-link"),
            scratch: path.join("scratch"),
            _lock: lock,
        })
    }

    /// Makes the identity files in the data directory `path` agree with their second copies, and returns the bytes
    /// checked. Blocks.
    pub fn heal_identity_files(files: &Files, path: &Path) -> Result<u64, FileError> {
        // An identity file that is gone together with the log has been moved aside on purpose.
        let heal_identity = if files.exists(&path.join(RAFT))? { auth::heal_required_file } else { auth::heal_file };
        let optional = [TOKENS, CONSOLE_CERTIFICATE].map(|name| auth::heal_file(files, &path.join(name)));
        let required =
            [heal_identity(files, &path.join(auth::IDENTITY_FILE)), auth::heal_files_in(files, &path.join(KEYSTORE))];
        optional.into_iter().chain(required).sum()
    }

    /// Returns the file in the data directory `path` that lists what `--repair` has lost.
    pub fn repair_report(path: &Path) -> PathBuf {
        path.join("repair-report.txt")
    }
}

/// Keeps root, as under `sudo`, from leaving files that the node's own user cannot open.
fn check_user(files: &Files, data_dir: &Path) -> Result<()> {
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
