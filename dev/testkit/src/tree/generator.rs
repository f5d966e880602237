//! Generates a tree.
//!
//! The result is deterministic for a given seed, options, file system type and privilege. Only root sets owners and
//! extended attributes outside `user.`.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use runtime::Seed;

use super::{content, names};
use crate::error::{Context, FileOperation, TestkitError};
use crate::inode;

/// The size of a generated tree.
#[derive(Clone, Copy, Debug)]
pub struct TreeOptions {
    /// Number of directory entries, excluding the root.
    pub entries: u64,
    /// Maximum bytes of file data. Later files are empty.
    pub bytes_max: u64,
}

/// Statistics of a generated tree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TreeSummary {
    /// Regular files, counting hard-linked ones once.
    pub files: u64,
    /// Directories, including the root.
    pub directories: u64,
    /// Symlinks.
    pub symlinks: u64,
    /// Additional hard links.
    pub hard_links: u64,
    /// Files with holes.
    pub sparse_files: u64,
    /// Bytes of data, excluding holes.
    pub bytes: u64,
}

/// Generates a tree at `root`, which must not exist.
pub fn make(root: &Path, options: TreeOptions, seed: &Seed) -> Result<TreeSummary, TestkitError> {
    let mut generator = Generator {
        seed,
        bytes_left: options.bytes_max,
        directories: Vec::new(),
        files: Vec::new(),
        summary: TreeSummary::default(),
    };
    generator.directory(root.to_owned())?;
    for number in 0..options.entries {
        generator.entry(number)?;
    }
    generator.finish()
}

/// Maximum files kept as hard link targets.
const LINK_CANDIDATES_MAX: usize = 64;

struct Generator<'a> {
    seed: &'a Seed,
    bytes_left: u64,
    directories: Vec<PathBuf>,
    files: Vec<PathBuf>,
    summary: TreeSummary,
}

impl Generator<'_> {
    fn entry(&mut self, number: u64) -> Result<(), TestkitError> {
        let parent = self.pick(&self.directories).to_owned();
        let path = parent.join(names::name(number, self.seed));
        match self.seed.below(20) {
            0 | 1 => self.directory(path),
            2 => self.symlink(&path),
            3 if !self.files.is_empty() => self.hard_link(&path),
            4 => self.sparse_file(&path),
            _ => self.file(path),
        }
    }

    fn pick<'p>(&self, paths: &'p [PathBuf]) -> &'p Path {
        let index = usize::try_from(self.seed.below(paths.len() as u64)).unwrap_or_default();
        paths.get(index).map_or(Path::new(""), PathBuf::as_path)
    }

    fn directory(&mut self, path: PathBuf) -> Result<(), TestkitError> {
        fs::create_dir(&path).context(FileOperation::Create, &path)?;
        self.summary.directories += 1;
        self.directories.push(path);
        Ok(())
    }

    fn file(&mut self, path: PathBuf) -> Result<(), TestkitError> {
        let length = content::length(self.seed, self.bytes_left);
        fs::write(&path, content::bytes(self.seed, length)).context(FileOperation::Write, &path)?;
        self.summary.files += 1;
        self.summary.bytes += length;
        self.bytes_left -= length;
        randomize_file(&path, self.seed)?;
        if self.files.len() < LINK_CANDIDATES_MAX {
            self.files.push(path);
        }
        Ok(())
    }

    fn sparse_file(&mut self, path: &Path) -> Result<(), TestkitError> {
        let length = 1 + self.seed.below(16 << 20);
        let written = content::write_sparse(path, self.seed, length)?;
        self.summary.files += 1;
        self.summary.sparse_files += 1;
        self.summary.bytes += written;
        randomize_file(path, self.seed)
    }

    fn hard_link(&mut self, path: &Path) -> Result<(), TestkitError> {
        self.summary.hard_links += 1;
        fs::hard_link(self.pick(&self.files), path).context(FileOperation::Create, path)
    }

    fn symlink(&mut self, path: &Path) -> Result<(), TestkitError> {
        let long = "x/".repeat(500);
        let target = match self.seed.below(4) {
            0 => OsStr::new("."),
            1 => OsStr::new("nowhere/at all"),
            2 => OsStr::from_bytes(b"/\xff\xfe"),
            _ => OsStr::new(&long),
        };
        symlink(target, path).context(FileOperation::Create, path)?;
        self.summary.symlinks += 1;
        randomize_symlink(path, self.seed)
    }

    /// Sets directory attributes last, deepest first, because creating an entry updates its directory's mtime.
    fn finish(self) -> Result<TreeSummary, TestkitError> {
        for directory in self.directories.iter().rev() {
            randomize_directory(directory, self.seed)?;
        }
        Ok(self.summary)
    }
}

