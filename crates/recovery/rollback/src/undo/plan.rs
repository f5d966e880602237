//! Derives the steps of an undo from the snapshots, the live files and the events in between. All functions block.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client::{FilePath, Inode, metadata_changes, printable};
use cluster::ClusterError;
use import::in_place::{Difference, Differences, Growth, quotas_in};
use namespace::View;
use types::{Account, AttributeChanges, Change, FileKind, Lin, NewInode, Revision, path_components};

use super::events::{Entry, Slot};
use super::files::Files;
use super::goal::{Content, Goal, Metadata};
use super::history::{self, Scope};
use super::layout::{Layout, Time};
use super::{Listing, Selection, check_audit};

/// The steps of a phase do not depend on each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Leftovers,
    MoveAside,
    /// By depth, so that no directory moves below itself.
    Directories(usize),
    Files,
    Links,
    Attributes,
    Removals,
    DirectoryRemovals(Reverse<usize>),
    /// The other phases change the times of directories.
    Times,
}

/// The parent of each slot is a live inode, or a removed directory that an earlier step recreates.
#[derive(Clone, Debug)]
pub struct Step {
    /// Once a step fails, the later ones for the same file are skipped.
    pub file: Lin,
    pub path: FilePath,
    pub action: Action,
}

#[derive(Clone, Debug)]
pub enum Action {
    /// Makes an inode under a temporary name, and moves it into place.
    Create {
        content: Content,
        metadata: Option<Metadata>,
        to: Target,
    },
    /// The same for another name of an inode, or of the copy that an earlier step has made of it.
    Link {
        lin: Lin,
        to: Target,
    },
    Move {
        from: Entry,
        to: Target,
    },
    Remove(Entry),
    /// Removes a temporary entry.
    Discard(Entry),
    SetMetadata {
        lin: Lin,
        metadata: Metadata,
    },
}

#[derive(Clone, Debug)]
pub struct Target {
    pub slot: Slot,
    /// The inode that has the name, and loses it.
    pub replaced: Option<Lin>,
}

#[derive(Default)]
pub struct Plan {
    /// The revision that it is based on.
    pub revision: Revision,
    pub phases: BTreeMap<Phase, Vec<Step>>,
    /// The live inodes of the files that it concerns.
    pub inodes: BTreeSet<Lin>,
    pub differences: Differences,
    pub left: Listing,
    pub growth: Growth,
    /// The deepest path that is at or above the selected one and all changes.
    pub common_path: Vec<u8>,
}

impl Plan {
    /// # Errors
    /// `AuditGap` unless the file audit has every change since the snapshot.
    pub fn new(live: View, selection: &Selection) -> Result<Self, ClusterError> {
        check_audit(&live, selection.snapshot)?;
        let mut plan = Self { revision: live.revision(), common_path: selection.path.clone(), ..Self::default() };
        let mut files = Files::new(live, selection.snapshot)?;
        let mut scope = Scope::new(&files, selection)?;
        plan.differences.is_missing = scope.is_missing;
        let mut goals = BTreeMap::new();
        for (file, history) in history::read(&mut files, &mut scope, selection)? {
            goals.insert(file, Goal::of(&files, file, &history)?);
        }
        let layout = Layout::settle(files, goals)?;
        let mut builder = Builder { layout, plan, replaced: BTreeSet::new(), moved_aside: BTreeMap::new() };
        builder.discard_leftovers(&mut scope)?;
        let order: Vec<_> = builder.layout.goals.keys().copied().collect();
        order.iter().try_for_each(|file| builder.make_room(*file))?;
        order.iter().try_for_each(|file| builder.add(*file))?;
        builder.list_renamed_ancestors(&scope)?;
        Ok(builder.plan)
    }

    fn push(&mut self, phase: Phase, file: Lin, path: FilePath, action: Action) {
        self.phases.entry(phase).or_default().push(Step { file, path, action });
    }

    fn record(&mut self, difference: Difference, path: &FilePath) {
        self.differences.record(difference, path);
        self.include(path);
    }

    fn include(&mut self, path: &FilePath) {
        let pairs = path_components(&self.common_path).zip(path_components(path.as_bytes()));
        let shared: Vec<_> = pairs.take_while(|(own, other)| own == other).map(|(own, _)| own).collect();
        let relative = shared.join(&b'/');
        self.common_path = [b"/".as_slice(), relative.as_slice()].concat();
    }
}

