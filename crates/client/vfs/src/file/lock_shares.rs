//! The locks that programs hold, and those that the cluster has granted. This module does no I/O.
//!
//! Local users share the limits of one session. A user may hold no more locks than remain free, which leaves room for the next user.

use std::collections::{BTreeMap, HashMap, HashSet};

use types::{Change, Lin, Lock, LockKind, LockMode, LockRange, SessionId, Timestamp};

use crate::log::queue::{Body, Record};
use crate::{Program, Requester};

/// The cluster's limits for a session, and for a file.
const LOCKS_MAX: usize = 65_536;
const FILE_LOCKS_MAX: usize = 4096;

/// A lock owner on one file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Holder {
    pub lin: Lin,
    pub kind: LockKind,
    pub owner: u64,
}

/// A user's request for a lock.
#[derive(Clone, Copy)]
pub struct Claim {
    pub user: u32,
    pub handle: u64,
    pub mode: LockMode,
}

/// The locks of a holder.
#[derive(Clone)]
pub struct Held {
    /// The user who took the holder's first lock. All its locks count for that user.
    user: u32,
    program: Option<Program>,
    /// The handle through which it took its latest lock.
    handle: u64,
    modes: Modes,
}

impl Held {
    fn count(&self) -> usize {
        self.modes.values().flatten().count()
    }
}

/// A holder's locks, as the offsets at which the mode changes. Adjacent locks of one mode are one lock, as in the cluster.
type Modes = BTreeMap<u64, Option<LockMode>>;

fn set_mode(modes: &mut Modes, range: LockRange, mode: Option<LockMode>) {
    let before = modes.range(..range.start).next_back().and_then(|(_, mode)| *mode);
    let after = modes.range(..=range.end).next_back().and_then(|(_, mode)| *mode);
    modes.retain(|offset, _| !(range.start..=range.end).contains(offset));
    modes.extend((before != mode).then_some((range.start, mode)));
    modes.extend((after != mode).then_some((range.end, after)));
}

/// The locks of each user. A change without a [`Claim`] unlocks its range.
#[derive(Default)]
pub struct LockShares {
    holders: BTreeMap<Holder, Held>,
    users: HashMap<u32, usize>,
    total: usize,
    /// The holders that still rely on locks which have been lost.
    pub lost: HashSet<Holder>,
}

impl LockShares {
    /// Returns whether a change stays within its user's share.
    pub fn admits(&self, holder: Holder, range: LockRange, claim: Option<Claim>) -> bool {
        let Some(held) = self.after(holder, range, claim) else { return true };
        let added = held.count().saturating_sub(self.holders.get(&holder).map_or(0, Held::count));
        let own = self.users.get(&held.user).copied().unwrap_or(0) + added;
        added == 0 || own <= LOCKS_MAX.saturating_sub(self.total + added)
    }

    /// Returns whether nobody holds a lock.
    pub const fn is_empty(&self) -> bool {
        self.total == 0
    }

    /// Returns whether the cluster has room for a change by a file's only holder. The margin is for the calls in progress.
    pub fn is_far_from_limits(&self, holder: Holder) -> bool {
        self.total < LOCKS_MAX / 4 && self.holders.get(&holder).map_or(0, Held::count) < FILE_LOCKS_MAX / 2
    }

    /// Returns whether any of a holder's locks is exclusive.
    pub fn has_exclusive(&self, holder: Holder) -> bool {
        self.holders.get(&holder).is_some_and(|held| held.modes.values().any(|mode| *mode == Some(LockMode::Exclusive)))
    }

    /// Returns the holders of locks on a file, each with its handle.
    pub fn on(&self, lin: Lin) -> impl Iterator<Item = (Holder, u64)> {
        let following = self.holders.range(Holder { lin, kind: LockKind::Range, owner: 0 }..);
        following.map(|(holder, held)| (*holder, held.handle)).take_while(move |(holder, _)| holder.lin == lin)
    }

    /// Counts a change that has been made. Returns the holder's former locks.
    pub fn record(&mut self, holder: Holder, range: LockRange, claim: Option<Claim>) -> Option<Held> {
        self.replace(holder, self.after(holder, range, claim).filter(|held| held.count() > 0))
    }

    /// Replaces a holder's locks, and returns the former ones.
    pub fn replace(&mut self, holder: Holder, held: Option<Held>) -> Option<Held> {
        let former = self.holders.remove(&holder);
        let user = held.as_ref().or(former.as_ref())?.user;
        let [before, now] = [&former, &held].map(|locks| locks.as_ref().map_or(0, Held::count));
        self.total = self.total + now - before;
        let own = self.users.remove(&user).unwrap_or(0) + now - before;
        self.users.extend((own > 0).then_some((user, own)));
        self.holders.extend(held.map(|held| (holder, held)));
        if now == 0 {
            self.lost.remove(&holder);
        }
        former
    }

    /// Marks the locks on a file as lost, until each holder has released all of its own.
    pub fn lose(&mut self, lin: Lin) {
        let holders: Vec<_> = self.on(lin).map(|(holder, _)| holder).collect();
        self.lost.extend(holders);
    }

