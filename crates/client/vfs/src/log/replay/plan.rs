//! What becomes of each record when a log is replayed. This module does no I/O.
//!
//! Records apply as they were made, up to the first contested one. That and all others are *late*. A late record changes only
//! *saved* inodes: those that late records have created, and conflict copies. They have conflict names, except in a saved directory.

use std::collections::{HashMap, HashSet};

use runtime::host::fault_point;
use types::{Acl, AttributeChanges, Change, Lin, NAME_LENGTH_MAX, Name, NewInode, Precondition};
use wire::Requester;

use crate::file::GrantedLocks;
use crate::log::queue::{Body, Link, Record};

/// What a record does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Create,
    Link,
    Remove,
    Rename,
    Write,
    Truncate,
    Times,
    /// Changes the mode, the owner or an extended attribute.
    Permissions,
    /// Changes no attribute. It finds out whether the dirty pages of a mapping would conflict.
    Probe,
    Lock,
    /// Takes a lock of an expired session again. It is never late, so that the loss of one lock spares the others.
    Reclaim,
    /// Needs no lease, like opening, closing or unlocking a file.
    Handle,
    /// Concerns the leases or reservations of the ended epoch.
    Lease,
}

impl Kind {
    pub fn of(record: &Record) -> Self {
        let Body::Change(change) = &record.body else { return Self::Write };
        match change {
            Change::Create(_) => Self::Create,
            Change::Link { .. } => Self::Link,
            Change::Remove { .. } => Self::Remove,
            Change::Rename(_) => Self::Rename,
            Change::SetAttributes { changes, .. } if changes.size.is_some() => Self::Truncate,
            Change::SetAttributes { changes, .. } if *changes == AttributeChanges::default() => Self::Probe,
            Change::SetAttributes { changes: it, .. } if it.mode.or(it.uid).or(it.gid).is_none() => Self::Times,
            Change::Lock { .. } if record.sequence == GrantedLocks::RECLAIM => Self::Reclaim,
            Change::Lock { .. } => Self::Lock,
            Change::OpenHandle { .. } | Change::CloseHandle { .. } | Change::Unlock { .. } => Self::Handle,
            Change::ReserveLins { .. } | Change::AcquireLeases { .. } | Change::ReleaseLeases { .. } => Self::Lease,
            Change::SetAttributes { .. } | Change::SetXattr { .. } | Change::RemoveXattr { .. } => Self::Permissions,
            // A mount logs none of these. Its writes are a `Body::Write`.
            Change::Write { .. }
            | Change::CreateSnapshot { .. }
            | Change::DeleteSnapshot { .. }
            | Change::DropStep { .. }
            | Change::AcknowledgeFreed { .. }
            | Change::ClearRange { .. }
            | Change::Clone(_)
            | Change::Append(_)
            | Change::Rewrite(_)
            | Change::PinSnapshot { .. }
            | Change::UnpinSnapshot { .. }
            | Change::WriteInline { .. }
            | Change::Patch { .. }
            | Change::MarkRead { .. } => Self::Permissions,
        }
    }
}

/// The next thing to do with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Send,
    /// Treat it as contested, because the cluster cannot tell.
    Contest,
    /// Make a conflict copy of its file, to which the file's records then apply.
    Copy,
    /// Leave it out. It has no data.
    Skip,
    Rescue,
}

/// A conflict name that the replay has given to a saved inode.
pub struct Alias {
    pub lin: Lin,
    /// The name that the log uses instead. `None` for a conflict copy, which stands for any name of its original.
    pub logged: Option<Link>,
    pub actual: Link,
    pub requester: Option<Requester>,
}

