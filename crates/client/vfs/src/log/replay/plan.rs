//! What becomes of each record when a log is replayed. This module does no I/O.
//!
//! A record's affected inodes are the one that it concerns, then its directories, and last the inode that a rename replaces.

use std::collections::HashSet;

use types::{Append, AttributeChanges, Change, Content, Lin, NAME_LENGTH_MAX, Name, Precondition};
use wire::{ErrorCode, Failure};

use crate::log::queue::{Body, Record};

/// The position of the replaced inode among those that a rename affects.
const REPLACED: usize = 3;

/// What a record does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Create,
    Link,
    Remove,
    Rename,
    Write,
    Truncate,
    Attributes,
    /// Changes no attribute. It finds out whether the dirty pages of a mapping would conflict.
    Probe,
    Lock,
    /// Needs no lease, like opening, closing or unlocking a file.
    Handle,
    /// Concerns the leases or reservations of the ended epoch.
    Lease,
}

impl Kind {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn of(record: &Record) -> Self {
        let Body::Change(change) = &record.body else { return Self::Write };
        match change {
            Change::Create(_) => Self::Create,
            Change::Link { .. } => Self::Link,
            Change::Remove { .. } => Self::Remove,
            Change::Rename(_) => Self::Rename,
            Change::SetAttributes { changes, .. } if changes.size.is_some() => Self::Truncate,
            Change::SetAttributes { changes, .. } if *changes == AttributeChanges::default() => Self::Probe,
            Change::SetAttributes { .. } | Change::SetXattr { .. } => Self::Attributes,
            Change::Lock { .. } => Self::Lock,
            Change::OpenHandle { .. } | Change::CloseHandle { .. } | Change::Unlock { .. } => Self::Handle,
            Change::ReserveLins { .. } | Change::AcquireLeases { .. } | Change::ReleaseLeases { .. } => Self::Lease,
            // A client commits the following synchronously, and logs its writes as `Body::Write`. Before one of them is
            // logged, `Transaction::check_precondition` in `namespace` must be able to detect its conflicts.
            Change::Write { .. }
            | Change::WriteInline { .. }
            | Change::Patch { .. }
            | Change::Append(_)
            | Change::ClearRange { .. }
            | Change::Clone(_)
            | Change::Rewrite(_) => Self::Write,
            Change::RemoveXattr { .. } | Change::MarkRead { .. } => Self::Attributes,
            Change::CreateSnapshot { .. }
            | Change::DeleteSnapshot { .. }
            | Change::DropStep { .. }
            | Change::PinSnapshot { .. }
            | Change::UnpinSnapshot { .. }
            | Change::AcknowledgeFreed { .. } => Self::Handle,
        }
    }
}

/// The next thing to do with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Send(Precondition),
    /// Leave it out without a report, because no data is lost.
    Omit,
    /// Leave it out, and report a conflict.
    Skip,
    /// Note that another client has changed its file, and decide again.
    Contest,
    /// Give the name that it adds a conflict suffix.
    Rename,
    /// Apply it, and the file's later records, to a conflict copy.
    Copy,
    Rescue,
    LoseLock,
}

/// What the replay has found out so far.
#[derive(Debug, Default)]
pub struct Facts {
    /// Whether no change can be replayed: it is unknown which were applied, or the cluster is out of reach for good.
    pub is_hopeless: bool,
    /// Whether a rescue has stopped the mount.
    pub has_rescued: bool,
    /// The users whom the cluster has refused as blocked. Their remaining changes are not sent.
    pub blocked: HashSet<Option<u32>>,
    /// The users whose new names or data have been rescued because of a block, whether their own or another's.
    pub deprived: HashSet<Option<u32>>,
    /// The inodes of the records that have been given up because of a block.
    pub withheld: HashSet<Lin>,
    /// The inodes whose creation or data has been rescued.
    pub rescued: HashSet<Lin>,
    /// The files that have been changed outside the replay.
    pub contested: HashSet<Lin>,
    /// The conflict copies that the replay has made. They count as contested.
    pub copies: HashSet<Lin>,
    pub lost_locks: HashSet<Lin>,
}

