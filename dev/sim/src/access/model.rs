//! Who may read and write what, as docs/permissions.md promises it. This module uses no code of the product.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// A user, a group, or the path of an export.
pub(super) type Name = &'static str;
/// By `user:NAME` or `group:NAME`.
pub(super) type Entries = BTreeMap<String, Level>;
/// By absolute path. Hard links have equal inodes.
pub(super) type Tree = BTreeMap<String, Inode>;
/// What a user must get, and the most that he may get. They differ if another hard link gives more than the path that he takes.
pub(super) type Bounds = RangeInclusive<Level>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    #[default]
    None,
    Read,
    Write,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Acl {
    /// Inherited from the directory of an export: it admits those on that directory's list.
    Follows(Name),
    Only(Entries),
}

#[derive(Clone, Debug)]
pub(super) struct Inode {
    pub lin: u64,
    pub is_file: bool,
    pub owner: Option<Name>,
    pub acl: Acl,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Export {
    pub is_read_only: bool,
    pub hides_snapshots: bool,
}

#[derive(Clone)]
pub(super) struct Snapshot {
    pub name: String,
    /// The directory that it covers.
    pub root: String,
    /// What is within the root, and the directories above it.
    pub tree: Tree,
}

/// A user who comes to an absolute path through an export.
#[derive(Clone, Debug)]
pub(super) struct Visit {
    pub user: Name,
    pub export: Name,
    pub path: String,
    pub snapshot: Option<String>,
}

#[derive(Clone, Default)]
pub(super) struct Model {
    /// Pairs of a user and a group.
    pub members: BTreeSet<(Name, Name)>,
    /// The blocked and the deleted users.
    pub barred: BTreeSet<Name>,
    pub exports: BTreeMap<Name, Export>,
    /// A list outlasts its export and its directory.
    pub lists: BTreeMap<Name, Entries>,
    pub tree: Tree,
    /// Oldest first.
    pub snapshots: Vec<Snapshot>,
    /// The last version of each inode that has ever had a name.
    pub last_seen: BTreeMap<u64, Inode>,
}

impl Model {
    /// Returns what a visitor gets on the inode `lin`, to which his path leads or once led.
    pub(super) fn bounds(&self, visit: &Visit, lin: u64) -> Bounds {
        let tree = self.tree_of(visit);
        let limit = match self.exports.get(visit.export).filter(|_| !self.barred.contains(visit.user)) {
            None => Level::None,
            Some(export) if visit.snapshot.is_some() => {
                read_if(!export.hides_snapshots && self.is_still_open(visit, lin))
            }
            Some(export) if export.is_read_only => Level::Read,
            Some(_) => Level::Write,
        };
        let by = |path: &str| self.by_path(visit, tree, path).min(limit);
        let most = names(tree, lin, visit.export).map(by).max().unwrap_or_default();
        // `.snapshot` holds the earlier versions of one directory, and not those of another that had its name.
        let is_reachable = lin_at(tree, &visit.path) == Some(lin)
            && lin_at(tree, visit.export) == lin_at(&self.tree, visit.export)
            && above(tree, visit.export, &visit.path).all(|directory| self.is_still_open(visit, directory.lin));
        // A removed file is judged by any one of its last names.
        let is_ambiguous = find(&self.tree, lin).is_none()
            && self.latest(lin).is_some_and(|(last, _)| names(last, lin, visit.export).count() > 1);
        let least = if is_reachable && !is_ambiguous { by(&visit.path) } else { Level::None };
        least..=most
    }

    /// The user must pass each directory from the export down. Each list on that way limits him, even as the owner.
    fn by_path(&self, visit: &Visit, tree: &Tree, path: &str) -> Level {
        let by_acl = |inode: &Inode| self.by_acl(visit.user, tree, inode);
        let may_pass = above(tree, visit.export, path).all(|directory| by_acl(directory) >= Level::Read);
        tree.get(path).filter(|_| may_pass).map_or(Level::None, by_acl).min(self.by_lists(visit, path))
    }

