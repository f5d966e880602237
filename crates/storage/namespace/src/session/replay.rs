//! Replaying a change log whose leases have ended (docs/protocols/access.md#reintegration).
//!
//! The end of an epoch leaves a record that outlives the session. It tells the client how much of its log was applied, and
//! keeps the LINs that the rest of the log uses. A replayed change needs no lease. Its [`Precondition`] makes sure that it
//! destroys nothing that another client has made since the leases ended.

use std::collections::BTreeSet;
use std::mem;

use serde::{Deserialize, Serialize};
use types::{
    Change, Create, FileKind, Lin, LogPosition, Name, OperationError, Precondition, Principal, Record, Rename,
    ResumedLog, Revision, SessionId,
};

use crate::access::modified_by;
use crate::error::{Failure, Result};
use crate::fs::inode::{entry_exists, entry_key};
use crate::record;
use crate::schema::keys::KeyRange;
use crate::schema::rows::{InodeRow, RemovedNames, ReplayRow, SessionRow};
use crate::schema::tables::{Inodes, Links, Sessions};
use crate::storage::{Read as _, ReadPoint, Transaction, tree, version, versions};

/// The most sessions of one owner whose ended logs are remembered.
const ENDED_LOGS_MAX: usize = 4096;
/// How many ended logs remain after an eviction. Finding the oldest takes a scan, so many are evicted at once.
const ENDED_LOGS_KEPT: usize = 3072;
/// The most runs of revisions that a replay remembers as its own. A forgotten one looks like another client's change.
const OWN_RUNS_MAX: usize = 4096;
/// Changes outside the log add no runs beyond this many. Only those that were in flight matter, and a session may make any
/// number before it uses its log again.
const UNLOGGED_RUNS_MAX: usize = 256;
/// How many removed names a directory lists.
const REMOVED_NAMES_MAX: usize = 8;

/// The latest epoch of a session that applied changes. See [`log_name`] for the record's name.
#[derive(Serialize, Deserialize)]
struct EndedLog {
    /// The position after the last applied change.
    end: LogPosition,
    /// The reserved LINs, until a session takes them over.
    reserved: Vec<(u64, u64)>,
    replay: ReplayRow,
}

impl Record for EndedLog {
    const KIND: &'static str = "ended log";
}

/// The number of an owner's ended logs. This record has the same kind as theirs, so it is deleted with them.
#[derive(Serialize, Deserialize)]
struct LogCount {
    count: usize,
}

impl Record for LogCount {
    const KIND: &'static str = EndedLog::KIND;
}

/// Returns the name of an owner's [`LogCount`]. It is a hash, because a principal may be too long for a name.
fn count_name(owner: Option<&Principal>) -> String {
    blake3::hash(&serde_json::to_vec(&owner).unwrap_or_default()).to_string()
}

fn log_name(owner: Option<&Principal>, session: SessionId) -> String {
    format!("{}/{}", count_name(owner), session.0)
}

impl EndedLog {
    fn applied_in(&self, epoch: u64) -> Option<u64> {
        (epoch >= self.end.epoch).then_some(if epoch == self.end.epoch { self.end.index } else { 0 })
    }
}

impl ReplayRow {
    /// Records that a change of the replaying session has a revision.
    pub(crate) fn add_own(&mut self, revision: Revision) {
        match self.own.last_mut() {
            Some((_, end)) if *end == revision.0 => *end += 1,
            _ => self.own.push((revision.0, revision.0 + 1)),
        }
        if self.own.len() > OWN_RUNS_MAX {
            self.own.remove(0);
        }
    }

    /// Returns whether the version of an inode that `revision` wrote has no change of another client.
    fn knows(&self, inode: &InodeRow, revision: Revision) -> bool {
        self.accounts_for(inode.rewritten_from.unwrap_or(revision))
    }

    /// Returns whether a revision precedes the end of the leases, or is one of the session's own.
    fn accounts_for(&self, revision: Revision) -> bool {
        revision <= self.since || self.own.iter().any(|&(start, end)| (start..end).contains(&revision.0))
    }
}

