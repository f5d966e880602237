//! File sizes by owner: in total, and below the directory of a placement rule.

use std::collections::BTreeMap;

use types::{Account, FileKind, Lin, PlacementRule};

use super::View;
use crate::error::{Failure, Result};
use crate::quota::enforcement::saturated;
use crate::rules::LINKS_MAX;
use crate::schema::keys::{EntryKey, KeyRange};
use crate::schema::tables::{Entries, Usages};
use crate::storage::{Read as _, ReadPoint, tree, versions};

/// The entries read from one directory at a time.
const PAGE_ENTRIES: usize = 256;

/// A depth-first walk over the files that one placement rule governs. Its sums are exact if all steps use one view.
#[derive(Clone, Debug)]
pub struct UsageWalk {
    root: Lin,
    /// The entries that have not been read yet.
    pending: Vec<KeyRange>,
    /// The sizes of the files visited so far, including holes, by UID.
    pub bytes: BTreeMap<u32, u64>,
}

impl UsageWalk {
    /// Starts at the directory of a rule, which need not exist any more.
    pub fn new(root: Lin) -> Self {
        Self { root, pending: vec![KeyRange::of(root)], bytes: BTreeMap::new() }
    }

    /// Returns whether the whole tree has been visited.
    pub const fn is_finished(&self) -> bool {
        self.pending.is_empty()
    }
}

/// Usage is always read at the head.
impl View {
    /// Returns the total file size of every UID that owns an inode, from the counters that quotas use.
    pub fn bytes_by_owner(&self) -> Result<BTreeMap<u32, u64>> {
        let mut owners = BTreeMap::new();
        for row in self.rows.rows::<Usages>(KeyRange::all().from(&Account::User(0))) {
            if let (Account::User(uid), used) = row? {
                owners.insert(uid, saturated(used.bytes));
            }
        }
        Ok(owners)
    }

    /// Advances a walk by about `entries` directory entries.
    pub fn advance_usage_walk(&self, walk: &mut UsageWalk, entries: usize) -> Result<(), Failure> {
        let mut spent = 0;
        while spent < entries
            && let Some(range) = walk.pending.pop()
        {
            let page = versions::<Entries>(&*self.rows, ReadPoint::Head, range.clone()).take(PAGE_ENTRIES);
            let page = page.collect::<Result<Vec<_>, _>>()?;
            spent += 1 + page.len();
            if let Some((last, _)) = page.get(PAGE_ENTRIES - 1) {
                walk.pending.push(range.after(last));
            }
            for (entry, version) in page {
                let lin = version.row.lin;
                match version.row.kind {
                    FileKind::File => self.count_file(walk, &entry, lin)?,
                    FileKind::Directory if self.record::<PlacementRule>(&lin.to_string())?.is_none() => {
                        walk.pending.push(KeyRange::of(lin));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn count_file(&self, walk: &mut UsageWalk, entry: &EntryKey, lin: Lin) -> Result<(), Failure> {
        let inode = tree::inode(&*self.rows, ReadPoint::Head, lin)?.row;
        if inode.nlink <= 1 || self.is_counted_link(walk.root, entry, lin)? {
            let bytes = walk.bytes.entry(inode.uid).or_default();
            *bytes = bytes.saturating_add(inode.size);
        }
        Ok(())
    }

    /// A file with several links counts once: under the rule that governs it, at its first link below that rule.
    fn is_counted_link(&self, root: Lin, entry: &EntryKey, lin: Lin) -> Result<bool> {
        let is_governed = |lin| self.rule_for(lin).map(|rule| rule.is_some_and(|rule| rule.directory == root));
        for link in tree::links(&*self.rows, ReadPoint::Head, lin).take(LINKS_MAX) {
            let (parent, name) = link?;
            if is_governed(parent)? {
                return Ok(parent == entry.parent && name == entry.name && is_governed(lin)?);
            }
        }
        Ok(false)
    }
}
