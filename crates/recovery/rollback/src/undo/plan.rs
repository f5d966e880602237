//! Derives the ordered steps that undo one user's changes, from the snapshots, the live files and the file audit.
//! Planning performs blocking I/O, and changes nothing.
//!
//! Each file has a [`Goal`], the state that it should end in. A [`Slot`] is a name in a directory. A `file` is
//! identified by the inode number of its original, also after an undo has replaced it by a copy.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use client::{FilePath, metadata_changes, printable};
use import::in_place::{Difference, Differences, Growth, quotas_in};
use import::permissions::{Inode, Notes, PermissionCheck};
use namespace::View;
use types::{Account, AttributeChanges, Change, FileKind, Lin, NewInode, Revision, path_components};

use super::events::{Entry, Slot};
use super::files::Files;
use super::goal::{Content, Goal, Metadata};
use super::history::{self, Scope};
use super::layout::{Layout, Time};
use super::reason::Reason;
use super::{Listing, Selection};
use crate::Result;

/// The phases of an undo, in the order in which they run. The steps within a phase do not depend on each other, so they
/// can be batched.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Removes the temporary entries that interrupted undo jobs have left.
    Leftovers,
    /// Renames the files that occupy a name which another file gets back.
    MoveAside,
    /// Recreates or moves the directories that end up at this depth. The shallowest come first, so that no directory is
    /// moved below itself.
    Directories(usize),
    /// Recreates or moves everything that is not a directory.
    Files,
    /// Restores the further names of hard-linked files.
    Links,
    /// Restores the attributes of inodes that are not replaced.
    Attributes,
    /// Removes the unwanted names of everything that is not a directory.
    Removals,
    /// Removes the unwanted directories at this depth, the deepest first.
    DirectoryRemovals(Reverse<usize>),
    /// Restores the modification times of recreated directories. This comes last, because the other phases change them.
    Times,
}

/// One step of an undo. The parent of each slot in its action is either a live inode, or a removed directory that an
/// earlier step recreates.
#[derive(Clone, Debug)]
pub struct Step {
    /// The file that the step belongs to. Once a step fails, the later ones for the same file are skipped.
    pub file: Lin,
    /// The path that the report shows if the step fails.
    pub path: FilePath,
    pub action: Action,
}

/// What a [`Step`] does.
#[derive(Clone, Debug)]
pub enum Action {
    /// Creates an inode under a temporary name, and renames it to `to`.
    Create { content: Content, metadata: Option<Metadata>, to: Target },
    /// Creates a hard link under a temporary name, and renames it to `to`. It links to `lin`, or to the copy of `lin`
    /// if an earlier step has made one.
    Link { lin: Lin, to: Target },
    /// Changes entries or inodes that exist already.
    Edit(Edit),
}

/// A change of existing entries or inodes, which the guard makes conditional.
#[derive(Clone, Debug)]
pub enum Edit {
    /// Renames an entry.
    Move { from: Entry, to: Target },
    /// Removes an entry.
    Remove(Entry),
    /// Removes a temporary entry of an undo job. Unlike `Remove`, it does so even if someone else has changed the
    /// inode.
    Discard(Entry),
    /// Gives an inode the attributes of `metadata`.
    SetMetadata { lin: Lin, metadata: Metadata },
}

/// The name that a step gives to an inode.
#[derive(Clone, Debug)]
pub struct Target {
    pub slot: Slot,
    /// The inode that has this name now and is replaced, or `None` if the name must be free.
    pub replaced: Option<Lin>,
}

/// The steps of an undo, and the summary that the job reports.
#[derive(Default)]
pub struct Plan {
    /// The revision of the live file system from which the plan was made. Later changes by clients may conflict with
    /// it.
    pub revision: Revision,
    pub phases: BTreeMap<Phase, Vec<Step>>,
    /// The live inodes of the files that the plan covers. They are watched for concurrent changes while it is applied.
    pub inodes: BTreeSet<Lin>,
    pub differences: Differences,
    /// The paths that cannot be restored in full, each with the reason.
    pub left: Listing,
    /// The paths whose data cannot be read.
    pub failed: Listing,
    pub notes: Notes,
    /// How the steps change the usage of each quota.
    pub growth: Growth,
    /// The deepest path that contains both the selected path and every change of the plan. A rollback of this path to
    /// the snapshot taken before the undo reverts the whole undo.
    pub common_path: Vec<u8>,
}