    fn by_lists(&self, visit: &Visit, path: &str) -> Level {
        let lists = self.lists.iter().filter(|(at, _)| is_within(at, visit.export) && is_within(path, at));
        lists.map(|(_, list)| self.by_entries(visit.user, list)).min().unwrap_or(Level::Write)
    }

    /// An inherited entry grants only below its own directory.
    fn by_acl(&self, user: Name, tree: &Tree, inode: &Inode) -> Level {
        match &inode.acl {
            _ if inode.owner == Some(user) => Level::Write,
            Acl::Follows(directory) if names(tree, inode.lin, directory).next().is_none() => Level::None,
            acl => self.granted(user, acl),
        }
    }

    pub(super) fn granted(&self, user: Name, acl: &Acl) -> Level {
        match acl {
            Acl::Follows(directory) => {
                self.lists.get(directory).map_or(Level::None, |list| self.by_entries(user, list))
            }
            Acl::Only(entries) => self.by_entries(user, entries),
        }
    }

    /// The user's own entry decides, or else the best of his groups.
    pub(super) fn by_entries(&self, user: Name, entries: &Entries) -> Level {
        let groups = self.members.iter().filter(|(member, _)| *member == user);
        let best = groups.filter_map(|(_, group)| entries.get(&format!("group:{group}"))).max();
        entries.get(&format!("user:{user}")).or(best).copied().unwrap_or_default()
    }

    /// An earlier version needs today's permissions too. For a removed inode, those are the last that it had,
    /// those of whatever has its name now, and those of its directory.
    fn is_still_open(&self, visit: &Visit, lin: u64) -> bool {
        let is_open = |path: &str| self.by_path(visit, &self.tree, path) >= Level::Read;
        if find(&self.tree, lin).is_some() {
            return names(&self.tree, lin, visit.export).any(is_open);
        }
        let Some((tree, last)) = self.latest(lin) else { return false };
        names(tree, lin, visit.export).any(|path| {
            self.by_acl(visit.user, tree, last).min(self.by_lists(visit, path)) >= Level::Read
                && (is_open(path) || !self.tree.contains_key(path))
                && above(tree, visit.export, path).last().is_some_and(|parent| self.is_still_open(visit, parent.lin))
        })
    }

    /// Returns the newest tree that has an inode, and the last version of that inode.
    pub(super) fn latest(&self, lin: u64) -> Option<(&Tree, &Inode)> {
        let trees = self.snapshots.iter().map(|snapshot| &snapshot.tree).chain([&self.tree]);
        trees.rev().find(|tree| find(tree, lin).is_some()).zip(find(&self.tree, lin).or(self.last_seen.get(&lin)))
    }

    pub(super) fn tree_of(&self, visit: &Visit) -> &Tree {
        let snapshot = self.snapshots.iter().find(|snapshot| Some(&snapshot.name) == visit.snapshot.as_ref());
        snapshot.map_or(&self.tree, |snapshot| &snapshot.tree)
    }
}

const fn read_if(condition: bool) -> Level {
    if condition { Level::Read } else { Level::None }
}

/// Returns whether `path` is `top` or below it. The root is the empty string.
pub(super) fn is_within(path: &str, top: &str) -> bool {
    path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Iterates over the directories from `top` down to the parent of `path`.
fn above<'a>(tree: &'a Tree, top: &'a str, path: &'a str) -> impl Iterator<Item = &'a Inode> {
    tree.iter()
        .filter(move |(at, _)| at.as_str() != path && is_within(at, top) && is_within(path, at))
        .map(|(_, inode)| inode)
}

/// Iterates over the paths of an inode within `top`.
pub(super) fn names<'a>(tree: &'a Tree, lin: u64, top: &'a str) -> impl Iterator<Item = &'a str> {
    tree.iter().filter(move |(path, inode)| inode.lin == lin && is_within(path, top)).map(|(path, _)| path.as_str())
}

pub(super) fn find(tree: &Tree, lin: u64) -> Option<&Inode> {
    tree.values().find(|inode| inode.lin == lin)
}

pub(super) fn lin_at(tree: &Tree, path: &str) -> Option<u64> {
    tree.get(path).map(|inode| inode.lin)
}
