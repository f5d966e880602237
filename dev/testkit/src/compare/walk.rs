//! Walks two trees side by side.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::difference::{Aspect, Difference};
use super::pair::{Pair, Side};
use crate::error::{Context, FileOperation, TestkitError};
use crate::inode;

/// Comparison tolerances.
#[derive(Clone, Copy, Debug)]
pub struct CompareOptions {
    /// Granularity of hole comparison in bytes: the larger block size of the two file systems.
    pub hole_granularity: u64,
}

impl Default for CompareOptions {
    /// Uses 4 KiB, the usual file system block size.
    fn default() -> Self {
        Self { hole_granularity: 4096 }
    }
}

/// The result of a comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// Paths present in both trees, including the root.
    pub entries: u64,
    /// Apparent bytes of the files compared.
    pub bytes: u64,
    /// The differences, in path order.
    pub differences: Vec<Difference>,
}

/// Compares the original tree at `left` with the one at `right`.
///
/// # Errors
/// A system call failed. Differences are not errors.
pub fn compare(left: &Path, right: &Path, options: CompareOptions) -> Result<Comparison, TestkitError> {
    let mut walk = Walk { roots: [left, right], options, groups: LinkGroups::default(), result: Comparison::default() };
    let mut pending = vec![PathBuf::new()];
    while let Some(relative) = pending.pop() {
        pending.extend(walk.pair(&relative)?.into_iter().rev());
    }
    Ok(walk.result)
}

struct Walk<'a> {
    roots: [&'a Path; 2],
    options: CompareOptions,
    groups: LinkGroups,
    result: Comparison,
}

impl Walk<'_> {
    /// Compares a path present on both sides, and returns its common children.
    fn pair(&mut self, relative: &Path) -> Result<Vec<PathBuf>, TestkitError> {
        let paths =
            self.roots.map(|root| if relative.as_os_str().is_empty() { root.to_owned() } else { root.join(relative) });
        let metadata = [inode::inspect(&paths[0])?, inode::inspect(&paths[1])?];
        self.result.entries += 1;
        if metadata[0].is_file() {
            self.result.bytes += metadata[0].len();
        }
        let left = Side { path: &paths[0], metadata: &metadata[0] };
        let right = Side { path: &paths[1], metadata: &metadata[1] };
        let found = Pair::new(relative, left, right).compare(self.options)?;
        self.result.differences.extend(found);
        self.result.differences.extend(self.groups.compare(relative, &metadata));
        if metadata.iter().all(Metadata::is_dir) { self.children(relative, &paths) } else { Ok(Vec::new()) }
    }

    fn children(&mut self, relative: &Path, paths: &[PathBuf; 2]) -> Result<Vec<PathBuf>, TestkitError> {
        let left = names(&paths[0])?;
        let right = names(&paths[1])?;
        for name in left.difference(&right) {
            self.record_presence(relative.join(name), ["present", "missing"]);
        }
        for name in right.difference(&left) {
            self.record_presence(relative.join(name), ["missing", "present"]);
        }
        Ok(left.intersection(&right).map(|name| relative.join(name)).collect())
    }

    fn record_presence(&mut self, path: PathBuf, sides: [&str; 2]) {
        let [left, right] = sides.map(str::to_owned);
        self.result.differences.push(Difference { path, aspect: Aspect::Presence, left, right });
    }
}

fn names(directory: &Path) -> Result<BTreeSet<OsString>, TestkitError> {
    let listing = fs::read_dir(directory).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    Ok(listing.context(FileOperation::Read, directory)?.iter().map(fs::DirEntry::file_name).collect())
}

/// Identifies each hard-linked file by its first common path in walk order. Two trees have the same link groups if
/// every path maps to the same first path.
#[derive(Default)]
struct LinkGroups {
    first_paths: [HashMap<(u64, u64), PathBuf>; 2],
}

impl LinkGroups {
    fn compare(&mut self, path: &Path, metadata: &[Metadata; 2]) -> Option<Difference> {
        if !metadata.iter().any(|side| !side.is_dir() && side.nlink() > 1) {
            return None;
        }
        let mut first = BTreeMap::new();
        for (side, (known, metadata)) in self.first_paths.iter_mut().zip(metadata).enumerate() {
            let key = (metadata.dev(), metadata.ino());
            first.insert(side, known.entry(key).or_insert_with(|| path.to_owned()).clone());
        }
        let [left, right] = [0, 1].map(|side| format!("the file of {:?}", first.get(&side)));
        (left != right).then(|| Difference { path: path.to_owned(), aspect: Aspect::LinkGroup, left, right })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt, symlink};

    use super::*;