impl RemovedNames {
    /// Lists a removal. Each operation forgets at most one other, so a replay sees every value of `forgotten` that it overwrites.
    pub(crate) fn add(&mut self, name: &Name, revision: Revision) {
        if let [(oldest, _), .., (newest, _)] = *self.recent.as_slice()
            && self.recent.len() >= REMOVED_NAMES_MAX
            && newest < revision
        {
            self.forgotten = oldest;
            self.recent.retain(|(removed, _)| *removed > oldest);
        }
        self.recent.push((revision, Self::hash(name)));
    }

    fn hash(name: &Name) -> [u8; 3] {
        blake3::hash(name.as_bytes()).as_bytes().first_chunk().copied().unwrap_or_default()
    }

    /// Returns whether another client may have removed a name since the leases of a replay ended.
    fn contests(&self, name: &Name, replay: &ReplayRow) -> bool {
        let hash = Self::hash(name);
        let removals = self.recent.iter().filter(|(_, removed)| *removed == hash).map(|(revision, _)| *revision);
        !removals.chain([self.forgotten]).all(|revision| replay.accounts_for(revision))
    }
}

fn expect_unchanged(lin: Lin, is_unchanged: bool) -> Result<(), Failure> {
    if is_unchanged { Ok(()) } else { Err(OperationError::RangeChanged { lin, offset: 0 }.into()) }
}

