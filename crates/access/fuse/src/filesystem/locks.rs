//! `fcntl` locks and `flock`.
//!
//! The cluster does not queue waiters, so a waiter polls with reads, which cost no Raft commit. A call that does not wait for
//! the lock reports a conflict only if its holder is alive; see [`vfs::Vfs::live_conflict`].

use std::time::Duration;

use fuser::{FileHandle, INodeNo, ReplyEmpty, Request};
use runtime::{Clock, Shutdown};
use rustix::io::Errno;
use types::Lock;
use vfs::Result;

use super::inodes::Stale;
use super::reply::serve;
use super::{Filesystem, OpenFile, State};
use crate::convert;

const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(100);

/// A request to acquire or release a lock.
#[derive(Clone, Copy)]
pub(super) struct LockChange {
    pub ino: INodeNo,
    pub fh: FileHandle,
    pub lock: Lock,
    /// As in `fcntl(2)`.
    pub lock_type: i32,
    pub wait: bool,
}

impl Filesystem {
    pub(super) fn change_lock(&self, request: &Request, change: LockChange, reply: ReplyEmpty) {
        let LockChange { fh, lock, lock_type, wait, .. } = change;
        let mut call = self.opener(request, fh);
        call.is_lock_wait = wait && lock_type != convert::F_UNLCK;
        let interrupt = call.interrupt.clone();
        let user = request.uid().unwrap_or(u32::MAX);
        serve!(call, reply, |fs| {
            let file = fs.files.get(fh)?;
            match lock_type {
                convert::F_UNLCK => fs.vfs.unlock(&file.handle, lock.kind, lock.owner, lock.range).await,
                _ => fs.lock(&file, change, user, &interrupt).await,
            }
        });
    }
}

impl State {
    /// Waits briefly for a file's releases. The kernel sends them after `close` has returned, when the program already
    /// expects its `flock` or OFD lock to be free.
    async fn wait_for_releases(&self, INodeNo(ino): INodeNo) {
        for _ in 0..5000 {
            if self.releasing.lock().range((ino, 0)..=(ino, u64::MAX)).next().is_none() {
                return;
            }
            Clock::real().sleep(Duration::from_millis(1)).await;
        }
    }

    pub(super) async fn conflicting_lock(
        &self,
        ino: INodeNo,
        fh: FileHandle,
        lock: Lock,
        interrupt: &Shutdown,
    ) -> Result<Option<Lock>> {
        self.wait_for_releases(ino).await;
        self.vfs.live_conflict(&self.files.get(fh)?.handle, lock, interrupt).await
    }

    /// Acquires a lock for a local user. Any wait for its holder fails with `EINTR` once `interrupt` is cancelled.
    async fn lock(&self, file: &OpenFile, change: LockChange, user: u32, interrupt: &Shutdown) -> Result<()> {
        let LockChange { ino, lock, wait, .. } = change;
        self.wait_for_releases(ino).await;
        let mut pause = POLL_MIN;
        while let Err(error) = self.vfs.try_lock(&file.handle, lock, user).await {
            if error.0 != Errno::AGAIN {
                return Err(error);
            }
            if wait {
                while self.vfs.conflicting_lock(&file.handle, lock).await?.is_some() {
                    interrupt.unless_cancelled(Clock::real().sleep(pause)).await.ok_or(Errno::INTR)?;
                    pause = (pause * 2).min(POLL_MAX);
                }
            } else if self.vfs.live_conflict(&file.handle, lock, interrupt).await?.is_some() {
                return Err(error);
            }
            // The caller may have left already, and would then never release the lock.
            if interrupt.is_cancelled() {
                return Err(Errno::INTR.into());
            }
        }
        match self.stat(ino).await {
            Ok(stat) if stat.attributes.nlink > 0 => self.revalidate(ino, &stat).await,
            _ => self.invalidate(ino, Stale::AttributesAndPages).await,
        }
        Ok(())
    }
}