/// Returns the next change that brings an inode closer to `metadata`, or `None` if it is there.
pub fn metadata_change(live: &View, lin: Lin, metadata: Metadata) -> Result<Option<Change>, namespace::Failure> {
    let (view, source, has_mtime) = match metadata {
        Metadata::Saved { version, has_mtime } => (live.at(version.snapshot)?, version.lin, has_mtime),
        Metadata::Live(source) => (live.clone(), source, false),
    };
    let saved = view.attributes(source)?;
    let xattrs = view.xattrs(source)?;
    let wanted = NewInode { uid: saved.uid, gid: saved.gid, xattrs, ..NewInode::new(saved.kind, saved.mode) };
    let current = Inode {
        attributes: live.attributes(lin)?,
        target: Bytes::new(),
        device: None,
        xattrs: live.xattrs(lin)?,
        last_access: None,
        content: None,
    };
    let changes = AttributeChanges { mtime: Some(saved.mtime), ..AttributeChanges::default() };
    let mtime =
        (has_mtime && saved.mtime != current.attributes.mtime).then_some(Change::SetAttributes { lin, changes });
    Ok(metadata_changes(&current, &wanted).into_iter().next().or(mtime))
}

struct Builder {
    layout: Layout,
    plan: Plan,
    /// The entries that another file replaces, so that they need no removal.
    replaced: BTreeSet<Slot>,
    /// The entries that first get another name.
    moved_aside: BTreeMap<Slot, Slot>,
}

/// What the steps need of a [`Goal`].
struct Changes {
    file: Lin,
    kind: FileKind,
    current: Option<Lin>,
    content: Option<Content>,
    metadata: Option<Metadata>,
    /// The slots to fill, each with the file's own inode that is there.
    arrivals: Vec<Target>,
    departures: Vec<Entry>,
}

impl Changes {
    fn of(file: Lin, goal: &Goal) -> Self {
        let Goal { kind, current, content, metadata, .. } = *goal;
        let is_right = |lin: Lin| content.is_none() && (Some(lin) == current || goal.is_contested);
        let targets =
            goal.wanted.iter().map(|slot| Target { slot: slot.clone(), replaced: goal.present.get(slot).copied() });
        let arrivals = targets.filter(|target| !target.replaced.is_some_and(is_right)).collect();
        let unwanted = goal.present.iter().filter(|(slot, _)| !goal.wanted.contains(*slot));
        let departures = unwanted.map(|(slot, lin)| Entry { slot: slot.clone(), lin: *lin, kind }).collect();
        Self { file, kind, current, content, metadata, arrivals, departures }
    }
}

impl Builder {
    /// Removes the temporary entries of interrupted jobs. Those elsewhere may belong to one that is running.
    fn discard_leftovers(&mut self, scope: &mut Scope) -> Result<(), ClusterError> {
        let filled: BTreeSet<_> =
            self.layout.goals.values().flat_map(|goal| &goal.wanted).map(|slot| slot.parent).collect();
        let leftovers: Vec<_> = self.layout.files.temporaries.0.values().cloned().collect();
        for entry in leftovers {
            let slot = self.layout.files.slot(entry.slot.clone());
            if filled.contains(&slot.parent) || scope.has_directory(&self.layout.files, slot.parent)? {
                let path = self.path(&slot, Time::Before)?;
                self.plan.push(Phase::Leftovers, entry.lin, path, Action::Discard(entry));
            }
        }
        Ok(())
    }

    /// Moving these back would also move files that the admin has not selected.
    fn list_renamed_ancestors(&mut self, scope: &Scope) -> Result<(), ClusterError> {
        for (&directory, former) in &scope.renamed_ancestors {
            let is_listed = self.layout.goals.get(&directory).is_some_and(|goal| goal.reason.is_some());
            let slot = self.layout.name_of(directory, Time::After)?;
            let Some(slot) = slot.filter(|slot| !is_listed && slot != former) else { continue };
            let path = self.path(&slot, Time::After)?;
            let saved = printable(&self.layout.files.base.view.directory_path(directory)?.unwrap_or_default());
            self.plan.left.add(path, format!("renamed, but above the path; the snapshot has it as {saved}"));
        }
        Ok(())
    }