/// What the replay has found out and done so far.
#[derive(Default)]
pub struct Plan {
    /// Whether no change can be replayed: it is unknown which were applied, or the cluster is out of reach for good.
    pub has_given_up: bool,
    /// Whether the client has lost its leases, rather than given them up after a rejection.
    pub is_revoked: bool,
    /// See [`types::ResumedLog::detects_contests`].
    pub detects_contests: bool,
    /// Whether all remaining records are late.
    pub is_contested: bool,
    /// Whether permissions have refused a record as it was made.
    pub is_denied: bool,
    /// Whether the latest rescue only stands in for a conflict copy that has no name, or that its user may not create. The
    /// mount then continues.
    pub rescues_conflict: bool,
    /// The users whose records are late without affecting those of others: after a block, or in a server.
    pub held_back: HashSet<Option<u32>>,
    /// The users whom the cluster has refused as blocked. Their remaining changes are not sent.
    pub blocked: HashSet<Option<u32>>,
    /// The inodes whose creation or data has been rescued.
    pub rescued: HashSet<Lin>,
    /// The inodes that the replay has created before the first contested record.
    pub created: HashSet<Lin>,
    pub saved: HashSet<Lin>,
    /// The saved inodes that are conflict copies. The replay never removes them.
    pub copies: HashSet<Lin>,
    /// Whether a change of permissions or a move has been skipped. It may have been meant to protect any data that follows.
    pub saves_privately: bool,
    pub aliases: Vec<Alias>,
    /// For a directory and a user, where late records add their names: there, or in a substitute if it is gone.
    pub directories: HashMap<(Lin, Option<u32>), Lin>,
    /// The host and the time, for conflict names.
    pub tag: String,
    /// How many conflict names the next record has found taken.
    pub collisions: u32,
}

impl Plan {
    pub fn is_late(&self, record: &Record) -> bool {
        let is_late =
            self.is_contested || self.held_back.contains(&record.user()) || self.saved.contains(&record.lin());
        is_late && !matches!(Kind::of(record), Kind::Handle | Kind::Lease | Kind::Reclaim)
    }

    /// Decides about a record, without asking the cluster.
    pub fn action(&self, record: &Record) -> Action {
        let lin = record.lin();
        let is_late = self.is_late(record);
        let is_rescued = |it: &Lin| self.rescued.contains(it) && Some(*it) != record.replaced();
        let lacks_basis =
            self.has_given_up || self.blocked.contains(&record.user()) || record.affected.iter().any(is_rescued);
        let is_undecidable = self.is_revoked && !self.detects_contests;
        match Kind::of(record) {
            Kind::Lease => Action::Skip,
            Kind::Handle => Action::Send,
            Kind::Lock | Kind::Probe if lacks_basis || is_late => Action::Skip,
            Kind::Reclaim if lacks_basis || is_undecidable => Action::Skip,
            Kind::Probe | Kind::Reclaim => Action::Send,
            _ if lacks_basis => Action::Rescue,
            _ if !is_late && is_undecidable => Action::Contest,
            _ if !is_late => Action::Send,
            Kind::Remove if fault_point("planted-late-removal") => Action::Send,
            Kind::Remove if self.copies.contains(&lin) => Action::Skip,
            Kind::Create => Action::Send,
            _ if self.saved.contains(&lin) => Action::Send,
            Kind::Write | Kind::Truncate => Action::Copy,
            // The file is a new version of the one that it replaces.
            Kind::Rename if record.replaced().is_some() => Action::Copy,
            Kind::Link | Kind::Remove | Kind::Rename | Kind::Times | Kind::Permissions | Kind::Lock => Action::Skip,
        }
    }

    pub fn precondition(&self, record: &Record) -> Precondition {
        let is_late = self.is_late(record);
        Precondition {
            source: Some(record.lin()),
            replaced: if is_late { self.replaceable(record) } else { record.replaced() },
            // A copy is made outside the log, so it may look like the work of another client.
            is_unchanged: !self.copies.contains(&record.lin()),
            is_uncontested: self.detects_contests && !is_late && Kind::of(record) != Kind::Handle,
        }
    }

    /// Returns the inode that a late rename replaces, if it may.
    fn replaceable(&self, record: &Record) -> Option<Lin> {
        record.replaced().filter(|lin| self.saved.contains(lin) && !self.copies.contains(lin) && self.collisions == 0)
    }

    fn alias(&self, lin: Lin, logged: &Link) -> Option<usize> {
        self.aliases.iter().position(|it| it.lin == lin && it.logged.as_ref().is_none_or(|name| name == logged))
    }

    /// Returns where an inode is that the log expects under the name `logged`.
    fn actual(&self, lin: Lin, logged: Link) -> Link {
        self.alias(lin, &logged).and_then(|index| self.aliases.get(index)).map_or(logged, |it| it.actual.clone())
    }

