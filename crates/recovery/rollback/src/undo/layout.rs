//! Adjusts the goals of an undo, which were decided for each file alone, until together they form a valid tree: each
//! name has one file, and each file has a parent. A name is never taken from a file that keeps it. A [`Slot`] is a name
//! in a directory. The methods of [`Layout`] perform blocking I/O.
//!
//! A removed directory is always recreated, and never merged into a live one of the same name. That one may have other
//! permissions, and must not get the removed directory's export.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use types::{FileKind, Lin, Name, Revision};

use super::events::{Slot, additions, for_each_change, is_by_undo};
use super::files::Files;
use super::goal::Goal;
use super::history::CACHED_MAX;
use super::reason::Reason;
use super::{LISTED_MAX, Selection};
use crate::Result;

/// How many directory entries are read at a time.
const PAGE: usize = 256;

/// Selects which tree a path is computed in: the live one before the undo, or the planned one after it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Time {
    Before,
    After,
}

/// The goals of all files that an undo changes, by the inode number of each file's original.
pub struct Layout {
    pub files: Files,
    pub goals: BTreeMap<Lin, Goal>,
    /// The first files of others for whose sake a directory is not moved back.
    pub additions: BTreeSet<Slot>,
    /// Caches the live parent and name of directories that have no goal, and so stay where they are.
    cached_names: BTreeMap<Lin, Option<Slot>>,
}

impl Layout {
    /// Adjusts the goals until none conflicts with another, or with a file that the undo does not change.
    pub fn resolve(files: Files, goals: BTreeMap<Lin, Goal>, selection: &Selection) -> Result<Self> {
        let mut this = Self { files, goals, additions: BTreeSet::new(), cached_names: BTreeMap::new() };
        this.keep_additions_in_place(selection)?;
        this.provide_parents()?;
        this.keep_replacements()?;
        let order = this.newest_first();
        // This terminates: each round makes a file keep a live name or drop a wanted one, and a removed directory tries
        // only one substitute name.
        while this.resolve_conflicts(&order)? {}
        Ok(this)
    }

    /// Orders the files by the user's last change of their names, newest first. Of two files that want the same name,
    /// the one that had it last thus gets it. This order also resolves most chains of renames in one round.
    fn newest_first(&self) -> Vec<Lin> {
        let mut order: Vec<_> = self.goals.iter().map(|(file, goal)| (Reverse(goal.renamed), *file)).collect();
        order.sort_unstable();
        order.into_iter().map(|(_, file)| file).collect()
    }

    /// Cancels each move back that would take along what others have added or written since the user's move. They chose
    /// that place for their data, and other people may be able to read the former one.
    fn keep_additions_in_place(&mut self, selection: &Selection) -> Result<()> {
        let Some(&first) = self.goals.values().flat_map(|goal| goal.returns.values()).min() else { return Ok(()) };
        // Only a file's last addition matters, and it may have very many.
        let mut added = BTreeMap::new();
        for_each_change(&self.files.live.clone(), first, |event| {
            for lin in additions(event).filter(|_| !selection.matches(event) && !is_by_undo(event)) {
                added.insert(self.files.file(lin), event.revision);
            }
            if added.len() >= CACHED_MAX { self.keep_all_in_place(std::mem::take(&mut added)) } else { Ok(()) }
        })?;
        self.keep_all_in_place(added)
    }

    fn keep_all_in_place(&mut self, added: BTreeMap<Lin, Revision>) -> Result<()> {
        let ordered = BTreeSet::from_iter(added.into_iter().map(|(file, revision)| (revision, file)));
        ordered.into_iter().try_for_each(|(revision, file)| self.keep_in_place(file, revision))
    }

    /// Cancels the moves back of a file, and of the directories above it, that the user moved before the revision `added`.
    fn keep_in_place(&mut self, file: Lin, added: Revision) -> Result<()> {
        let names = match self.goals.get_mut(&file) {
            Some(goal) => {
                goal.stay_if_moved_before(added);
                goal.wanted.clone()
            }
            None => self.files.names(&self.files.live, file)?.into_keys().collect(),
        };
        for slot in names {
            let mut seen = BTreeSet::new();
            let mut above = Some(slot.parent);
            while let Some(directory) = above.filter(|directory| seen.insert(*directory)) {
                let stays = self.goals.get_mut(&directory).is_some_and(|goal| goal.stay_if_moved_before(added));
                if stays && self.additions.len() < LISTED_MAX {
                    self.additions.insert(slot.clone());
                }
                above = self.name_of(directory, Time::After)?.map(|slot| slot.parent);
            }
        }
        Ok(())
    }

    /// Adds a goal for each removed directory in which a file is to be restored, and for its removed ancestors. It does
    /// not matter who removed them.
    fn provide_parents(&mut self) -> Result<()> {
        let mut pending: BTreeSet<_> =
            self.goals.values().flat_map(|goal| &goal.wanted).map(|slot| slot.parent).collect();
        let files = &self.files;
        while let Some(directory) = pending.pop_first() {
            let is_planned = self.goals.get(&directory).is_some_and(|goal| !goal.wanted.is_empty());
            if !is_planned
                && files.inode(&files.live, directory)?.is_none()
                && let Some(version) = files.newest(directory, files.live.revision())?
                && let Some(slot) =
                    files.names(&files.live.at_covered(version.snapshot)?, directory)?.into_keys().next()
            {
                pending.insert(slot.parent);
                self.goals.insert(directory, Goal::parent(version, slot));
            }
        }
        Ok(())
    }