    /// Creates two equal trees, modifies one, and returns the aspects that differ.
    fn aspects_after(modify: impl Fn(&Path)) -> Vec<Aspect> {
        let dir = tempfile::tempdir().unwrap();
        let roots = ["left", "right"].map(|name| dir.path().join(name));
        for root in &roots {
            fs::create_dir_all(root.join("d")).unwrap();
            fs::write(root.join("d/file"), b"some bytes").unwrap();
            fs::hard_link(root.join("d/file"), root.join("d/link")).unwrap();
            fs::write(root.join("other"), b"some bytes").unwrap();
            symlink("target", root.join("symlink")).unwrap();
            let sparse = fs::File::create(root.join("sparse")).unwrap();
            sparse.set_len(1 << 20).unwrap();
            sparse.write_all_at(b"x", 500_000).unwrap();
        }
        modify(&roots[1]);
        for root in &roots {
            for path in ["d/file", "d/link", "d", "other", "symlink", "sparse", ""] {
                let path = root.join(path);
                if fs::symlink_metadata(&path).is_ok() {
                    inode::set_modified(&path, 1, 2).unwrap();
                }
            }
        }
        let comparison = compare(&roots[0], &roots[1], CompareOptions::default()).unwrap();
        comparison.differences.iter().map(|difference| difference.aspect).collect()
    }

    #[test]
    fn equal_trees_match() {
        assert_eq!(aspects_after(|_| {}), []);
    }

    #[test]
    fn detects_missing_and_extra_paths() {
        assert_eq!(aspects_after(|root| fs::remove_file(root.join("other")).unwrap()), [Aspect::Presence]);
        assert_eq!(aspects_after(|root| fs::write(root.join("more"), b"").unwrap()), [Aspect::Presence]);
    }

    #[test]
    fn detects_kind() {
        let modify = |root: &Path| {
            fs::remove_file(root.join("other")).unwrap();
            fs::create_dir(root.join("other")).unwrap();
        };
        assert_eq!(aspects_after(modify), [Aspect::Kind]);
    }

    #[test]
    fn detects_mode() {
        assert_eq!(aspects_after(|root| inode::set_mode(&root.join("d"), 0o1755).unwrap()), [Aspect::Mode]);
    }

    #[test]
    fn detects_owner() {
        if !inode::is_root() {
            return crate::skip("chown requires root");
        }
        assert_eq!(aspects_after(|root| inode::set_owner(&root.join("symlink"), 1, 2).unwrap()), [Aspect::Owner]);
    }

    #[test]
    fn detects_one_nanosecond_mtime_difference() {
        let dir = tempfile::tempdir().unwrap();
        let roots = ["left", "right"].map(|name| dir.path().join(name));
        for (nanoseconds, root) in (7..).zip(&roots) {
            fs::create_dir(root).unwrap();
            inode::set_modified(root, -5, nanoseconds).unwrap();
        }
        let comparison = compare(&roots[0], &roots[1], CompareOptions::default()).unwrap();
        let shown: Vec<String> = comparison.differences.iter().map(ToString::to_string).collect();
        assert_eq!(shown, [".: Modified: -5.000000007 | -5.000000008"]);
    }

    #[test]
    fn detects_xattr() {
        let modify = |root: &Path| inode::set_xattr(&root.join("other"), "user.a", b"b").unwrap();
        assert_eq!(aspects_after(modify), [Aspect::Xattrs]);
    }

    #[test]
    fn detects_broken_hard_link() {
        let modify = |root: &Path| {
            fs::remove_file(root.join("d/link")).unwrap();
            fs::copy(root.join("d/file"), root.join("d/link")).unwrap();
        };
        assert_eq!(aspects_after(modify), [Aspect::LinkGroup]);
    }

    #[test]
    fn detects_target_length_and_content() {
        let retarget = |root: &Path| {
            fs::remove_file(root.join("symlink")).unwrap();
            symlink("elsewhere", root.join("symlink")).unwrap();
        };
        assert_eq!(aspects_after(retarget), [Aspect::Target]);
        assert_eq!(
            aspects_after(|root| fs::write(root.join("other"), b"more bytes than that").unwrap()),
            [Aspect::Length]
        );
        assert_eq!(aspects_after(|root| fs::write(root.join("other"), b"some bytez").unwrap()), [Aspect::Bytes]);
    }

    #[test]
    fn detects_filled_hole_but_allows_extra_hole() {
        let fill = |root: &Path| {
            let file = fs::OpenOptions::new().write(true).open(root.join("sparse")).unwrap();
            file.write_all_at(&[0; 100_000], 100_000).unwrap();
        };
        assert_eq!(aspects_after(fill), [Aspect::Holes]);
        let dir = tempfile::tempdir().unwrap();
        let roots = ["left", "right"].map(|name| dir.path().join(name));
        fs::write(&roots[0], vec![0; 1 << 20]).unwrap();
        fs::File::create(&roots[1]).unwrap().set_len(1 << 20).unwrap();
        roots.iter().for_each(|root| inode::set_modified(root, 1, 2).unwrap());
        assert_eq!(compare(&roots[0], &roots[1], CompareOptions::default()).unwrap().differences, []);
    }
}
