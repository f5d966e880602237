//! Compares a path in a snapshot with the same path in the live file system, and derives the steps that make the live
//! one equal. In this file, `saved` is the snapshot's side and `live` is the present one. All functions perform
//! blocking I/O.
//!
//! Live directories are kept, so that their quotas, exports and placement rules stay. They are matched by inode number
//! (LIN) if they have been renamed within the path, and otherwise by name. Any other entry that differs is replaced,
//! never changed in place, because it may have hard links outside the path. A file whose data in the snapshot
//! cannot be read replaces nothing, because what has its name now may be the only version that can.
//!
//! Memory grows with the depth of the tree, the number of hard-linked files and the number of renamed directories.

use std::collections::BTreeMap;

use client::{FilePath, temporary_name};
use control::optional;
use import::Unreadable;
use import::in_place::{Difference, Findings, lookup, quotas_in};
use import::permissions::{Inode, Notes, Present};
use namespace::{StoredContent, View};
use types::{Account, Attributes, Change, ErrorKind, FileKind, Lin, Name, Removal, RenameMode};
use wire::{ErrorCode, Failure};

use crate::Result;
use crate::copy::RestoreEntry;
use crate::moves::Moves;

/// How many directory entries or extents are read from a view at a time.
const PAGE: usize = 256;
/// How many entries and directories one call of [`Comparison::advance`] handles before it returns, so that the job can
/// be cancelled in between.
const STEP_COST: usize = 1024;

/// The changes that roll back one part of the tree. The removal or update of a directory comes after the steps for its
/// entries.
#[derive(Default)]
pub struct Steps {
    /// The entries to copy from the snapshot. A directory is copied with everything below it.
    pub additions: Vec<RestoreEntry>,
    /// The swaps that put additions in place where a directory replaces a file, or the reverse. A rename cannot do
    /// that, so such an addition is created under a temporary name first.
    pub exchanges: Vec<(FilePath, Change)>,
    /// The live entries to remove, each with its path for error messages.
    pub removals: Vec<(FilePath, Change)>,
    /// The directories whose owner, mode, extended attributes or times must be restored. Each is given as its inode in
    /// the snapshot, its live inode, and its path.
    pub updates: Vec<(Lin, Lin, FilePath)>,
}

/// How a directory of the snapshot is paired with a live one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Matching {
    /// A directory that has been renamed within the path is paired with itself, and recorded in [`Comparison::moves`].
    /// The steps are valid only after those moves have been made.
    FollowRenames,
    /// Directories are paired if they have the same path.
    ByName,
    /// Like [`Self::ByName`], but no entry that the snapshot lacks is removed, nor a directory that has the name of a file.
    Merge,
    /// Like [`Self::Merge`], but nothing that exists is changed.
    OnlyMissing,
}

/// A depth-first walk over both versions of a tree.
pub struct Comparison {
    saved: View,
    live: View,
    present: Present,
    unreadable: Unreadable,
    matching: Matching,
    pub notes: Notes,
    /// The inodes at the compared path, in the snapshot and live. Set only with [`Matching::FollowRenames`], which
    /// follows renames below them.
    roots: Option<(Lin, Lin)>,
    /// The stack of the depth-first walk.
    pending: Vec<Task>,
    steps: Steps,
    pub findings: Findings,
    pub moves: Moves,
    /// Whether the parent directory of the compared path no longer exists. The comparison then yields no steps, and the
    /// caller restores the whole path with its parents.
    pub lacks_parent: bool,
    /// Maps each hard-linked file of the snapshot to the live inode that is kept for it, if any. Its missing names are
    /// restored as links to that inode.
    pub kept: BTreeMap<Lin, Lin>,
    /// The snapshot's hard-linked files of which a name is restored, with the directory quotas that cover it. Such a
    /// file counts against quotas only if no live inode is kept for it.
    added_links: BTreeMap<Lin, (Attributes, Vec<Account>)>,
    temporary_names: u64,
}

/// A piece of work on the stack of the walk.
enum Task {
    /// Compares the next page of a directory's entries.
    List(Directory),
    /// Compares the directory's own metadata. This comes after its subdirectories, because removing one changes the
    /// directory's times.
    Finish(Directory),
    /// Emits the removal of a live directory, after the removals of its entries.
    Remove(FilePath, Change),
}