    /// Keeps each file with which the user has replaced one that no snapshot has, or that cannot be read. The undo would
    /// otherwise delete the only remaining version of that document.
    fn keep_replacements(&mut self) -> Result<()> {
        let lost: Vec<_> = self.goals.values().flat_map(|goal| goal.unrestorable.iter().cloned()).collect();
        for slot in lost {
            if let Some(entry) = self.files.lookup(&self.files.live, &slot)?
                && let Some(goal) = self.goals.get_mut(&self.files.file(entry.lin))
                && goal.wanted.is_empty()
            {
                goal.keep_live_names();
            }
        }
        Ok(())
    }

    /// Runs one round: drops the wanted names that are not available, and keeps the directories that would not be empty
    /// when removed. Returns whether any goal has changed, in which case another round is needed.
    fn resolve_conflicts(&mut self, order: &[Lin]) -> Result<bool> {
        let mut is_changed = false;
        let mut claims = BTreeSet::new();
        for &file in order {
            let Some(goal) = self.goals.get(&file) else { continue };
            let new: Vec<_> = goal.wanted.iter().filter(|slot| !goal.live_names.contains_key(*slot)).cloned().collect();
            for slot in new {
                let Some(reason) = self.try_claim(&slot, &mut claims)? else { continue };
                is_changed = true;
                self.goals.entry(file).and_modify(|goal| give_up_name(goal, file, &slot, reason));
            }
        }
        let filled: BTreeSet<_> = claims.into_iter().map(|slot| slot.parent).collect();
        for &file in order {
            let is_removed =
                |goal: &&Goal| goal.kind == FileKind::Directory && goal.wanted.is_empty() && file != Lin::ROOT;
            let Some(lin) = self.goals.get(&file).filter(is_removed).and_then(|goal| goal.current) else { continue };
            if filled.contains(&file) || self.keeps_entries(lin)? {
                is_changed = true;
                self.goals.entry(file).and_modify(|goal| {
                    goal.keep_live_names();
                    goal.reason = Some(Reason::NotEmpty);
                });
            }
        }
        Ok(is_changed)
    }

    /// Reserves a slot for a file by adding it to `claims`, and returns `None`. If its directory cannot be restored or
    /// another file has the name, returns that reason for the report.
    fn try_claim(&mut self, slot: &Slot, claims: &mut BTreeSet<Slot>) -> Result<Option<Reason>> {
        if self.ancestry(slot, Time::After)?.is_none() {
            return Ok(Some(Reason::NoDirectory));
        }
        let is_free = self.files.lookup(&self.files.live, slot)?.is_none_or(|entry| self.vacates(entry.lin, slot));
        Ok((!is_free || !claims.insert(slot.clone())).then_some(Reason::NameInUse))
    }

    /// Returns whether the undo takes the name `slot` away from the inode `lin`.
    fn vacates(&self, lin: Lin, slot: &Slot) -> bool {
        self.goals.get(&self.files.file(lin)).is_some_and(|goal| !goal.wanted.contains(slot))
    }

    /// Returns whether any live entry of a directory is still there after the undo.
    fn keeps_entries(&self, parent: Lin) -> Result<bool> {
        let mut after = None;
        loop {
            let entries = self.files.live.read_directory(parent, after.as_ref(), PAGE)?;
            let Some(last) = entries.last() else { return Ok(false) };
            after = Some(last.name.clone());
            for entry in entries {
                let slot = Slot { parent, name: entry.name };
                if !self.files.temporaries.0.contains_key(&slot) && !self.vacates(entry.lin, &self.files.slot(slot)) {
                    return Ok(true);
                }
            }
        }
    }

    /// Returns `slot` followed by the slots of its ancestors, nearest first. Returns `None` if an ancestor is missing
    /// or the ancestors form a cycle.
    pub fn ancestry(&mut self, slot: &Slot, time: Time) -> Result<Option<Vec<Slot>>> {
        let mut slots = vec![slot.clone()];
        let mut seen = BTreeSet::new();
        let mut directory = slot.parent;
        while directory != Lin::ROOT {
            let Some(above) = self.name_of(directory, time)?.filter(|_| seen.insert(directory)) else {
                return Ok(None);
            };
            directory = above.parent;
            slots.push(above);
        }
        Ok(Some(slots))
    }

    /// Returns the parent and name of a directory, or `None` if it has none at that time.
    pub fn name_of(&mut self, directory: Lin, time: Time) -> Result<Option<Slot>> {
        if let Some(goal) = self.goals.get(&directory) {
            let wanted = goal.wanted.first().filter(|_| time == Time::After);
            return Ok(wanted.or_else(|| goal.live_names.keys().next()).cloned());
        }
        if let Some(slot) = self.cached_names.get(&directory) {
            return Ok(slot.clone());
        }
        let slot = self.files.names(&self.files.live, directory)?.into_keys().next();
        self.cached_names.insert(directory, slot.clone());
        Ok(slot)
    }
}

/// Gives up restoring the name `slot`, so that the file keeps its live names. A removed directory whose name is in use
/// gets one substitute, `NAME.restored-LIN`, so that the files in it can still be restored.
fn give_up_name(goal: &mut Goal, file: Lin, slot: &Slot, reason: Reason) {
    goal.wanted.remove(slot);
    goal.keep_live_names();
    let is_removed = goal.kind == FileKind::Directory && goal.current.is_none();
    if !is_removed || reason != Reason::NameInUse || goal.reason == Some(Reason::SubstituteName) {
        goal.reason = Some(reason);
        return;
    }
    let suffix = format!("restored-{file}");
    goal.wanted.insert(match Name::new([slot.name.as_bytes(), suffix.as_bytes()].join(&b'.')) {
        Ok(name) => Slot { parent: slot.parent, name },
        Err(_) => slot.beside(suffix),
    });
    goal.reason = Some(Reason::SubstituteName);
}
