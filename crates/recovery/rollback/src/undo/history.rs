//! Sums up the events of each file that the user has changed below the path. All functions block.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cluster::ClusterError;
use control::optional;
use namespace::View;
use types::{ErrorKind, FileAction, FileEvent, FileKind, Lin, Name, Revision, path_components};
use wire::{ErrorCode, Failure};

use super::Selection;
use super::events::{Copied, Effect, Slot, effects, for_each_change, is_by_undo};
use super::files::Files;

/// Bounds the memory of a job.
const FILES_MAX: usize = 2_000_000;
const CACHED_DIRECTORIES_MAX: usize = 65_536;

/// Who has changed the data of a file, or its attributes.
#[derive(Clone, Copy, Default)]
pub struct Aspect {
    /// The first of the user's last run of changes.
    pub own: Option<Revision>,
    /// The last change by anyone else.
    pub other: Option<Revision>,
    /// Whether the user has also changed it before that run, and someone else in between.
    pub is_interleaved: bool,
}

impl Aspect {
    pub fn record_own(&mut self, revision: Revision) {
        self.is_interleaved |= self.is_contested();
        if self.own.is_none() || self.is_contested() {
            self.own = Some(revision);
        }
    }

    /// Returns whether someone else has changed it after the user did.
    pub fn is_contested(self) -> bool {
        self.own.is_some() && self.other > self.own
    }

    pub fn has_other_change_after(self, revision: Revision) -> bool {
        self.other > Some(revision)
    }
}

#[derive(Default)]
pub struct History {
    /// Unknown for a file that has only been replaced.
    pub kind: Option<FileKind>,
    /// Its path when the user first changed it.
    pub path: Option<Bytes>,
    pub creator: Option<u32>,
    /// Whether the user has created it, and nobody else has changed it.
    pub is_own: bool,
    /// The names that the user has added and removed since anyone else has changed one.
    pub added: BTreeSet<Slot>,
    pub removed: BTreeSet<Slot>,
    /// The user's last change of a name.
    pub renamed: Revision,
    /// Whether someone else has built on the user's names, or has removed the file.
    pub is_superseded: bool,
    pub data: Aspect,
    pub attributes: Aspect,
    /// The version that an undo has copied, unless the user has written since.
    pub copied: Option<Revision>,
}

impl History {
    fn record_own(&mut self, action: FileAction, event: &FileEvent, effect: Effect) {
        let place = event.to.as_ref().filter(|_| event.displaced == Some(effect.lin)).unwrap_or(&event.place);
        // A slice would keep the whole block of events in memory.
        self.path.get_or_insert_with(|| Bytes::copy_from_slice(&place.path));
        match action {
            // The user may have used a rewrite to change the data.
            FileAction::Write | FileAction::Rewrite => {
                self.data.record_own(event.revision);
                self.copied = None;
            }
            FileAction::SetAttributes => self.attributes.record_own(event.revision),
            _ => {
                self.is_own |= action == FileAction::Create;
                self.renamed = event.revision;
            }
        }
        if let Some(slot) = effect.lost.filter(|slot| !self.added.remove(slot)) {
            self.removed.insert(slot);
        }
        if let Some(slot) = effect.gained.filter(|slot| !self.removed.remove(slot)) {
            self.added.insert(slot);
        }
    }

    fn record_other(&mut self, action: FileAction, revision: Revision) {
        if std::mem::take(&mut self.is_own) {
            // The file is now shared as it is. Only the user's later changes can be undone.
            self.data.own = (action == FileAction::Write).then_some(self.renamed);
            self.attributes.own = None;
            self.accept_names();
        }
        if matches!(action, FileAction::Create | FileAction::Write) {
            self.data.other = Some(revision);
        }
        if matches!(action, FileAction::Create | FileAction::SetAttributes) {
            self.attributes.other = Some(revision);
        }
        if !matches!(action, FileAction::Write | FileAction::SetAttributes) {
            self.accept_names();
        }
    }

    fn accept_names(&mut self) {
        self.is_superseded |= self.has_changed_names();
        self.added.clear();
        self.removed.clear();
    }

    /// An undo may move a file out of the way, or recreate a directory beside its name. Such a name is not final.
    fn record_undo(&mut self, gained: Option<Slot>, is_in_place: bool) {
        let is_provisional = |slot: &Slot| !is_in_place && self.has_changed_names() && !self.removed.contains(slot);
        let provisional = gained.filter(is_provisional);
        self.added.extend(provisional);
    }

    fn has_changed_names(&self) -> bool {
        !self.added.is_empty() || !self.removed.is_empty()
    }
}

/// Decides which files have, or had, a name at or below the path.
pub struct Scope {
    path: Vec<u8>,
    /// The inodes at the path, in the snapshot and live.
    roots: Vec<Lin>,
    /// Whether nothing is at the path now.
    pub is_missing: bool,
    directories: BTreeMap<Lin, bool>,
    /// The directories above the path, with their names in the snapshot.
    ancestors: BTreeMap<Lin, Slot>,
    /// Those that the user has renamed move here.
    pub renamed_ancestors: BTreeMap<Lin, Slot>,
}

