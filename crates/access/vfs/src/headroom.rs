//! Deciding whether a change may be acknowledged before the cluster has accepted it.
//!
//! The client asks how much room the quotas and the pool leave, and allows itself half of that. Near a limit nothing fits, so
//! the system call itself commits the change and reports `EDQUOT` or `ENOSPC`.
//!
//! Everything that the client has accepted since it last had nothing uncommitted counts against every allowance. That errs on
//! the safe side when several directories share a quota.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use types::{FileOwner, Headroom, Lin};

use crate::Vfs;

/// Other clients use up room too, so an allowance expires.
const ALLOWANCE_TTL: Duration = Duration::from_secs(1);
const ALLOWANCES_MAX: usize = 4096;

/// What a change adds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub bytes: u128,
    pub inodes: u128,
}

impl Usage {
    const fn plus(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, inodes: self.inodes + other.inodes }
    }
}

/// The inode whose quotas and pool apply, and the owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Account {
    lin: Lin,
    owner: FileOwner,
}

struct Allowance {
    /// The value up to which `accepted` may grow.
    limit: Usage,
    expires: Instant,
}

#[derive(Default)]
pub struct Allowances(Mutex<State>);

#[derive(Default)]
struct State {
    /// The total of all changes so far.
    accepted: Usage,
    /// A value of `accepted` up to which everything has been committed.
    committed: Usage,
    allowances: HashMap<Account, Allowance>,
    /// Incremented by [`Allowances::forget`], so that it also voids requests in flight.
    generation: u64,
}

impl Allowances {
    pub fn forget(&self) {
        let mut state = self.0.lock();
        state.allowances.clear();
        state.generation += 1;
    }

    /// Forgets the allowance of a file that no lease covers, so that an open sees new quotas.
    pub fn forget_file(&self, lin: Lin, owner: FileOwner) {
        self.0.lock().allowances.remove(&Account { lin, owner });
    }
}

impl Vfs {
    fn account(&self, lin: Lin, owner: FileOwner) -> Account {
        let local = self.local.lock();
        let directory = local.tree.covering(lin).filter(|directory| directory.mode == types::LeaseMode::Exclusive);
        Account { lin: directory.map_or(lin, |directory| directory.origin), owner }
    }

    /// Accepts a change to an inode of `owner`, or in a directory for `owner`, if it is known to fit.
    pub(crate) fn try_reserve(&self, lin: Lin, owner: FileOwner, usage: Usage) -> bool {
        let account = self.account(lin, owner);
        let mut state = self.headroom.0.lock();
        let total = state.accepted.plus(usage);
        let fits = state.allowances.get(&account).is_some_and(|Allowance { limit, expires }| {
            let bytes_fit = usage.bytes == 0 || total.bytes <= limit.bytes;
            let inodes_fit = usage.inodes == 0 || total.inodes <= limit.inodes;
            bytes_fit && inodes_fit && self.clock.now() < *expires
        });
        if fits {
            state.accepted = total;
        }
        fits
    }

    /// Like [`Self::try_reserve`], but asks the cluster if necessary.
    pub(crate) async fn reserve(self: &Arc<Self>, lin: Lin, owner: FileOwner, usage: Usage) -> bool {
        if self.try_reserve(lin, owner, usage) {
            return true;
        }
        let accepted = self.headroom.0.lock().accepted;
        let is_clean = self.dirty_bytes.load(Ordering::SeqCst) == 0 && self.local.lock().log.is_clean();
        if !is_clean {
            if Box::pin(self.refresh(lin, owner)).await && self.try_reserve(lin, owner, usage) {
                return true;
            }
            // A failure is reported to the files concerned.
            let _ = Box::pin(self.flush_all()).await;
        }
        self.headroom.0.lock().committed = accepted;
        Box::pin(self.refresh(lin, owner)).await && self.try_reserve(lin, owner, usage)
    }

    /// Asks the cluster for a new allowance, and returns whether it answered.
    async fn refresh(&self, lin: Lin, owner: FileOwner) -> bool {
        let account = self.account(lin, owner);
        let (committed, generation) = {
            let state = self.headroom.0.lock();
            (state.committed, state.generation)
        };
        let Ok(Headroom { bytes, inodes }) = self.client.headroom(account.lin, owner).await else {
            // Another client may have removed the origin, after moving the directory out of it.
            self.local.lock().tree.reset_origin_of(lin);
            return false;
        };
        let limit = committed.plus(Usage { bytes: (bytes / 2).into(), inodes: (inodes / 2).into() });
        let mut state = self.headroom.0.lock();
        if state.allowances.len() >= ALLOWANCES_MAX {
            state.allowances.clear();
        }
        if state.generation == generation {
            state.allowances.insert(account, Allowance { limit, expires: self.clock.now() + ALLOWANCE_TTL });
        }
        true
    }
}
