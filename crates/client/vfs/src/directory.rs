//! Directory listings.

use rustix::io::Errno;
use types::{Attributes, FileKind, LeaseMode, Lin, Name, Permissions};

use crate::cache::Stamp;
use crate::lease::tree::{Entry, Listed};
use crate::node::SNAPSHOT_ALIAS;
use crate::{Job, Node, Requester, Result, SNAPSHOT_DIRECTORY, Stat, Vfs, View};

const PAGE_ENTRIES: u32 = 1024;
/// Samba looks up each name that it lists. This many lookups in the cluster take longer than the request for a lease.
const ENTRIES_WORTH_A_LEASE: usize = 8;

/// Consecutive entries of a directory, and whether more follow.
pub type Listing = (Vec<DirectoryEntry>, bool);

/// The state of one open directory stream. It holds a single page of entries at a time.
pub struct DirectoryReader {
    node: Node,
    /// The position of each page read so far, and the name after which it starts. The cluster resumes listings by name, so
    /// concurrent changes never cause an unrelated entry to be skipped or repeated.
    page_starts: Vec<(usize, Option<Name>)>,
    page: Option<Page>,
}

/// A directory that a job has open, and may be working through.
#[derive(Clone)]
pub struct OpenDirectory {
    pub lin: Lin,
    pub job: Job,
    pub requester: Option<Requester>,
}

struct Page {
    position: usize,
    stamp: Stamp,
    entries: Vec<DirectoryEntry>,
    is_last: bool,
}

/// An entry of a directory.
#[derive(Clone, Debug)]
pub struct DirectoryEntry {
    /// The name.
    pub name: Name,
    /// The inode.
    pub node: Node,
    /// The attributes when the page was read; [`Vfs::stat_entry`] returns current ones.
    pub attributes: Attributes,
    /// When the attributes were requested; `None` if they came from a cache.
    pub(crate) stamp: Option<Stamp>,
}

impl DirectoryReader {
    /// Starts a listing.
    pub fn new(node: Node) -> Self {
        Self { node, page_starts: vec![(0, None)], page: None }
    }

    /// Returns some entries from the zero-based `position` on, without `.` and `..`. An empty slice marks the end.
    ///
    /// # Errors
    /// `ENOTDIR`, or `ESTALE` if the directory has been deleted.
    pub async fn read(&mut self, vfs: &Vfs, position: usize) -> Result<&[DirectoryEntry]> {
        self.discard_stale_page(vfs, position);
        let covers =
            |page: &Page| page.position <= position && (position < page.position + page.entries.len() || page.is_last);
        while !self.page.as_ref().is_some_and(covers) {
            self.page_starts.retain(|(start, _)| *start <= position);
            let (start, after) = self.page_starts.last().cloned().unwrap_or_default();
            let stamp = vfs.attributes.stamp();
            let (entries, more) = vfs.list(self.node, after.as_ref(), PAGE_ENTRIES).await?;
            vfs.note_listed(&entries);
            let last = entries.last().map(|entry| entry.name.clone());
            let is_last = !more || last.is_none();
            if last.is_some() {
                self.page_starts.push((start + entries.len(), last));
            }
            self.page = Some(Page { position: start, stamp, is_last, entries });
        }
        Ok(self.page.as_ref().and_then(|page| page.entries.get(position - page.position..)).unwrap_or_default())
    }

    /// Arranges to resume at `position` if the directory may have changed, so that removed names are not returned.
    /// A page of `.snapshot` is kept, because each of its entries has cost a request.
    fn discard_stale_page(&mut self, vfs: &Vfs, position: usize) {
        if self.node.view == View::SnapshotList {
            return;
        }
        let Some(page) = self.page.take_if(|page| !vfs.attributes.is_fresh(self.node.lin, page.stamp)) else { return };
        let previous = position.checked_sub(page.position + 1).and_then(|index| page.entries.get(index));
        if let Some(previous) = previous {
            self.page_starts.retain(|(start, _)| *start < position);
            self.page_starts.push((position, Some(previous.name.clone())));
        }
    }
}

