//! Compares a path of a snapshot with the live one, and derives the steps that make them equal.
//!
//! Directories are matched by name and kept, so their quotas, exports and placement rules stay. Any other entry that differs
//! is replaced, never changed in place, because it may have links outside the path. All functions block. Memory grows with
//! the depth of the tree and the number of hard-linked files.

use std::collections::{BTreeMap, BTreeSet};

use client::{FilePath, RestoreEntry};
use cluster::ClusterError;
use namespace::{StoredContent, View};
use types::{Account, Attributes, Change, ErrorKind, FileKind, Lin, Name, QuotaState, Removal};
use wire::Failure;
use wire::v1::RollbackJob;

/// Directory entries or extents that are read at once.
const PAGE: usize = 256;
/// Entries and directories after which [`Comparison::advance`] returns.
const STEP_COST: usize = 1024;
/// Changes that the report lists; all are counted.
const CHANGES_MAX: usize = 200;

/// The steps for a part of the tree. A directory's removal and update follow the steps for its entries.
#[derive(Default)]
pub struct Steps {
    pub removals: Vec<(FilePath, Change)>,
    /// Each is restored with everything below it.
    pub additions: Vec<RestoreEntry>,
    /// Directories whose metadata must be restored: in the snapshot, live, and their path.
    pub updates: Vec<(Lin, Lin, FilePath)>,
}

/// A depth-first walk over both versions of a tree.
pub struct Comparison {
    saved: View,
    live: View,
    pending: Vec<Task>,
    steps: Steps,
    /// The counts and the first changes.
    pub report: RollbackJob,
    /// Whether the path itself must be restored, for which there is no step, since its parents may be missing too.
    pub replaces_root: bool,
    /// The live copy of each hard-linked file of the snapshot that has one.
    pub kept: BTreeMap<Lin, Lin>,
    /// Live hard-linked files that are kept. Each can stand for only one file of the snapshot.
    claimed: BTreeSet<Lin>,
    /// Hard-linked files that gain a name. They take space only if none of their names is kept.
    added_links: BTreeMap<Lin, (Attributes, Vec<Account>)>,
    /// How many names each live hard-linked file loses.
    removed_links: BTreeMap<Lin, u32>,
    growth: BTreeMap<Account, Growth>,
}

#[derive(Clone, Copy, Default)]
struct Growth {
    bytes: i128,
    inodes: i128,
}

enum Task {
    List(Directory),
    Remove(FilePath, Change),
}

/// A directory that exists on one side or both.
struct Directory {
    saved: Option<Lin>,
    live: Option<Lin>,
    path: FilePath,
    /// The directory quotas that cover its entries.
    quotas: Vec<Account>,
    /// The last entry that has been compared.
    after: Option<Name>,
    /// Whether one of its entries is added or removed, which changes its times.
    is_touched: bool,
}

impl Comparison {
    /// Starts at `path`, which is the inode `source` in the snapshot.
    pub fn start(saved: View, live: View, path: &FilePath, source: Lin) -> Result<Self, ClusterError> {
        let mut this = Self {
            saved,
            live,
            pending: Vec::new(),
            steps: Steps::default(),
            report: RollbackJob::default(),
            replaces_root: false,
            kept: BTreeMap::new(),
            claimed: BTreeSet::new(),
            added_links: BTreeMap::new(),
            removed_links: BTreeMap::new(),
            growth: BTreeMap::new(),
        };
        let mut names: Vec<_> = path.prefixes().iter().filter_map(|prefix| prefix.last().cloned()).collect();
        let mut parent = this.directory(None, Some(Lin::ROOT), FilePath::new("/").expect("a valid path"), &[])?;
        let Some(last) = names.pop() else {
            this.pending.push(Task::List(Directory { saved: Some(source), ..parent }));
            return Ok(this);
        };
        for name in names {
            let above = parent.path.join(&name);
            let found = this.live_entry(&parent, &name)?;
            if let Some(lin) = found
                && this.live.attributes(lin)?.kind != FileKind::Directory
            {
                let message = format!("{path}: {above} is no longer a directory: roll back {above} instead");
                return Err(Failure::new(ErrorKind::InvalidRequest, "not_directory", message).into());
            }
            parent = this.directory(None, found, above, &parent.quotas)?;
        }
        let found = this.live_entry(&parent, &last)?;
        this.report.was_missing = found.is_none();
        this.replaces_root = this.compare(&parent, last, Some(source), found)?;
        Ok(this)
    }

