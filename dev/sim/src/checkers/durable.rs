//! Every synced byte is readable. A killed mount leaves a prefix of its changes, and a living one loses none (docs/semantics.md).

use std::collections::BTreeMap;
use std::ops::Range;

use client::TEMPORARY_PREFIX;

/// The length of each write of a stream. All other writes are shorter.
pub(crate) const STREAM_WRITE_BYTES: usize = 1 << 20;

/// The content of each file, by path.
pub(crate) type Tree = BTreeMap<String, Vec<u8>>;
/// The number of the file at each path.
pub(crate) type Names = BTreeMap<String, usize>;

/// Leaves out the one conflict copy that a mount may have been making when it was killed.
pub(crate) fn without_unfinished_copy(found: &Tree) -> Tree {
    let is_temporary = |path: &&String| path.rsplit('/').next().is_some_and(|name| name.starts_with(TEMPORARY_PREFIX));
    let unfinished = found.keys().find(is_temporary);
    let mut finished = found.clone();
    finished.retain(|path, _| Some(path) != unfinished);
    finished
}

/// A change by a mount. Files are numbered in the order of their creation, and only grow.
enum Step {
    Create {
        path: String,
        file: usize,
    },
    Grow {
        file: usize,
        start: usize,
        length: usize,
    },
    /// The file is closed by then.
    Rename {
        from: String,
        to: String,
        file: usize,
    },
    Remove {
        path: String,
    },
}

/// The changes of the only mount that writes to a tree. Each is recorded before it is attempted.
#[derive(Default)]
pub(crate) struct History {
    steps: Vec<Step>,
    /// How many steps are durable.
    synced: usize,
    /// How many steps there were when the mount last accepted a write.
    accepted: usize,
    /// All bytes that were ever written to each file.
    contents: Vec<Vec<u8>>,
    /// The state after all steps.
    latest: State,
}

/// What a prefix of the steps has made.
#[derive(Default)]
struct State {
    names: Names,
    written: BTreeMap<usize, usize>,
    /// The length that each file must at least have.
    promised: BTreeMap<usize, usize>,
}

impl State {
    fn apply(&mut self, step: &Step) {
        match step {
            Step::Create { path, file } => {
                self.names.insert(path.clone(), *file);
            }
            Step::Grow { file, length, .. } => {
                self.written.insert(*file, *length);
            }
            Step::Remove { path } => {
                self.names.remove(path);
            }
            Step::Rename { from, to, file } => {
                self.names.remove(from);
                self.names.insert(to.clone(), *file);
                self.promised.insert(*file, self.written.get(file).copied().unwrap_or(0));
            }
        }
    }
}

impl History {
    /// Returns the files that exist after all steps.
    pub(crate) fn names(&self) -> &Names {
        &self.latest.names
    }

    /// Returns all that was written to a file.
    pub(crate) fn content(&self, file: usize) -> &[u8] {
        self.contents.get(file).expect("the file was created")
    }

    /// Returns the number of the new file.
    pub(crate) fn create(&mut self, path: &str) -> usize {
        let file = self.contents.len();
        self.contents.push(Vec::new());
        self.push(Step::Create { path: path.to_owned(), file });
        file
    }

    /// Returns the offset of the bytes.
    pub(crate) fn append(&mut self, file: usize, bytes: &[u8]) -> u64 {
        let content = self.contents.get_mut(file).expect("the file was created");
        let offset = content.len();
        content.extend_from_slice(bytes);
        self.push(Step::Grow { file, start: offset, length: offset + bytes.len() });
        offset as u64
    }

    pub(crate) fn rename(&mut self, from: &str, to: &str) {
        let file = *self.names().get(from).expect("the file exists");
        self.push(Step::Rename { from: from.to_owned(), to: to.to_owned(), file });
    }

    pub(crate) fn remove(&mut self, path: &str) {
        self.push(Step::Remove { path: path.to_owned() });
    }

    /// Notes that the mount has accepted all writes so far.
    pub(crate) fn accept(&mut self) {
        self.accepted = self.steps.len();
    }

    /// Notes that all steps so far are durable.
    pub(crate) fn sync(&mut self) {
        self.synced = self.steps.len();
    }

    fn push(&mut self, step: Step) {
        self.latest.apply(&step);
        self.steps.push(step);
    }

    /// Checks that `found` results from a prefix of the steps that includes all synced ones.
    pub(crate) fn check_prefix(&self, found: &Tree) -> Result<(), String> {
        let mut state = self.synced_state();
        let mut closest = self.differences(&state, found);
        for step in self.steps.iter().skip(self.synced) {
            state.apply(step);
            closest = std::cmp::min_by_key(closest, self.differences(&state, found), Vec::len);
        }
        closest.first().map_or(Ok(()), |first| {
            let Self { steps, synced, .. } = self;
            Err(format!(
                "{first}, and {} more paths differ; {synced} of {} changes were synced",
                closest.len() - 1,
                steps.len()
            ))
        })
    }