impl Plan {
    /// Plans the undo of the selected changes, starting from the file system in `live`.
    ///
    /// # Errors
    /// `AuditGap` if the file audit lacks changes that the plan depends on.
    pub fn new(live: View, selection: &Selection) -> Result<Self> {
        let mut plan = Self { revision: live.revision(), common_path: selection.path.clone(), ..Self::default() };
        let check = PermissionCheck::new(&live, selection.may_widen)?;
        let mut files = Files::new(live, selection.snapshot)?;
        let mut scope = Scope::new(&files, selection)?;
        plan.differences.is_missing = scope.is_missing;
        let mut goals = BTreeMap::new();
        for (file, history) in history::read(&mut files, &mut scope, selection)? {
            goals.insert(file, Goal::of(&files, file, &history)?);
        }
        let layout = Layout::resolve(files, goals, selection)?;
        let mut builder = Builder { layout, check, plan, replaced: BTreeSet::new(), moved_aside: BTreeMap::new() };
        builder.discard_leftovers(&mut scope)?;
        let order: Vec<_> = builder.layout.goals.keys().copied().collect();
        order.iter().try_for_each(|file| builder.make_room(*file))?;
        order.iter().try_for_each(|file| builder.add(*file))?;
        builder.list_renamed_ancestors(&scope)?;
        builder.list_additions()?;
        Ok(builder.plan)
    }

    fn push(&mut self, phase: Phase, file: Lin, path: FilePath, action: Action) {
        self.phases.entry(phase).or_default().push(Step { file, path, action });
    }

    fn record(&mut self, difference: Difference, path: &FilePath) {
        self.differences.record(difference, path);
        self.extend_common_path(path);
    }

    /// Shortens `common_path` until it contains `path`.
    fn extend_common_path(&mut self, path: &FilePath) {
        let pairs = path_components(&self.common_path).zip(path_components(path.as_bytes()));
        let shared: Vec<_> = pairs.take_while(|(own, other)| own == other).map(|(own, _)| own).collect();
        let relative = shared.join(&b'/');
        self.common_path = [b"/".as_slice(), relative.as_slice()].concat();
    }
}

/// Returns the next change needed to give the live inode `lin` the attributes of `metadata`, or `None` if it has them
/// all. Each change is conditional on the inode's revision, so they are made one at a time.
pub fn metadata_change(live: &View, lin: Lin, metadata: &Metadata) -> Result<Option<Change>, namespace::Failure> {
    let Inode { file: saved, xattrs } = metadata.read(live)?;
    let wanted = NewInode { uid: saved.uid, gid: saved.gid, xattrs, ..NewInode::new(saved.kind, saved.mode) };
    let current = live.attributes(lin)?;
    let changes = AttributeChanges { mtime: Some(saved.mtime), ..AttributeChanges::default() };
    let mtime =
        (metadata.has_mtime() && saved.mtime != current.mtime).then_some(Change::SetAttributes { lin, changes });
    Ok(metadata_changes(&current, &live.xattrs(lin)?, &wanted).into_iter().next().or(mtime))
}

/// Turns the goals of a [`Layout`] into the steps of a [`Plan`].
struct Builder {
    layout: Layout,
    check: PermissionCheck,
    plan: Plan,
    /// The entries that a restored file replaces by its rename, so that they need no removal of their own.
    replaced: BTreeSet<Slot>,
    /// Maps each entry that is renamed in [`Phase::MoveAside`] to its interim name.
    moved_aside: BTreeMap<Slot, Slot>,
}

/// The difference between a file's [`Goal`] and its live state.
struct Changes {
    file: Lin,
    kind: FileKind,
    current: Option<Lin>,
    content: Option<Content>,
    metadata: Option<Metadata>,
    /// The names that must be created or pointed at a new inode. If a name refers to an outdated inode of the same
    /// file, that is the one replaced.
    arrivals: Vec<Target>,
    /// The live names that the file loses.
    departures: Vec<Entry>,
}

