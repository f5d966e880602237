//! The supplementary groups of users, from this host's NSS. `AUTH_SYS` carries only 16.
//!
//! NSS may ask a directory server, and cannot be interrupted. So a lookup runs on the blocking pool, at most one for each user,
//! and stores its result even if the callers have stopped waiting. They never fall back on the groups that a client asserts, or
//! on expired ones.

use std::collections::HashMap;
use std::ffi::CString;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use nix::unistd::{Gid, Uid, User, getgrouplist};
use parking_lot::Mutex;
use runtime::Clock;
use rustix::io::Errno;
use tokio::sync::{OwnedMutexGuard, Semaphore};
use tokio::time::Instant;
use types::Credentials;
use vfs::Result;

/// How long a change of membership may go unnoticed.
const TTL: Duration = Duration::from_secs(60);
/// Short, because callers get `EAGAIN` meanwhile.
const FAILURE_TTL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(5);
const USERS_MAX: usize = 16_384;
/// The threads that a hung NSS module can hold.
const LOOKUPS_MAX: usize = 8;

/// A user's cache entry, which is locked during a lookup.
type Entry = Arc<tokio::sync::Mutex<Option<Cached>>>;
type Lookup = Arc<dyn Fn(u32) -> io::Result<Vec<u32>> + Send + Sync>;

struct Cached {
    groups: Result<Vec<u32>>,
    expires: Instant,
}

pub struct ManagedGids {
    clock: Clock,
    lookup: Lookup,
    lookups: Arc<Semaphore>,
    users: Mutex<HashMap<u32, Entry>>,
}

impl ManagedGids {
    pub fn new(clock: Clock) -> Self {
        let lookups = Arc::new(Semaphore::new(LOOKUPS_MAX));
        Self { clock, lookup: Arc::new(nss_groups), lookups, users: Mutex::default() }
    }

    /// Returns a user's groups; none if the host does not know the user.
    ///
    /// # Errors
    /// `EAGAIN` if NSS fails or is slow; `EACCES` if the user has more than [`Credentials::GROUPS_MAX`].
    pub async fn of(&self, uid: u32) -> Result<Vec<u32>> {
        let entry = self.clock.timeout(TIMEOUT, self.entry(uid).lock_owned()).await.map_err(|_| Errno::AGAIN)?;
        if let Some(cached) = entry.as_ref().filter(|cached| self.clock.now() < cached.expires) {
            return cached.groups.clone();
        }
        self.clock.timeout(TIMEOUT, self.refresh(uid, entry)).await.unwrap_or_else(|_| {
            tracing::warn!(uid, "NSS has not answered, so an NFS user must wait: check this host's name service");
            Err(Errno::AGAIN.into())
        })
    }

    fn entry(&self, uid: u32) -> Entry {
        let mut users = self.users.lock();
        if users.len() >= USERS_MAX && !users.contains_key(&uid) {
            users.clear();
        }
        Arc::clone(users.entry(uid).or_default())
    }

    async fn refresh(&self, uid: u32, mut entry: OwnedMutexGuard<Option<Cached>>) -> Result<Vec<u32>> {
        let permit = Arc::clone(&self.lookups).acquire_owned().await.expect("the semaphore is never closed");
        let lookup = Arc::clone(&self.lookup);
        let clock = self.clock.clone();
        runtime::blocking(move || {
            let _permit = permit;
            let (groups, ttl) = match lookup(uid) {
                Ok(groups) if groups.len() <= Credentials::GROUPS_MAX => (Ok(groups), TTL),
                // Leaving some out could grant what an ACL denies to one of them.
                Ok(groups) => {
                    let limit = Credentials::GROUPS_MAX;
                    tracing::warn!(uid, groups = groups.len(), limit, "refused an NFS user who is in too many groups");
                    (Err(Errno::ACCESS.into()), TTL)
                }
                Err(error) => {
                    tracing::warn!(uid, %error, "cannot look up an NFS user's groups: check this host's name service");
                    (Err(Errno::AGAIN.into()), FAILURE_TTL)
                }
            };
            entry.insert(Cached { groups, expires: clock.now() + ttl }).groups.clone()
        })
        .await
    }
}

/// Blocks.
fn nss_groups(uid: u32) -> io::Result<Vec<u32>> {
    let user = match User::from_uid(Uid::from_raw(uid)) {
        Ok(Some(user)) => user,
        // getpwuid_r(3) lists these as "not found". A module whose daemon is not running, such as winbind, returns the first.
        Ok(None) | Err(nix::Error::ENOENT | nix::Error::ESRCH) => return Ok(Vec::new()),
        Err(error) => return Err(error.into()),
    };
    Ok(getgrouplist(&CString::new(user.name)?, user.gid)?.into_iter().map(Gid::as_raw).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures::future::join_all;
    use tokio::time::advance;

    use super::*;

    fn with_lookup(lookup: impl Fn(u32) -> io::Result<Vec<u32>> + Send + Sync + 'static) -> ManagedGids {
        ManagedGids { lookup: Arc::new(lookup), ..ManagedGids::new(Clock::real()) }
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_a_lookup_and_never_get_expired_groups() {
        let lookups = AtomicU32::new(0);
        let gids = with_lookup(move |_| match lookups.fetch_add(1, Ordering::SeqCst) {
            1 => Err(io::Error::other("the server is down")),
            number => Ok(vec![number]),
        });
        assert_eq!(join_all([gids.of(7), gids.of(7)]).await, [Ok(vec![0]), Ok(vec![0])]);
        advance(TTL).await;
        for _ in 0..2 {
            assert_eq!(gids.of(7).await, Err(Errno::AGAIN.into()));
        }
        advance(FAILURE_TTL).await;
        assert_eq!(gids.of(7).await, Ok(vec![2]));
    }

    #[tokio::test(start_paused = true)]
    async fn hung_lookup_times_out_holds_one_thread_and_is_used_when_it_returns() {
        let (answer, answers) = std::sync::mpsc::sync_channel(1);
        let answers = Mutex::new(answers);
        let gids = with_lookup(move |_| answers.lock().recv().map_err(io::Error::other));
        for _ in 0..2 {
            let (groups, ()) = tokio::join!(biased; gids.of(7), advance(2 * TIMEOUT));
            assert_eq!(groups, Err(Errno::AGAIN.into()));
            assert_eq!(gids.lookups.available_permits(), LOOKUPS_MAX - 1);
        }
        answer.send(vec![1]).unwrap();
        drop(answer);
        assert_eq!(gids.of(7).await, Ok(vec![1]));
    }

    #[test]
    fn cache_is_bounded() {
        let gids = ManagedGids::new(Clock::real());
        (0..).take(USERS_MAX + 1).for_each(|uid| drop(gids.entry(uid)));
        assert!(gids.users.lock().len() <= USERS_MAX);
    }
}
