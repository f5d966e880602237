//! Decides whether an undo can do without the events that the file audit has dropped. Its functions perform blocking I/O.
//!
//! A user who floods the audit loses only his own events. If he is the one whose changes are undone, every difference from the
//! snapshot that no event of someone else explains is his. If he is someone else, only the files in his gap are in doubt.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client::printable;
use cluster::accounts::read_directory;
use namespace::{ChangeFlags, View};
use types::{
    ActorFilter, ActorIdentity, ErrorKind, FileAction, FileAuditGap, FileKind, Lin, Principal, Revision, SnapshotId,
};
use wire::{ErrorCode, Failure, JobName};

use super::Selection;
use super::events::{for_each_change, is_by_undo};
use super::files::Files;
use super::history::{History, Relocation, Scope, check_count};
use crate::Result;

/// How many rows of the change index are read at a time.
const PAGE: usize = 4096;

/// The gaps in the file audit since a snapshot.
pub struct Gaps {
    snapshot: SnapshotId,
    /// The end of those at the selected path that lack only changes to undo.
    pub own_until: Option<Revision>,
    /// All others, the newest first.
    others: Vec<FileAuditGap>,
}

impl Gaps {
    /// Reads the gaps for an undo of what `filter` selects at `path`, up to the revision `until` if that is set.
    ///
    /// # Errors
    /// `AuditGap` if those changes cannot be told from the changes of others.
    pub fn read(
        view: &View,
        snapshot: SnapshotId,
        path: &[u8],
        filter: &ActorFilter,
        until: Option<Revision>,
    ) -> Result<Self> {
        let base = view.snapshot(snapshot)?;
        // A restore from a repository changes files without events.
        let has_restored = control::job::list(view, view.state_time())?.iter().any(|job| {
            job.kind == JobName::RESTORE && job.end_time.is_none_or(|end| end.seconds >= base.created.seconds)
        });
        let (own, others): (Vec<_>, Vec<_>) = view.file_audit_gaps(base.revision)?.into_iter().partition(|gap| {
            let is_in_time = until.is_none_or(|until| gap.until <= until);
            !has_restored && gap.concerns(path) && selects_all(filter, gap) && is_in_time
        });
        let gaps = Self { snapshot, own_until: own.first().map(|gap| gap.until), others };
        own.iter().flat_map(|gap| [path, &gap.path[..]]).try_for_each(|path| gaps.check(view, path))?;
        gaps.refuse(view, |gap| gap.concerns(path) && !selects_none(filter, gap))?;
        Ok(gaps)
    }

    /// Fails with `AuditGap` if changes at a path are missing, and cannot be inferred.
    pub fn check(&self, view: &View, path: &[u8]) -> Result<()> {
        self.refuse(view, |gap| gap.concerns(path))
    }

    /// The error names the oldest snapshot that can be used, if there is one.
    fn refuse(&self, view: &View, matters: impl Fn(&FileAuditGap) -> bool) -> Result<()> {
        let Some(gap) = self.others.iter().find(|gap| matters(gap)) else { return Ok(()) };
        let users = read_directory(view)?;
        let flooder = gap.actor.as_ref().map(|actor| actor.describe(&users));
        let cause = flooder.map(|user| format!(" in {}, where {user} made too many changes", printable(&gap.path)));
        let cause = cause.unwrap_or_default();
        let base = view.snapshot(self.snapshot)?;
        let covered = base.path().absolute();
        let is_usable =
            |later: &types::Snapshot| later.is_visible() && later.revision >= gap.until && later.covers(&covered);
        let usable = view.snapshots()?.into_iter().find(is_usable);
        let choice = usable.map(|later| format!("use snapshot {} or a later one, or ", later.name)).unwrap_or_default();
        let message = format!(
            "the file audit has a gap after snapshot {}{cause}, so it is not known who changed what: {choice}roll \
             back everyone's changes",
            base.name
        );
        Err(Failure::new(ErrorKind::Conflict, ErrorCode::AuditGap, message).into())
    }
}

/// Returns whether `filter` matches every event of a gap. Several NFS hosts can share a gap, and so can a user's addresses.
fn selects_all(filter: &ActorFilter, gap: &FileAuditGap) -> bool {
    gap.actor.as_ref().filter(|_| filter.network.is_none()).is_some_and(|actor| match actor.identity() {
        ActorIdentity::User(uid) => filter.uid == Some(uid),
        ActorIdentity::Caller(Principal::Client(name)) => filter.client == Some(name),
        _ => false,
    })
}