impl Facts {
    /// Decides about a record, without asking the cluster.
    pub fn plan(&self, record: &Record) -> Action {
        let lin = record.affected.first().copied();
        let is_in = |set: &HashSet<Lin>| lin.is_some_and(|lin| set.contains(&lin));
        let is_contested = is_in(&self.contested);
        let is_blocked = self.blocked.contains(&record.user());
        let lacks_basis =
            self.is_hopeless || is_blocked || record.affected.iter().take(REPLACED).any(|it| self.rescued.contains(it));
        let expected = Precondition { source: lin, replaced: None, is_unchanged: !is_contested };
        match Kind::of(record) {
            Kind::Lease => Action::Omit,
            Kind::Handle => Action::Send(Precondition::default()),
            Kind::Lock if lacks_basis || is_contested || is_in(&self.lost_locks) => Action::LoseLock,
            Kind::Probe if is_contested => Action::Omit,
            Kind::Probe if lacks_basis => Action::Contest,
            _ if lacks_basis => Action::Rescue,
            Kind::Write | Kind::Truncate if is_in(&self.lost_locks) => Action::Rescue,
            Kind::Write | Kind::Truncate if is_in(&self.copies) => Action::Send(expected),
            Kind::Write if record.is_append => Action::Send(expected),
            Kind::Write | Kind::Truncate if is_contested => Action::Copy,
            // What a program destroys after a rescued change may be the original of a rescued copy.
            Kind::Truncate if !self.may_destroy(record) => Action::Copy,
            Kind::Remove if !self.may_destroy(record) => Action::Rescue,
            Kind::Remove if is_contested => Action::Skip,
            Kind::Rename if self.may_destroy(record) => {
                let replaced = record.affected.get(REPLACED).copied().filter(|it| !self.contested.contains(it));
                Action::Send(Precondition { replaced, ..expected })
            }
            _ => Action::Send(expected),
        }
    }

    /// Returns whether a record may remove or overwrite data. A block restrains only the users and inodes that it has affected.
    fn may_destroy(&self, record: &Record) -> bool {
        let mut victims = record.affected.first().into_iter().chain(record.affected.get(REPLACED));
        !self.has_rescued && !self.deprived.contains(&record.user()) && !victims.any(|lin| self.withheld.contains(lin))
    }

    /// Notes that a record is given up, if that follows from a user's block. Returns whether it does.
    pub fn withhold(&mut self, record: &Record) -> bool {
        let user = record.user();
        let is_affected = self.blocked.contains(&user)
            || self.deprived.contains(&user)
            || record.affected.iter().any(|lin| self.withheld.contains(lin));
        if self.is_hopeless || !is_affected {
            return false;
        }
        self.withheld.extend(record.affected.first().copied());
        if !matches!(Kind::of(record), Kind::Remove | Kind::Attributes | Kind::Lock) {
            self.deprived.insert(user);
        }
        true
    }

    /// Decides about a record that the cluster has rejected with `code`.
    pub fn after_rejection(&self, record: &Record, code: &ErrorCode) -> Action {
        let is_contested = record.affected.first().is_some_and(|lin| self.contested.contains(lin));
        let is_gone = matches!(code, ErrorCode::NoEntry | ErrorCode::NoInode | ErrorCode::Unlinked);
        match (Kind::of(record), code) {
            (Kind::Lease | Kind::Handle, _) => Action::Omit,
            (Kind::Lock, _) => Action::LoseLock,
            (Kind::Probe, _) => Action::Contest,
            (_, ErrorCode::RangeChanged) if !is_contested => Action::Contest,
            (_, ErrorCode::EntryExists) => Action::Rename,
            (Kind::Remove, ErrorCode::NotEmpty) => Action::Skip,
            (Kind::Remove | Kind::Attributes, _) if is_gone => Action::Omit,
            (Kind::Rename, _) if is_gone => Action::Skip,
            _ => Action::Rescue,
        }
    }
}

/// Returns whether a write has failed its precondition. At a later offset, the same code says that the file is longer than an
/// inline write, and the mount itself may have extended it.
pub fn is_conflict(failure: &Failure) -> bool {
    failure.code == ErrorCode::RangeChanged && failure.fields.get("offset").is_none_or(|offset| offset == "0")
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

/// Returns the directory and the name that a record adds.
pub fn added_name(record: &mut Record) -> Option<(Lin, &mut Name)> {
    match &mut record.body {
        Body::Change(Change::Create(create)) => Some((create.parent, &mut create.name)),
        Body::Change(Change::Link { parent, name, .. }) => Some((*parent, name)),
        Body::Change(Change::Rename(rename)) => Some((rename.to_parent, &mut rename.to_name)),
        _ => None,
    }
}

/// Makes later records find an inode under the name `new`, where they expect it as `old`.
pub fn follow_name<'a>(later: impl Iterator<Item = &'a mut Record>, mut lin: Lin, parent: Lin, old: &Name, new: &Name) {
    let is_old = |directory: Lin, name: &Name| directory == parent && name == old;
    for record in later {
        let subject = record.affected.first().copied();
        let replaced = record.affected.get(REPLACED).copied();
        match &mut record.body {
            Body::Change(Change::Remove { parent: from, name, .. }) if subject == Some(lin) && is_old(*from, name) => {
                *name = new.clone();
                return;
            }
            Body::Change(Change::Rename(it)) if subject == Some(lin) && is_old(it.from_parent, &it.from_name) => {
                it.from_name = new.clone();
                return;
            }
            // The inode that takes its place inherits the name.
            Body::Change(Change::Rename(it)) if replaced == Some(lin) && is_old(it.to_parent, &it.to_name) => {
                it.to_name = new.clone();
                lin = subject.unwrap_or(lin);
            }
            _ => {}
        }
    }
}

