//! Interprets the events of the file audit as changes of directory entries, and recognizes the events that undo jobs
//! have caused themselves. Functions that take a [`View`] perform blocking I/O.

use std::collections::BTreeMap;

use client::{TEMPORARY_PREFIX, is_temporary, temporary_name};
use namespace::View;
use types::{EventPlace, FileAction, FileEvent, FileKind, Lin, Name, Protocol, Revision};

use crate::Result;

/// How many events are read from the file audit at a time.
const PAGE: usize = 4096;
/// Follows [`TEMPORARY_PREFIX`] in the temporary name of a copy that an undo makes.
const COPY: &str = "undo-";

/// A place for a directory entry: a directory and a name in it, whether or not such an entry exists.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot {
    pub parent: Lin,
    pub name: Name,
}

impl Slot {
    fn of(place: &EventPlace) -> Option<Self> {
        Some(Self { parent: place.parent, name: place.name()? })
    }

    /// Returns the slot with another name in the same directory. Panics unless `name` is a valid file name.
    pub fn beside(&self, name: String) -> Self {
        Self { parent: self.parent, name: Name::new(name).expect("generated names are short and have no slash") }
    }
}

/// An existing directory entry: its slot, and the inode that it refers to.
#[derive(Clone, Debug)]
pub struct Entry {
    pub slot: Slot,
    pub lin: Lin,
    pub kind: FileKind,
}

/// What one event does to the names of one inode: the name that the inode loses, and the one that it gains.
pub struct Effect {
    pub lin: Lin,
    pub lost: Option<Slot>,
    pub gained: Option<Slot>,
}

/// Returns how an event changes names: first for the inode that it replaces or swaps with, if any, and then for the
/// inode that it acts on.
pub fn effects(event: &FileEvent) -> impl Iterator<Item = Effect> {
    let place = Slot::of(&event.place);
    let to = event.to.as_ref().and_then(Slot::of);
    let (lost, gained) = match event.action {
        FileAction::Create | FileAction::Link => (None, place),
        FileAction::Rename | FileAction::Exchange => (place, to),
        FileAction::Delete => (place, None),
        FileAction::Write | FileAction::Rewrite | FileAction::SetAttributes | FileAction::Read | FileAction::Denied => {
            (None, None)
        }
    };
    let swapped = || lost.clone().filter(|_| event.action == FileAction::Exchange);
    let displaced = event.displaced.map(|lin| Effect { lin, lost: gained.clone(), gained: swapped() });
    displaced.into_iter().chain([Effect { lin: event.lin, lost, gained }])
}

/// Calls `visit` for each event after the revision `since`, up to the revision of the view, oldest first. Reads and
/// denied accesses are skipped, since they change nothing.
pub fn for_each_change(view: &View, since: Revision, mut visit: impl FnMut(&FileEvent) -> Result<()>) -> Result<()> {
    let mut after = since;
    let is_change = |event: &&FileEvent| !matches!(event.action, FileAction::Read | FileAction::Denied);
    while after < view.revision() {
        let events = view.file_events_after(after, PAGE)?;
        let Some(last) = events.last() else { break };
        after = last.revision;
        let visible = events.iter().take_while(|event| event.revision <= view.revision());
        visible.filter(is_change).try_for_each(&mut visit)?;
    }
    Ok(())
}

/// Returns the inodes that an event writes to, or brings into a directory.
pub fn additions(event: &FileEvent) -> impl Iterator<Item = Lin> {
    let is_write = event.action == FileAction::Write;
    effects(event).filter_map(move |Effect { lin, lost, gained }| {
        (is_write || gained.is_some_and(|to| Some(to.parent) != lost.map(|from| from.parent))).then_some(lin)
    })
}

/// Returns whether an undo job, this one or another, has caused the event.
pub fn is_by_undo(event: &FileEvent) -> bool {
    event.actor.origin.protocol == Protocol::Undo
}

/// Identifies the file version that an undo has copied from a snapshot.
///
/// It is encoded in the copy's temporary name. The event that renames the copy into place records that name, so later
/// plans can tell from the file audit which file the new inode stands for.
#[derive(Clone, Copy)]
pub struct Copied {
    /// The inode number of the original file, which the copy replaces.
    pub file: Lin,
    /// The revision at which the copied version was last changed.
    pub version: Revision,
}

impl Copied {
    /// Returns the temporary name of the copy. `attempt` makes it unique to one attempt of one job.
    pub fn temporary_name(self, attempt: &str) -> Name {
        temporary_name(format!("{COPY}{}-{}-{attempt}", self.file, self.version))
    }

    /// If the event is an undo renaming a copy into place, decodes the copy's temporary name.
    pub fn from_event(event: &FileEvent) -> Option<Self> {
        if event.action != FileAction::Rename || !is_by_undo(event) {
            return None;
        }
        let name = event.place.name()?;
        let text = str::from_utf8(name.as_bytes()).ok()?;
        let mut numbers = text.strip_prefix(TEMPORARY_PREFIX)?.strip_prefix(COPY)?.split('-');
        Some(Self { file: numbers.next()?.parse().ok()?, version: numbers.next()?.parse().ok()? })
    }
}

/// The temporary entries that undo jobs have made, and that still exist.
#[derive(Default)]
pub struct Temporaries(pub BTreeMap<Slot, Entry>);

impl Temporaries {
    /// Returns whether an event acts on one of these temporary entries. Call it before [`Self::observe`] of that event,
    /// which may remove the entry.
    pub fn has_entry_of(&self, event: &FileEvent) -> bool {
        Slot::of(&event.place).is_some_and(|slot| self.0.contains_key(&slot))
    }

    /// Updates the set with the next event of the file audit.
    pub fn observe(&mut self, event: &FileEvent) {
        for Effect { lin, lost, gained } in effects(event) {
            // The name alone proves nothing: a user's file may have the temporary prefix too, and an undo may rename
            // that file back to it. Track only entries that an undo has created, or has renamed from a tracked entry.
            let was_temporary = lost.is_none_or(|slot| self.0.remove(&slot).is_some());
            if let Some(slot) = gained.filter(|slot| was_temporary && is_by_undo(event) && is_temporary(&slot.name))
                && Copied::from_event(event).is_none()
            {
                self.0.insert(slot.clone(), Entry { slot, lin, kind: event.kind });
            }
        }
    }
}