/// These IDs need not exist.
const OWNERS: [(u32, u32); 4] = [(0, 0), (1000, 1000), (65_534, 65_534), (123_456, 654_321)];
const FILE_MODES: [u32; 6] = [0o644, 0o600, 0o755, 0o4755, 0o2750, 0o444];
const DIRECTORY_MODES: [u32; 4] = [0o755, 0o700, 0o1777, 0o2775];
/// Just after the Unix epoch, before it, recent, and after 2038.
const TIMES: [i64; 4] = [1, -86_400 * 365, 1_700_000_000, 4_102_444_800];

fn choose<T: Copy>(choices: &[T], seed: &Seed) -> T {
    let index = usize::try_from(seed.below(choices.len() as u64)).unwrap_or_default();
    *choices.get(index).expect("the index is below the number of choices")
}

/// Sets a random owner, mode, extended attributes and mtime, in an order in which none resets another.
pub(super) fn randomize_file(path: &Path, seed: &Seed) -> Result<(), TestkitError> {
    randomize_owner(path, seed)?;
    inode::set_mode(path, choose(&FILE_MODES, seed))?;
    randomize_xattrs(path, seed)?;
    randomize_time(path, seed)
}

fn randomize_directory(path: &Path, seed: &Seed) -> Result<(), TestkitError> {
    randomize_owner(path, seed)?;
    inode::set_mode(path, choose(&DIRECTORY_MODES, seed))?;
    randomize_xattrs(path, seed)?;
    randomize_time(path, seed)
}

fn randomize_symlink(path: &Path, seed: &Seed) -> Result<(), TestkitError> {
    randomize_owner(path, seed)?;
    randomize_time(path, seed)
}

pub(super) fn randomize_owner(path: &Path, seed: &Seed) -> Result<(), TestkitError> {
    let (user, group) = choose(&OWNERS, seed);
    if inode::is_root() { inode::set_owner(path, user, group) } else { Ok(()) }
}

fn randomize_xattrs(path: &Path, seed: &Seed) -> Result<(), TestkitError> {
    match seed.below(8) {
        0 => inode::set_xattr(path, "user.holdfast.colour", b"green"),
        1 => inode::set_xattr(path, "user.empty", b""),
        2 => {
            let value: [u8; 1500] = seed.bytes();
            inode::set_xattr(path, "user.größe", &value)?;
            inode::set_xattr(path, "user.second", b"\0\xff\n")
        }
        3 if inode::is_root() => inode::set_xattr(path, "trusted.holdfast", b"root alone sees this"),
        _ => Ok(()),
    }
}

pub(super) fn randomize_time(path: &Path, seed: &Seed) -> Result<(), TestkitError> {
    let nanoseconds = i64::try_from(seed.below(1_000_000_000)).unwrap_or_default();
    inode::set_modified(path, choose(&TIMES, seed), nanoseconds)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::{CompareOptions, compare};

    #[test]
    fn same_seed_generates_same_tree() {
        let dir = tempfile::tempdir().unwrap();
        let number = crate::seed().u64();
        let options = TreeOptions { entries: 150, bytes_max: 20 << 20 };
        let [a, b] = ["a", "b"].map(|name| dir.path().join(name));
        let made = make(&a, options, &Seed::fixed(number)).unwrap();
        assert_eq!(make(&b, options, &Seed::fixed(number)).unwrap(), made);
        let comparison = compare(&a, &b, CompareOptions::default()).unwrap();
        assert_eq!(comparison.differences, []);
        assert_eq!(comparison.entries, 151);
    }

    #[test]
    fn large_tree_contains_every_entry_kind() {
        let dir = tempfile::tempdir().unwrap();
        let options = TreeOptions { entries: 400, bytes_max: 8 << 20 };
        let made = make(&dir.path().join("a"), options, &Seed::fixed(1)).unwrap();
        for count in [made.files, made.directories, made.symlinks, made.hard_links, made.sparse_files] {
            assert!(count > 3, "{made:?}");
        }
        assert_eq!(made.files + made.directories - 1 + made.symlinks + made.hard_links, 400);
    }
}