impl Vfs {
    /// Notes that a job has opened a directory. If another client moves that during a revocation, the job cannot go on to empty it.
    pub fn open_directory(&self, handle: u64, node: Node, job: Option<Job>) {
        if let (Ok(lin), Some(job)) = (node.writable(), job) {
            self.open_directories.lock().insert(handle, OpenDirectory { lin, job, requester: Requester::current() });
        }
    }

    /// Forgets a handle that was passed to [`Self::open_directory`].
    pub fn release_directory(&self, handle: u64) {
        self.open_directories.lock().remove(&handle);
    }

    /// Returns the current attributes of a listed entry, usually without a request.
    ///
    /// # Errors
    /// `ESTALE` if the inode has been deleted since it was listed.
    pub async fn stat_entry(&self, entry: &DirectoryEntry) -> Result<Stat> {
        match entry.stamp {
            Some(stamp) => self.stat_from(entry.node.view, entry.attributes.clone(), stamp).await,
            None => self.stat(entry.node).await,
        }
    }

    /// Like [`Self::stat_entry`], but an inode that has been deleted since keeps the attributes that it was listed with. Omitting
    /// it could yield an empty reply, which would end the listing early.
    pub async fn stat_listed(&self, entry: &DirectoryEntry) -> Result<Stat> {
        match self.stat_entry(entry).await {
            Err(error) if error.0 == Errno::STALE => {
                let version = self.version(&entry.attributes);
                Ok(Stat { node: entry.node, attributes: entry.attributes.clone(), device: None, version })
            }
            result => result,
        }
    }

    /// Returns up to `limit` entries that follow a name, and whether there are more.
    /// A real entry of that name is listed as `.snapshot (stored)`, or left out if that would break the order of the names.
    ///
    /// # Errors
    /// `ENOTDIR`, or `ESTALE` if the directory has been deleted.
    #[runtime::boxed]
    pub async fn list(&self, directory: Node, after: Option<&Name>, limit: u32) -> Result<Listing> {
        if directory.view == View::SnapshotList {
            return Box::pin(self.list_snapshots(directory.lin, after, limit as usize)).await;
        }
        let mut after = after.cloned();
        loop {
            let (mut entries, more) = self.list_stored(directory, after.as_ref(), limit).await?;
            let hidden = entries.iter().position(|entry| entry.name.as_bytes() == SNAPSHOT_DIRECTORY);
            if let Some(entry) = hidden.and_then(|index| entries.get_mut(index))
                && Box::pin(self.has_room_for_alias(directory, &entry.name)).await?
            {
                entry.name = Name::new(SNAPSHOT_ALIAS)?;
                return Ok((entries, more));
            }
            after = hidden.map(|index| entries.remove(index).name);
            // Callers resume after the last entry, so a page must have one.
            if after.is_none() || !entries.is_empty() || !more {
                return Ok((entries, more));
            }
        }
    }

    /// Returns the name of the stored entry that a name in a listing stands for.
    pub(crate) async fn unaliased(&self, directory: Node, name: Name) -> Result<Name> {
        if name.as_bytes() != SNAPSHOT_ALIAS {
            return Ok(name);
        }
        let stored = Name::new(SNAPSHOT_DIRECTORY)?;
        match Box::pin(self.has_room_for_alias(directory, &stored)).await {
            Ok(true) => Ok(stored),
            // A caller who may not list the directory can still use its real names.
            Err(error) if error.0 != Errno::ACCESS => Err(error),
            _ => Ok(name),
        }
    }

    /// Returns whether no entry has the alias as its name, or sorts between `stored` and the alias. Listings resume by name.
    async fn has_room_for_alias(&self, directory: Node, stored: &Name) -> Result<bool> {
        let (next, _) = self.list_stored(directory, Some(stored), 1).await?;
        Ok(next.first().is_none_or(|entry| entry.name.as_bytes() > SNAPSHOT_ALIAS))
    }