    /// Compares some more entries and returns their steps, or `None` at the end.
    pub fn advance(&mut self) -> Result<Option<Steps>, ClusterError> {
        if self.pending.is_empty() && self.steps.removals.is_empty() {
            return Ok(None);
        }
        let mut cost = 0;
        while cost < STEP_COST
            && let Some(task) = self.pending.pop()
        {
            cost += 1;
            match task {
                Task::List(directory) => cost += self.compare_page(directory)?,
                Task::Remove(path, change) => self.steps.removals.push((path, change)),
            }
        }
        Ok(Some(std::mem::take(&mut self.steps)))
    }

    /// Fails if the steps would take an account over its quota. Call it once, at the end.
    pub fn check_quotas(&mut self) -> Result<(), ClusterError> {
        for (lin, (inode, quotas)) in std::mem::take(&mut self.added_links) {
            if !self.kept.contains_key(&lin) {
                self.charge(&inode, &quotas, 1);
            }
        }
        for (&account, growth) in &self.growth {
            let quota = found(self.live.quota(account))?.filter(|quota| quota.state == QuotaState::Enforced);
            let Some(quota) = quota else { continue };
            for (unit, more, used, limit) in [
                ("bytes", growth.bytes, quota.used_bytes, quota.limits.bytes),
                ("inodes", growth.inodes, quota.used_inodes, quota.limits.inodes),
            ] {
                let needed = i128::from(used) + more;
                let Some(limit) = limit.filter(|limit| more > 0 && needed > i128::from(*limit)) else { continue };
                let owner = match account {
                    Account::Directory(lin) => client::printable(&self.live.directory_path(lin)?.unwrap_or_default()),
                    Account::User(_) => account.to_string(),
                };
                let message = format!(
                    "the rollback would bring {owner} to {needed} {unit}, but its quota is {limit}: raise it with \
                     `holdfast quota set`, or roll back a smaller path"
                );
                return Err(Failure::new(ErrorKind::OverQuota, "over_quota", message).into());
            }
        }
        Ok(())
    }

    fn live_entry(&self, parent: &Directory, name: &Name) -> Result<Option<Lin>, ClusterError> {
        let Some(parent) = parent.live else { return Ok(None) };
        Ok(found(self.live.lookup(parent, name))?.map(|entry| entry.lin))
    }

    fn directory(
        &self,
        saved: Option<Lin>,
        live: Option<Lin>,
        path: FilePath,
        above: &[Account],
    ) -> Result<Directory, ClusterError> {
        let mut quotas = above.to_vec();
        if let Some(lin) = live {
            quotas.extend(found(self.live.quota(Account::Directory(lin)))?.map(|quota| quota.account));
        }
        Ok(Directory { saved, live, path, quotas, after: None, is_touched: false })
    }

