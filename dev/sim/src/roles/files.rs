//! The users' files. Each new or extended file is longer than all earlier ones, and its content can be verified by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use runtime::Seed;

use crate::Failure;
use crate::disk::files_below;
use crate::run::pick;

/// The directories that have files.
pub(super) const DIRECTORIES: [&str; 2] = ["/a", "/b"];
const NAMES: [&str; 4] = ["w", "x", "y", "z"];
/// In bytes. Only the first few files are small enough to be stored in the namespace.
const LENGTH_STEP: usize = 500;

/// The lengths of files, by absolute path.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Files(BTreeMap<String, usize>);

pub(super) fn content(length: usize) -> Vec<u8> {
    part(0, length)
}

/// Returns the bytes with which one edit has brought a file from `start` to `end` bytes. They begin with that end.
fn part(start: usize, end: usize) -> Vec<u8> {
    let noise = testkit::noise(end as u64, end - start);
    end.to_le_bytes().into_iter().chain(noise).take(end - start).collect()
}

/// Returns whether the bytes from `start` on consist of whole parts.
fn is_intact(bytes: &[u8], start: usize) -> bool {
    let rest = bytes.get(start..).unwrap_or_default();
    let end =
        rest.first_chunk().map(|end| usize::from_le_bytes(*end)).filter(|end| (start + 1..bytes.len()).contains(end));
    match end {
        Some(end) => rest.starts_with(&part(start, end)) && is_intact(bytes, end),
        None => rest == part(start, bytes.len()),
    }
}

impl Files {
    /// Reads and removes a local copy of the root directory. Fails if a file has the wrong content.
    pub(super) fn take(copy: &Path) -> Result<Self, Failure> {
        let read = |file: &Path| {
            let path = format!("/{}", file.strip_prefix(copy).expect("the file is in the copy").display());
            let bytes = fs::read(file).expect("the copy is readable");
            if !is_intact(&bytes, 0) {
                return Err(Failure::new("content", format!("{path} has bytes that nobody has written")));
            }
            Ok((path, bytes.len()))
        };
        let files: Result<_, _> = files_below(copy).iter().map(|file| read(file)).collect();
        let _maybe_missing = fs::remove_dir_all(copy);
        files.map(Self)
    }

    pub(super) fn within(&self, directory: &str) -> Self {
        Self(self.0.clone().into_iter().filter(|(path, _)| path.starts_with(directory)).collect())
    }

    /// Returns whether each of the [`DIRECTORIES`] at or below `root` has files. No edit empties one.
    pub(super) fn cover(&self, root: &str) -> bool {
        DIRECTORIES.iter().all(|directory| !directory.starts_with(root) || !self.within(directory).0.is_empty())
    }

    /// Returns a number that grows with each new file, and that no edit lowers.
    pub(super) fn version(&self) -> usize {
        self.0.values().copied().max().unwrap_or(0)
    }
}

/// A command that changes one directory atomically.
pub(super) struct Edit {
    pub(super) line: String,
    pub(super) input: Vec<u8>,
}

/// Every state that a directory may have had on any cluster, except in a test.
#[derive(Default)]
pub(super) struct States {
    known: BTreeSet<Files>,
    last_length: usize,
}

impl States {
    /// Draws an edit of a directory, and applies it to `files`.
    pub(super) fn edit(&mut self, seed: &Seed, files: &mut Files, directory: &str) -> Edit {
        let [path, other] = [(); 2].map(|()| format!("{directory}/{}", pick(seed, &NAMES)));
        let edit = match files.0.get(&path).copied() {
            Some(length) if !files.0.contains_key(&other) && seed.below(2) == 0 => {
                files.0.remove(&path);
                files.0.insert(other.clone(), length);
                Edit { line: format!("fs mv {path} {other}"), input: Vec::new() }
            }
            Some(length) if length < files.within(directory).version() && seed.below(2) == 0 => {
                files.0.remove(&path);
                Edit { line: format!("fs rm {path}"), input: Vec::new() }
            }
            // This leaves tails for the defragmenter.
            Some(length) if seed.below(2) == 0 => {
                self.last_length += LENGTH_STEP;
                files.0.insert(path.clone(), self.last_length);
                Edit { line: format!("fs append {path}"), input: part(length, self.last_length) }
            }
            _ => {
                self.last_length += LENGTH_STEP;
                files.0.insert(path.clone(), self.last_length);
                Edit { line: format!("fs put - {path}"), input: content(self.last_length) }
            }
        };
        self.known.insert(files.within(directory));
        edit
    }

    /// Fails unless each directory is missing or in a known state. `place` says where the files were found.
    pub(super) fn check(&self, files: &Files, place: &str) -> Result<(), Failure> {
        let mut directories = DIRECTORIES.iter().map(|directory| files.within(directory));
        match directories.find(|found| !found.0.is_empty() && !self.known.contains(found)) {
            Some(found) => Err(Failure::new("content", format!("{place} has {found:?}, which no primary ever had"))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_with_a_wrong_or_missing_part_is_noticed() {
        let file = [part(0, 500), part(500, 1500), part(1500, 2000)].concat();
        assert!(is_intact(&file, 0) && is_intact(&content(1), 0));
        assert!(!is_intact(&file[..1900], 0) && !is_intact(&[part(0, 500), part(1500, 2000)].concat(), 0));
    }

    #[test]
    fn missing_directory_and_file_of_a_test_are_noticed() {
        let mut states = States::default();
        let mut files = Files::default();
        states.edit(&testkit::seed(), &mut files, "/a");
        assert!(states.check(&files, "it").is_ok() && files.cover("/a") && !files.cover("/"));
        files.0.insert("/a/drill".to_owned(), 1);
        assert!(states.check(&files, "it").is_err());
    }
}
