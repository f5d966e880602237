//! Blocking locks (`F_SETLKW`, `flock` without `LOCK_NB`).
//!
//! The cluster does not queue waiters, so a waiter polls with reads, which cost no Raft commit.

use std::sync::Arc;
use std::time::Duration;

use runtime::{Clock, Shutdown};
use rustix::io::Errno;
use types::Lock;
use vfs::{FileHandle, Result, Vfs};

const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(100);

/// Acquires a lock for a local user. Returns `EINTR` if `signal` is cancelled while another owner holds it.
pub async fn acquire(vfs: &Arc<Vfs>, handle: &FileHandle, lock: Lock, user: u32, signal: &Shutdown) -> Result<()> {
    let mut pause = POLL_MIN;
    loop {
        match vfs.try_lock(handle, lock, user).await {
            Err(error) if error.0 == Errno::AGAIN => {}
            result => return result,
        }
        while vfs.conflicting_lock(handle, lock).await?.is_some() {
            signal.unless_cancelled(Clock::real().sleep(pause)).await.ok_or(Errno::INTR)?;
            pause = (pause * 2).min(POLL_MAX);
        }
    }
}