    /// Decides what happens to the other files that have the wanted names of this one.
    fn make_room(&mut self, file: Lin) -> Result<(), ClusterError> {
        let Some(changes) = self.layout.goals.get(&file).map(|goal| Changes::of(file, goal)) else { return Ok(()) };
        for Target { slot, .. } in changes.arrivals.into_iter().filter(|target| target.replaced.is_none()) {
            let Some(found) = self.layout.files.lookup(&self.layout.files.live, &slot)? else { continue };
            let occupant = self.layout.files.file(found.lin);
            let is_removed = self.layout.goals.get(&occupant).is_some_and(|goal| goal.wanted.is_empty());
            if is_removed && ![changes.kind, found.kind].contains(&FileKind::Directory) {
                self.replaced.insert(slot);
                continue;
            }
            // The name is visible, because the file keeps it if the job is cancelled.
            let aside = slot.beside(format!("holdfast-undo-{}-{}", self.plan.revision, self.moved_aside.len()));
            let from = Entry { slot: self.live_slot(&slot)?, lin: found.lin, kind: found.kind };
            let to = Target { slot: self.live_slot(&aside)?, replaced: None };
            let path = self.path(&slot, Time::Before)?;
            self.plan.push(Phase::MoveAside, occupant, path, Action::Move { from, to });
            self.moved_aside.insert(slot, aside);
        }
        Ok(())
    }

    fn add(&mut self, file: Lin) -> Result<(), ClusterError> {
        let Some(goal) = self.layout.goals.get(&file) else { return Ok(()) };
        let mut changes = Changes::of(file, goal);
        let reason = goal.reason;
        let former_path = goal.path.clone();
        self.plan.inodes.extend(goal.present.values().copied());
        let path = match goal.wanted.first().cloned() {
            Some(slot) => Some(self.path(&slot, Time::After)?),
            None => (file == Lin::ROOT).then(root),
        };
        if let Some(reason) = reason {
            let shown = path.as_ref().map_or_else(|| printable(&former_path), FilePath::to_string);
            self.plan.left.add(shown, reason);
        }
        if let Some(path) = path {
            self.add_metadata(&changes, path)?;
        }
        for target in std::mem::take(&mut changes.arrivals) {
            self.add_arrival(&mut changes, target)?;
        }
        changes.departures.into_iter().try_for_each(|entry| self.add_removal(file, entry))
    }

    fn add_metadata(&mut self, changes: &Changes, path: FilePath) -> Result<(), ClusterError> {
        let file = changes.file;
        match (changes.content, changes.current.zip(changes.metadata)) {
            (Some(Content::Copy(version)), _) if changes.kind == FileKind::Directory && changes.metadata.is_none() => {
                let metadata = Metadata::Saved { version, has_mtime: true };
                self.plan.push(Phase::Times, file, path, Action::SetMetadata { lin: file, metadata });
            }
            (None, Some((lin, metadata))) if metadata_change(&self.layout.files.live, lin, metadata)?.is_some() => {
                self.plan.record(Difference::Modified, &path);
                self.plan.push(Phase::Attributes, file, path, Action::SetMetadata { lin, metadata });
            }
            _ => {}
        }
        Ok(())
    }

    fn add_arrival(
        &mut self,
        changes: &mut Changes,
        Target { slot, mut replaced }: Target,
    ) -> Result<(), ClusterError> {
        if self.replaced.contains(&slot) {
            replaced = self.layout.files.lookup(&self.layout.files.live, &slot)?.map(|entry| entry.lin);
        }
        if let Some(lin) = replaced {
            self.credit(lin, &slot)?;
        }
        let path = self.path(&slot, Time::After)?;
        let to = Target { slot: self.live_slot(&slot)?, replaced };
        let action = self.arrival(changes, &slot, to)?;
        let phase = match action {
            _ if changes.kind == FileKind::Directory => Phase::Directories(path_components(path.as_bytes()).count()),
            Action::Link { .. } => Phase::Links,
            _ => Phase::Files,
        };
        let difference = match action {
            Action::Move { .. } => Difference::Renamed,
            _ if replaced.is_some() => Difference::Modified,
            _ => Difference::Added,
        };
        self.plan.record(difference, &path);
        self.plan.push(phase, changes.file, path, action);
        Ok(())
    }