    async fn list_stored(&self, directory: Node, after: Option<&Name>, limit: u32) -> Result<Listing> {
        if let Ok(lin) = directory.writable()
            && self.acquire(lin, LeaseMode::Shared).await
            && self.is_permitted(lin, Permissions::READ).await
            && let Some(page) = self.cached_page(lin, after, limit as usize)
        {
            return Ok(page);
        }
        self.drain_changes_to(directory.lin).await?;
        let (mut entries, mut more) = Box::pin(self.fetch_page(directory, after, limit)).await?;
        if directory.view == View::Head {
            // The listing has downgraded any exclusive lease. Only a page that is requested after the grant can be cached.
            let is_worth_a_lease = self.is_smb_server() && entries.len() >= ENTRIES_WORTH_A_LEASE;
            if is_worth_a_lease && Box::pin(self.acquire_despite_refusal(directory.lin)).await {
                (entries, more) = Box::pin(self.fetch_page(directory, after, limit)).await?;
            }
            let subdirectories = entries.iter().filter(|entry| entry.attributes.kind == FileKind::Directory);
            self.request_subdirectories(directory.lin, subdirectories.map(|entry| entry.node.lin).collect());
        }
        Ok((entries, more))
    }

    /// Returns a page of a leased directory, if its entries and their attributes are all cached.
    fn cached_page(&self, lin: Lin, after: Option<&Name>, limit: usize) -> Option<Listing> {
        let local = self.leases()?;
        let directory = local.tree.directory(lin).filter(|directory| directory.listed == Listed::Everything)?;
        let mut entries = Vec::new();
        for (name, entry) in directory.entries_after(after) {
            let Entry::Present { lin, .. } = *entry else { return None };
            if entries.len() == limit {
                return Some((entries, true));
            }
            let node = Node::head(lin);
            let attributes = local.tree.attributes(lin).cloned().or_else(|| self.attributes.get(node))?;
            entries.push(DirectoryEntry { name: name.clone(), node, attributes, stamp: None });
        }
        Some((entries, false))
    }

    /// Fetches a page of a listing, and caches it if the directory is leased.
    pub(crate) async fn fetch_page(&self, directory: Node, after: Option<&Name>, limit: u32) -> Result<Listing> {
        let is_leased = directory.view == View::Head && self.local.lock().tree.directory(directory.lin).is_some();
        let stamp = self.attributes.stamp();
        let own_attributes = async {
            if is_leased {
                // The listing reports any error.
                let _ = self.current_attributes(directory).await;
            }
        };
        let page = self.client.read_entries(directory.lin, after, limit, directory.snapshot());
        let (entries, more) = tokio::join!(page, own_attributes).0?;
        let entry = |entry: client::Entry| {
            let node = Node { lin: entry.lin, ..directory };
            let attributes = entry.attributes.ok_or(Errno::IO)?;
            Ok(DirectoryEntry { name: entry.name, node, attributes, stamp: Some(stamp) })
        };
        let entries = entries.into_iter().map(entry).collect::<Result<Vec<_>>>()?;
        if is_leased {
            self.learn_page(directory.lin, after, &entries, more, stamp);
        }
        Ok((entries, more))
    }

    fn learn_page(&self, directory: Lin, after: Option<&Name>, entries: &[DirectoryEntry], more: bool, sent: Stamp) {
        let present = |entry: &DirectoryEntry| Entry::Present { lin: entry.node.lin, kind: entry.attributes.kind };
        let page: Vec<_> = entries.iter().map(|entry| (entry.name.clone(), present(entry))).collect();
        {
            let mut local = self.local.lock();
            if local.has_room() {
                local.tree.learn_page(directory, after, &page, Listed::end_of(&page, more), sent);
            }
        }
        for entry in entries {
            self.remember(entry.node, &entry.attributes, sent);
        }
    }
}