    /// Compares the next page of a directory, and returns the number of names in it.
    fn compare_page(&mut self, mut directory: Directory) -> Result<usize, ClusterError> {
        let list = |view: &View, lin: Option<Lin>| {
            lin.map_or(Ok(Vec::new()), |lin| view.read_directory(lin, directory.after.as_ref(), PAGE))
        };
        let saved = list(&self.saved, directory.saved)?;
        let live = list(&self.live, directory.live)?;
        // Beyond the end of a full page, that side is not known yet.
        let end = [&saved, &live].into_iter().filter_map(|page| Some(page.get(PAGE - 1)?.name.clone())).min();
        let mut pairs = BTreeMap::<Name, (Option<Lin>, Option<Lin>)>::new();
        saved.into_iter().for_each(|entry| pairs.entry(entry.name).or_default().0 = Some(entry.lin));
        live.into_iter().for_each(|entry| pairs.entry(entry.name).or_default().1 = Some(entry.lin));
        pairs.retain(|name, _| end.as_ref().is_none_or(|end| name <= end));

        let count = pairs.len();
        let below_subdirectories = self.pending.len();
        for (name, (saved, live)) in pairs {
            directory.is_touched |= self.compare(&directory, name, saved, live)?;
        }
        match end {
            Some(_) => self.pending.insert(below_subdirectories, Task::List(Directory { after: end, ..directory })),
            None => self.compare_metadata(directory)?,
        }
        Ok(count)
    }

    fn compare_metadata(&mut self, directory: Directory) -> Result<(), ClusterError> {
        let Some((source, copy)) = directory.saved.zip(directory.live) else { return Ok(()) };
        let saved = self.saved.attributes(source)?;
        let live = self.live.attributes(copy)?;
        let differs = !self.has_same_metadata(&saved, &live)? || (saved.mtime != live.mtime && !directory.is_touched);
        if differs {
            self.report.modified += 1;
            self.list('M', &directory.path);
            self.charge(&live, &[], -1);
            self.charge(&saved, &[], 1);
        }
        if differs || directory.is_touched {
            self.steps.updates.push((source, copy, directory.path));
        }
        Ok(())
    }

    /// Compares one entry, and returns whether it is added, removed or replaced.
    fn compare(
        &mut self,
        parent: &Directory,
        name: Name,
        saved: Option<Lin>,
        live: Option<Lin>,
    ) -> Result<bool, ClusterError> {
        let saved = saved.map(|lin| self.saved.attributes(lin)).transpose()?;
        let live = live.map(|lin| self.live.attributes(lin)).transpose()?;
        let path = parent.path.join(&name);
        let symbol = match (&saved, &live) {
            (Some(saved), Some(live)) => {
                if saved.kind == FileKind::Directory && live.kind == FileKind::Directory {
                    let both = self.directory(Some(saved.lin), Some(live.lin), path, &parent.quotas)?;
                    self.pending.push(Task::List(both));
                    return Ok(false);
                }
                if self.is_same_file(saved, live)? && self.claim(saved, live) {
                    return Ok(false);
                }
                self.report.modified += 1;
                'M'
            }
            (Some(_), None) => {
                self.report.added += 1;
                '+'
            }
            (None, _) => {
                self.report.removed += 1;
                '-'
            }
        };
        self.list(symbol, &path);
        if let Some((inode, directory)) = live.zip(parent.live) {
            self.remove(&inode, directory, name.clone(), path.clone(), &parent.quotas)?;
        }
        if let Some(inode) = saved {
            self.add(inode, parent, name, path)?;
        }
        Ok(true)
    }

    fn remove(
        &mut self,
        inode: &Attributes,
        parent: Lin,
        name: Name,
        path: FilePath,
        quotas: &[Account],
    ) -> Result<(), ClusterError> {
        if inode.kind == FileKind::Directory {
            self.pending.push(Task::Remove(path.clone(), Change::Remove { parent, name, expect: Removal::Directory }));
            self.pending.push(Task::List(self.directory(None, Some(inode.lin), path, quotas)?));
        } else {
            self.steps.removals.push((path, Change::Remove { parent, name, expect: Removal::NotDirectory }));
            if inode.nlink > 1 {
                let removed = self.removed_links.entry(inode.lin).or_default();
                *removed += 1;
                if *removed < inode.nlink {
                    return Ok(());
                }
            }
        }
        self.charge(inode, quotas, -1);
        Ok(())
    }

