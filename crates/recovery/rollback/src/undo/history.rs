//! Summarizes the file audit's events for each file that the selected user has changed at or below the selected path.
//! Functions that take [`Files`] or a [`View`] perform blocking I/O.
//!
//! "The user" is the one whose changes are being undone, and "others" are everyone else, whose changes must be kept. A
//! [`Slot`] is a name in a directory.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use control::optional;
use namespace::View;
use types::{FileAction, FileEvent, FileKind, Lin, Name, Revision, path_components};
use wire::invalid_setting;

use super::Selection;
use super::events::{Copied, Effect, Slot, effects, for_each_change, is_by_undo};
use super::files::Files;
use super::gaps::{self, Gaps};
use crate::Result;

/// The most files that one undo handles, because it keeps a [`History`] of each in memory.
const FILES_MAX: usize = 2_000_000;
pub const CACHED_MAX: usize = 65_536;

/// When the user and others have changed one aspect of a file: either its data or its attributes.
#[derive(Clone, Copy, Default)]
pub struct AspectHistory {
    /// The revision of the user's first change in their latest series of changes that nobody else has interrupted. The
    /// undo looks for a version from before it.
    pub first_by_user: Option<Revision>,
    /// The revision of the last change by anyone but the user.
    pub last_by_others: Option<Revision>,
    /// Whether the changes alternate: the user's, someone else's, and the user's again. Only the user's latest series
    /// can then be undone.
    pub is_interleaved: bool,
}

impl AspectHistory {
    /// Records a change by the user.
    pub fn record_user_change(&mut self, revision: Revision) {
        self.is_interleaved |= self.is_contested();
        if self.first_by_user.is_none() || self.is_contested() {
            self.first_by_user = Some(revision);
        }
    }

    /// Returns whether someone else has changed this aspect after the user's last change of it.
    pub fn is_contested(self) -> bool {
        self.first_by_user.is_some() && self.last_by_others > self.first_by_user
    }

    pub fn has_other_change_after(self, revision: Revision) -> bool {
        self.last_by_others > Some(revision)
    }
}

/// The user's changes to the directories in which a file has names.
#[derive(Default)]
pub struct Relocation {
    /// For each directory, the revision at which the user last took one of the file's names out of it.
    pub departures: BTreeMap<Lin, Revision>,
    /// The last name that the user has given the file in another directory.
    pub to: Option<Slot>,
}

/// What the user and others have done to one file since the snapshot.
#[derive(Default)]
pub struct History {
    /// The file's type. It is `None` if the file appears in events only as the one that a rename replaced, for which
    /// they record no type.
    pub kind: Option<FileKind>,
    /// The file's path at the user's first change, for the report.
    pub path: Option<Bytes>,
    /// The UID that created the file, if it was created after the snapshot.
    pub creator: Option<u32>,
    /// Whether the user has created the file and nobody else has changed it. The undo then removes it.
    pub is_created_by_user: bool,
    /// The names that the user has given the file, since anyone else last changed its names.
    pub added: BTreeSet<Slot>,
    /// The names that the user has taken from the file, since anyone else last changed its names.
    pub removed: BTreeSet<Slot>,
    /// The revision at which the user last created, linked, renamed or removed the file.
    pub renamed: Revision,
    /// Covers the time since anyone else last changed the file's names.
    pub relocation: Relocation,
    /// Whether some of the user's changes to the file's names stay, because someone else has since renamed, linked or
    /// removed the file, or has changed a file that the user created.
    pub is_superseded: bool,
    /// Whether someone else has changed the file, and the audit may have dropped changes by the user.
    pub is_incomplete: bool,
    pub data: AspectHistory,
    pub attributes: AspectHistory,
    /// The revision of the version that an earlier undo has restored, unless the user has written to the file since.
    /// That version need not be copied again.
    pub copied: Option<Revision>,
}

impl History {
    /// Records a change by the user. `effect` is what it does to this file's names.
    fn record_user_change(&mut self, action: FileAction, event: &FileEvent, effect: Effect) {
        let place = event.to.as_ref().filter(|_| event.displaced == Some(effect.lin)).unwrap_or(&event.place);
        // Copy the path, because it is a slice of a large buffer of events, which it would keep in memory.
        self.path.get_or_insert_with(|| Bytes::copy_from_slice(&place.path));
        match action {
            // A rewrite normally only defragments, but a malicious client can use one to change the data.
            FileAction::Write | FileAction::Rewrite => {
                self.data.record_user_change(event.revision);
                self.copied = None;
            }
            FileAction::SetAttributes => self.attributes.record_user_change(event.revision),
            _ => {
                self.is_created_by_user |= action == FileAction::Create;
                self.renamed = event.revision;
            }
        }
        let from = effect.lost.as_ref().map(|slot| slot.parent);
        if from != effect.gained.as_ref().map(|slot| slot.parent) {
            self.relocation.departures.extend(from.map(|directory| (directory, event.revision)));
            self.relocation.to = effect.gained.clone().or(self.relocation.to.take());
        }
        if let Some(slot) = effect.lost.filter(|slot| !self.added.remove(slot)) {
            self.removed.insert(slot);
        }
        if let Some(slot) = effect.gained.filter(|slot| !self.removed.remove(slot)) {
            self.added.insert(slot);
        }
    }