/// A directory of the walk, which exists in the snapshot, in the live file system, or in both.
struct Directory {
    saved: Option<Lin>,
    live: Option<Lin>,
    path: FilePath,
    quotas: Quotas,
    /// The name of the last entry that has been compared, after which the next page starts.
    after: Option<Name>,
    /// Whether the rollback adds or removes one of its entries. That changes the directory's times, which must then be
    /// restored.
    is_touched: bool,
}

/// The directory quotas that cover the entries of a directory. They differ below a directory that is moved back.
#[derive(Default)]
struct Quotas {
    now: Vec<Account>,
    after_rollback: Vec<Account>,
}

impl Comparison {
    /// Starts a comparison of `path`. `source` is the inode that the snapshot has there. Fails if a live ancestor of
    /// the path is no longer a directory.
    pub fn start(present: Present, saved: View, path: &FilePath, source: Lin, matching: Matching) -> Result<Self> {
        let mut this = Self {
            saved,
            live: present.live.clone(),
            unreadable: Unreadable::recorded(&present.live)?,
            present,
            matching,
            notes: Notes::default(),
            roots: None,
            pending: Vec::new(),
            steps: Steps::default(),
            findings: Findings::default(),
            moves: Moves::new(),
            lacks_parent: false,
            kept: BTreeMap::new(),
            added_links: BTreeMap::new(),
            temporary_names: 0,
        };
        let roots = |live: Option<Lin>| live.filter(|_| matching == Matching::FollowRenames).map(|live| (source, live));
        let mut names: Vec<_> = path.prefixes().iter().filter_map(|prefix| prefix.last().cloned()).collect();
        let mut parent = this.directory(None, Some(Lin::ROOT), FilePath::root(), &Quotas::default())?;
        let Some(last) = names.pop() else {
            this.roots = roots(parent.live);
            this.pending.push(Task::List(Directory { saved: Some(source), ..parent }));
            return Ok(this);
        };
        for name in names {
            let above = parent.path.join(&name);
            let found = this.live_entry(&parent, &name)?;
            if let Some(lin) = found
                && this.live.attributes(lin)?.kind != FileKind::Directory
            {
                let message = format!("{path}: {above} is no longer a directory: roll back {above} instead");
                return Err(Failure::new(ErrorKind::InvalidRequest, ErrorCode::NotDirectory, message).into());
            }
            parent = this.directory(None, found, above, &parent.quotas)?;
        }
        let found = this.live_entry(&parent, &last)?;
        let is_directory = |view: &View, lin| view.attributes(lin).map(|inode| inode.kind == FileKind::Directory);
        if let Some(found) = found.filter(|_| this.is_merging())
            && is_directory(&this.saved, source)? != is_directory(&this.live, found)?
        {
            let message = format!(
                "{path}: only one of the source and the destination is a directory: give the whole path of the copy"
            );
            return Err(Failure::new(ErrorKind::InvalidRequest, ErrorCode::NotDirectory, message).into());
        }
        this.findings.differences.is_missing = found.is_none();
        this.lacks_parent = parent.live.is_none();
        this.compare(&parent, last, Some(source), found)?;
        this.roots = roots(found);
        Ok(this)
    }

    /// Compares some more entries and returns their steps, or `None` at the end.
    pub fn advance(&mut self) -> Result<Option<Steps>> {
        if self.pending.is_empty() && self.steps.additions.is_empty() {
            return Ok(None);
        }
        let mut cost = 0;
        while cost < STEP_COST
            && let Some(task) = self.pending.pop()
        {
            cost += 1;
            match task {
                Task::List(directory) => cost += self.compare_page(directory)?,
                Task::Finish(directory) => self.compare_metadata(directory)?,
                Task::Remove(path, change) => self.steps.removals.push((path, change)),
            }
        }
        Ok(Some(std::mem::take(&mut self.steps)))
    }

    /// Fails if the steps would take a user, group or directory over its quota. Call it once, after [`Self::advance`]
    /// has returned `None`.
    pub fn check_quotas(&mut self) -> Result<()> {
        for (lin, (inode, quotas)) in std::mem::take(&mut self.added_links) {
            if !self.kept.contains_key(&lin) {
                self.findings.growth.add(&inode, &quotas);
            }
        }
        self.findings.growth.check(&self.live, "rollback")
    }

    const fn is_merging(&self) -> bool {
        matches!(self.matching, Matching::Merge | Matching::OnlyMissing)
    }