impl Changes {
    fn of(file: Lin, goal: &Goal) -> Self {
        let Goal { kind, current, content, .. } = *goal;
        let is_right = |lin: Lin| content.is_none() && (Some(lin) == current || goal.is_contested);
        let targets =
            goal.wanted.iter().map(|slot| Target { slot: slot.clone(), replaced: goal.live_names.get(slot).copied() });
        let arrivals = targets.filter(|target| !target.replaced.is_some_and(is_right)).collect();
        let unwanted = goal.live_names.iter().filter(|(slot, _)| !goal.wanted.contains(*slot));
        let departures = unwanted.map(|(slot, lin)| Entry { slot: slot.clone(), lin: *lin, kind }).collect();
        Self { file, kind, current, content, metadata: goal.metadata.clone(), arrivals, departures }
    }

    /// Returns where the attributes that the file ends up with come from.
    fn metadata_source(&self) -> Option<Metadata> {
        self.metadata.clone().or_else(|| match self.content {
            Some(Content::Copy(version)) => Some(Metadata::Saved { version, has_mtime: false }),
            Some(Content::Directory { .. }) => None,
            None => self.current.map(Metadata::Live),
        })
    }
}

impl Builder {
    /// Plans to remove the temporary entries that interrupted jobs have left below the selected path, or in directories
    /// where files are restored. Those elsewhere stay, because they may belong to a job that is still running.
    fn discard_leftovers(&mut self, scope: &mut Scope) -> Result<()> {
        let filled: BTreeSet<_> =
            self.layout.goals.values().flat_map(|goal| &goal.wanted).map(|slot| slot.parent).collect();
        let leftovers: Vec<_> = self.layout.files.temporaries.0.values().cloned().collect();
        for entry in leftovers {
            let slot = self.layout.files.slot(entry.slot.clone());
            if filled.contains(&slot.parent) || scope.has_directory(&self.layout.files, slot.parent)? {
                let path = self.path(&slot, Time::Before)?;
                self.plan.push(Phase::Leftovers, entry.lin, path, Action::Edit(Edit::Discard(entry)));
            }
        }
        Ok(())
    }

