//! Blocking locks (`F_SETLKW`, `flock` without `LOCK_NB`).
//!
//! The cluster does not queue waiters, so a waiter polls with reads, which cost no Raft commit. `fuser` does not deliver
//! `FUSE_INTERRUPT`, which would leave the waiter unkillable; each poll therefore also checks it for pending signals.

use std::path::Path;
use std::time::Duration;

use runtime::Clock;
use rustix::io::Errno;
use types::Lock;
use vfs::{FileHandle, Result, Vfs};

const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(100);

/// Acquires a lock for the thread `pid`. Returns `EINTR` if the thread receives a signal first.
pub async fn acquire(vfs: &Vfs, handle: &FileHandle, lock: Lock, pid: u32) -> Result<()> {
    let mut pause = POLL_MIN;
    loop {
        match vfs.try_lock(handle, lock).await {
            Err(error) if error.0 == Errno::AGAIN => {}
            result => return result,
        }
        while vfs.conflicting_lock(handle, lock).await?.is_some() {
            if runtime::blocking(move || has_pending_signal(pid)).await {
                return Err(Errno::INTR.into());
            }
            Clock::real().sleep(pause).await;
            pause = (pause * 2).min(POLL_MAX);
        }
    }
}

fn has_pending_signal(pid: u32) -> bool {
    std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("status")).is_ok_and(|status| {
        // Hexadecimal signal sets; see `proc_pid_status(5)`.
        let set = |field| {
            let value = status.lines().find_map(|line| line.strip_prefix(field));
            value.and_then(|value| u128::from_str_radix(value.trim(), 16).ok()).unwrap_or(0)
        };
        (set("SigPnd:") | set("ShdPnd:")) & !set("SigBlk:") != 0
    })
}
