//! Directory entries, and the operations on them that are not yet durable.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};

use runtime::Seed;

use super::InodeNumber;
use super::survival::Survival;

/// The entries of one directory.
pub type Entries = BTreeMap<OsString, InodeNumber>;

/// An atomic directory operation.
#[derive(Clone, Debug)]
pub struct Step(Vec<(InodeNumber, OsString, Option<InodeNumber>)>);

impl Step {
    /// Sets an entry, or removes it if `target` is `None`.
    pub fn one(directory: InodeNumber, name: &OsStr, target: Option<InodeNumber>) -> Self {
        Self(vec![(directory, name.to_owned(), target)])
    }

    /// Adds another entry change to the same operation.
    #[must_use]
    pub fn and(mut self, directory: InodeNumber, name: &OsStr, target: Option<InodeNumber>) -> Self {
        self.0.push((directory, name.to_owned(), target));
        self
    }

    /// Returns the inodes that the operation links.
    fn named(&self) -> impl Iterator<Item = InodeNumber> {
        self.0.iter().filter_map(|(_, _, target)| *target)
    }

    /// Returns the entries that the operation changes.
    fn names(&self) -> impl Iterator<Item = (InodeNumber, &OsStr)> {
        self.0.iter().map(|(directory, name, _)| (*directory, name.as_os_str()))
    }
}

/// All directories. One is created implicitly by its first operation.
#[derive(Clone, Debug, Default)]
pub struct Names {
    now: BTreeMap<InodeNumber, Entries>,
    synced: BTreeMap<InodeNumber, Entries>,
    /// Unsynced operations, oldest first.
    pending: Vec<Step>,
}

fn apply(directories: &mut BTreeMap<InodeNumber, Entries>, step: &Step) {
    for (directory, name, target) in &step.0 {
        let entries = directories.entry(*directory).or_default();
        match target {
            Some(number) => entries.insert(name.clone(), *number),
            None => entries.remove(name),
        };
    }
}

fn unlink_all(directories: &mut BTreeMap<InodeNumber, Entries>, number: InodeNumber) {
    directories.values_mut().for_each(|entries| entries.retain(|_, found| *found != number));
}

impl Names {
    /// Returns a directory's entries.
    pub fn of(&self, directory: InodeNumber) -> Option<&Entries> {
        self.now.get(&directory)
    }

    /// Looks up an entry.
    pub fn get(&self, directory: InodeNumber, name: &OsStr) -> Option<InodeNumber> {
        self.now.get(&directory)?.get(name).copied()
    }

    /// Applies an operation.
    pub fn step(&mut self, step: Step) {
        apply(&mut self.now, &step);
        self.pending.push(step);
    }

    /// Returns an inode's link count.
    pub fn count(&self, number: InodeNumber) -> usize {
        self.now.values().flat_map(Entries::values).filter(|found| **found == number).count()
    }

    /// Makes a directory's entries durable. A rename across directories persists atomically, along with earlier changes
    /// to the other name, but nothing else in the other directory does.
    pub fn sync(&mut self, directory: InodeNumber) {
        let mut settled = BTreeSet::new();
        let mut kept = vec![false; self.pending.len()];
        for (step, kept) in self.pending.iter().zip(&mut kept).rev() {
            *kept = step.names().any(|name| name.0 == directory || settled.contains(&name));
            if *kept {
                settled.extend(step.names());
            }
        }
        let pending = std::mem::take(&mut self.pending);
        for (step, kept) in pending.into_iter().zip(kept) {
            match kept {
                true => apply(&mut self.synced, &step),
                false => self.pending.push(step),
            }
        }
    }

    /// Returns the inodes that are linked now or could be after a power loss.
    pub fn referenced(&self) -> BTreeSet<InodeNumber> {
        let named = self.now.values().chain(self.synced.values()).flat_map(Entries::values).copied();
        let pending = self.pending.iter().flat_map(Step::named);
        named.chain(pending).collect()
    }

