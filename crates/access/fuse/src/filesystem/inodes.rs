//! What the kernel has cached about each inode, until it forgets the inode.

use std::collections::HashMap;

use fuser::INodeNo;
use parking_lot::Mutex;
use types::{FileKind, Name};
use vfs::{Node, Stat, Version};

#[derive(Default)]
pub struct KernelInodes(Mutex<HashMap<INodeNo, KernelInode>>);

#[derive(Default)]
struct KernelInode {
    /// The number of references that the kernel has yet to forget.
    lookups: u64,
    /// The version of the attributes that it received last.
    attributes: Version,
    /// The size in those attributes, or the end of a later write if that is larger. In bytes.
    size: u64,
    /// Its cached pages and attributes are at least this new: the version of the first lookup, or of the last time that both were
    /// dropped. `attributes` proves less, because the kernel ignores a reply if it has applied another since it sent the request.
    pages: Version,
    handles: u32,
    writers: u32,
    has_had_reader: bool,
    /// Stands in for an inode that is deleted while in use. The cluster keeps open regular files, but the kernel does not tell
    /// us when it opens a pipe, a device or a working directory.
    last_seen: Option<Box<Stat>>,
    /// Where its entry for a directory is.
    location: Option<Box<Location>>,
}

#[derive(Clone)]
pub struct Location {
    pub parent: Node,
    pub name: Name,
}

/// What the kernel must drop to be up to date.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stale {
    Nothing,
    Attributes,
    AttributesAndPages,
}

impl KernelInode {
    fn report(&mut self, stat: &Stat) {
        self.attributes = stat.version;
        self.size = stat.attributes.size;
        if stat.attributes.kind != FileKind::File || self.handles > 0 {
            self.last_seen = Some(Box::new(stat.clone()));
        }
    }
}

impl KernelInodes {
    /// Records that the kernel has been given an entry for an inode.
    pub fn look_up(&self, ino: INodeNo, stat: &Stat, location: Option<Location>) {
        let new = || KernelInode { pages: stat.version, ..KernelInode::default() };
        let mut inodes = self.0.lock();
        let inode = inodes.entry(ino).or_insert_with(new);
        inode.lookups += 1;
        inode.location = location.map(Box::new).or(inode.location.take());
        inode.report(stat);
    }

    pub fn forget(&self, ino: INodeNo, lookups: u64) {
        let mut inodes = self.0.lock();
        if let Some(inode) = inodes.get_mut(&ino) {
            inode.lookups = inode.lookups.saturating_sub(lookups);
            if inode.lookups == 0 {
                inodes.remove(&ino);
            }
        }
    }

    fn with<T>(&self, ino: INodeNo, action: impl FnOnce(&mut KernelInode) -> T) -> Option<T> {
        self.0.lock().get_mut(&ino).map(action)
    }

    /// Records that the kernel has been given an inode's attributes.
    pub fn report(&self, ino: INodeNo, stat: &Stat) {
        self.with(ino, |inode| inode.report(stat));
    }

    /// Records a write that ends at the byte offset `end`, up to which the kernel extends the file by itself.
    pub fn extend(&self, ino: INodeNo, end: u64) {
        self.with(ino, |inode| inode.size = inode.size.max(end));
    }

    /// Returns whether the kernel's size of a file may be above `size` bytes.
    pub fn extends_beyond(&self, ino: INodeNo, size: u64) -> bool {
        self.with(ino, |inode| inode.size > size).unwrap_or(false)
    }

    pub fn location(&self, ino: INodeNo) -> Option<Location> {
        self.with(ino, |inode| inode.location.as_deref().cloned())?
    }

    /// Follows a rename that the kernel knows of.
    pub fn relocate(&self, ino: INodeNo, to: Location) {
        self.with(ino, |inode| inode.location.as_deref_mut().map(|location| *location = to));
    }

    pub fn open(&self, ino: INodeNo, stat: &Stat, is_writer: bool) {
        self.with(ino, |inode| {
            inode.handles += 1;
            inode.writers += u32::from(is_writer);
            inode.last_seen = Some(Box::new(stat.clone()));
        });
    }

    /// Records an open for reading only, and returns whether it is the first.
    pub fn note_reader(&self, ino: INodeNo) -> bool {
        self.with(ino, |inode| !std::mem::replace(&mut inode.has_had_reader, true)).unwrap_or(false)
    }

    pub fn release(&self, ino: INodeNo, is_writer: bool) {
        self.with(ino, |inode| {
            inode.handles = inode.handles.saturating_sub(1);
            inode.writers = inode.writers.saturating_sub(is_writer.into());
            inode.last_seen.take_if(|_| inode.handles == 0);
        });
    }

    pub fn open_for_writing(&self) -> Vec<INodeNo> {
        self.0.lock().iter().filter(|(_, inode)| inode.writers > 0).map(|(ino, _)| *ino).collect()
    }

    pub fn is_open_for_writing(&self, ino: INodeNo) -> bool {
        self.with(ino, |inode| inode.writers > 0).unwrap_or(false)
    }

    /// Returns whether a file is open, and has cached pages of another version.
    pub fn is_open_with_stale_pages(&self, ino: INodeNo, version: Version) -> bool {
        self.with(ino, |inode| inode.handles > 0 && inode.pages != version).unwrap_or(false)
    }

    pub fn stale(&self, ino: INodeNo, version: Version) -> Stale {
        let compare = |inode: &mut KernelInode| match (inode.pages == version, inode.attributes == version) {
            (false, _) => Stale::AttributesAndPages,
            (true, false) => Stale::Attributes,
            (true, true) => Stale::Nothing,
        };
        self.with(ino, compare).unwrap_or(Stale::AttributesAndPages)
    }

    /// Records that the kernel's pages were dropped after `version` had been current.
    pub fn pages_dropped(&self, ino: INodeNo, version: Version) {
        self.with(ino, |inode| inode.pages = version);
    }

    /// Returns the attributes of a deleted inode that is still in use.
    pub fn deleted(&self, ino: INodeNo) -> Option<Stat> {
        let inodes = self.0.lock();
        let inode = inodes.get(&ino)?;
        let mut stat = inode.last_seen.as_deref()?.clone();
        stat.attributes.nlink = 0;
        // The kernel would discard the dirty pages beyond an earlier size.
        stat.attributes.size = stat.attributes.size.max(inode.size);
        Some(stat)
    }
}
