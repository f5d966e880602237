//! Looks up the versions of a file, in the snapshots and live, from which an undo chooses. Lookups perform blocking
//! I/O.
//!
//! An undo replaces a file by a copy, which has a new inode number (LIN). In the undo's planner, a *file* therefore
//! means an inode together with all such copies, and is identified by the LIN of the original. This lets a later undo
//! recognize what an earlier one has done.

use std::collections::{BTreeMap, BTreeSet};

use control::optional;
use import::Unreadable;
use namespace::{DirectoryEntry, View};
use types::{Attributes, FileEvent, FileKind, Lin, Revision, SnapshotId, SnapshotState};

use super::events::{Copied, Slot, Temporaries, for_each_change};
use crate::Result;

/// One version of a file: its inode in a particular snapshot.
#[derive(Clone, Copy, Debug)]
pub struct Version {
    pub snapshot: SnapshotId,
    /// The revision at which the snapshot was taken. The version includes all changes up to it.
    pub taken: Revision,
    pub lin: Lin,
    /// The revision at which the inode was last changed before the snapshot.
    pub revision: Revision,
}

/// A snapshot, with a view of the file system as it has it.
pub struct SnapshotView {
    pub id: SnapshotId,
    pub view: View,
}

impl SnapshotView {
    pub fn version(&self, inode: &Attributes) -> Version {
        Version { snapshot: self.id, taken: self.view.revision(), lin: inode.lin, revision: inode.revision }
    }
}

/// The live file system, the snapshots that an undo may restore from, and the copies that earlier undo jobs have made.
///
/// Unless a function says otherwise, the parent of each [`Slot`] identifies a file in the module's sense: it is the LIN
/// of the original directory, not that of a copy.
pub struct Files {
    pub live: View,
    /// The snapshot that the undo goes back to.
    pub base: SnapshotView,
    /// The snapshots that were taken after `base`, newest first.
    later: Vec<SnapshotView>,
    /// Maps each copy that an undo has made to the LIN of the original.
    originals: BTreeMap<Lin, Lin>,
    /// Maps the LIN of an original to its copies, oldest first.
    copies: BTreeMap<Lin, Vec<Lin>>,
    /// The temporary entries that undo jobs have left. The parents in their slots are actual inodes, which may be
    /// copies.
    pub temporaries: Temporaries,
    unreadable: Unreadable,
}

impl Files {
    pub fn new(live: View, snapshot: SnapshotId) -> Result<Self> {
        let base = SnapshotView { id: snapshot, view: live.at_covered(snapshot)? };
        let mut later = Vec::new();
        for found in live.snapshots()?.into_iter().rev() {
            if found.state == SnapshotState::Live && found.revision > base.view.revision() {
                later.push(SnapshotView { id: found.id, view: live.at_covered(found.id)? });
            }
        }
        let temporaries = Temporaries::default();
        let unreadable = Unreadable::recorded(&live)?;
        Ok(Self { live, base, later, originals: BTreeMap::new(), copies: BTreeMap::new(), temporaries, unreadable })
    }

    /// Returns whether some of the data of a version cannot be read.
    pub fn is_unreadable(&self, version: Version) -> Result<bool> {
        Ok(self.unreadable.affects(&self.live.at_covered(version.snapshot)?, version.lin)?)
    }

    /// Returns whether some of the data of the live inode `lin` cannot be read.
    pub fn is_live_unreadable(&self, lin: Lin) -> Result<bool> {
        Ok(self.unreadable.affects(&self.live, lin)?)
    }

    /// Updates the known copies and temporary entries with an event. Call it for the events since `base`, oldest first.
    pub fn observe(&mut self, event: &FileEvent) {
        // Believe the name only if an undo has created the entry. A user can give any file a name that looks like a
        // copy's, which an undo then renames back.
        let copied = Copied::from_event(event).filter(|_| self.temporaries.has_entry_of(event));
        self.temporaries.observe(event);
        if let Some(copied) = copied {
            let file = self.file(copied.file);
            self.originals.insert(event.lin, file);
            self.copies.entry(file).or_default().push(event.lin);
        }
    }

    /// Returns the LIN of the original if `lin` is a copy made by an undo, and otherwise `lin` itself.
    pub fn file(&self, lin: Lin) -> Lin {
        self.originals.get(&lin).copied().unwrap_or(lin)
    }

    /// Replaces the parent of a slot, which may be a copy of a directory, by the LIN of the original.
    pub fn slot(&self, Slot { parent, name }: Slot) -> Slot {
        Slot { parent: self.file(parent), name }
    }

    /// Returns those of a file's original and copies that have at least one name in `view`, newest first.
    fn inodes(&self, view: &View, file: Lin) -> Result<Vec<Attributes>> {
        let mut inodes = Vec::new();
        for lin in self.copies.get(&file).into_iter().flatten().rev().copied().chain([file]) {
            inodes.extend(optional(view.attributes(lin))?.filter(|inode| inode.nlink > 0));
        }
        Ok(inodes)
    }

    /// Returns the newest of a file's original and copies that has a name in `view`, or `None` if the file does not
    /// exist there.
    pub fn inode(&self, view: &View, file: Lin) -> Result<Option<Attributes>> {
        Ok(self.inodes(view, file)?.into_iter().next())
    }

    /// Returns the names that a file has in `view`, each with the inode (the original or a copy) that it refers to.
    /// Temporary entries of undo jobs are left out.
    pub fn names(&self, view: &View, file: Lin) -> Result<BTreeMap<Slot, Lin>> {
        #[cfg(test)]
        super::tests::NAME_SCANS.with(|scans| scans.set(scans.get() + 1));
        let mut names = BTreeMap::new();
        for inode in self.inodes(view, file)? {
            let slots = view.links_of(&inode)?.into_iter().map(|(parent, name)| Slot { parent, name });
            let lasting = slots.filter(|slot| !self.temporaries.0.contains_key(slot));
            names.extend(lasting.map(|slot| (self.slot(slot), inode.lin)));
        }
        Ok(names)
    }

    /// Returns the entry that `view` has in a slot, if any.
    pub fn lookup(&self, view: &View, slot: &Slot) -> Result<Option<DirectoryEntry>> {
        let Some(parent) = self.inode(view, slot.parent)? else { return Ok(None) };
        // A directory snapshot does not know what else was in the directories above its root.
        if !view.covers(parent.lin)? {
            return Ok(None);
        }
        Ok(optional(view.lookup(parent.lin, &slot.name))?)
    }

    /// Returns the version of a file in the newest snapshot that has it and was taken before the revision `before`.
    /// Snapshots older than `base` are not considered.
    pub fn newest(&self, file: Lin, before: Revision) -> Result<Option<Version>> {
        let mut covering = BTreeSet::new();
        for lin in self.copies.get(&file).into_iter().flatten().chain([&file]) {
            covering.extend(self.live.snapshots_covering(*lin)?);
        }
        let later = self.later.iter().filter(|saved| covering.contains(&saved.id));
        for saved in later.chain([&self.base]).filter(|saved| saved.view.revision() < before) {
            if let Some(inode) = self.inode(&saved.view, file)? {
                return Ok(Some(saved.version(&inode)));
            }
        }
        Ok(None)
    }
}

/// Maps the LIN of each removed directory that an undo has recreated since the snapshot to the LIN of its newest copy.
/// Performs blocking I/O.
pub fn recreated_directories(live: &View, snapshot: SnapshotId) -> Result<BTreeMap<Lin, Lin>> {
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