    /// The first name of a new inode creates it. An existing one moves from a name that it loses. All others are links.
    fn arrival(&mut self, changes: &mut Changes, slot: &Slot, to: Target) -> Result<Action, ClusterError> {
        if let Some(content) = changes.content.take() {
            changes.current = None;
            self.charge(content, slot)?;
            return Ok(Action::Create { content, metadata: changes.metadata, to });
        }
        let Some(index) = changes.departures.iter().position(|entry| Some(entry.lin) == changes.current) else {
            return Ok(Action::Link { lin: changes.current.unwrap_or(changes.file), to });
        };
        let from = changes.departures.swap_remove(index);
        let former_path = self.path(&from.slot, Time::Before)?;
        self.plan.include(&former_path);
        self.transfer(&from, slot)?;
        Ok(Action::Move { from: self.departure(from)?, to })
    }

    fn add_removal(&mut self, file: Lin, entry: Entry) -> Result<(), ClusterError> {
        if self.replaced.contains(&entry.slot) {
            return Ok(());
        }
        self.credit(entry.lin, &entry.slot)?;
        let path = self.path(&entry.slot, Time::Before)?;
        let phase = match entry.kind {
            FileKind::Directory => Phase::DirectoryRemovals(Reverse(path_components(path.as_bytes()).count())),
            _ => Phase::Removals,
        };
        let action = Action::Remove(self.departure(entry)?);
        self.plan.record(Difference::Removed, &path);
        self.plan.push(phase, file, path, action);
        Ok(())
    }

    /// Returns where an entry is when its turn comes.
    fn departure(&self, entry: Entry) -> Result<Entry, ClusterError> {
        let slot = self.live_slot(self.moved_aside.get(&entry.slot).unwrap_or(&entry.slot))?;
        Ok(Entry { slot, ..entry })
    }

    fn live_slot(&self, slot: &Slot) -> Result<Slot, ClusterError> {
        let files = &self.layout.files;
        let parent = files.inode(&files.live, slot.parent)?.map_or(slot.parent, |inode| inode.lin);
        Ok(Slot { parent, name: slot.name.clone() })
    }

    fn path(&mut self, slot: &Slot, time: Time) -> Result<FilePath, ClusterError> {
        let slots = self.layout.ancestry(slot, time)?.unwrap_or_else(|| vec![slot.clone()]);
        Ok(slots.iter().rev().fold(root(), |path, slot| path.join(&slot.name)))
    }

    fn charge(&mut self, content: Content, slot: &Slot) -> Result<(), ClusterError> {
        let Content::Copy(version) = content else { return Ok(()) };
        let inode = self.layout.files.live.at(version.snapshot)?.attributes(version.lin)?;
        let quotas = self.quotas(slot)?;
        self.plan.growth.add(inode.kind, inode.owner(), inode.size, &quotas);
        Ok(())
    }

    fn transfer(&mut self, from: &Entry, to: &Slot) -> Result<(), ClusterError> {
        let inode = self.layout.files.live.attributes(from.lin)?;
        let old = self.quotas(&from.slot)?;
        let new = self.quotas(to)?;
        self.plan.growth.subtract(&inode, &old);
        self.plan.growth.add(inode.kind, inode.owner(), inode.size, &new);
        Ok(())
    }

    fn credit(&mut self, lin: Lin, slot: &Slot) -> Result<(), ClusterError> {
        let quotas = self.quotas(slot)?;
        self.plan.growth.unlink(&self.layout.files.live.attributes(lin)?, &quotas);
        Ok(())
    }

    fn quotas(&mut self, slot: &Slot) -> Result<Vec<Account>, ClusterError> {
        let mut quotas = Vec::new();
        for above in self.layout.ancestry(slot, Time::After)?.unwrap_or_default() {
            quotas = quotas_in(&self.layout.files.live, Some(self.live_slot(&above)?.parent), &quotas)?;
        }
        Ok(quotas)
    }
}

fn root() -> FilePath {
    FilePath::new("/").expect("a valid path")
}