/// Turns a write of consecutive bytes into an append of them.
pub fn into_append(write: Change) -> Change {
    match write {
        Change::Patch { lin, pieces, mtime } => {
            let bytes: Vec<u8> = pieces.into_iter().flat_map(|piece| piece.bytes).collect();
            Change::Append(Append { lin, content: Content::Inline(bytes.into()), mtime })
        }
        Change::Write { lin, content: Content::Extents(mut extents), mtime } => {
            let start = extents.iter().map(|new| new.extent.offset).min().unwrap_or(0);
            extents.iter_mut().for_each(|new| new.extent.offset -= start);
            Change::Append(Append { lin, content: Content::Extents(extents), mtime })
        }
        other => other,
    }
}

/// Makes a record change `copy` instead of `original`. Returns whether it concerns that file.
pub fn redirect(record: &mut Record, original: Lin, copy: Lin) -> bool {
    if matches!(Kind::of(record), Kind::Lock | Kind::Handle) || !record.affected.contains(&original) {
        return false;
    }
    record.affected.iter_mut().filter(|lin| **lin == original).for_each(|lin| *lin = copy);
    match &mut record.body {
        Body::Write(update) => {
            update.lin = copy;
            update.created_in = None;
            // The copy has the mount's writes at the offsets that the mount saw.
            record.is_append = false;
        }
        Body::Change(Change::SetAttributes { lin, .. } | Change::SetXattr { lin, .. } | Change::Link { lin, .. }) => {
            *lin = copy
        }
        Body::Change(_) => {}
    }
    true
}

#[cfg(test)]
mod tests {
    use client::FileUpdate;
    use types::{Credentials, FileKind, OperationError, Removal, Rename, RenameMode};
    use wire::Requester;

    use super::*;
    use crate::lease::tests::{DIRECTORY, FILE, NOW, create, name};

    const OTHER: Lin = Lin(12);

    fn record(body: Body, affected: &[Lin]) -> Record {
        Record { sequence: 0, body, time: NOW, requester: None, affected: affected.to_vec(), is_append: false }
    }

    fn write() -> Record {
        let update = FileUpdate { lin: FILE, created_in: None, ranges: Vec::new(), mtime: NOW, attributes: None };
        record(Body::Write(update), &[FILE])
    }

    fn set_size(size: Option<u64>) -> Record {
        let changes = AttributeChanges { size, mtime: Some(NOW), ..AttributeChanges::default() };
        record(Body::Change(Change::SetAttributes { lin: FILE, changes }), &[FILE])
    }

    fn remove(lin: Lin, text: &'static str) -> Record {
        let change = Change::Remove { parent: DIRECTORY, name: name(text), expect: Removal::NotDirectory };
        record(Body::Change(change), &[lin, DIRECTORY])
    }

    /// Renames `OTHER` over `FILE`.
    fn replace() -> Record {
        let [from_name, to_name] = ["f.part", "f"].map(name);
        let mode = RenameMode::Replace;
        let rename = Rename { from_parent: DIRECTORY, from_name, to_parent: DIRECTORY, to_name, mode };
        record(Body::Change(Change::Rename(rename)), &[OTHER, DIRECTORY, DIRECTORY, FILE])
    }

    fn plans(facts: &Facts) -> [Action; 5] {
        [write(), set_size(Some(0)), set_size(None), remove(FILE, "f"), replace()].map(|record| facts.plan(&record))
    }

    #[test]
    fn records_never_destroy_what_is_contested_or_may_be_the_original_of_a_rescued_copy() {
        let send = |is_unchanged| Action::Send(Precondition { source: Some(FILE), replaced: None, is_unchanged });
        let rename = |replaced| Action::Send(Precondition { source: Some(OTHER), replaced, is_unchanged: true });
        assert_eq!(plans(&Facts::default()), [send(true), send(true), send(true), send(true), rename(Some(FILE))]);
        let contested = Facts { contested: [FILE].into(), ..Facts::default() };
        assert_eq!(plans(&contested), [Action::Copy, Action::Copy, send(false), Action::Skip, rename(None)]);
        let elsewhere = Facts { has_rescued: true, ..Facts::default() };
        assert_eq!(plans(&elsewhere), [send(true), Action::Copy, send(true), Action::Rescue, rename(None)]);
        let unlocked = Facts { lost_locks: [FILE].into(), ..Facts::default() };
        assert_eq!(plans(&unlocked)[..3], [Action::Rescue, Action::Rescue, send(true)]);
        let incomplete = Facts { has_rescued: true, rescued: [OTHER].into(), ..Facts::default() };
        assert_eq!(incomplete.plan(&replace()), Action::Rescue, "a file without its data keeps its temporary name");
        assert_eq!(plans(&Facts { is_hopeless: true, ..Facts::default() }), [Action::Rescue; 5]);
    }

