//! Makes the goals of all files fit into one tree. A name is never taken from a file that stays. All functions block.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cluster::ClusterError;
use types::{FileKind, Lin};

use super::events::Slot;
use super::files::Files;
use super::goal::{Content, Goal, Metadata};

/// Directory entries that are read at once.
const PAGE: usize = 256;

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
    /// The directory that takes the entries of each one: itself, unless it was removed and another has its name.
    stand_ins: BTreeMap<Lin, Lin>,
    recreated: BTreeMap<Slot, Lin>,
    /// The live names of the directories that have no goal.
    cached_names: BTreeMap<Lin, Option<Slot>>,
}

impl Layout {
    pub fn settle(files: Files, goals: BTreeMap<Lin, Goal>) -> Result<Self, ClusterError> {
        let mut this = Self {
            files,
            goals,
            stand_ins: BTreeMap::new(),
            recreated: BTreeMap::new(),
            cached_names: BTreeMap::new(),
        };
        for file in this.newest_first() {
            this.provide_parents(file)?;
        }
        this.keep_replacements()?;
        let order = this.newest_first();
        // Each round only adds to what stays, so the loop ends.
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

    fn provide_parents(&mut self, file: Lin) -> Result<(), ClusterError> {
        let Some(goal) = self.goals.get(&file).filter(|goal| !goal.wanted.is_empty()) else { return Ok(()) };
        if goal.kind == FileKind::Directory && goal.current.is_none() {
            return self.provide(file).map(drop);
        }
        let former = goal.wanted.clone();
        let mut wanted = BTreeSet::new();
        for Slot { parent, name } in former {
            wanted.insert(Slot { parent: self.provide(parent)?, name });
        }
        self.edit(file, |goal| goal.wanted = wanted);
        Ok(())
    }

    /// Plans to recreate a directory and those above it, if they are missing. Returns its stand-in.
    fn provide(&mut self, mut directory: Lin) -> Result<Lin, ClusterError> {
        let mut missing = Vec::new();
        while !self.stand_ins.contains_key(&directory) {
            self.stand_ins.insert(directory, directory);
            if self.files.inode(&self.files.live, directory)?.is_none()
                && let Some(Slot { parent, name }) = self.former_name(directory)?
            {
                missing.push((directory, name));
                directory = parent;
            }
        }
        let mut parent = self.stand_ins.get(&directory).copied().unwrap_or(directory);
        for (removed, name) in missing.into_iter().rev() {
            parent = self.adopt_or_recreate(removed, Slot { parent, name })?;
            self.stand_ins.insert(removed, parent);
        }
        Ok(parent)
    }

    /// Returns the name of a removed directory, and gives it a goal if the user is not the one who has removed it.
    fn former_name(&mut self, directory: Lin) -> Result<Option<Slot>, ClusterError> {
        if let Some(slot) = self.goals.get(&directory).and_then(|goal| goal.wanted.first()) {
            return Ok(Some(slot.clone()));
        }
        let Some(version) = self.files.newest(directory, self.files.live.revision())? else { return Ok(None) };
        let slot = self.files.names(&self.files.live.at(version.snapshot)?, directory)?.into_keys().next();
        self.goals.extend(slot.clone().map(|slot| (directory, Goal::parent(version, slot))));
        Ok(slot)
    }

    fn adopt_or_recreate(&mut self, removed: Lin, slot: Slot) -> Result<Lin, ClusterError> {
        let occupant = self.files.lookup(&self.files.live, &slot)?.filter(|entry| entry.kind == FileKind::Directory);
        let moves_away = |goal: &Goal| !goal.wanted.is_empty() && !goal.wanted.contains(&slot);
        let occupant = occupant.map(|entry| self.files.file(entry.lin));
        let occupant = occupant.filter(|file| !self.goals.get(file).is_some_and(moves_away));
        let Some(stand_in) = occupant.or_else(|| self.recreated.get(&slot).copied()) else {
            self.recreated.insert(slot.clone(), removed);
            self.edit(removed, |goal| goal.wanted = BTreeSet::from([slot]));
            return Ok(removed);
        };
        let metadata = self.goals.remove(&removed).and_then(|goal| match goal.content {
            Some(Content::Copy(version)) => goal.metadata.or(Some(Metadata::Saved { version, has_mtime: false })),
            _ => None,
        });
        // The user's own directory stays, but with the permissions of the removed one.
        if let Some(goal) = self.goals.get_mut(&stand_in).filter(|goal| goal.wanted.is_empty()) {
            goal.stay();
            goal.metadata = metadata;
        }
        Ok(stand_in)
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
                self.edit(file, |goal| {
                    goal.wanted.remove(&slot);
                    goal.stay();
                    goal.reason = Some(reason);
                });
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

    fn name_of(&mut self, directory: Lin, time: Time) -> Result<Option<Slot>, ClusterError> {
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
