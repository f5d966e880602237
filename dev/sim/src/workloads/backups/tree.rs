//! A model of two directory trees, one inside a policy and one outside, and random atomic edits of them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use runtime::Seed;
use types::FileKind;

use crate::run::pick;

/// The policy's path.
pub(crate) const INSIDE: &str = "/backups";
pub(crate) const OUTSIDE: &str = "/elsewhere";
/// Clones are made here, where no check looks, and then moved into a tree at once.
pub(super) const STAGING: &str = "/staging";
/// With the second pattern, the rename of a directory includes or excludes entries that have not changed.
pub(super) const EXCLUDES: &str = "--exclude *.tmp --exclude **/a/b";
pub(crate) const XATTR: &str = "user.label";
const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g.tmp"];
/// Removals keep the inner tree near this size, so that prunes find dead blocks.
const ENTRIES: u64 = 20;
/// About this often, the whole tree leaves the policy. Whole objects then hold only blocks that no new backup uses.
const EDITS_PER_RETIREMENT: u64 = 40;
/// Half of all files have one of so many contents, so that backups revive dead blocks.
const COMMON_CONTENTS: u64 = 8;
/// Sizes are spread over the powers of two up to this one, so that some files are inline and some can be erasure-coded.
const SIZE_BITS_MAX: u64 = 18;
/// Scattered writes make a file an image of up to this many sectors. That is over 1 MiB, from which on filled holes are listed.
const IMAGE_SECTORS: u64 = 2600;
const SECTOR: usize = 512;
/// The most sectors of one scattered write. A few become tails, and many a packed block.
const SCATTERED_MAX: u64 = 200;

/// Returns whether [`EXCLUDES`] leave a path in the backup.
pub(crate) fn is_included(path: &Path) -> bool {
    !path.ancestors().any(|path| path.ends_with("g.tmp") || path.ends_with("a/b"))
}

#[derive(Clone, derive_more::Debug, PartialEq, Eq)]
pub(crate) struct Inode {
    pub(crate) kind: FileKind,
    /// Of a symbolic link, its target.
    #[debug("{} bytes", content.len())]
    pub(crate) content: Bytes,
    pub(crate) mode: u32,
    /// In seconds. Only regular files have one, because the cluster chooses those of directories.
    pub(crate) mtime: Option<i64>,
    pub(crate) xattr: Option<Bytes>,
}

/// What happens to a path.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    /// Replaces any entry but a directory.
    Create(Inode),
    Write {
        offset: usize,
        bytes: Bytes,
        mtime: i64,
    },
    /// Overwrites sectors, by their offsets.
    Scatter {
        sectors: BTreeMap<usize, Bytes>,
        mtime: i64,
    },
    /// Punches a hole.
    Discard {
        range: Range<usize>,
        mtime: i64,
    },
    /// Creates a clone, which gets the content of `source`.
    CloneOf {
        source: PathBuf,
        mtime: i64,
    },
    Truncate {
        length: usize,
        mtime: i64,
    },
    Chmod(u32),
    SetXattr(Bytes),
    LinkTo(PathBuf),
    RenameTo(PathBuf),
    Remove(FileKind),
}

#[derive(Clone, Debug)]
pub(crate) struct Edit {
    pub(crate) path: PathBuf,
    pub(crate) action: Action,
}

/// An inode under one of its names.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    inode: Inode,
    /// Equal for hard links.
    first_name: PathBuf,
}

#[derive(Clone, Default)]
pub(crate) struct Tree {
    /// The inode numbers, by absolute path.
    names: BTreeMap<PathBuf, u64>,
    inodes: BTreeMap<u64, Inode>,
}

impl Tree {
    pub(crate) fn insert(&mut self, path: PathBuf, number: u64, inode: Inode) {
        self.names.insert(path, number);
        self.inodes.insert(number, inode);
    }

