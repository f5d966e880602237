//! Makes the goals of all files fit into one tree. A name is never taken from a file that stays. All functions block.
//!
//! A removed directory is always recreated. Another one of the same name may have other permissions, and must not get its export.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cluster::ClusterError;
use types::{FileKind, Lin, Name};

use super::events::Slot;
use super::files::Files;
use super::goal::Goal;

/// Directory entries that are read at once.
const PAGE: usize = 256;

const BESIDE: &str = "recreated under this name, because another file has its former one";
const NAME_IN_USE: &str = "another file has its former name";
const NO_DIRECTORY: &str = "its former directory cannot be restored";
const NOT_EMPTY: &str = "it contains files that stay";

/// Before the undo, or after it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Time {
    Before,
    After,
}

pub struct Layout {
    pub files: Files,
    pub goals: BTreeMap<Lin, Goal>,
    /// The live names of the directories that have no goal.
    cached_names: BTreeMap<Lin, Option<Slot>>,
}

impl Layout {
    pub fn settle(files: Files, goals: BTreeMap<Lin, Goal>) -> Result<Self, ClusterError> {
        let mut this = Self { files, goals, cached_names: BTreeMap::new() };
        this.provide_parents()?;
        this.keep_replacements()?;
        let order = this.newest_first();
        // Each round adds to what stays or gives a directory its one other name, so the loop ends.
        while this.resolve_conflicts(&order)? {}
        Ok(this)
    }

    /// Of two files that want one name, the one that had it last gets it. This order also resolves most chains in one round.
    fn newest_first(&self) -> Vec<Lin> {
        let mut order: Vec<_> = self.goals.iter().map(|(file, goal)| (Reverse(goal.renamed), *file)).collect();
        order.sort_unstable();
        order.into_iter().map(|(_, file)| file).collect()
    }

    fn edit(&mut self, file: Lin, change: impl FnOnce(&mut Goal)) {
        if let Some(goal) = self.goals.get_mut(&file) {
            change(goal);
        }
    }

    /// Plans to recreate the removed directories that other files need, whoever has removed them.
    fn provide_parents(&mut self) -> Result<(), ClusterError> {
        let mut pending: BTreeSet<_> =
            self.goals.values().flat_map(|goal| &goal.wanted).map(|slot| slot.parent).collect();
        let files = &self.files;
        while let Some(directory) = pending.pop_first() {
            let is_planned = self.goals.get(&directory).is_some_and(|goal| !goal.wanted.is_empty());
            if !is_planned
                && files.inode(&files.live, directory)?.is_none()
                && let Some(version) = files.newest(directory, files.live.revision())?
                && let Some(slot) = files.names(&files.live.at(version.snapshot)?, directory)?.into_keys().next()
            {
                pending.insert(slot.parent);
                self.goals.insert(directory, Goal::parent(version, slot));
            }
        }
        Ok(())
    }

    /// If the user has replaced a file that no snapshot has, the replacement is all that is left of it.
    fn keep_replacements(&mut self) -> Result<(), ClusterError> {
        let lost: Vec<_> = self.goals.values().flat_map(|goal| goal.lost.iter().cloned()).collect();
        for slot in lost {
            if let Some(entry) = self.files.lookup(&self.files.live, &slot)?
                && let Some(goal) = self.goals.get_mut(&self.files.file(entry.lin))
                && goal.wanted.is_empty()
            {
                goal.stay();
            }
        }
        Ok(())
    }

    /// Returns whether a goal had to be changed.
    fn resolve_conflicts(&mut self, order: &[Lin]) -> Result<bool, ClusterError> {
        let mut is_changed = false;
        let mut claims = BTreeSet::new();
        for &file in order {
            let Some(goal) = self.goals.get(&file) else { continue };
            let new: Vec<_> = goal.wanted.iter().filter(|slot| !goal.present.contains_key(*slot)).cloned().collect();
            for slot in new {
                let Some(reason) = self.obstacle(&slot, &mut claims)? else { continue };
                is_changed = true;
                self.edit(file, |goal| give_up(goal, file, &slot, reason));
            }
        }
        let filled: BTreeSet<_> = claims.into_iter().map(|slot| slot.parent).collect();
        for &file in order {
            let is_removed =
                |goal: &&Goal| goal.kind == FileKind::Directory && goal.wanted.is_empty() && file != Lin::ROOT;
            let Some(lin) = self.goals.get(&file).filter(is_removed).and_then(|goal| goal.current) else { continue };
            if filled.contains(&file) || self.keeps_entries(lin)? {
                is_changed = true;
                self.edit(file, |goal| {
                    goal.stay();
                    goal.reason = Some(NOT_EMPTY);
                });
            }
        }
        Ok(is_changed)
    }

    /// Claims a slot, or returns why that is not possible.
    fn obstacle(&mut self, slot: &Slot, claims: &mut BTreeSet<Slot>) -> Result<Option<&'static str>, ClusterError> {
        if self.ancestry(slot, Time::After)?.is_none() {
            return Ok(Some(NO_DIRECTORY));
        }
        let is_free = self.files.lookup(&self.files.live, slot)?.is_none_or(|entry| self.leaves(entry.lin, slot));
        Ok((!is_free || !claims.insert(slot.clone())).then_some(NAME_IN_USE))
    }

    fn leaves(&self, lin: Lin, slot: &Slot) -> bool {
        self.goals.get(&self.files.file(lin)).is_some_and(|goal| !goal.wanted.contains(slot))
    }

    fn keeps_entries(&self, parent: Lin) -> Result<bool, ClusterError> {
        let mut after = None;
        loop {
            let entries = self.files.live.read_directory(parent, after.as_ref(), PAGE)?;
            let Some(last) = entries.last() else { return Ok(false) };
            after = Some(last.name.clone());
            for entry in entries {
                let slot = Slot { parent, name: entry.name };
                if !self.files.temporaries.0.contains_key(&slot) && !self.leaves(entry.lin, &self.files.slot(slot)) {
                    return Ok(true);
                }
            }
        }
    }

    /// Returns a slot and those of the directories above it, or `None` if they do not lead to the root.
    pub fn ancestry(&mut self, slot: &Slot, time: Time) -> Result<Option<Vec<Slot>>, ClusterError> {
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

    pub fn name_of(&mut self, directory: Lin, time: Time) -> Result<Option<Slot>, ClusterError> {
        if let Some(goal) = self.goals.get(&directory) {
            let wanted = goal.wanted.first().filter(|_| time == Time::After);
            return Ok(wanted.or_else(|| goal.present.keys().next()).cloned());
        }
        if let Some(slot) = self.cached_names.get(&directory) {
            return Ok(slot.clone());
        }
        let slot = self.files.names(&self.files.live, directory)?.into_keys().next();
        self.cached_names.insert(directory, slot.clone());
        Ok(slot)
    }
}

/// Drops a wanted name. A removed directory tries one other name, so that its files still come back.
fn give_up(goal: &mut Goal, file: Lin, slot: &Slot, reason: &'static str) {
    goal.wanted.remove(slot);
    goal.stay();
    let is_removed = goal.kind == FileKind::Directory && goal.current.is_none();
    if !is_removed || reason != NAME_IN_USE || goal.reason == Some(BESIDE) {
        goal.reason = Some(reason);
        return;
    }
    let suffix = format!("restored-{file}");
    goal.wanted.insert(match Name::new([slot.name.as_bytes(), suffix.as_bytes()].join(&b'.')) {
        Ok(name) => Slot { parent: slot.parent, name },
        Err(_) => slot.beside(suffix),
    });
    goal.reason = Some(BESIDE);
}
