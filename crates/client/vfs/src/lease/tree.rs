//! The directories that this client has leased, with what it knows of their entries and files.
//!
//! No other client can change what a lease covers, so nothing here expires. This module does no I/O.
//!
//! A response may be cached only if its request was sent after the lease was granted, which [`Stamp`]s establish. It never
//! replaces what is already known, because that may include changes that the cluster has not received yet.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Bound;

use tokio::time::Instant;
use types::{Attributes, FileKind, LEASED_LINKS_MAX, LeaseMode, Lin, Name};

use crate::cache::Stamp;

/// What is known about a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    Present { lin: Lin, kind: FileKind },
    Absent,
    Unknown,
}

/// How much of a directory has been listed. A name in that part is absent unless it has an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Listed {
    Nothing,
    Through(Name),
    Everything,
}

impl Listed {
    /// Returns how far a page of a listing reaches.
    pub fn end_of(page: &[(Name, Entry)], has_more: bool) -> Self {
        page.last().filter(|_| has_more).map_or(Self::Everything, |(name, _)| Self::Through(name.clone()))
    }

    fn includes(&self, name: &Name) -> bool {
        match self {
            Self::Nothing => false,
            Self::Through(last) => name <= last,
            Self::Everything => true,
        }
    }
}

/// A part of a directory that has been listed apart from its beginning.
#[derive(Clone, Debug)]
pub struct ListedRange {
    pub after: Name,
    pub through: Listed,
}

/// For each directory. A search that ignores case lists a few, which the searches for similar names need again.
pub const RANGES_MAX: usize = 32;

/// A leased directory.
#[derive(Debug)]
pub struct Directory {
    pub mode: LeaseMode,
    /// Responses to earlier requests may be stale.
    pub since: Stamp,
    pub listed: Listed,
    /// Oldest first.
    pub ranges: VecDeque<ListedRange>,
    entries: BTreeMap<Name, Entry>,
    /// A directory that exists in the cluster and has the same quotas and pool: this one, unless the client created it.
    pub origin: Lin,
    /// The number of levels below `origin`.
    pub depth: u32,
    pub last_used: Instant,
    /// When the last name that the front end was allowed to cache expires.
    pub names_expire: Instant,
    /// How many of its files have been read without cached extents.
    pub extent_misses: u32,
}

impl Directory {
    pub fn entry(&self, name: &Name) -> Entry {
        let is_in_range = || self.ranges.iter().any(|range| range.after < *name && range.through.includes(name));
        let default = || if self.listed.includes(name) || is_in_range() { Entry::Absent } else { Entry::Unknown };
        self.entries.get(name).copied().unwrap_or_else(default)
    }

    /// Returns the cached entries that follow a name, in order.
    pub fn entries_after(&self, after: Option<&Name>) -> impl Iterator<Item = (&Name, &Entry)> + use<'_> {
        self.entries.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }
}

/// An inode that a lease covers: a leased directory, or a file in one.
#[derive(Debug)]
pub struct Covered {
    /// The directory whose lease covers it.
    pub directory: Lin,
    pub attributes: Option<Attributes>,
    /// How many of its links are known to be in `directory`.
    pub links_here: u32,
    /// Whether it is known that no other session has locks on it. Meaningful under an exclusive lease.
    pub has_no_foreign_locks: bool,
    /// Whether it is known that `security.capability` is not among its extended attributes.
    pub has_no_capability: bool,
}

impl Covered {
    pub const fn new(directory: Lin) -> Self {
        Self { directory, attributes: None, links_here: 1, has_no_foreign_locks: false, has_no_capability: false }
    }
}

#[derive(Debug, Default)]
pub struct LeasedTree {
    pub(super) directories: HashMap<Lin, Directory>,
    pub(super) inodes: HashMap<Lin, Covered>,
    /// The number of entries in all directories.
    entries: usize,
}

impl LeasedTree {
    pub fn directory_count(&self) -> usize {
        self.directories.len()
    }

    pub const fn entry_count(&self) -> usize {
        self.entries
    }

    pub fn directory(&self, lin: Lin) -> Option<&Directory> {
        self.directories.get(&lin)
    }

    pub fn directory_mut(&mut self, lin: Lin) -> Option<&mut Directory> {
        self.directories.get_mut(&lin)
    }

    pub fn covered(&self, lin: Lin) -> Option<&Covered> {
        self.inodes.get(&lin)
    }

    /// Returns the directory whose lease covers an inode.
    pub fn covering(&self, lin: Lin) -> Option<&Directory> {
        self.directory(self.covered(lin)?.directory)
    }

