//! The versions of files that an undo chooses from. All functions block.
//!
//! An undo replaces a file by a copy, which has a new LIN. A *file* is here an inode together with such copies, and is known by the
//! LIN of the first. A later undo therefore sees what an earlier one has done.

use std::collections::BTreeMap;

use cluster::ClusterError;
use control::optional;
use namespace::{DirectoryEntry, View};
use types::{Attributes, FileEvent, FileKind, Lin, Revision, SnapshotId, SnapshotState};

use super::events::{Copied, Slot, Temporaries, for_each_change};

/// An inode in a snapshot.
#[derive(Clone, Copy, Debug)]
pub struct Version {
    pub snapshot: SnapshotId,
    /// The revision of the snapshot.
    pub taken: Revision,
    pub lin: Lin,
    /// The revision of the inode.
    pub revision: Revision,
}

pub struct Saved {
    pub id: SnapshotId,
    pub view: View,
}

impl Saved {
    pub fn version(&self, inode: &Attributes) -> Version {
        Version { snapshot: self.id, taken: self.view.revision(), lin: inode.lin, revision: inode.revision }
    }
}

/// Unless a function says otherwise, the parent of each [`Slot`] is a file, not an inode.
pub struct Files {
    pub live: View,
    /// The snapshot that the undo goes back to.
    pub base: Saved,
    /// The snapshots since, newest first.
    later: Vec<Saved>,
    originals: BTreeMap<Lin, Lin>,
    copies: BTreeMap<Lin, Vec<Lin>>,
    /// Their parents are inodes.
    pub temporaries: Temporaries,
}

impl Files {
    pub fn new(live: View, snapshot: SnapshotId) -> Result<Self, ClusterError> {
        let base = Saved { id: snapshot, view: live.at(snapshot)? };
        let mut later = Vec::new();
        for found in live.snapshots()?.into_iter().rev() {
            if found.state == SnapshotState::Live && found.revision > base.view.revision() {
                later.push(Saved { id: found.id, view: live.at(found.id)? });
            }
        }
        let temporaries = Temporaries::default();
        Ok(Self { live, base, later, originals: BTreeMap::new(), copies: BTreeMap::new(), temporaries })
    }

    /// Learns what undo jobs have done. It must see the events in order.
    pub fn observe(&mut self, event: &FileEvent) {
        // A user can give any file the name of a copy, and an undo then renames it back.
        let copied = Copied::by(event).filter(|_| self.temporaries.has_entry_of(event));
        self.temporaries.observe(event);
        if let Some(copied) = copied {
            let file = self.file(copied.file);
            self.originals.insert(event.lin, file);
            self.copies.entry(file).or_default().push(event.lin);
        }
    }

    /// Returns the file that an inode belongs to.
    pub fn file(&self, lin: Lin) -> Lin {
        self.originals.get(&lin).copied().unwrap_or(lin)
    }

    /// Converts a slot whose parent is an inode.
    pub fn slot(&self, Slot { parent, name }: Slot) -> Slot {
        Slot { parent: self.file(parent), name }
    }

    /// Returns the inodes of a file that have a name in the view, newest first.
    fn inodes(&self, view: &View, file: Lin) -> Result<Vec<Attributes>, ClusterError> {
        let mut inodes = Vec::new();
        for lin in self.copies.get(&file).into_iter().flatten().rev().copied().chain([file]) {
            inodes.extend(optional(view.attributes(lin))?.filter(|inode| inode.nlink > 0));
        }
        Ok(inodes)
    }

    /// Returns the newest inode of a file that has a name in the view.
    pub fn inode(&self, view: &View, file: Lin) -> Result<Option<Attributes>, ClusterError> {
        Ok(self.inodes(view, file)?.into_iter().next())
    }

    /// Returns the names of a file, each with its inode.
    pub fn names(&self, view: &View, file: Lin) -> Result<BTreeMap<Slot, Lin>, ClusterError> {
        let mut names = BTreeMap::new();
        for inode in self.inodes(view, file)? {
            let slots = view.links_of(&inode)?.into_iter().map(|(parent, name)| Slot { parent, name });
            let lasting = slots.filter(|slot| !self.temporaries.0.contains_key(slot));
            names.extend(lasting.map(|slot| (self.slot(slot), inode.lin)));
        }
        Ok(names)
    }

    pub fn lookup(&self, view: &View, slot: &Slot) -> Result<Option<DirectoryEntry>, ClusterError> {
        let Some(parent) = self.inode(view, slot.parent)? else { return Ok(None) };
        Ok(optional(view.lookup(parent.lin, &slot.name))?)
    }

    /// Returns the newest version of a file from before a revision.
    pub fn newest(&self, file: Lin, before: Revision) -> Result<Option<Version>, ClusterError> {
        for saved in self.later.iter().chain([&self.base]).filter(|saved| saved.view.revision() < before) {
            if let Some(inode) = self.inode(&saved.view, file)? {
                return Ok(Some(saved.version(&inode)));
            }
        }
        Ok(None)
    }
}

/// Maps each directory that an undo has recreated since the snapshot to its newest copy.
pub fn recreated_directories(live: &View, snapshot: SnapshotId) -> Result<BTreeMap<Lin, Lin>, ClusterError> {
    let mut files = Files::new(live.clone(), snapshot)?;
    let since = files.base.view.revision();
    for_each_change(live, since, |event| {
        if event.kind == FileKind::Directory {
            files.observe(event);
        }
        Ok(())
    })?;
    let mut recreated = BTreeMap::new();
    for (file, copies) in &files.copies {
        let Some((newest, earlier)) = copies.split_last() else { continue };
        recreated.extend(earlier.iter().chain([file]).map(|removed| (*removed, *newest)));
    }
    Ok(recreated)
}
