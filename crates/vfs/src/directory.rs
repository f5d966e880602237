//! Directory listings, including the virtual `.snapshot` directory.

use rustix::io::Errno;
use types::{Attributes, Lin, Name, Snapshot};

use crate::cache::Stamp;
use crate::{Node, Result, Stat, Vfs, View};

const PAGE_ENTRIES: u32 = 1024;

/// The state of one open directory stream. It holds a single page of entries at a time.
pub struct DirectoryReader {
    node: Node,
    /// The position of each page read so far, and the name after which it starts. The cluster resumes listings by name, so
    /// concurrent changes never cause an unrelated entry to be skipped or repeated.
    page_starts: Vec<(usize, Option<Name>)>,
    page: Option<Page>,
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
    stamp: Stamp,
}

impl DirectoryReader {
    /// Starts a listing.
    #[must_use]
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
            if let Some(last) = entries.last() {
                self.page_starts.push((start + entries.len(), Some(last.name.clone())));
            }
            self.page = Some(Page { position: start, stamp, is_last: !more || entries.is_empty(), entries });
        }
        Ok(self.page.as_ref().and_then(|page| page.entries.get(position - page.position..)).unwrap_or_default())
    }

    /// Arranges to resume at `position` if the directory may have changed, so that removed names are not returned.
    fn discard_stale_page(&mut self, vfs: &Vfs, position: usize) {
        let Some(page) = self.page.take_if(|page| !vfs.attributes.is_fresh(self.node.lin, page.stamp)) else { return };
        let previous = position.checked_sub(page.position + 1).and_then(|index| page.entries.get(index));
        if let Some(previous) = previous {
            self.page_starts.retain(|(start, _)| *start < position);
            self.page_starts.push((position, Some(previous.name.clone())));
        }
    }
}

impl Vfs {
    /// Returns the current attributes of a listed entry, usually without a request.
    ///
    /// # Errors
    /// `ESTALE` if the inode has been deleted since it was listed.
    pub async fn stat_entry(&self, entry: &DirectoryEntry) -> Result<Stat> {
        self.stat_from(entry.node.view, entry.attributes.clone(), entry.stamp).await
    }

    /// Returns up to `limit` entries that follow a name, and whether there are more. `.snapshot` is returned whole.
    ///
    /// # Errors
    /// `ENOTDIR`, or `ESTALE` if the directory has been deleted.
    pub async fn list(&self, directory: Node, after: Option<&Name>, limit: u32) -> Result<(Vec<DirectoryEntry>, bool)> {
        if directory.view == View::SnapshotList {
            return Ok((self.list_snapshots(directory.lin, after).await?, false));
        }
        let stamp = self.attributes.stamp();
        let (entries, more) = self.client.read_entries(directory.lin, after, limit, directory.snapshot()).await?;
        let entry = |entry: client::Entry| {
            let node = Node { lin: entry.lin, ..directory };
            Ok(DirectoryEntry { name: entry.name, node, attributes: entry.attributes.ok_or(Errno::IO)?, stamp })
        };
        Ok((entries.into_iter().map(entry).collect::<Result<_>>()?, more))
    }

    /// Lists the snapshots in which a directory exists, sorted by name.
    async fn list_snapshots(&self, directory: Lin, after: Option<&Name>) -> Result<Vec<DirectoryEntry>> {
        let mut entries = Vec::new();
        for snapshot in self.live_snapshots().await? {
            let Some(name) = Name::new(snapshot.name).ok().filter(|name| Some(name) > after) else { continue };
            let stamp = self.attributes.stamp();
            match self.stat(Node { lin: directory, view: View::Snapshot(snapshot.id) }).await {
                Ok(Stat { node, attributes, .. }) => entries.push(DirectoryEntry { name, node, attributes, stamp }),
                Err(error) if [Errno::STALE, Errno::NOENT].contains(&error.0) => {}
                Err(error) => return Err(error),
            }
        }
        entries.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(entries)
    }

    pub(crate) async fn lookup_snapshot(&self, directory: Lin, name: &Name) -> Result<Stat> {
        let snapshot = self.live_snapshots().await?.find(|snapshot| snapshot.name.as_bytes() == name.as_bytes());
        let node = Node { lin: directory, view: View::Snapshot(snapshot.ok_or(Errno::NOENT)?.id) };
        self.stat(node).await.map_err(|error| if error.0 == Errno::STALE { Errno::NOENT.into() } else { error })
    }

    async fn live_snapshots(&self) -> Result<impl Iterator<Item = Snapshot> + use<>> {
        Ok(self.client.visible_snapshots().await?.into_iter())
    }
}