    /// Returns whether an exclusive lease covers an inode.
    pub fn is_exclusive(&self, lin: Lin) -> bool {
        self.covering(lin).is_some_and(|directory| directory.mode == LeaseMode::Exclusive)
    }

    pub fn attributes(&self, lin: Lin) -> Option<&Attributes> {
        self.covered(lin)?.attributes.as_ref()
    }

    pub fn entry(&self, directory: Lin, name: &Name) -> Entry {
        self.directory(directory).map_or(Entry::Unknown, |directory| directory.entry(name))
    }

    /// Records a new lease, or the upgrade of one.
    pub fn grant(&mut self, lin: Lin, mode: LeaseMode, since: Stamp) -> &mut Directory {
        self.inodes.entry(lin).or_insert_with(|| Covered::new(lin));
        let directory = self.directories.entry(lin).or_insert_with(|| Directory {
            mode,
            since,
            listed: Listed::Nothing,
            ranges: VecDeque::new(),
            entries: BTreeMap::new(),
            origin: lin,
            depth: 0,
            last_used: since.time,
            names_expire: since.time,
            extent_misses: 0,
        });
        directory.mode = directory.mode.max(mode);
        directory
    }

    /// Turns an exclusive lease into a shared one, under which other clients may acquire locks.
    pub fn downgrade(&mut self, lin: Lin) {
        let Some(directory) = self.directories.get_mut(&lin) else { return };
        directory.mode = LeaseMode::Shared;
        // A quota that is set on it from now on brings this client no flush request.
        directory.origin = lin;
        for entry in directory.entries.values() {
            if let Entry::Present { lin, .. } = entry
                && let Some(covered) = self.inodes.get_mut(lin)
            {
                covered.has_no_foreign_locks = false;
            }
        }
    }

    /// Forgets a lease and everything that it covers.
    pub fn release(&mut self, lin: Lin) -> Option<Directory> {
        let directory = self.directories.remove(&lin)?;
        self.entries -= directory.entries.len();
        self.inodes.remove(&lin);
        for entry in directory.entries.values() {
            self.uncover(lin, *entry);
        }
        Some(directory)
    }

    /// Returns the leased directories, least recently used first.
    pub fn by_last_use(&self) -> Vec<Lin> {
        let mut directories: Vec<_> = self.directories.iter().collect();
        directories.sort_unstable_by_key(|(_, directory)| directory.last_used);
        directories.into_iter().map(|(lin, _)| *lin).collect()
    }

    /// Returns `root` and the leased directories beneath it, breadth first and at most `limit`.
    pub fn subtree(&self, root: Lin, limit: usize) -> Vec<Lin> {
        let mut found = vec![root];
        let mut queue = VecDeque::from([root]);
        while let Some(next) = queue.pop_front() {
            for entry in self.directory(next).into_iter().flat_map(|directory| directory.entries.values()) {
                if let Entry::Present { lin, kind: FileKind::Directory } = *entry {
                    if found.len() == limit {
                        return found;
                    }
                    found.push(lin);
                    queue.push_back(lin);
                }
            }
        }
        found
    }

    /// Forgets which directories have the same quotas and pool. All of them must exist in the cluster.
    pub fn reset_origins(&mut self) {
        for (lin, directory) in &mut self.directories {
            directory.origin = *lin;
            directory.depth = 0;
        }
    }

    /// Makes the directory that covers an inode its own origin.
    pub fn reset_origin_of(&mut self, lin: Lin) {
        let Some(covering) = self.covered(lin).map(|covered| covered.directory) else { return };
        if let Some(directory) = self.directories.get_mut(&covering) {
            directory.origin = covering;
        }
    }

    /// Sets an entry of a leased directory, without touching the inodes.
    pub(super) fn set_entry(&mut self, parent: Lin, name: &Name, entry: Entry) {
        let Some(directory) = self.directories.get_mut(&parent) else { return };
        self.entries -= directory.entries.len();
        if entry == Entry::Absent && directory.listed.includes(name) {
            directory.entries.remove(name);
        } else {
            directory.entries.insert(name.clone(), entry);
        }
        self.entries += directory.entries.len();
    }

    /// Makes the lease of `parent` cover the file behind one of its entries, unless another lease does.
    fn cover(&mut self, parent: Lin, entry: Entry) {
        if let Entry::Present { lin, kind } = entry
            && kind != FileKind::Directory
        {
            self.inodes.entry(lin).or_insert_with(|| Covered::new(parent));
        }
    }