    fn live_entry(&self, parent: &Directory, name: &Name) -> Result<Option<Lin>> {
        let Some(parent) = parent.live else { return Ok(None) };
        Ok(lookup(&self.live, parent, name)?)
    }

    fn directory(&self, saved: Option<Lin>, live: Option<Lin>, path: FilePath, above: &Quotas) -> Result<Directory> {
        let own = quotas_in(&self.live, live, &[])?;
        let with_own = |above: &[Account]| [above, &own].concat();
        let quotas = Quotas { now: with_own(&above.now), after_rollback: with_own(&above.after_rollback) };
        Ok(Directory { saved, live, path, quotas, after: None, is_touched: false })
    }

    /// Compares the next page of a directory, and returns the number of names in it.
    fn compare_page(&mut self, mut directory: Directory) -> Result<usize> {
        let list = |view: &View, lin: Option<Lin>| {
            lin.map_or(Ok(Vec::new()), |lin| view.read_directory(lin, directory.after.as_ref(), PAGE))
        };
        let saved = list(&self.saved, directory.saved)?;
        let live = list(&self.live, directory.live)?;
        // A full page may be followed by more entries, so compare only up to the lowest name that ends a full page.
        let end = [&saved, &live].into_iter().filter_map(|page| Some(page.get(PAGE - 1)?.name.clone())).min();
        let mut pairs = BTreeMap::<Name, (Option<Lin>, Option<Lin>)>::new();
        saved.into_iter().for_each(|entry| pairs.entry(entry.name).or_default().0 = Some(entry.lin));
        live.into_iter().for_each(|entry| pairs.entry(entry.name).or_default().1 = Some(entry.lin));
        pairs.retain(|name, _| end.as_ref().is_none_or(|end| name <= end));

        let count = pairs.len();
        let below_subdirectories = self.pending.len();
        for (name, (saved, live)) in pairs {
            directory.is_touched |= self.compare(&directory, name, saved, live)?;
        }
        let next = match end {
            Some(_) => Task::List(Directory { after: end, ..directory }),
            None => Task::Finish(directory),
        };
        self.pending.insert(below_subdirectories, next);
        Ok(count)
    }

    fn compare_metadata(&mut self, directory: Directory) -> Result<()> {
        // At another path, the live directory is not the saved one. It may be a home or a share, whose users must keep their access.
        let is_kept = self.matching == Matching::OnlyMissing || self.present.is_elsewhere;
        let both = directory.saved.zip(directory.live).filter(|_| !is_kept);
        let Some((source, copy)) = both else { return Ok(()) };
        let mut saved = self.decide(source, Some(copy), &directory.path)?;
        let live = self.live.attributes(copy)?;
        // Changed entries are reported themselves, so the directory's time that follows from them is no difference.
        if directory.is_touched {
            saved.file.mtime = live.mtime;
        }
        let differs = !self.has_same_metadata(&saved, &live)?;
        if differs {
            self.findings.update_directory(&directory.path, &saved.file, &live);
        }
        if differs || directory.is_touched {
            self.steps.updates.push((source, copy, directory.path));
        }
        Ok(())
    }

    /// Compares the entry `name` of `parent`, given its inode on each side, and plans its steps. Returns whether the
    /// entry is added, removed or replaced.
    fn compare(&mut self, parent: &Directory, name: Name, saved: Option<Lin>, live: Option<Lin>) -> Result<bool> {
        let path = parent.path.join(&name);
        let is_in_place = saved == live;
        let mut saved = saved.map(|lin| self.saved.attributes(lin)).transpose()?;
        let mut live = live.map(|lin| self.live.attributes(lin)).transpose()?;
        let mut is_renamed = false;
        if let Some((saved_root, live_root)) = self.roots.filter(|_| !is_in_place) {
            // A renamed directory is compared at the path that it has in the snapshot, so ignore it at its live path.
            if ancestors_within(&self.saved, live.as_ref(), saved_root)?.is_some() {
                live = None;
                is_renamed = true;
            }
            if let Some(ancestors) = ancestors_within(&self.live, saved.as_ref(), live_root)?
                && let Some(directory) = saved.take()
            {
                self.move_back(&directory, &ancestors, parent, path.clone())?;
                is_renamed = true;
            }
        }
        let is_directory = |inode: &Attributes| inode.kind == FileKind::Directory;
        let difference = match (&saved, &live) {
            (None, _) if self.is_merging() => return Ok(false),
            (Some(saved), Some(live))
                if self.matching == Matching::OnlyMissing && !(is_directory(saved) && is_directory(live)) =>
            {
                return Ok(false);
            }
            (Some(saved), Some(live)) if self.keep(saved, live, parent, &path)? => return Ok(false),
            (Some(saved), Some(_)) if self.unreadable.affects(&self.saved, saved.lin)? => return Ok(false),
            (Some(_), Some(_)) => Difference::Modified,
            (Some(saved), None) => self.decide(saved.lin, None, &path).map(|_| Difference::Added)?,
            (None, Some(_)) => Difference::Removed,
            (None, None) => return Ok(is_renamed),
        };
        self.findings.differences.record(difference, &path);
        self.replace(saved, live, parent, name, path)?;
        Ok(true)
    }

