//! The locks that the cluster has granted, which lag behind those of programs by the change log. This module does no I/O.
//!
//! They end with their session. A replay in the next one therefore *reclaims* them before it sends the log that they protect.

use std::collections::BTreeMap;

use types::{Change, Lock, LockRange, SessionId, Timestamp};

use super::lock_shares::{Holder, Modes, set_mode};
use crate::Requester;
use crate::log::queue::{Body, Record};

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
        let (Change::Lock { lin, lock: Lock { kind, owner, range, .. } } | Change::Unlock { lin, kind, owner, range }) =
            *change
        else {
            return;
        };
        let mode = if let Change::Lock { lock, .. } = change { Some(lock.mode) } else { None };
        let holder = Holder { lin, kind, owner };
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
                let requester = requester.clone();
                let affected = vec![lin];
                records.push(Record {
                    sequence: Self::RECLAIM,
                    body,
                    time,
                    requester,
                    affected,
                    is_append: false,
                    claimant: None,
                });
            }
        }
        records
    }
}
