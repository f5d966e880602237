//! Directory listings.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;

use fuser::{FileAttr, FileHandle, FileType, INodeNo, ReplyDirectory, ReplyDirectoryPlus};
use rustix::io::Errno;
use types::Name;
use vfs::{CACHE_TTL, DirectoryEntry, DirectoryReader, Result};

use super::{Found, GENERATION, State};
use crate::convert;

/// The entries that precede those of the cluster in every listing.
const DOTS: [&str; 2] = [".", ".."];
/// The least that an entry takes in a reply, in bytes: `struct fuse_dirent` or `fuse_direntplus`, and a short name.
pub const ENTRY_BYTES: usize = 32;
pub const ENTRY_PLUS_BYTES: usize = 160;

/// The entries for one reply.
pub(super) struct Listing<T> {
    directory: FileAttr,
    /// The FUSE directory offset of the first entry, which may be a dot.
    offset: u64,
    /// Each with the offset of its successor.
    entries: Vec<(u64, Name, T)>,
}

impl<T> Listing<T> {
    /// Returns the dots that are due, each with the offset of its successor.
    fn dots(&self) -> impl Iterator<Item = (u64, &'static str)> + use<T> {
        (1..).zip(DOTS).skip(usize::try_from(self.offset).unwrap_or(usize::MAX))
    }

    fn entries(&self) -> impl Iterator<Item = (u64, &OsStr, &T)> {
        self.entries.iter().map(|(next, name, entry)| (*next, OsStr::from_bytes(name.as_bytes()), entry))
    }
}

impl State {
    /// Returns up to `limit` entries from a FUSE directory offset on.
    pub(super) async fn list(
        &self,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        limit: usize,
    ) -> Result<Listing<DirectoryEntry>> {
        let directory = self.directories.get(handle)?;
        let mut reader = directory.lock().await;
        if offset == 0 {
            // `rewinddir` must show the current contents.
            *reader = DirectoryReader::new(self.node(ino)?);
        }
        let mut entries = Vec::new();
        let mut next = offset.max(DOTS.len() as u64);
        // An empty reply would end the listing, so one that has only an unlisted entry goes on.
        while entries.is_empty() {
            let page = match reader.read(&self.vfs, next as usize - DOTS.len()).await {
                // Another client has removed the directory.
                Err(error) if error.0 == Errno::STALE && self.inodes.deleted(ino).is_some() => &[],
                result => result?,
            };
            if page.is_empty() {
                break;
            }
            for entry in page.iter().take(limit.max(1)) {
                next += 1;
                if !self.is_unlisted(ino, entry).await? {
                    entries.push((next, entry.name.clone(), entry.clone()));
                }
            }
        }
        let stat = self.stat(ino).await?;
        Ok(Listing { directory: self.attr(&stat).await?, offset, entries })
    }

    /// Like [`Self::list`], with current attributes.
    pub(super) async fn list_plus(
        &self,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        limit: usize,
    ) -> Result<Listing<Found>> {
        let parent = self.node(ino)?;
        let Listing { directory, offset, entries: listed } = self.list(ino, handle, offset, limit).await?;
        let mut stats = Vec::with_capacity(listed.len());
        for (_, _, entry) in &listed {
            stats.push(self.vfs.stat_listed(entry).await?);
        }
        let mut attrs = Vec::with_capacity(stats.len());
        for stat in &stats {
            attrs.push(self.attr(stat).await?);
        }
        // Only now, so that no wait comes between granting a name's lifetime and the reply.
        let mut entries = Vec::with_capacity(listed.len());
        for (((next, name, _), stat), attr) in listed.into_iter().zip(stats).zip(attrs) {
            let found = self.found_with(parent, &name, stat, attr);
            entries.push((next, name, found));
        }
        Ok(Listing { directory, offset, entries })
    }

    pub(super) fn reply_entries(&self, listing: &Listing<DirectoryEntry>, mut reply: ReplyDirectory) {
        let ino = listing.directory.ino;
        let mut is_full = listing.dots().any(|(next, name)| reply.add(ino, next, FileType::Directory, name));
        for (next, name, entry) in listing.entries() {
            match self.numbers.number(entry.node) {
                _ if is_full => break,
                Ok(ino) => is_full = reply.add(ino, next, convert::file_type(entry.attributes.kind), name),
                Err(error) => return reply.error(convert::errno(error)),
            }
        }
        reply.ok();
    }

    pub(super) fn reply_entries_plus(self: &Arc<Self>, listing: &Listing<Found>, mut reply: ReplyDirectoryPlus) {
        let dot = &listing.directory;
        let is_full = listing.dots().any(|(next, name)| reply.add(dot.ino, next, name, &CACHE_TTL, dot, GENERATION));
        for (next, name, found) in listing.entries() {
            let Found { attr, name_ttl, .. } = found;
            if is_full || reply.add_with_ttls(attr.ino, next, name, &CACHE_TTL, name_ttl, attr, GENERATION) {
                break;
            }
            self.hand_out(found);
        }
        reply.ok();
    }
}