    /// Returns whether the live inode can stay in the place of the snapshot's. Two directories always match, and their
    /// entries are queued for comparison.
    fn keep(&mut self, saved: &Attributes, live: &Attributes, parent: &Directory, path: &FilePath) -> Result<bool> {
        if saved.kind == FileKind::Directory && live.kind == FileKind::Directory {
            let directory = self.directory(Some(saved.lin), Some(live.lin), path.clone(), &parent.quotas)?;
            self.pending.push(Task::List(directory));
        } else if !self.is_same_file(saved, live, path)? || !self.claim(saved, live) {
            return Ok(false);
        }
        self.findings.growth.transfer(live, &parent.quotas.now, &parent.quotas.after_rollback);
        Ok(true)
    }

    /// Plans to move a renamed directory back into `parent`, and queues its entries for comparison. `ancestors` are the
    /// directories above it now, nearest first.
    fn move_back(&mut self, saved: &Attributes, ancestors: &[Lin], parent: &Directory, path: FilePath) -> Result<()> {
        let mut above = Quotas { now: Vec::new(), after_rollback: parent.quotas.after_rollback.clone() };
        for ancestor in ancestors.iter().rev() {
            above.now = quotas_in(&self.live, Some(*ancestor), &above.now)?;
        }
        self.findings.differences.record(Difference::Renamed, &path);
        self.moves.insert(saved.lin, path.clone());
        self.findings.growth.transfer(saved, &above.now, &above.after_rollback);
        self.pending.push(Task::List(self.directory(Some(saved.lin), Some(saved.lin), path, &above)?));
        Ok(())
    }

    /// Plans the steps that put the snapshot's inode in the place of the live one; either may be absent. If both exist,
    /// the name exists throughout.
    fn replace(
        &mut self,
        saved: Option<Attributes>,
        live: Option<Attributes>,
        parent: &Directory,
        mut name: Name,
        path: FilePath,
    ) -> Result<()> {
        let is_directory = |inode: &Attributes| inode.kind == FileKind::Directory;
        let both = saved.as_ref().zip(live.as_ref());
        // The cluster refuses to replace a directory, and the job then reports the path.
        let replace =
            both.is_some_and(|(saved, live)| !is_directory(saved) && (!is_directory(live) || self.is_merging()));
        if let Some(directory) = parent.live.filter(|_| both.is_some() && !replace) {
            self.temporary_names += 1;
            // Each attempt of the job reads a later revision, so it uses other names.
            let temporary = temporary_name(format!("{}-{}", self.live.revision(), self.temporary_names));
            let exchange = Change::rename((directory, temporary.clone()), (directory, name), RenameMode::Exchange);
            self.steps.exchanges.push((path.clone(), exchange));
            name = temporary;
        }
        if let Some((inode, directory)) = live.zip(parent.live) {
            self.findings.growth.unlink(&inode, &parent.quotas.now);
            let remove = |expect| Change::Remove { parent: directory, name: name.clone(), expect };
            if is_directory(&inode) && !replace {
                self.pending.push(Task::Remove(path.clone(), remove(Removal::Directory)));
                self.pending.push(Task::List(self.directory(None, Some(inode.lin), path.clone(), &parent.quotas)?));
            } else if !replace {
                self.steps.removals.push((path.clone(), remove(Removal::NotDirectory)));
            }
        }
        let Some(inode) = saved else { return Ok(()) };
        if is_directory(&inode) {
            self.pending.push(Task::List(self.directory(Some(inode.lin), None, path.clone(), &parent.quotas)?));
        }
        if let Some(live) = parent.live {
            self.steps.additions.push(RestoreEntry { source: inode.lin, parent: live, name, replace, path });
        }
        if !is_directory(&inode) && inode.nlink > 1 {
            self.added_links.insert(inode.lin, (inode, parent.quotas.after_rollback.clone()));
        } else {
            self.findings.growth.add(&inode, &parent.quotas.after_rollback);
        }
        Ok(())
    }