    /// Checks only the synced files whose names have not changed since. After a rescue, the other changes need not form a prefix.
    pub(crate) fn check_synced(&self, found: &Tree) -> Result<(), String> {
        let mut state = self.synced_state();
        for step in self.steps.iter().skip(self.synced) {
            match step {
                Step::Rename { from, to, .. } => state.names.retain(|path, _| path != from && path != to),
                Step::Remove { path } => {
                    state.names.remove(path);
                }
                Step::Create { .. } | Step::Grow { .. } => {}
            }
        }
        state.names.keys().find_map(|path| self.difference(&state, path, found)).map_or(Ok(()), Err)
    }

    /// Checks that each accepted write to a file that still has a name is in the cluster or in a `rescued` file, at its offset.
    /// Any file will do, because its creation or rename may have been rescued, or have made a conflict copy.
    pub(crate) fn check_accepted(&self, found: &Tree, rescued: &[Vec<u8>]) -> Result<(), String> {
        for step in self.steps.iter().take(self.accepted) {
            let Step::Grow { file, start, length } = *step else { continue };
            let Some((path, _)) = self.names().iter().find(|(_, named)| **named == file) else { continue };
            let is_kept = |part: Range<usize>| {
                let written = self.content(file).get(part.clone());
                found.values().chain(rescued).any(|bytes| bytes.get(part.clone()) == written)
            };
            // A batch of a stream ends at the boundary of a chunk, so the cluster may have only the start of one write.
            let mut cuts = found.values().map(Vec::len).filter(|end| (start + 1..length).contains(end));
            let is_of_stream = length - start == STREAM_WRITE_BYTES;
            let is_cut = is_of_stream && cuts.any(|cut| is_kept(start..cut) && is_kept(cut..length));
            if !is_cut && !is_kept(start..length) {
                return Err(format!("bytes {start}..{length} of {path} are neither in the cluster nor rescued"));
            }
        }
        Ok(())
    }

    fn synced_state(&self) -> State {
        let mut state = State::default();
        self.steps.iter().take(self.synced).for_each(|step| state.apply(step));
        state.promised = state.written.clone();
        state
    }

    fn differences(&self, state: &State, found: &Tree) -> Vec<String> {
        let wrong = state.names.keys().filter_map(|path| self.difference(state, path, found));
        let extra = found.keys().filter(|path| !state.names.contains_key(*path));
        wrong.chain(extra.map(|path| format!("{path} should not exist"))).collect()
    }

    fn difference(&self, state: &State, path: &str, found: &Tree) -> Option<String> {
        let file = *state.names.get(path)?;
        let promised = state.promised.get(&file).copied().unwrap_or(0);
        match found.get(path) {
            None => Some(format!("{path} is missing")),
            Some(bytes) if !self.content(file).starts_with(bytes) => Some(format!("{path} has the wrong content")),
            Some(bytes) if bytes.len() < promised => Some(format!("{path} has {} of {promised} bytes", bytes.len())),
            Some(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Syncs `a`. Then creates `b`, and replaces `a`.
    fn history() -> History {
        let mut history = History::default();
        let file = history.create("a");
        history.append(file, b"old");
        history.sync();
        history.create("b");
        let file = history.create("new");
        history.append(file, b"new");
        history.rename("new", "a");
        history
    }

    fn tree(files: &[(&str, &str)]) -> Tree {
        files.iter().map(|(path, content)| (path.to_string(), content.as_bytes().to_vec())).collect()
    }

    #[test]
    fn any_prefix_after_the_sync_is_allowed() {
        history().check_prefix(&tree(&[("a", "old")])).unwrap();
        history().check_prefix(&tree(&[("a", "old"), ("b", ""), ("new", "n")])).unwrap();
        history().check_prefix(&tree(&[("a", "new"), ("b", "")])).unwrap();
    }

    #[test]
    fn killed_mount_leaves_at_most_one_unfinished_copy() {
        let check = |files| history().check_prefix(&without_unfinished_copy(&tree(files)));
        check(&[("a", "old"), ("1/.holdfast-put-1", "")]).unwrap();
        check(&[("a", "old"), ("1/.holdfast-put-1", ""), ("1/.holdfast-put-2", "")]).unwrap_err();
    }

    #[test]
    fn lost_and_reordered_changes_are_found() {
        history().check_prefix(&tree(&[])).unwrap_err();
        history().check_prefix(&tree(&[("a", "ol")])).unwrap_err();
        history().check_prefix(&tree(&[("a", "new")])).unwrap_err();
        history().check_prefix(&tree(&[("a", ""), ("b", "")])).unwrap_err();
    }

    #[test]
    fn accepted_writes_are_in_the_cluster_or_rescued() {
        let mut history = History::default();
        let file = history.create("a");
        history.append(file, b"one");
        history.append(file, b"two");
        history.accept();
        history.append(file, b"refused");
        let rescued = [b"\0\0\0two".to_vec()];
        history.check_accepted(&tree(&[("a", "one")]), &rescued).unwrap();
        history.check_accepted(&tree(&[("a", "one")]), &[]).unwrap_err();
        history.check_accepted(&tree(&[("a", "")]), &rescued).unwrap_err();
    }

    #[test]
    fn synced_history_allows_only_its_end() {
        let mut history = history();
        history.sync();
        history.check_prefix(&tree(&[("a", "old")])).unwrap_err();
        history.remove("b");
        history.check_synced(&tree(&[("a", "new")])).unwrap();
        history.check_synced(&tree(&[("a", "old")])).unwrap_err();
    }
}