    /// Reports the directories above the selected path that the user has renamed. They are not moved back, because that
    /// would also move files that the administrator has not selected.
    fn list_renamed_ancestors(&mut self, scope: &Scope) -> Result<()> {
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

    fn list_additions(&mut self) -> Result<()> {
        for slot in std::mem::take(&mut self.layout.additions) {
            let path = self.path(&slot, Time::After)?;
            self.plan.left.add(path, "someone else has added or written it since its directory was moved here");
        }
        Ok(())
    }

    /// Frees the names that `file` gets back. A non-directory that the undo removes anyway is simply replaced; any
    /// other occupant is first renamed out of the way.
    fn make_room(&mut self, file: Lin) -> Result<()> {
        let Some(changes) = self.layout.goals.get(&file).map(|goal| Changes::of(file, goal)) else { return Ok(()) };
        for Target { slot, .. } in changes.arrivals.into_iter().filter(|target| target.replaced.is_none()) {
            let Some(found) = self.layout.files.lookup(&self.layout.files.live, &slot)? else { continue };
            let occupant = self.layout.files.file(found.lin);
            if self.is_removed(occupant) && ![changes.kind, found.kind].contains(&FileKind::Directory) {
                self.replaced.insert(slot);
                continue;
            }
            // The interim name does not start with a dot, because users must be able to find the file if the job is
            // cancelled.
            let aside = slot.beside(format!("holdfast-undo-{}-{}", self.plan.revision, self.moved_aside.len()));
            let from = Entry { slot: self.live_slot(&slot)?, lin: found.lin, kind: found.kind };
            let to = Target { slot: self.live_slot(&aside)?, replaced: None };
            let path = self.path(&slot, Time::Before)?;
            self.plan.push(Phase::MoveAside, occupant, path, Action::Edit(Edit::Move { from, to }));
            self.moved_aside.insert(slot, aside);
        }
        Ok(())
    }

    fn is_removed(&self, file: Lin) -> bool {
        self.layout.goals.get(&file).is_some_and(|goal| goal.wanted.is_empty())
    }

    /// Plans all steps of one file, and reports the file if it cannot be restored in full.
    fn add(&mut self, file: Lin) -> Result<()> {
        let Some(goal) = self.layout.goals.get(&file) else { return Ok(()) };
        let mut changes = Changes::of(file, goal);
        let Goal { reason, is_unreadable, .. } = *goal;
        let former_path = goal.path.clone();
        self.plan.inodes.extend(goal.live_names.values().copied());
        let path = match goal.wanted.first().cloned() {
            Some(slot) => Some(self.path(&slot, Time::After)?),
            None => (file == Lin::ROOT).then(FilePath::root),
        };
        let shown = || path.as_ref().map_or_else(|| printable(&former_path), FilePath::to_string);
        if is_unreadable {
            self.plan.failed.add(shown(), Reason::Unreadable);
        } else if let Some(reason) = reason {
            self.plan.left.add(shown(), reason);
        }
        if let Some(path) = path {
            self.keep_narrower_permissions(&mut changes, &path)?;
            self.heed_successors(&mut changes, &path)?;
            self.add_metadata(&changes, path)?;
        }
        for target in std::mem::take(&mut changes.arrivals) {
            self.add_arrival(&mut changes, target)?;
        }
        changes.departures.into_iter().try_for_each(|entry| self.add_removal(file, entry))
    }

    /// Makes a file keep its latest attributes if the earlier ones would admit more.
    fn keep_narrower_permissions(&mut self, changes: &mut Changes, path: &FilePath) -> Result<()> {
        let files = &self.layout.files;
        let Some(saved @ Metadata::Saved { .. }) = changes.metadata_source() else { return Ok(()) };
        let latest = match changes.current {
            Some(lin) => Some(Metadata::Live(lin)),
            None => files.newest(changes.file, Revision(u64::MAX))?.map(Metadata::Final),
        };
        let Some(latest) = latest else { return Ok(()) };
        let decision = self.check.decide(saved.read(&files.live)?, Some(&latest.read(&files.live)?), &[]);
        self.plan.notes.add(&self.check, path, &decision);
        if !decision.refused.is_empty() {
            changes.metadata = Some(latest);
        }
        Ok(())
    }

    /// Limits a file to what the files admit that the user has created under its names. Many programs save a document as a new
    /// inode, which is then the one that gets restricted.
    fn heed_successors(&mut self, changes: &mut Changes, path: &FilePath) -> Result<()> {
        let files = &self.layout.files;
        let mut successors = Vec::new();
        for Target { slot, .. } in &changes.arrivals {
            let found = files.lookup(&files.live, slot)?.filter(|found| self.is_removed(files.file(found.lin)));
            successors.extend(found.map(|found| Inode::read(&files.live, found.lin)).transpose()?);
        }
        let Some(source) = changes.metadata_source().filter(|_| !successors.is_empty()) else { return Ok(()) };
        let decision = self.check.decide(source.read(&files.live)?, None, &successors);
        self.plan.notes.add(&self.check, path, &decision);
        if !decision.refused.is_empty() {
            changes.metadata =
                Some(Metadata::Narrowed { inode: Arc::new(decision.inode), has_mtime: source.has_mtime() });
        }
        Ok(())
    }

    /// Plans to restore the times of a recreated directory, or the attributes of an inode that is not replaced.
    fn add_metadata(&mut self, changes: &Changes, path: FilePath) -> Result<()> {
        let file = changes.file;
        match (changes.content, changes.current.zip(changes.metadata.clone())) {
            (Some(Content::Copy(version)), _) if changes.kind == FileKind::Directory && changes.metadata.is_none() => {
                let metadata = Metadata::Saved { version, has_mtime: true };
                self.plan.push(Phase::Times, file, path, Action::Edit(Edit::SetMetadata { lin: file, metadata }));
            }
            (None, Some((lin, metadata))) if metadata_change(&self.layout.files.live, lin, &metadata)?.is_some() => {
                self.plan.record(Difference::Modified, &path);
                self.plan.push(Phase::Attributes, file, path, Action::Edit(Edit::SetMetadata { lin, metadata }));
            }
            _ => {}
        }
        Ok(())
    }

    /// Plans the step that gives a file one of its wanted names.
    fn add_arrival(&mut self, changes: &mut Changes, Target { slot, mut replaced }: Target) -> Result<()> {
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
            Action::Edit(Edit::Move { .. }) => Difference::Renamed,
            _ if replaced.is_some() => Difference::Modified,
            _ => Difference::Added,
        };
        self.plan.record(difference, &path);
        self.plan.push(phase, changes.file, path, action);
        Ok(())
    }