    /// Reserves the live inode as the copy of the snapshot's file. Returns `false` if that would link other names
    /// together than the snapshot does.
    fn claim(&mut self, saved: &Attributes, live: &Attributes) -> bool {
        if let Some(copy) = self.kept.get(&saved.lin) {
            return *copy == live.lin;
        }
        let is_kept = self.findings.keep(live);
        if is_kept && saved.nlink > 1 {
            self.kept.insert(saved.lin, live.lin);
        }
        is_kept
    }

    /// Returns an inode of the snapshot with the permissions that it gets in the place of `replaced`.
    fn decide(&mut self, source: Lin, replaced: Option<Lin>, path: &FilePath) -> Result<Inode> {
        let decision = self.present.decide_in(&self.saved, source, replaced)?;
        self.notes.add(&self.present.check, path, &decision);
        Ok(decision.inode)
    }

    fn has_same_metadata(&self, wanted: &Inode, live: &Attributes) -> Result<bool> {
        Ok(wanted.file.is_like(live) && wanted.xattrs == self.live.xattrs(live.lin)?)
    }

    /// Compares the extents, since size and mtime can be forged. A clone of the snapshot's file is the same file.
    fn is_same_file(&mut self, saved: &Attributes, live: &Attributes, path: &FilePath) -> Result<bool> {
        if saved.lin == live.lin && (saved.revision == live.revision || self.is_only_rewritten(saved, live)?) {
            return Ok(true);
        }
        let has_same_content =
            (saved.kind, saved.size) == (live.kind, live.size) && self.has_same_content(saved, live)?;
        // An exact copy stays, even if the original was restricted before an admin restored its permissions.
        if has_same_content && self.has_same_metadata(&Inode::read(&self.saved, saved.lin)?, live)? {
            return Ok(true);
        }
        let wanted = self.decide(saved.lin, Some(live.lin), path)?;
        Ok(has_same_content && self.has_same_metadata(&wanted, live)?)
    }

    /// Returns whether only the defragmenter has changed an inode since the snapshot, and its new blocks can be read. A client
    /// of release 0.4.0 could rewrite a file with any bytes, but that set its ctime.
    fn is_only_rewritten(&self, saved: &Attributes, live: &Attributes) -> Result<bool> {
        Ok(saved.ctime == live.ctime
            && self.live.is_unmodified_since(live.lin, saved.revision)?
            && !self.unreadable.affects(&self.live, live.lin)?)
    }

    fn has_same_content(&self, saved: &Attributes, live: &Attributes) -> Result<bool> {
        if saved.kind == FileKind::File && saved.size == 0 {
            return Ok(true);
        }
        let content = self.saved.content(saved.lin)?;
        if content != self.live.content(live.lin)? {
            return Ok(false);
        }
        let mut next = (content == StoredContent::Extents).then_some(0);
        while let Some(offset) = next {
            let old = self.saved.list_extents(saved.lin, offset, PAGE)?;
            let new = self.live.list_extents(live.lin, offset, PAGE)?;
            if old.extents != new.extents || old.next != new.next {
                return Ok(false);
            }
            next = old.next;
        }
        Ok(true)
    }
}

/// If `inode` is a directory that lies below `root` in `view`, returns all its ancestors in that view, nearest first.
fn ancestors_within(view: &View, inode: Option<&Attributes>, root: Lin) -> Result<Option<Vec<Lin>>> {
    let mut ancestors = Vec::new();
    let mut next = inode.filter(|inode| inode.kind == FileKind::Directory).map(|inode| inode.lin);
    while let Some(lin) = next {
        next = optional(view.links(lin))?.and_then(|mut links| links.pop()).map(|(parent, _)| parent);
        ancestors.extend(next);
    }
    Ok(ancestors.contains(&root).then_some(ancestors))
}
