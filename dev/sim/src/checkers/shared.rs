//! A file that several mounts write holds only what one of them wrote. A synced version is kept, in the file or in a conflict
//! copy, unless another write may have followed it (docs/semantics.md).
//!
//! All versions of a file have one length, and each is a single write, so not even a conflict copy can mix two of them.

use super::durable::Tree;

/// All attempts to write shared files, in the order in which they began.
#[derive(Default)]
pub(crate) struct Versions(Vec<Version>);

struct Version {
    mount: String,
    path: String,
    content: Vec<u8>,
    /// Whether it creates the file. Two creations that succeed make two files.
    is_creation: bool,
    /// How many versions had begun when it was closed. Without that, it may take effect at any time, or never.
    closed_before: Option<usize>,
    is_settled: bool,
}

impl Versions {
    /// Records an attempt before it begins, and returns its number. The content is that number, on each of `lines` lines.
    pub(crate) fn begin(&mut self, mount: &str, path: String, lines: usize, is_creation: bool) -> usize {
        let number = self.0.len();
        let content = format!("{number:>9}\n").repeat(lines).into_bytes();
        let mount = mount.to_owned();
        self.0.push(Version { mount, path, content, is_creation, closed_before: None, is_settled: false });
        number
    }

    pub(crate) fn content(&self, number: usize) -> &[u8] {
        &self.0.get(number).expect("the version has begun").content
    }

    /// Notes that a version has been written and closed without an error.
    pub(crate) fn close(&mut self, number: usize) {
        let begun = self.0.len();
        self.0.get_mut(number).expect("the version has begun").closed_before = Some(begun);
    }

    /// Notes that a mount has committed or rescued all versions that it has closed.
    pub(crate) fn settle(&mut self, mount: &str) {
        for version in self.0.iter_mut().filter(|version| version.mount == mount) {
            version.is_settled = version.closed_before.is_some();
        }
    }

    /// Checks the shared files and their conflict copies.
    pub(crate) fn check(&self, found: &Tree, rescued: &[Vec<u8>]) -> Result<(), String> {
        for (path, bytes) in found {
            if !bytes.is_empty() && !self.0.iter().any(|version| version.is_in(path, bytes)) {
                return Err(format!("{path} has {} bytes that no mount has written to it", bytes.len()));
            }
        }
        for (number, version) in self.0.iter().enumerate().filter(|(_, version)| version.is_settled) {
            let is_found = found.iter().any(|(path, bytes)| version.is_in(path, bytes));
            if !is_found && !rescued.contains(&version.content) && !self.may_be_superseded(number, version) {
                return Err(format!("version {number} of {}, by {}, is lost", version.path, version.mount));
            }
        }
        Ok(())
    }

    /// A version that was closed before this one began cannot replace it, even if it is replayed later.
    fn may_be_superseded(&self, number: usize, version: &Version) -> bool {
        self.0.iter().enumerate().any(|(index, other)| {
            index != number
                && other.path == version.path
                && !(other.is_creation && version.is_creation)
                && other.closed_before.is_none_or(|begun| begun > number)
        })
    }
}

impl Version {
    fn is_in(&self, path: &str, bytes: &[u8]) -> bool {
        // A replay may also have given the directory a conflict name.
        let names = path.split('/').filter_map(|name| name.split(".conflict").next());
        names.eq(self.path.split('/')) && bytes == self.content.as_slice()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes versions of `f` one after the other, and syncs them.
    fn versions(creations: &[bool]) -> Versions {
        let mut versions = Versions::default();
        for is_creation in creations {
            let number = versions.begin("mount", "f".to_owned(), 2, *is_creation);
            versions.close(number);
        }
        versions.settle("mount");
        versions
    }

    fn check(versions: &Versions, files: &[(&str, usize)]) -> Result<(), String> {
        let found: Tree =
            files.iter().map(|(path, number)| (path.to_string(), versions.content(*number).to_vec())).collect();
        versions.check(&found, &[])
    }

    #[test]
    fn only_a_later_or_unfinished_write_supersedes_a_version() {
        let mut versions = versions(&[true, false, false]);
        check(&versions, &[("f", 2)]).unwrap();
        check(&versions, &[("f", 1)]).unwrap_err();
        versions.check(&Tree::new(), &[versions.content(2).to_vec()]).unwrap();
        versions.begin("other", "f".to_owned(), 2, false);
        check(&versions, &[("f", 3)]).unwrap();
    }

    #[test]
    fn two_creations_are_both_kept() {
        let versions = versions(&[true, true]);
        check(&versions, &[("f", 1), ("f.conflict", 0)]).unwrap();
        check(&versions, &[("f", 1)]).unwrap_err();
    }

    #[test]
    fn mixture_is_found() {
        let versions = versions(&[true, false]);
        let mixture = [&versions.content(0)[..10], &versions.content(1)[10..]].concat();
        let found = Tree::from([("f".to_owned(), versions.content(1).to_vec()), ("f.conflict".to_owned(), mixture)]);
        versions.check(&found, &[]).unwrap_err();
    }
}