    /// Returns whether a file has a lock that has not been lost.
    pub fn is_locked(&self, lin: Lin) -> bool {
        self.on(lin).any(|(holder, _)| !self.lost.contains(&holder))
    }

    /// Returns whether a program holds a lost lock. It may change nothing, because the lock may protect any file.
    pub fn is_fenced(&self, program: Option<Program>) -> bool {
        self.lost.iter().filter_map(|holder| self.holders.get(holder)).any(|held| held.program == program)
    }

    /// Returns a holder's locks after a change, or `None` if it unlocks without having any.
    fn after(&self, holder: Holder, range: LockRange, claim: Option<Claim>) -> Option<Held> {
        let program = Program::current();
        let first = claim.map(|Claim { user, handle, .. }| Held { user, handle, program, modes: Modes::new() });
        let mut held = self.holders.get(&holder).cloned().or(first)?;
        held.handle = claim.map_or(held.handle, |claim| claim.handle);
        set_mode(&mut held.modes, range, claim.map(|claim| claim.mode));
        Some(held)
    }
}

/// The locks that the cluster has granted, which lag behind those of programs by the change log.
///
/// They end with their session. A replay in the next one therefore *reclaims* them before it sends the log that they protect.
pub struct GrantedLocks {
    /// The session that has them. It differs from the current one until a replay has reclaimed or lost each of them.
    pub session: SessionId,
    holders: BTreeMap<Holder, (Option<Requester>, Modes)>,
}

impl GrantedLocks {
    /// The sequence number of a record that reclaims a lock. It precedes the whole log.
    pub const RECLAIM: u64 = 0;

    pub const fn new(session: SessionId) -> Self {
        Self { session, holders: BTreeMap::new() }
    }

    /// Learns from a change that the cluster has applied.
    pub fn learn(&mut self, change: &Change, requester: Option<&Requester>) {
        let (holder, range, mode) = match *change {
            Change::Lock { lin, lock: Lock { kind, owner, range, mode } } => {
                (Holder { lin, kind, owner }, range, Some(mode))
            }
            Change::Unlock { lin, kind, owner, range } => (Holder { lin, kind, owner }, range, None),
            _ => return,
        };
        let (_, modes) = self.holders.entry(holder).or_insert_with(|| (requester.cloned(), Modes::new()));
        set_mode(modes, range, mode);
        if modes.is_empty() {
            self.holders.remove(&holder);
        }
    }

    /// Forgets all locks, and returns the records that reclaim them.
    pub fn take_reclaims(&mut self, time: Timestamp) -> Vec<Record> {
        let mut records = Vec::new();
        for (Holder { lin, kind, owner }, (requester, modes)) in std::mem::take(&mut self.holders) {
            for ((&start, &mode), &end) in modes.iter().zip(modes.keys().skip(1)) {
                let Some(mode) = mode else { continue };
                let lock = Lock { kind, owner, range: LockRange { start, end }, mode };
                let body = Body::Change(Change::Lock { lin, lock });
                let record = Record::new(body, time, requester.clone(), vec![lin]);
                records.push(Record { sequence: Self::RECLAIM, ..record });
            }
        }
        records
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: Option<Claim> = Some(Claim { user: 1000, handle: 0, mode: LockMode::Exclusive });
    const ROOT: Option<Claim> = Some(Claim { user: 0, handle: 0, mode: LockMode::Exclusive });

    fn holder(owner: u64) -> Holder {
        Holder { lin: Lin(2), kind: LockKind::Range, owner }
    }

    #[test]
    fn user_at_the_limit_leaves_room_for_others() {
        let mut shares = LockShares::default();
        for owner in 0..32_768 {
            assert!(shares.admits(holder(owner), LockRange::ALL, ANN));
            shares.record(holder(owner), LockRange::ALL, ANN);
        }
        let next = holder(32_768);
        assert!(!shares.admits(next, LockRange::ALL, ANN));
        assert!(!shares.admits(holder(0), LockRange { start: 1, end: 2 }, None), "a split adds a lock");
        assert!(shares.admits(holder(0), LockRange::ALL, ANN));
        assert!(shares.admits(next, LockRange::ALL, ROOT));
        shares.record(holder(0), LockRange::ALL, None);
        assert!(shares.admits(next, LockRange::ALL, ANN));
    }

    #[test]
    fn locks_merge_and_split_as_in_the_cluster() {
        let shared = Some(Claim { user: 1000, handle: 0, mode: LockMode::Shared });
        let mut shares = LockShares::default();
        for (start, end, claim, total) in
            [(0, 2, ANN, 1), (4, 6, ANN, 2), (2, 4, ANN, 1), (2, 3, shared, 3), (1, 4, None, 2), (0, u64::MAX, None, 0)]
        {
            shares.record(holder(0), LockRange { start, end }, claim);
            assert_eq!(shares.total, total, "{start}..{end}");
        }
        assert!(shares.holders.is_empty() && shares.users.is_empty());
    }
}