    pub(crate) fn list(&self, is_wanted: impl Fn(&Path) -> bool) -> BTreeMap<PathBuf, Entry> {
        let mut first_names = BTreeMap::new();
        let mut entries = BTreeMap::new();
        for (path, number) in self.names.iter().filter(|(path, _)| is_wanted(path)) {
            let first_name = first_names.entry(number).or_insert_with(|| path.clone()).clone();
            entries.insert(path.clone(), Entry { inode: self.inode(path).clone(), first_name });
        }
        entries
    }

    fn number(&self, path: &Path) -> u64 {
        *self.names.get(path).expect("the path exists")
    }

    fn inode(&self, path: &Path) -> &Inode {
        self.inodes.get(&self.number(path)).expect("inodes are never removed")
    }

    fn inode_mut(&mut self, path: &Path) -> &mut Inode {
        self.inodes.get_mut(&self.number(path)).expect("inodes are never removed")
    }

    fn below(&self, path: &Path) -> Vec<PathBuf> {
        self.names.keys().filter(|name| name.starts_with(path)).cloned().collect()
    }

    pub(crate) fn apply(&mut self, Edit { path, action }: Edit) {
        match action {
            Action::Create(inode) => self.insert(path, self.inodes.len() as u64, inode),
            Action::Write { offset, bytes, mtime } => {
                self.inode_mut(&path).modify(mtime, |content| overwrite(content, offset, bytes));
            }
            Action::Scatter { sectors, mtime } => self.inode_mut(&path).modify(mtime, |content| {
                sectors.into_iter().for_each(|(offset, bytes)| overwrite(content, offset, bytes));
            }),
            Action::Discard { range, mtime } => self.inode_mut(&path).modify(mtime, |content| {
                overwrite(content, range.start, vec![0; range.len()].into());
            }),
            Action::CloneOf { source, mtime } => {
                self.insert(path, self.inodes.len() as u64, Inode::file(self.inode(&source).content.clone(), mtime));
            }
            Action::Truncate { length, mtime } => {
                self.inode_mut(&path).modify(mtime, |content| content.resize(length, 0));
            }
            Action::Chmod(mode) => self.inode_mut(&path).mode = mode,
            Action::SetXattr(value) => self.inode_mut(&path).xattr = Some(value),
            Action::LinkTo(to) => _ = self.names.insert(to, self.number(&path)),
            Action::RenameTo(to) => {
                for old in self.below(&path) {
                    let new = to.iter().chain(old.iter().skip(path.iter().count())).collect();
                    self.names.insert(new, self.number(&old));
                    self.names.remove(&old);
                }
            }
            Action::Remove(_) => _ = self.names.remove(&path),
        }
    }

    /// Returns an edit that is valid now. The first two create the trees' roots, which are named after `area`.
    pub(crate) fn draw(&self, seed: &Seed, area: usize) -> Edit {
        let roots = [INSIDE, OUTSIDE].map(|parent| Path::new(parent).join(area.to_string()));
        if let Some(path) = roots.iter().find(|root| !self.names.contains_key(*root)) {
            return Edit { path: path.clone(), action: Action::Create(Inode::directory()) };
        }
        let [inside, outside] = &roots;
        let retired = outside.join(pick(seed, &NAMES));
        if seed.below(EDITS_PER_RETIREMENT) == 0 && !self.names.contains_key(&retired) {
            return Edit { path: inside.clone(), action: Action::RenameTo(retired) };
        }
        let attempts = std::iter::repeat_with(|| self.try_draw(seed));
        attempts.flatten().find(|edit| !roots.contains(&edit.path)).expect("the attempts are endless")
    }

