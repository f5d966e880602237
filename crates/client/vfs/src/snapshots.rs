//! The virtual `.snapshot` directory.
//!
//! A directory shows the snapshots that cover it. The most recent lists of names are cached, and for each lookup and each page of a
//! listing the cluster says which one applies. So neither is ever out of date, or transfers more when there are more snapshots.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use futures::future::try_join_all;
use rustix::io::Errno;
use types::{Lin, Name, Snapshot, SnapshotId};

use crate::{DirectoryEntry, Listing, Node, Requester, Result, Stat, Vfs, View};

/// Each entry takes a request, so longer pages would delay the first entry.
const PAGE_ENTRIES_MAX: usize = 128;
const REQUESTS_MAX: usize = 16;
/// The most lists that are cached. Directories with the same snapshots share one.
const LISTS_MAX: usize = 32;

/// The visible snapshots of some directories.
pub struct SnapshotNames {
    ids: BTreeMap<Name, SnapshotId>,
    tag: u64,
}

impl Vfs {
    /// Returns a page of the snapshots in which a directory exists, sorted by name.
    pub(crate) async fn list_snapshots(&self, directory: Lin, after: Option<&Name>, limit: usize) -> Result<Listing> {
        let limit = limit.clamp(1, PAGE_ENTRIES_MAX);
        let names = self.snapshot_names(directory).await?;
        let mut rest = names.ids.range::<Name, _>((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let mut entries = Vec::new();
        loop {
            let mut requests = Vec::new();
            for (name, snapshot) in rest.by_ref().take(REQUESTS_MAX.min(limit - entries.len())) {
                requests.push(self.snapshot_entry(directory, name, *snapshot));
            }
            if requests.is_empty() {
                return Ok((entries, rest.next().is_some()));
            }
            entries.extend(try_join_all(requests).await?.into_iter().flatten());
        }
    }

    async fn snapshot_entry(
        &self,
        directory: Lin,
        name: &Name,
        snapshot: SnapshotId,
    ) -> Result<Option<DirectoryEntry>> {
        match self.enter_snapshot(directory, snapshot).await {
            Ok(Stat { node, attributes, .. }) => {
                Ok(Some(DirectoryEntry { name: name.clone(), node, attributes, stamp: None }))
            }
            Err(error) if error.0 == Errno::NOENT => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn lookup_snapshot(&self, directory: Lin, name: &Name) -> Result<Stat> {
        let snapshot = self.snapshot_names(directory).await?.ids.get(name).copied();
        self.enter_snapshot(directory, snapshot.ok_or(Errno::NOENT)?).await
    }

    /// Returns a directory as it is in a snapshot, or `ENOENT` if it was not in the requester's export then.
    async fn enter_snapshot(&self, directory: Lin, snapshot: SnapshotId) -> Result<Stat> {
        let node = Node { lin: directory, view: View::Snapshot(snapshot) };
        // The cache may hold what a request for another user or export has found.
        let is_confined = Requester::confining().is_some();
        let attributes = if is_confined { self.current_attributes(node).await } else { self.attributes(node).await };
        match attributes {
            Err(error) if error.0 == Errno::STALE => Err(Errno::NOENT.into()),
            attributes => self.stat_of(node, attributes?).await,
        }
    }

    /// Returns the snapshots of a directory that the requester may see now.
    async fn snapshot_names(&self, directory: Lin) -> Result<Arc<SnapshotNames>> {
        let known = self.snapshot_names.lock().clone();
        let mut list =
            self.client.snapshots_of_directory(directory, known.iter().map(|names| names.tag).collect()).await?;
        let tag = list.tag;
        let names = known.into_iter().find(|names| names.tag == tag).unwrap_or_else(|| {
            if let Some(rename) = self.rename_snapshots.get() {
                rename(&mut list.snapshots);
            }
            let ids =
                list.snapshots.into_iter().filter_map(|snapshot| Some((Name::new(snapshot.name).ok()?, snapshot.id)));
            Arc::new(SnapshotNames { ids: ids.collect(), tag })
        });
        let mut cached = self.snapshot_names.lock();
        cached.retain(|other| other.tag != tag);
        cached.truncate(LISTS_MAX - 1);
        cached.insert(0, Arc::clone(&names));
        Ok(names)
    }

    /// Lets a function choose the names in `.snapshot`, which must be distinct. Call this before the first request, and only once.
    pub fn rename_snapshots(&self, rename: fn(&mut [Snapshot])) {
        self.rename_snapshots.get_or_init(|| rename);
    }
}