    /// Returns the name that a late record adds in the cluster.
    fn new_link(&self, record: &Record) -> Option<Link> {
        let logged = record.added_link()?;
        let parent = self.directories.get(&(logged.parent, record.user())).copied().unwrap_or(logged.parent);
        Some(match self.replaceable(record) {
            Some(replaced) => self.actual(replaced, logged),
            None if self.saved.contains(&logged.parent) && self.collisions == 0 => logged,
            None => Link { parent, name: conflict_name(&logged.name, &self.tag, self.collisions) },
        })
    }

    /// Replaces the names in the change of a late record by those that its inode has in the cluster.
    pub fn translate(&self, record: &Record, change: &mut Change) {
        let old = record.removed_link().map(|logged| self.actual(record.lin(), logged));
        match (change, old, self.new_link(record)) {
            (Change::Create(create), _, Some(new)) => {
                create.parent = new.parent;
                create.name = new.name;
                if self.saves_privately {
                    make_private(&mut create.inode);
                }
            }
            (Change::SetAttributes { changes, .. }, ..) if self.saves_privately => {
                changes.mode = changes.mode.map(|mode| mode & !0o77);
            }
            (Change::Link { parent, name, .. }, _, Some(link))
            | (Change::Remove { parent, name, .. }, Some(link), _) => {
                *parent = link.parent;
                *name = link.name
            }
            (Change::Rename(rename), Some(old), Some(new)) => {
                rename.from_parent = old.parent;
                rename.from_name = old.name;
                rename.to_parent = new.parent;
                rename.to_name = new.name;
            }
            _ => {}
        }
    }

    /// Notes that a late record is left out.
    pub fn note_skipped(&mut self, record: &Record) {
        let is_move = matches!(&record.body, Body::Change(Change::Rename(it)) if it.from_parent != it.to_parent);
        self.saves_privately |= is_move || Kind::of(record) == Kind::Permissions;
    }

    /// Notes that the cluster has applied a late record.
    pub fn note_saved(&mut self, record: &Record) {
        let lin = record.lin();
        let logged = record.added_link();
        let actual = self.new_link(record).filter(|actual| Some(actual) != logged.as_ref());
        let removed = [Some(lin).zip(record.removed_link()), self.replaceable(record).zip(logged.clone())];
        for (lin, link) in removed.into_iter().flatten() {
            if let Some(index) = self.alias(lin, &link) {
                self.aliases.remove(index);
            }
        }
        self.aliases.extend(actual.map(|actual| Alias { lin, logged, actual, requester: record.requester.clone() }));
        self.saved.insert(lin);
    }
}

/// Returns `NAME.conflict-TAG`, with a number after the first collision. A long name is shortened to make room.
pub fn conflict_name(name: &Name, tag: &str, collisions: u32) -> Name {
    let number = if collisions > 0 { format!("-{collisions}") } else { String::new() };
    let suffix = format!(".conflict-{tag}{number}");
    let bytes = name.as_bytes();
    // SMB clients cannot use a name that ends within a UTF-8 character.
    let is_boundary = |end: &usize| bytes.get(*end).is_none_or(|byte| byte & 0xc0 != 0x80);
    let room = bytes.len().min(NAME_LENGTH_MAX.saturating_sub(suffix.len()));
    let stem = bytes.get(..(0..=room).rev().find(is_boundary).unwrap_or(room)).unwrap_or_default();
    Name::new([stem, suffix.as_bytes()].concat()).unwrap_or_else(|_| name.clone())
}

/// Leaves only its owner access to a new inode.
pub fn make_private(inode: &mut NewInode) {
    inode.mode &= !0o77;
    inode.xattrs.retain(|(name, _)| name != Acl::ACCESS);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::tests::name;

    #[test]
    fn conflict_names_fit_and_keep_whole_characters() {
        assert_eq!(conflict_name(&name("f"), "host", 0), name("f.conflict-host"));
        let long = conflict_name(&Name::new("é".repeat(127)).unwrap(), "host", 1);
        assert_eq!(long.to_string(), format!("{}.conflict-host-1", "é".repeat(119)));
    }
}