    #[test]
    fn block_affects_only_its_user_and_what_builds_on_that_users_changes() {
        let by = |uid, record: Record| {
            let credentials = Credentials::new(uid, uid);
            let requester = Requester { export: "home".to_owned(), credentials, relay: None, caller: None };
            Record { requester: Some(requester), ..record }
        };
        let [blocked, other] = [1000, 1001];
        let mut facts = Facts { blocked: [Some(blocked)].into(), ..Facts::default() };
        assert_eq!(facts.plan(&by(blocked, remove(OTHER, "g"))), Action::Rescue);
        assert!(facts.withhold(&by(blocked, write())));

        let unrelated = by(other, remove(OTHER, "g"));
        assert!(matches!(facts.plan(&unrelated), Action::Send(_)));
        assert!(!facts.withhold(&unrelated), "its rejection would have another cause");
        assert_eq!(facts.plan(&by(other, remove(FILE, "f"))), Action::Rescue);
        assert!(facts.withhold(&by(other, write())));
        assert_eq!(facts.plan(&unrelated), Action::Rescue, "it may be the original of the rescued data");

        facts.is_hopeless = true;
        assert!(!facts.withhold(&by(blocked, write())), "the whole mount is refused");
    }

    #[test]
    fn rejected_data_is_never_left_out() {
        let new = record(Body::Change(create(FILE, DIRECTORY, "f", FileKind::File)), &[FILE, DIRECTORY]);
        for (record, code, action) in [
            (new.clone(), ErrorCode::EntryExists, Action::Rename),
            (new, ErrorCode::NoInode, Action::Rescue),
            (write(), ErrorCode::RangeChanged, Action::Contest),
            (write(), ErrorCode::NoInode, Action::Rescue),
            (write(), ErrorCode::OverQuota, Action::Rescue),
            (set_size(None), ErrorCode::NoInode, Action::Omit),
            (remove(FILE, "f"), ErrorCode::NoEntry, Action::Omit),
            (remove(FILE, "f"), ErrorCode::NotEmpty, Action::Skip),
            (replace(), ErrorCode::EntryExists, Action::Rename),
            (replace(), ErrorCode::NoEntry, Action::Skip),
        ] {
            assert_eq!(Facts::default().after_rejection(&record, &code), action, "{record:?} {code:?}");
        }
    }

    #[test]
    fn inline_write_to_a_longer_file_is_no_conflict() {
        let changed = |offset| Failure::from(OperationError::RangeChanged { lin: FILE, offset });
        assert!(is_conflict(&changed(0)));
        assert!(!is_conflict(&changed(4)));
    }

    #[test]
    fn probe_is_never_rescued_and_any_doubt_contests_its_file() {
        let change = Change::SetAttributes { lin: FILE, changes: AttributeChanges::default() };
        let probe = record(Body::Change(change), &[FILE]);
        for code in [ErrorCode::RangeChanged, ErrorCode::NoInode, ErrorCode::OverQuota] {
            assert_eq!(Facts::default().after_rejection(&probe, &code), Action::Contest, "{code:?}");
        }
        let mut facts = Facts { is_hopeless: true, ..Facts::default() };
        assert_eq!(facts.plan(&probe), Action::Contest);
        facts.contested.insert(FILE);
        assert_eq!(facts.plan(&probe), Action::Omit);
    }

    #[test]
    fn later_records_follow_a_conflict_name_until_it_is_removed() {
        let mut later = [replace(), remove(OTHER, "f"), remove(OTHER, "f")];
        follow_name(later.iter_mut(), FILE, DIRECTORY, &name("f"), &name("ours"));
        let names = later.map(|record| match record.body {
            Body::Change(Change::Rename(rename)) => rename.to_name,
            Body::Change(Change::Remove { name, .. }) => name,
            other => panic!("{other:?}"),
        });
        assert_eq!(names, ["ours", "ours", "f"].map(name));
    }

    #[test]
    fn conflict_names_fit_and_keep_whole_characters() {
        assert_eq!(conflict_name(&name("f"), "host", 0), name("f.conflict-host"));
        let long = conflict_name(&Name::new("é".repeat(127)).unwrap(), "host", 1);
        assert_eq!(long.to_string(), format!("{}.conflict-host-1", "é".repeat(119)));
    }
}