    fn try_draw(&self, seed: &Seed) -> Option<Edit> {
        let paths = self.below(Path::new("/"));
        let directories: Vec<_> = paths.iter().filter(|path| self.inode(path).kind == FileKind::Directory).collect();
        let new = pick(seed, &directories).join(pick(seed, &NAMES));
        let is_free = !self.names.contains_key(&new);
        let path = pick(seed, &paths);
        let kind = self.inode(&path).kind;
        let length = self.inode(&path).content.len();
        let position = seed.below(length as u64 + 5000) as usize;
        let mtime = seed.below(1 << 30).cast_signed();
        let create = |inode| Some(Edit { path: new.clone(), action: Action::Create(inode) });
        let has_room = self.below(Path::new(INSIDE)).len() as u64 <= ENTRIES / 2 + seed.below(ENTRIES);
        let action = match seed.below(30) {
            0..7 if has_room && new.starts_with(INSIDE) && !directories.contains(&&new) => {
                return create(Inode::file(content(seed), mtime));
            }
            7..9 if has_room && is_free => return create(Inode::directory()),
            9 if has_room && is_free => return create(Inode::symlink(pick(seed, &NAMES))),
            10..12 if kind == FileKind::File => Action::Write { offset: position, bytes: content(seed), mtime },
            12 if kind == FileKind::File => Action::Truncate { length: position, mtime },
            13 if kind != FileKind::Symlink => Action::Chmod(0o700 | seed.below(0o100) as u32),
            14 if kind != FileKind::Symlink && can_restore_xattrs() => Action::SetXattr(mtime.to_string().into()),
            15..17 if has_room && is_free && kind == FileKind::File => Action::LinkTo(new),
            17..21 if is_free && !new.starts_with(&path) => Action::RenameTo(new),
            21..24 if self.below(&path).len() == 1 => Action::Remove(kind),
            24..27 if kind == FileKind::File => Action::Scatter { sectors: sectors(seed), mtime },
            27 if kind == FileKind::File && position < length => {
                Action::Discard { range: position..length.min(position + 1 + seed.below(200_000) as usize), mtime }
            }
            28..30 if has_room && is_free && kind == FileKind::File && new.starts_with(INSIDE) => {
                return Some(Edit { path: new, action: Action::CloneOf { source: path, mtime } });
            }
            _ => return None,
        };
        Some(Edit { path, action })
    }
}

impl Inode {
    const fn directory() -> Self {
        Self { kind: FileKind::Directory, content: Bytes::new(), mode: 0o755, mtime: None, xattr: None }
    }

    const fn file(content: Bytes, mtime: i64) -> Self {
        Self { kind: FileKind::File, content, mode: 0o644, mtime: Some(mtime), xattr: None }
    }

    fn symlink(target: &'static str) -> Self {
        Self { kind: FileKind::Symlink, content: target.into(), mode: 0o777, mtime: None, xattr: None }
    }

    fn modify(&mut self, mtime: i64, change: impl FnOnce(&mut Vec<u8>)) {
        let mut content = self.content.to_vec();
        change(&mut content);
        self.content = content.into();
        self.mtime = Some(mtime);
    }
}

/// Worlds are on tmpfs, which has user attributes since Linux 6.6.
fn can_restore_xattrs() -> bool {
    rustix::fs::getxattr("/dev/shm", XATTR, &mut [0_u8; 0]) != Err(rustix::io::Errno::NOTSUP)
}

fn overwrite(content: &mut Vec<u8>, offset: usize, bytes: Bytes) {
    content.resize(content.len().max(offset + bytes.len()), 0);
    content.splice(offset..offset + bytes.len(), bytes);
}

fn sectors(seed: &Seed) -> BTreeMap<usize, Bytes> {
    let sector = |_| (seed.below(IMAGE_SECTORS) as usize * SECTOR, testkit::noise(seed.u64(), SECTOR).into());
    (0..=seed.below(SCATTERED_MAX)).map(sector).collect()
}

fn content(seed: &Seed) -> Bytes {
    if seed.below(2) == 0 {
        return testkit::noise(seed.below(COMMON_CONTENTS), 40 << 10).into();
    }
    let size_max = 1 << (SIZE_BITS_MAX - seed.below(8));
    testkit::noise(seed.u64(), 1 + seed.below(size_max) as usize).into()
}
