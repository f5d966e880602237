//! Reads file events as changes of directory entries, and recognizes those that an undo has made. All functions block.

use std::collections::BTreeMap;

use client::TEMPORARY_PREFIX;
use cluster::ClusterError;
use namespace::View;
use types::{EventPlace, FileAction, FileEvent, FileKind, Lin, Name, Protocol, Revision};

/// Events that are read at once.
const PAGE: usize = 4096;
const COPY: &str = "undo-";

/// A name in a directory, used or not.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot {
    pub parent: Lin,
    pub name: Name,
}

impl Slot {
    fn of(place: &EventPlace) -> Option<Self> {
        Some(Self { parent: place.parent, name: place.name()? })
    }

    /// Returns another slot of the same directory. `name` must be a valid name.
    pub fn beside(&self, name: String) -> Self {
        Self { parent: self.parent, name: Name::new(name).expect("generated names are short and have no slash") }
    }
}

/// A directory entry.
#[derive(Clone, Debug)]
pub struct Entry {
    pub slot: Slot,
    pub lin: Lin,
    pub kind: FileKind,
}

/// What an event does to the names of one inode.
pub struct Effect {
    pub lin: Lin,
    pub lost: Option<Slot>,
    pub gained: Option<Slot>,
}

/// Returns the effect on the displaced inode, if any, and then that on the event's own.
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
    let displaced = event.displaced.map(|lin| Effect {
        lin,
        lost: gained.clone(),
        gained: lost.clone().filter(|_| event.action == FileAction::Exchange),
    });
    displaced.into_iter().chain([Effect { lin: event.lin, lost, gained }])
}

/// Visits the changes after a revision that the view includes, oldest first.
pub fn for_each_change(
    view: &View,
    mut after: Revision,
    mut visit: impl FnMut(&FileEvent) -> Result<(), ClusterError>,
) -> Result<(), ClusterError> {
    let is_change = |event: &&FileEvent| !matches!(event.action, FileAction::Read | FileAction::Denied);
    while after < view.revision() {
        let events = view.file_events_after(after, PAGE)?;
        let Some(last) = events.last() else { break };
        after = last.revision;
        events
            .iter()
            .take_while(|event| event.revision <= view.revision())
            .filter(is_change)
            .try_for_each(&mut visit)?;
    }
    Ok(())
}

pub fn is_by_undo(event: &FileEvent) -> bool {
    event.actor.origin.protocol == Protocol::Undo
}

/// What an undo has copied. The temporary name of the copy says so, and thus the event that renames it into place does too.
#[derive(Clone, Copy)]
pub struct Copied {
    /// The file that the copy stands for.
    pub file: Lin,
    /// The revision of the inode that was copied.
    pub version: Revision,
}

impl Copied {
    pub fn temporary_name(self, attempt: &str) -> String {
        format!("{TEMPORARY_PREFIX}{COPY}{}-{}-{attempt}", self.file, self.version)
    }

    /// Returns what was copied, if the event puts a copy into place.
    pub fn by(event: &FileEvent) -> Option<Self> {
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
    /// Returns whether the event, which it has not observed yet, concerns one of them.
    pub fn has_entry_of(&self, event: &FileEvent) -> bool {
        Slot::of(&event.place).is_some_and(|slot| self.0.contains_key(&slot))
    }

    pub fn observe(&mut self, event: &FileEvent) {
        let is_temporary = |slot: &Slot| slot.name.as_bytes().starts_with(TEMPORARY_PREFIX.as_bytes());
        for Effect { lin, lost, gained } in effects(event) {
            // A user's file may have such a name too, and an undo may move it back there.
            let was_temporary = lost.is_none_or(|slot| self.0.remove(&slot).is_some());
            if let Some(slot) = gained.filter(|slot| was_temporary && is_by_undo(event) && is_temporary(slot))
                && Copied::by(event).is_none()
            {
                self.0.insert(slot.clone(), Entry { slot, lin, kind: event.kind });
            }
        }
    }
}