impl Scope {
    pub fn new(files: &Files, selection: &Selection) -> Result<Self, ClusterError> {
        let mut live = Some(Lin::ROOT);
        for component in path_components(&selection.path) {
            let Some((parent, name)) = live.zip(Name::new(component.to_vec()).ok()) else { break };
            let is_directory = files.live.attributes(parent)?.kind == FileKind::Directory;
            let found = if is_directory { optional(files.live.lookup(parent, &name))? } else { None };
            live = found.map(|entry| entry.lin);
        }
        let roots = live.into_iter().chain([selection.root]).collect();
        Ok(Self {
            path: selection.path.clone(),
            roots,
            is_missing: live.is_none(),
            directories: BTreeMap::new(),
            ancestors: ancestors(&files.base.view, &selection.path)?,
            renamed_ancestors: BTreeMap::new(),
        })
    }

    fn note_ancestor(&mut self, file: Lin, event: &FileEvent) {
        if matches!(event.action, FileAction::Rename | FileAction::Exchange) {
            self.renamed_ancestors.extend(self.ancestors.remove_entry(&file));
        }
    }

    fn has_file(&mut self, files: &Files, file: Lin, event: &FileEvent) -> Result<bool, ClusterError> {
        let mut places = event.to.iter().chain([&event.place]);
        if self.roots.contains(&file) || places.any(|place| place.is_within(&self.path)) {
            return Ok(true);
        }
        let mut parents: Vec<_> = event.to.iter().chain([&event.place]).map(|place| place.parent).collect();
        for view in [&files.base.view, &files.live] {
            parents.extend(files.names(view, file)?.into_keys().map(|slot| slot.parent));
        }
        for parent in parents {
            if self.has_directory(files, parent)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub fn has_directory(&mut self, files: &Files, directory: Lin) -> Result<bool, ClusterError> {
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
        if self.directories.len() >= CACHED_DIRECTORIES_MAX {
            self.directories.clear();
        }
        self.directories.insert(directory, is_below);
        Ok(is_below)
    }
}

/// Returns the directories above a path, with their names.
fn ancestors(view: &View, path: &[u8]) -> Result<BTreeMap<Lin, Slot>, ClusterError> {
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

/// Returns the history of each file in scope that the user has changed.
pub fn read(
    files: &mut Files,
    scope: &mut Scope,
    selection: &Selection,
) -> Result<BTreeMap<Lin, History>, ClusterError> {
    let mut histories = select(files, scope, selection)?;
    let files = &*files;
    for_each_change(&files.live, files.base.view.revision(), |event| {
        for Effect { lin, lost, gained } in effects(event) {
            let Some(history) = histories.get_mut(&files.file(lin)) else { continue };
            let lost = lost.map(|slot| files.slot(slot));
            let gained = gained.map(|slot| files.slot(slot));
            record(history, files, selection, event, Effect { lin, lost, gained });
        }
        Ok(())
    })?;
    Ok(histories)
}

/// Returns an empty history for each file. What others did before the user counts too, so the events are read twice.
fn select(files: &mut Files, scope: &mut Scope, selection: &Selection) -> Result<BTreeMap<Lin, History>, ClusterError> {
    let mut histories = BTreeMap::new();
    let live = files.live.clone();
    let since = files.base.view.revision();
    for_each_change(&live, since, |event| {
        files.observe(event);
        for lin in event.displaced.into_iter().chain([event.lin]).filter(|_| selection.matches(event)) {
            let file = files.file(lin);
            scope.note_ancestor(file, event);
            if !histories.contains_key(&file) && scope.has_file(files, file, event)? {
                histories.insert(file, History::default());
            }
        }
        if histories.len() > FILES_MAX {
            let message = format!("the user has changed more than {FILES_MAX} files there: choose a smaller path");
            return Err(Failure::new(ErrorKind::InvalidRequest, ErrorCode::InvalidSetting, message).into());
        }
        Ok(())
    })?;
    Ok(histories)
}

pub fn record(history: &mut History, files: &Files, selection: &Selection, event: &FileEvent, effect: Effect) {
    let is_displaced = event.displaced == Some(effect.lin);
    let action = if is_displaced { FileAction::Rename } else { event.action };
    if !is_displaced {
        history.kind = Some(event.kind);
    }
    if is_by_undo(event) {
        if event.action == FileAction::Rename && !is_displaced {
            history.copied = Copied::by(event).map(|copied| copied.version).or(history.copied);
            let is_in_place = event.displaced.map(|lin| files.file(lin)) == Some(files.file(event.lin));
            history.record_undo(effect.gained, is_in_place);
        }
        return;
    }
    if action == FileAction::Create {
        history.creator = event.actor.origin.uid;
    }
    if selection.matches(event) {
        history.record_own(action, event, effect);
    } else if action != FileAction::Rewrite {
        // A defragmentation is no work that must be kept.
        history.record_other(action, event.revision);
    }
}