/// Returns whether a gap is that of another account. Anyone else may have asserted the selected UID.
fn selects_none(filter: &ActorFilter, gap: &FileAuditGap) -> bool {
    gap.actor.as_ref().zip(filter.uid).is_some_and(|(actor, selected)| {
        !filter.matches(actor) && matches!(actor.identity(), ActorIdentity::User(uid) if uid != selected)
    })
}

/// Completes `histories`, which lack the user's events up to the revision `until`.
pub fn infer(
    files: &Files,
    scope: &mut Scope,
    selection: &Selection,
    until: Revision,
    histories: &mut BTreeMap<Lin, History>,
) -> Result<()> {
    let written = add_differences(files, scope, histories)?;
    for_each_change(&files.live, files.base.view.revision(), |event| {
        let is_earlier_attempt = is_by_undo(event) && event.revision > until;
        let is_by_other = !selection.matches(event) && !is_earlier_attempt && event.action != FileAction::Rewrite;
        for file in event.displaced.into_iter().chain([event.lin]).filter(|_| is_by_other).map(|lin| files.file(lin)) {
            if histories.contains_key(&file) || scope.has_file(files, file, Some(event))? {
                let history = histories.entry(file).or_default();
                history.is_incomplete = true;
                history.path.get_or_insert_with(|| Bytes::copy_from_slice(&event.place.path));
            }
        }
        check_count(histories)
    })?;
    for (file, history) in histories.iter_mut().filter(|(_, history)| !history.is_incomplete) {
        *history = from_difference(files, *file, written.contains(file), std::mem::take(history))?;
    }
    Ok(())
}

/// Adds an empty history for each file in `scope` that differs from the snapshot. Returns those whose data may differ.
fn add_differences(files: &Files, scope: &mut Scope, histories: &mut BTreeMap<Lin, History>) -> Result<BTreeSet<Lin>> {
    let mut written = BTreeSet::new();
    let mut cursor = None;
    loop {
        let page = files.live.changed_after(files.base.id, cursor, PAGE)?;
        for change in page.changes {
            if files.live.is_unmodified_since(change.lin, files.base.view.revision())? {
                continue;
            }
            let file = files.file(change.lin);
            if histories.contains_key(&file) || scope.has_file(files, file, None)? {
                histories.entry(file).or_default();
                written.extend(change.flags.contains(ChangeFlags::CONTENT).then_some(file));
            }
        }
        check_count(histories)?;
        cursor = page.next;
        if cursor.is_none() {
            return Ok(written);
        }
    }
}

/// Returns the history of a file that only the user has changed, as if he had done it all right after the snapshot.
fn from_difference(files: &Files, file: Lin, is_written: bool, recorded: History) -> Result<History> {
    let since = files.base.view.revision();
    let saved = files.inode(&files.base.view, file)?;
    let live = files.inode(&files.live, file)?;
    let before = BTreeSet::from_iter(files.names(&files.base.view, file)?.into_keys());
    let now = BTreeSet::from_iter(files.names(&files.live, file)?.into_keys());
    // A directory snapshot does not say where else a file was. One that has been moved in must not be removed as new.
    let was_elsewhere = saved
        .as_ref()
        .map_or(file.0 <= since.0, |inode| inode.kind != FileKind::Directory && inode.nlink as usize > before.len());
    if was_elsewhere && !files.base.view.covers(Lin::ROOT)? {
        return Ok(History { is_incomplete: true, ..recorded });
    }
    let moved = now.iter().find(|slot| before.iter().all(|former| former.parent != slot.parent));
    let mut history = History {
        kind: saved.as_ref().map(|inode| inode.kind),
        path: recorded.path,
        is_created_by_user: saved.is_none(),
        added: &now - &before,
        removed: &before - &now,
        relocation: Relocation {
            departures: before.iter().map(|slot| (slot.parent, since)).collect(),
            to: moved.cloned(),
        },
        ..History::default()
    };
    history.attributes.first_by_user = live.is_some().then_some(since);
    // Any other inode is the copy that an earlier attempt has restored.
    let is_damaged = is_written && live.is_some_and(|inode| inode.lin == file && inode.kind == FileKind::File);
    history.data.first_by_user = is_damaged.then_some(since);
    Ok(history)
}