    fn uncover(&mut self, parent: Lin, entry: Entry) {
        if let Entry::Present { lin, .. } = entry
            && self.covered(lin).is_some_and(|covered| covered.directory == parent)
        {
            self.inodes.remove(&lin);
        }
    }

    fn accepts(&self, directory: Lin, sent: Stamp) -> bool {
        self.directory(directory).is_some_and(|directory| !sent.precedes(directory.since))
    }

    /// Caches the result of a lookup that was sent at `sent`.
    pub fn learn_entry(&mut self, parent: Lin, name: &Name, entry: Entry, sent: Stamp) {
        if !self.accepts(parent, sent) {
            return;
        }
        if self.entry(parent, name) == Entry::Unknown {
            self.set_entry(parent, name, entry);
        }
        self.cover(parent, self.entry(parent, name));
    }

    /// Caches the page of a listing that starts after `after` and ends at `through`.
    pub fn learn_page(
        &mut self,
        parent: Lin,
        after: Option<&Name>,
        page: &[(Name, Entry)],
        through: Listed,
        sent: Stamp,
    ) {
        if !self.accepts(parent, sent) {
            return;
        }
        for (name, entry) in page {
            self.learn_entry(parent, name, *entry, sent);
        }
        let Some(directory) = self.directories.get_mut(&parent) else { return };
        let in_page = |name: &Name| Some(name) > after && through.includes(name);
        if after.is_none_or(|after| directory.listed.includes(after)) {
            directory.listed = directory.listed.clone().max(through.clone());
        }
        let Directory { entries, listed, .. } = directory;
        self.entries -= entries.len();
        entries.retain(|name, entry| match entry {
            Entry::Present { .. } => true,
            Entry::Absent => !listed.includes(name),
            Entry::Unknown => !in_page(name),
        });
        self.entries += entries.len();
    }

    /// Caches all entries of a range. Unlike [`Self::learn_page`], it takes no time for the directory's other entries.
    pub fn learn_range(&mut self, parent: Lin, range: ListedRange, page: &[(Name, Entry)], sent: Stamp) {
        if !self.accepts(parent, sent) {
            return;
        }
        for (name, entry) in page {
            self.learn_entry(parent, name, *entry, sent);
        }
        let Some(Directory { ranges, .. }) = self.directories.get_mut(&parent) else { return };
        if ranges.len() == RANGES_MAX {
            ranges.pop_front();
        }
        ranges.push_back(range);
    }

    /// Caches attributes that were requested at `sent`, if a lease covers them. Returns whether it does.
    pub fn learn_attributes(&mut self, attributes: &Attributes, sent: Stamp) -> bool {
        let can_be_covered = attributes.kind == FileKind::Directory || attributes.nlink <= LEASED_LINKS_MAX;
        let is_leased = self.covered(attributes.lin).is_some_and(|covered| self.accepts(covered.directory, sent));
        let Some(covered) = self.inodes.get_mut(&attributes.lin).filter(|_| is_leased && can_be_covered) else {
            return false;
        };
        covered.attributes.get_or_insert_with(|| attributes.clone());
        true
    }

    pub fn forget_attributes(&mut self, lin: Lin) {
        if let Some(covered) = self.inodes.get_mut(&lin) {
            covered.attributes = None;
            covered.has_no_capability = false;
            // It may have had too many links to be covered.
            covered.has_no_foreign_locks = false;
        }
    }

    /// Records that a synchronous change has set a name to `entry`, which may be unknown. If the lease is newer
    /// than the request, another client may have changed the name again in between.
    pub fn replace_entry(&mut self, parent: Lin, name: &Name, entry: Entry, sent: Stamp, now: Stamp) {
        let entry = if self.accepts(parent, sent) { entry } else { Entry::Unknown };
        self.uncover(parent, self.entry(parent, name));
        self.set_entry(parent, name, entry);
        if let Some(directory) = self.directories.get_mut(&parent) {
            directory.since = now;
            self.cover(parent, entry);
        }
    }

    /// Records that no other session has locks on a file, according to a request that was sent at `sent`.
    pub fn learn_no_foreign_locks(&mut self, lin: Lin, sent: Stamp) {
        let is_leased = self.covered(lin).is_some_and(|covered| self.accepts(covered.directory, sent));
        let is_owned = is_leased && self.is_exclusive(lin);
        if is_owned && let Some(covered) = self.inodes.get_mut(&lin) {
            covered.has_no_foreign_locks = true;
        }
    }
}
