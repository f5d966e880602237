//! The local record of a mount's session, by which the next mount on this host closes that session if this one dies.
//!
//! The cluster keeps a dead mount's leases and locks for most of a minute, because it cannot tell a crash from a pause. The host
//! can. A record is an empty file named `BOOT.CLUSTER.SESSION`, on which its mount holds an `flock`. Whoever gets that lock under the
//! same kernel knows that the process is gone. With another boot ID, the directory may be shared with a running host, or copied from one.
//!
//! A record is locked before it gets its name, and removed after its session has been closed. Without one, programs only wait longer.

use std::path::{Path, PathBuf};
use std::time::Duration;

use runtime::{Clock, Files, LockError, LockGuard};
use types::{ClusterId, SessionId};
use vfs::Vfs;

use crate::config::user_directory;

/// How often a mount checks whether its session has been replaced.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// Above this many records, the unlocked ones of other clusters are removed.
const RECORDS_MAX: usize = 256;

/// The record of this process.
pub struct MountRecord {
    directory: PathBuf,
    boot: String,
    cluster: ClusterId,
    session: SessionId,
    _lock: LockGuard,
}

impl MountRecord {
    /// Records a session. Returns `None` if the cluster does not tell its ID, or the user has no home.
    ///
    /// # Errors
    /// The boot ID cannot be read, or the directory cannot be written.
    pub fn create(vfs: &Vfs) -> Result<Option<Self>, LockError> {
        let Some((directory, cluster)) = directory().zip(vfs.cluster_id()) else { return Ok(None) };
        let files = Files::real();
        let boot = files.read(Path::new("/proc/sys/kernel/random/boot_id"))?;
        let boot = String::from_utf8_lossy(&boot).trim().to_owned();
        let session = vfs.session_id();
        files.create_dirs(&directory)?;
        let temporary = directory.join(format!("{boot}.{cluster}.{}-new", session.0));
        let record = Self { _lock: files.lock(&temporary)?, directory, boot, cluster, session };
        files.rename(&temporary, &record.path(session))?;
        Ok(Some(record))
    }

    fn path(&self, session: SessionId) -> PathBuf {
        self.directory.join(format!("{}.{}.{}", self.boot, self.cluster, session.0))
    }

    /// Closes the sessions of this cluster's dead mounts, and removes the records that are of no use.
    ///
    /// A record stays if the cluster refuses, as it does if the session belongs to another user.
    pub async fn close_dead_sessions(&self, vfs: &Vfs) {
        let files = Files::real();
        let records = files.list(&self.directory).unwrap_or_default();
        let is_crowded = records.len() > RECORDS_MAX;
        let own_prefix = format!("{}.{}.", self.boot, self.cluster);
        for record in records {
            let name = record.name.to_string_lossy();
            let session = name.strip_prefix(&own_prefix).and_then(|session| session.parse().ok()).map(SessionId);
            // Even a brief lock would hide a record from the mount of another cluster.
            let is_wanted = session.is_some() || is_crowded || !name.starts_with(&self.boot);
            let Some(Ok(_lock)) = is_wanted.then(|| files.lock(&record.path)) else { continue };
            if let Some(session) = session
                && vfs.close_other_session(session).await.is_err()
            {
                continue;
            }
            // Otherwise the next mount does.
            let _ = files.remove(&record.path);
        }
    }

    /// Renames the record whenever the mount has replaced an expired session. Never returns.
    pub async fn follow(&mut self, vfs: &Vfs) {
        loop {
            Clock::real().sleep(UPDATE_INTERVAL).await;
            let session = vfs.session_id();
            if session != self.session && Files::real().rename(&self.path(self.session), &self.path(session)).is_ok() {
                self.session = session;
            }
        }
    }

    /// Removes the record of a session that has been closed.
    pub fn remove(self) {
        // Otherwise the next mount does.
        let _ = Files::real().remove(&self.path(self.session));
    }
}

/// Root's directory does not depend on the environment, so that no other user can choose the sessions that it closes.
fn directory() -> Option<PathBuf> {
    if rustix::process::geteuid().is_root() {
        return Some(PathBuf::from("/run/holdfast-mounts"));
    }
    Some(user_directory("XDG_STATE_HOME", ".local/state")?.join("holdfast/mounts"))
}