impl Transaction<'_> {
    /// Records the grant of a lock on a file, on which `holders` have or had locks.
    pub fn note_lock(&mut self, lin: Lin, holders: BTreeSet<SessionId>) -> Result<(), Failure> {
        // An expired session loses its locks before it is closed, and its replay must see this grant.
        for holder in holders {
            if self.caller != Some(holder) && self.live_session(holder)?.is_none() {
                self.end_epoch(holder)?;
            }
        }
        let mut inode = tree::inode(self, ReadPoint::Head, lin)?;
        inode.row.locked = self.revision();
        self.amend_head::<Inodes>(&lin, &inode);
        Ok(())
    }

    /// Records the end of a session's current epoch, given its row before that.
    pub fn remember_log(&mut self, session: SessionId, row: &SessionRow) -> Result<(), Failure> {
        let leases = &row.leases;
        if leases.next.index == 0 && leases.replay.is_none() {
            return Ok(());
        }
        let name = log_name(row.owner.as_ref(), session);
        let earlier = record::get::<EndedLog>(self, &name)?;
        if earlier.is_none() {
            self.make_room_for_log(row.owner.as_ref())?;
        }
        // The client may still be asking about the earlier epoch, if it never heard of this one.
        let end = earlier.filter(|_| leases.next.index == 0).map_or(leases.next, |earlier| earlier.end);
        let new = ReplayRow { since: self.revision(), own: Vec::new(), detects_contests: true };
        let mut replay = leases.replay.clone().unwrap_or(new);
        // A client must not reclaim the locks that an administrator has taken from it.
        replay.detects_contests &= !row.is_fenced || row.locks == 0;
        let ended = EndedLog { end, reserved: leases.reserved.clone(), replay };
        record::put(self, &name, &ended)
    }

    /// Counts a new record. Only records of the same owner are evicted, so no user can prevent another's replay.
    fn make_room_for_log(&mut self, owner: Option<&Principal>) -> Result<(), Failure> {
        let name = count_name(owner);
        let mut count = record::get::<LogCount>(self, &name)?.map_or(0, |logs| logs.count);
        if count >= ENDED_LOGS_MAX {
            self.forget_logs(&format!("{name}/"), ENDED_LOGS_KEPT)?;
            count = ENDED_LOGS_KEPT;
        }
        record::put(self, &name, &LogCount { count: count + 1 })
    }

    /// Deletes the records of ended logs whose names start with `prefix`, except the newest `kept`.
    pub fn forget_logs(&mut self, prefix: &str, kept: usize) -> Result<()> {
        record::forget_oldest::<EndedLog>(self, prefix, kept)
    }

    /// Ends an epoch of `previous`, unless it has ended, and lets `session` replay the rest of its log. Idempotent.
    pub fn resume_log(&mut self, session: SessionId, previous: SessionId, epoch: u64) -> Result<ResumedLog, Failure> {
        let owner = self.unfenced_session(session)?.owner;
        if self.row::<Sessions>(&previous)?.is_some_and(|row| row.owner == owner && row.leases.next.epoch == epoch) {
            self.end_epoch(previous)?;
        }
        let mut row = self.session(session)?;
        let name = log_name(owner.as_ref(), previous);
        let mut ended = record::get::<EndedLog>(self, &name)?;
        let applied = ended.as_ref().and_then(|ended| ended.applied_in(epoch));
        let is_unused = row.leases.next.index == 0 && row.leases.replay.is_none() && row.leases.reserved.is_empty();
        if let Some(ended) = ended.as_mut().filter(|_| applied.is_some() && is_unused) {
            row.leases.reserved = mem::take(&mut ended.reserved);
            row.leases.replay = Some(ended.replay.clone());
            self.put::<Sessions>(&session, &row);
            record::put(self, &name, &*ended)?;
        }
        let detects_contests = row.leases.replay.is_some_and(|replay| replay.detects_contests);
        Ok(ResumedLog { epoch: row.leases.next.epoch, applied, detects_contests })
    }

    /// Checks the precondition of a replayed change, which has been authorized.
    pub fn check_precondition(&mut self, change: &Change) -> Result<(), Failure> {
        let Some(expected) = self.precondition else { return Ok(()) };
        let Precondition { source, replaced, is_unchanged, is_uncontested } = expected;
        if is_uncontested {
            self.check_uncontested(change)?;
        }
        let lin = match change {
            Change::Remove { parent, name, .. }
            | Change::Rename(Rename { from_parent: parent, from_name: name, .. }) => {
                let found = self.entry(&entry_key(*parent, name))?.map(|entry| entry.lin);
                let missing = || OperationError::NoEntry { parent: *parent, name: name.to_string() };
                found.filter(|lin| Some(*lin) == source).ok_or_else(missing)?
            }
            Change::Link { lin, .. }
            | Change::SetAttributes { lin, .. }
            | Change::SetXattr { lin, .. }
            | Change::Write { lin, .. }
            | Change::WriteInline { lin, .. }
            | Change::Patch { lin, .. }
            | Change::Lock { lin, .. } => *lin,
            // A creation fails if its name exists, and an append overwrites nothing. The other changes are never
            // in a change log, or modify no file.
            _ => return Ok(()),
        };
        expect_unchanged(lin, !is_unchanged || !self.has_changed(lin)?)?;
        let Change::Rename(rename) = change else { return Ok(()) };
        let key = entry_key(rename.to_parent, &rename.to_name);
        match self.entry(&key)? {
            Some(target) if Some(target.lin) != replaced || self.has_changed(target.lin)? => {
                Err(entry_exists(&key).into())
            }
            _ => Ok(()),
        }
    }

    /// Checks that no other client has touched the locks, inodes and names that a change relies on.
    fn check_uncontested(&mut self, change: &Change) -> Result<(), Failure> {
        let Some(replay) = self.session(self.calling_session()?)?.leases.replay else {
            return expect_unchanged(Lin::ROOT, false);
        };
        let targets = match change {
            Change::Create(Create { parent, name, .. }) => vec![(*parent, Some(name))],
            Change::Link { lin, parent, name } => vec![(*lin, None), (*parent, Some(name))],
            Change::Lock { lin, .. } => {
                let locked = self.inode(*lin)?.row.locked;
                // The operation that ends the leases can be the grant itself.
                expect_unchanged(*lin, locked != replay.since && replay.accounts_for(locked))?;
                vec![(*lin, None)]
            }
            // `rsync` and `tar` set the times of each directory that they fill, and any entry of another client changes those.
            Change::SetAttributes { lin, changes }
                if changes.mode.or(changes.uid).or(changes.gid).is_none()
                    && self.inode(*lin)?.row.kind == FileKind::Directory =>
            {
                return self.check_unmoved(&replay, *lin);
            }
            other => modified_by(other),
        };
        for (lin, name) in targets {
            self.check_unmoved(&replay, lin)?;
            let Some(key) = name.map(|name| entry_key(lin, name)) else {
                expect_unchanged(lin, self.is_known(&replay, lin)?)?;
                continue;
            };
            let is_known = self.entry(&key)?.map_or(Ok(true), |entry| self.is_known(&replay, entry.lin))?;
            if !is_known || self.directory(lin)?.row.removed_names.contests(&key.name, &replay) {
                let is_source =
                    matches!(change, Change::Rename(it) if it.from_parent == lin && it.from_name == key.name);
                expect_unchanged(lin, !is_source)?;
                return Err(entry_exists(&key).into());
            }
        }
        Ok(())
    }

    /// Checks that no other client has moved an inode or a directory above it. A link has the revision that made it.
    fn check_unmoved(&mut self, replay: &ReplayRow, mut lin: Lin) -> Result<(), Failure> {
        loop {
            let first = versions::<Links>(self, ReadPoint::Head, KeyRange::of(lin)).next().transpose()?;
            let Some((link, made)) = first else { return Ok(()) };
            self.budget.charge(1);
            expect_unchanged(lin, replay.accounts_for(made.revision))?;
            lin = link.parent;
        }
    }

    fn is_known(&self, replay: &ReplayRow, lin: Lin) -> Result<bool, Failure> {
        let inode = tree::inode(self, ReadPoint::Head, lin)?;
        Ok(replay.knows(&inode.row, inode.revision))
    }

    /// Returns whether another client has changed an inode since the caller's leases ended. A directory never counts: its
    /// entries are checked one by one.
    fn has_changed(&self, lin: Lin) -> Result<bool, Failure> {
        let inode = self.inode(lin)?;
        let replay = self.session(self.calling_session()?)?.leases.replay;
        let is_known = replay.is_some_and(|replay| replay.knows(&inode.row, inode.attributes().revision));
        Ok(inode.row.kind != FileKind::Directory && !is_known)
    }

    /// Keeps a change that bypasses the caller's log from conflicting with its replay. The end of an epoch does not fence such
    /// a change, so it may arrive afterwards. Call this before applying it.
    pub fn note_unlogged_change(&mut self, change: &Change) -> Result<(), Failure> {
        let Some(session) = self.caller.filter(|_| self.precondition.is_none()) else { return Ok(()) };
        let Some(mut row) = self.row::<Sessions>(&session)? else { return Ok(()) };
        if let Some(replay) = &mut row.leases.replay {
            if self.counts_as_own(replay, change)? {
                replay.add_own(self.revision());
                self.put::<Sessions>(&session, &row);
            }
        } else if row.leases.next.epoch > 0 && row.leases.next.index == 0 {
            let name = log_name(row.owner.as_ref(), session);
            if let Some(mut ended) = record::get::<EndedLog>(self, &name)?
                && self.counts_as_own(&ended.replay, change)?
            {
                ended.replay.add_own(self.revision());
                record::put(self, &name, &ended)?;
            }
        }
        Ok(())
    }

    /// Returns whether a replay can take an unlogged change for its own. That must not hide an earlier one of another client.
    fn counts_as_own(&self, replay: &ReplayRow, change: &Change) -> Result<bool> {
        let targets = modified_by(change);
        if targets.is_empty() || replay.own.len() >= UNLOGGED_RUNS_MAX {
            return Ok(false);
        }
        for (lin, name) in targets {
            let entry = name.map(|name| self.entry(&entry_key(lin, name))).transpose()?.flatten();
            if let Some(inode) = version::<Inodes>(self, ReadPoint::Head, &entry.map_or(lin, |entry| entry.lin))?
                && inode.row.kind != FileKind::Directory
                && !replay.knows(&inode.row, inode.revision)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