    /// Records a change by anyone but the user.
    fn record_other_change(&mut self, action: FileAction, revision: Revision) {
        if std::mem::take(&mut self.is_created_by_user) {
            // Someone else has changed a file that the user created, so the file stays as it is at this point. Only the
            // user's later changes can be undone.
            self.data.first_by_user = (action == FileAction::Write).then_some(self.renamed);
            self.attributes.first_by_user = None;
            self.accept_names();
        }
        if matches!(action, FileAction::Create | FileAction::Write) {
            self.data.last_by_others = Some(revision);
        }
        if matches!(action, FileAction::Create | FileAction::SetAttributes) {
            self.attributes.last_by_others = Some(revision);
        }
        if !matches!(action, FileAction::Write | FileAction::SetAttributes) {
            self.accept_names();
        }
    }

    /// Makes the file's present names final, so that the undo does not reverse the user's changes to them so far.
    fn accept_names(&mut self) {
        self.is_superseded |= self.has_changed_names();
        self.added.clear();
        self.removed.clear();
        self.relocation = Relocation::default();
    }

    /// Records that an earlier undo has renamed the file to `gained`. If that only moved it out of the way, or
    /// recreated a directory under a substitute name, the name counts as added by the user, so that this undo tries
    /// again to restore the proper one. `is_in_place` means that a copy has replaced the same file, which changes no
    /// name.
    fn record_undo(&mut self, gained: Option<Slot>, is_in_place: bool) {
        let is_provisional = |slot: &Slot| !is_in_place && self.has_changed_names() && !self.removed.contains(slot);
        let provisional = gained.filter(is_provisional);
        self.added.extend(provisional);
    }

    fn has_changed_names(&self) -> bool {
        !self.added.is_empty() || !self.removed.is_empty()
    }
}

/// Decides which files the undo covers: those that have or had a name at or below the selected path.
#[derive(Default)]
pub struct Scope {
    path: Vec<u8>,
    /// The inodes at the selected path, in the snapshot and in the live file system.
    roots: Vec<Lin>,
    /// Whether the selected path does not exist in the live file system.
    pub is_missing: bool,
    /// Caches the results of [`Self::has_directory`].
    directories: BTreeMap<Lin, bool>,
    /// Caches the files that have no name at the path. Reading a file's names costs as much as it has ever had.
    outside: BTreeSet<Lin>,
    /// The directories above the selected path that the user has not renamed, each with its parent and name in the
    /// snapshot.
    ancestors: BTreeMap<Lin, Slot>,
    /// The directories above the selected path that the user has renamed, each with its parent and name in the
    /// snapshot. The undo reports them, but does not move them back.
    pub renamed_ancestors: BTreeMap<Lin, Slot>,
}

impl Scope {
    pub fn new(files: &Files, selection: &Selection) -> Result<Self> {
        let mut live = Some(Lin::ROOT);
        for component in path_components(&selection.path) {
            let Some((parent, name)) = live.zip(Name::new(component.to_vec()).ok()) else { break };
            let is_directory = files.live.attributes(parent)?.kind == FileKind::Directory;
            let found = if is_directory { optional(files.live.lookup(parent, &name))? } else { None };
            live = found.map(|entry| entry.lin);
        }
        let roots = live.into_iter().chain([selection.root]).collect();
        let ancestors = ancestors(&files.base.view, &selection.path)?;
        Ok(Self { path: selection.path.clone(), roots, is_missing: live.is_none(), ancestors, ..Self::default() })
    }

    /// Notes if an event of the user renames a directory above the selected path.
    fn note_ancestor(&mut self, file: Lin, event: &FileEvent) {
        if matches!(event.action, FileAction::Rename | FileAction::Exchange) {
            self.renamed_ancestors.extend(self.ancestors.remove_entry(&file));
        }
    }

    /// Returns whether a file is at or below the selected path in the event, in the snapshot or live.
    pub fn has_file(&mut self, files: &Files, file: Lin, event: Option<&FileEvent>) -> Result<bool> {
        let places = || event.into_iter().flat_map(FileEvent::places);
        if self.roots.contains(&file) || places().any(|place| place.is_within(&self.path)) {
            return Ok(true);
        }
        let mut parents: Vec<_> = places().map(|place| place.parent).collect();
        for view in [&files.base.view, &files.live].into_iter().filter(|_| !self.outside.contains(&file)) {
            parents.extend(files.names(view, file)?.into_keys().map(|slot| slot.parent));
        }
        for parent in parents {
            if self.has_directory(files, parent)? {
                return Ok(true);
            }
        }
        if self.outside.len() >= CACHED_MAX {
            self.outside.clear();
        }
        self.outside.insert(file);
        Ok(false)
    }