    /// Returns the synced entries plus a prefix (journal) or subset (POSIX) of the pending operations. A directory that
    /// was moved several times keeps exactly one name.
    pub fn after_power_loss(&self, seed: &Seed, is_directory: impl Fn(InodeNumber) -> bool) -> Self {
        let survival = Survival::draw(seed);
        let mut left = self.synced.clone();
        let mut keep = |step: &Step| {
            step.named().filter(|number| is_directory(*number)).for_each(|number| unlink_all(&mut left, number));
            apply(&mut left, step);
        };
        if seed.below(2) == 0 {
            let count = usize::try_from(survival.up_to(self.pending.len() as u64)).unwrap_or(usize::MAX);
            self.pending.iter().take(count).for_each(&mut keep);
        } else {
            self.pending.iter().filter(|_| survival.survives()).for_each(&mut keep);
        }
        Self { now: left.clone(), synced: left, pending: Vec::new() }
    }

    /// Drops directories that are not reachable from `top`.
    pub fn forget_unreachable(&mut self, top: InodeNumber) {
        let mut next = vec![top];
        let mut reachable = BTreeSet::new();
        while let Some(directory) = next.pop() {
            if reachable.insert(directory) {
                next.extend(self.now.get(&directory).into_iter().flat_map(Entries::values));
            }
        }
        self.now.retain(|directory, _| reachable.contains(directory));
        self.synced.retain(|directory, _| reachable.contains(directory));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: InodeNumber = InodeNumber(10);
    const B: InodeNumber = InodeNumber(11);
    const FILE: InodeNumber = InodeNumber(12);

    fn name(text: &str) -> &OsStr {
        OsStr::new(text)
    }

    fn losses(names: &Names) -> impl Iterator<Item = Names> {
        (0..200).map(|seed| names.after_power_loss(&Seed::fixed(seed), |_| false))
    }

    #[test]
    fn entry_is_durable_only_after_its_directory_syncs() {
        let mut names = Names::default();
        names.step(Step::one(A, name("x"), Some(FILE)));
        names.sync(B);
        let outcomes: BTreeSet<_> = losses(&names).map(|left| left.get(A, name("x"))).collect();
        assert_eq!(outcomes, BTreeSet::from([None, Some(FILE)]));
        names.sync(A);
        assert!(losses(&names).all(|left| left.get(A, name("x")) == Some(FILE)));
    }

    #[test]
    fn rename_persists_atomically_with_its_source() {
        let mut names = Names::default();
        names.step(Step::one(A, name("other"), Some(FILE)));
        names.step(Step::one(A, name("x"), Some(FILE)));
        names.step(Step::one(A, name("x"), None).and(B, name("y"), Some(FILE)));
        let both = |left: &Names| (left.get(A, name("x")), left.get(B, name("y")));
        let outcomes: BTreeSet<_> = losses(&names).map(|left| both(&left)).collect();
        assert_eq!(outcomes, BTreeSet::from([(None, None), (Some(FILE), None), (None, Some(FILE))]));
        names.sync(B);
        assert!(losses(&names).all(|left| both(&left) == (None, Some(FILE))));
        let others: BTreeSet<_> = losses(&names).map(|left| left.get(A, name("other"))).collect();
        assert_eq!(others, BTreeSet::from([None, Some(FILE)]), "the other directory was not synced");
    }

    #[test]
    fn unsynced_operations_survive_as_prefix_or_subset() {
        let mut names = Names::default();
        for number in 0..6 {
            names.step(Step::one(A, name(&number.to_string()), Some(InodeNumber(20 + number))));
        }
        let survivors = |left: Names| (0..6).map(|number| left.get(A, name(&number.to_string())).is_some()).collect();
        let outcomes: BTreeSet<Vec<bool>> = losses(&names).map(survivors).collect();
        for count in 0..=6 {
            let prefix: Vec<_> = (0..6).map(|number| number < count).collect();
            assert!(outcomes.contains(&prefix), "the first {count}");
        }
        assert!(
            outcomes.iter().any(|left| !left[0] && left[5]),
            "a later operation can survive without an earlier one"
        );
    }
}