    /// Chooses how a file gets the name `slot`. If it needs a new inode, its first name creates that. An existing inode
    /// is renamed from a name that it loses. Every other name is a hard link.
    fn arrival(&mut self, changes: &mut Changes, slot: &Slot, to: Target) -> Result<Action> {
        if let Some(content) = changes.content.take() {
            changes.current = None;
            self.charge(content, slot)?;
            return Ok(Action::Create { content, metadata: changes.metadata.clone(), to });
        }
        // A rename within a directory also succeeds while others write to the file.
        let is_own = |entry: &Entry| Some(entry.lin) == changes.current;
        let beside = changes.departures.iter().position(|entry| is_own(entry) && entry.slot.parent == slot.parent);
        let Some(index) = beside.or_else(|| changes.departures.iter().position(is_own)) else {
            return Ok(Action::Link { lin: changes.current.unwrap_or(changes.file), to });
        };
        let from = changes.departures.swap_remove(index);
        let former_path = self.path(&from.slot, Time::Before)?;
        self.plan.extend_common_path(&former_path);
        self.move_usage(&from, slot)?;
        Ok(Action::Edit(Edit::Move { from: self.departure(from)?, to }))
    }

    fn add_removal(&mut self, file: Lin, entry: Entry) -> Result<()> {
        if self.replaced.contains(&entry.slot) {
            return Ok(());
        }
        self.credit(entry.lin, &entry.slot)?;
        let path = self.path(&entry.slot, Time::Before)?;
        let phase = match entry.kind {
            FileKind::Directory => Phase::DirectoryRemovals(Reverse(path_components(path.as_bytes()).count())),
            _ => Phase::Removals,
        };
        let action = Action::Edit(Edit::Remove(self.departure(entry)?));
        self.plan.record(Difference::Removed, &path);
        self.plan.push(phase, file, path, action);
        Ok(())
    }

    /// Returns a live entry with the parent and name that it will have when its step runs, since it may have been moved
    /// aside by then.
    fn departure(&self, entry: Entry) -> Result<Entry> {
        let slot = self.live_slot(self.moved_aside.get(&entry.slot).unwrap_or(&entry.slot))?;
        Ok(Entry { slot, ..entry })
    }

    /// Replaces the parent of a slot by its live inode, which differs if an earlier undo has recreated the directory.
    fn live_slot(&self, slot: &Slot) -> Result<Slot> {
        let files = &self.layout.files;
        let parent = files.inode(&files.live, slot.parent)?.map_or(slot.parent, |inode| inode.lin);
        Ok(Slot { parent, name: slot.name.clone() })
    }

    fn path(&mut self, slot: &Slot, time: Time) -> Result<FilePath> {
        let slots = self.layout.ancestry(slot, time)?.unwrap_or_else(|| vec![slot.clone()]);
        Ok(slots.iter().rev().fold(FilePath::root(), |path, slot| path.join(&slot.name)))
    }

    /// Counts a copy that is created at `slot` against the quotas.
    fn charge(&mut self, content: Content, slot: &Slot) -> Result<()> {
        let Content::Copy(version) = content else { return Ok(()) };
        let inode = self.layout.files.live.at_covered(version.snapshot)?.attributes(version.lin)?;
        let quotas = self.quotas(slot)?;
        self.plan.growth.add(&inode, &quotas);
        Ok(())
    }

    /// Accounts for an inode that moves from one directory's quotas to another's.
    fn move_usage(&mut self, from: &Entry, to: &Slot) -> Result<()> {
        let inode = self.layout.files.live.attributes(from.lin)?;
        let old = self.quotas(&from.slot)?;
        let new = self.quotas(to)?;
        self.plan.growth.transfer(&inode, &old, &new);
        Ok(())
    }

    /// Accounts for the quota usage that is freed when `lin` loses the name `slot`.
    fn credit(&mut self, lin: Lin, slot: &Slot) -> Result<()> {
        let quotas = self.quotas(slot)?;
        self.plan.growth.unlink(&self.layout.files.live.attributes(lin)?, &quotas);
        Ok(())
    }

    /// Returns the directory quotas that cover a slot after the undo.
    fn quotas(&mut self, slot: &Slot) -> Result<Vec<Account>> {
        let mut quotas = Vec::new();
        for above in self.layout.ancestry(slot, Time::After)?.unwrap_or_default() {
            quotas = quotas_in(&self.layout.files.live, Some(self.live_slot(&above)?.parent), &quotas)?;
        }
        Ok(quotas)
    }
}