    fn add(&mut self, inode: Attributes, parent: &Directory, name: Name, path: FilePath) -> Result<(), ClusterError> {
        if inode.kind == FileKind::Directory {
            self.pending.push(Task::List(self.directory(Some(inode.lin), None, path.clone(), &parent.quotas)?));
        }
        if let Some((_, live)) = parent.saved.zip(parent.live) {
            self.steps.additions.push(RestoreEntry { source: inode.lin, parent: live, name, path });
        }
        if inode.kind != FileKind::Directory && inode.nlink > 1 {
            self.added_links.insert(inode.lin, (inode, parent.quotas.clone()));
        } else {
            self.charge(&inode, &parent.quotas, 1);
        }
        Ok(())
    }

    /// Returns whether keeping `live` for `saved` leaves the same names linked to each other as in the snapshot.
    fn claim(&mut self, saved: &Attributes, live: &Attributes) -> bool {
        if let Some(copy) = self.kept.get(&saved.lin) {
            return *copy == live.lin;
        }
        if live.nlink > 1 && !self.claimed.insert(live.lin) {
            return false;
        }
        if saved.nlink > 1 {
            self.kept.insert(saved.lin, live.lin);
        }
        true
    }

    fn has_same_metadata(&self, saved: &Attributes, live: &Attributes) -> Result<bool, ClusterError> {
        let fields = |inode: &Attributes| (inode.kind, inode.mode, inode.uid, inode.gid, inode.xattrs);
        Ok(fields(saved) == fields(live)
            && (saved.xattrs == 0 || self.saved.xattrs(saved.lin)? == self.live.xattrs(live.lin)?))
    }

    /// Compares the extents, since size and mtime can be forged. A clone of the snapshot's file is the same file.
    fn is_same_file(&self, saved: &Attributes, live: &Attributes) -> Result<bool, ClusterError> {
        if saved.lin == live.lin && saved.revision == live.revision {
            return Ok(true);
        }
        if saved.size != live.size || saved.mtime != live.mtime || !self.has_same_metadata(saved, live)? {
            return Ok(false);
        }
        if saved.kind == FileKind::File && saved.size == 0 {
            return Ok(true);
        }
        let content = self.saved.content(saved.lin)?;
        if content != self.live.content(live.lin)? {
            return Ok(false);
        }
        let mut next = (content == StoredContent::Extents).then_some(0);
        while let Some(offset) = next {
            let old = self.saved.list_extents(saved.lin, offset, PAGE)?;
            let new = self.live.list_extents(live.lin, offset, PAGE)?;
            if old.extents != new.extents || old.next != new.next {
                return Ok(false);
            }
            next = old.next;
        }
        Ok(true)
    }

    /// Adds an inode to its owner and to `quotas` if `sign` is 1, and subtracts it if that is -1.
    fn charge(&mut self, inode: &Attributes, quotas: &[Account], sign: i128) {
        let bytes = if inode.kind == FileKind::File { inode.size } else { 0 };
        for account in quotas.iter().copied().chain([Account::User(inode.uid)]) {
            let growth = self.growth.entry(account).or_default();
            growth.bytes += sign * i128::from(bytes);
            growth.inodes += sign;
        }
    }

    fn list(&mut self, symbol: char, path: &FilePath) {
        // Paths can be long, and the report must fit in the job's record.
        let changes = &mut self.report.changes;
        if changes.len() < CHANGES_MAX && changes.iter().map(String::len).sum::<usize>() < CHANGES_MAX * 80 {
            changes.push(format!("{symbol} {path}"));
        }
    }
}

/// Turns the rejection of a lookup into `None`.
fn found<T>(result: Result<T, namespace::Failure>) -> Result<Option<T>, namespace::Failure> {
    match result {
        Err(namespace::Failure::Rejected(_)) => Ok(None),
        result => result.map(Some),
    }
}