    /// Returns whether a directory is at or below the selected path, in the snapshot or live.
    pub fn has_directory(&mut self, files: &Files, directory: Lin) -> Result<bool> {
        if let Some(known) = self.directories.get(&directory) {
            return Ok(*known);
        }
        let mut is_below = false;
        for view in [&files.base.view, &files.live] {
            let mut next = Some(files.file(directory));
            while let Some(file) = next.filter(|_| !is_below) {
                is_below = self.roots.iter().any(|root| files.file(*root) == file);
                next = files.names(view, file)?.into_keys().next().map(|slot| slot.parent);
            }
        }
        if self.directories.len() >= CACHED_MAX {
            self.directories.clear();
        }
        self.directories.insert(directory, is_below);
        Ok(is_below)
    }
}

/// Returns the ancestors of `path` in `view` except the root, each with its parent and name.
fn ancestors(view: &View, path: &[u8]) -> Result<BTreeMap<Lin, Slot>> {
    let mut names: Vec<_> = path_components(path).filter_map(|name| Name::new(name.to_vec()).ok()).collect();
    names.pop();
    let mut ancestors = BTreeMap::new();
    let mut parent = Lin::ROOT;
    for name in names {
        let directory = view.lookup(parent, &name)?.lin;
        ancestors.insert(directory, Slot { parent, name });
        parent = directory;
    }
    Ok(ancestors)
}

/// Reads the file audit since the snapshot, and returns the history of each file in `scope` that the user has changed.
pub fn read(files: &mut Files, scope: &mut Scope, selection: &Selection) -> Result<BTreeMap<Lin, History>> {
    let gaps = Gaps::read(&files.live, selection.snapshot, &selection.path, &selection.filter, selection.until)?;
    let mut histories = select(files, scope, selection)?;
    let files = &*files;
    for_each_change(&files.live, files.base.view.revision(), |event| {
        // A file may have been moved or linked to where events are missing.
        let crosses =
            event.to.as_ref().is_some_and(|to| to.is_within(&selection.path) != event.place.is_within(&selection.path));
        if crosses || histories.contains_key(&files.file(event.lin)) {
            event.places().try_for_each(|place| gaps.check(&files.live, &place.path))?;
        }
        for Effect { lin, lost, gained } in effects(event) {
            let Some(history) = histories.get_mut(&files.file(lin)) else { continue };
            let lost = lost.map(|slot| files.slot(slot));
            let gained = gained.map(|slot| files.slot(slot));
            record(history, files, selection, event, Effect { lin, lost, gained });
        }
        Ok(())
    })?;
    if let Some(until) = gaps.own_until {
        gaps::infer(files, scope, selection, until, &mut histories)?;
    }
    Ok(histories)
}

/// Fails if there are too many histories to keep in memory.
pub fn check_count(histories: &BTreeMap<Lin, History>) -> Result<()> {
    if histories.len() > FILES_MAX {
        let message = format!("the user has changed more than {FILES_MAX} files there: choose a smaller path");
        return Err(invalid_setting(message).into());
    }
    Ok(())
}

/// Finds the files in `scope` that the user has changed, and returns an empty history for each. A second pass over the
/// events fills those in, because they must include what others did before the user's first change.
fn select(files: &mut Files, scope: &mut Scope, selection: &Selection) -> Result<BTreeMap<Lin, History>> {
    let mut histories = BTreeMap::new();
    let live = files.live.clone();
    let since = files.base.view.revision();
    for_each_change(&live, since, |event| {
        files.observe(event);
        for lin in event.displaced.into_iter().chain([event.lin]).filter(|_| selection.matches(event)) {
            let file = files.file(lin);
            scope.note_ancestor(file, event);
            if !histories.contains_key(&file) && scope.has_file(files, file, Some(event))? {
                histories.insert(file, History::default());
            }
        }
        check_count(&histories)
    })?;
    Ok(histories)
}

/// Adds an event to the history of a file that it affects. `effect` is what the event does to that file's names.
pub fn record(history: &mut History, files: &Files, selection: &Selection, event: &FileEvent, effect: Effect) {
    let is_displaced = event.displaced == Some(effect.lin);
    let action = if is_displaced { FileAction::Rename } else { event.action };
    if !is_displaced {
        history.kind = Some(event.kind);
    }
    if is_by_undo(event) {
        if event.action == FileAction::Rename && !is_displaced {
            history.copied = Copied::from_event(event).map(|copied| copied.version).or(history.copied);
            let is_in_place = event.displaced.map(|lin| files.file(lin)) == Some(files.file(event.lin));
            history.record_undo(effect.gained, is_in_place);
        }
        return;
    }
    if action == FileAction::Create {
        history.creator = event.actor.origin.uid;
    }
    if selection.matches(event) {
        history.record_user_change(action, event, effect);
    } else if action != FileAction::Rewrite {
        // A rewrite by someone else only defragments the file, so it does not count as a change that must be kept.
        history.record_other_change(action, event.revision);
    }
}
