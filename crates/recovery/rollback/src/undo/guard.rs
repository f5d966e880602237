//! Turns steps into changes that apply only while nobody else has touched their files. All functions block.

use std::collections::BTreeSet;

use cluster::ClusterError;
use control::optional;
use namespace::View;
use types::{Change, ErrorKind, Expected, FileAction, FileKind, Guarded, Lin, Removal, RenameMode, Revision};
use wire::{ErrorCode, Failure};

use super::events::{Entry, Slot, Temporaries, for_each_change, is_by_undo};
use super::goal::Metadata;
use super::plan::{Target, metadata_change};
use crate::moves::rename;

/// A step on entries and inodes that exist.
pub enum Edit {
    Move {
        from: Entry,
        to: Target,
    },
    Remove(Entry),
    /// Removes a temporary entry, whoever has changed its inode.
    Discard(Entry),
    SetMetadata {
        lin: Lin,
        metadata: Metadata,
    },
}

/// What an edit needs next.
pub enum Next {
    Done,
    /// Someone else has changed the file or taken the name.
    Conflict,
    Propose(Box<Guarded>),
}

/// Follows the events since a plan was made.
#[derive(Default)]
pub struct Guard {
    seen: Revision,
    /// The plan's inodes that nobody else has changed.
    untouched: BTreeSet<Lin>,
    /// They come from the events, because a user could put another inode under such a name.
    pub temporaries: Temporaries,
}

impl Guard {
    pub fn new(seen: Revision, untouched: BTreeSet<Lin>) -> Self {
        Self { seen, untouched, temporaries: Temporaries::default() }
    }

    pub fn catch_up(&mut self, head: &View) -> Result<(), ClusterError> {
        if head.file_audit()?.complete_after > self.seen {
            let message = "the file audit has lost events during the undo, so the changes of others are not known";
            return Err(Failure::new(ErrorKind::Conflict, ErrorCode::AuditGap, message).into());
        }
        let seen = std::mem::replace(&mut self.seen, head.revision());
        for_each_change(head, seen, |event| {
            self.temporaries.observe(event);
            // A defragmentation is no work that must be kept.
            if !is_by_undo(event) && event.action != FileAction::Rewrite {
                for lin in event.displaced.into_iter().chain([event.lin]) {
                    self.untouched.remove(&lin);
                }
            } else if event.action == FileAction::Create {
                self.untouched.insert(event.lin);
            }
            Ok(())
        })
    }

    /// `head` must be the view that it has last caught up with.
    pub fn next(&self, head: &View, edit: &Edit) -> Result<Next, ClusterError> {
        match edit {
            Edit::Move { from, to } => self.next_move(head, from, to),
            Edit::Remove(entry) if !self.untouched.contains(&entry.lin) => Ok(Next::Conflict),
            Edit::Remove(entry) | Edit::Discard(entry) => {
                if lookup(head, &entry.slot)? != Some(entry.lin) {
                    return Ok(Next::Done);
                }
                let expect = if entry.kind == FileKind::Directory { Removal::Directory } else { Removal::NotDirectory };
                let change = Change::Remove { parent: entry.slot.parent, name: entry.slot.name.clone(), expect };
                Ok(propose(vec![holds(&entry.slot, Some(entry.lin)), unchanged(head, entry.lin)?], change))
            }
            Edit::SetMetadata { lin, .. } if !self.untouched.contains(lin) => Ok(Next::Conflict),
            Edit::SetMetadata { lin, metadata } => Ok(match optional(metadata_change(head, *lin, *metadata))? {
                Some(Some(change)) => propose(vec![unchanged(head, *lin)?], change),
                Some(None) => Next::Done,
                None => Next::Conflict,
            }),
        }
    }

    /// A move destroys nothing but what it replaces, so others may go on writing to the moved file.
    fn next_move(&self, head: &View, from: &Entry, to: &Target) -> Result<Next, ClusterError> {
        let occupant = lookup(head, &to.slot)?;
        if lookup(head, &from.slot)? != Some(from.lin) {
            return Ok(if occupant == Some(from.lin) { Next::Done } else { Next::Conflict });
        }
        if occupant != to.replaced || occupant.is_some_and(|lin| !self.untouched.contains(&lin)) {
            return Ok(Next::Conflict);
        }
        let mut expected = vec![holds(&from.slot, Some(from.lin)), holds(&to.slot, occupant)];
        expected.extend(occupant.map(|lin| unchanged(head, lin)).transpose()?);
        let pair = |slot: &Slot| (slot.parent, slot.name.clone());
        Ok(propose(expected, rename(pair(&from.slot), pair(&to.slot), RenameMode::Replace)))
    }
}

fn lookup(head: &View, slot: &Slot) -> Result<Option<Lin>, ClusterError> {
    Ok(optional(head.lookup(slot.parent, &slot.name))?.map(|entry| entry.lin))
}

fn holds(slot: &Slot, lin: Option<Lin>) -> Expected {
    Expected::Entry { parent: slot.parent, name: slot.name.clone(), lin }
}

fn unchanged(head: &View, lin: Lin) -> Result<Expected, ClusterError> {
    Ok(Expected::Revision { lin, revision: head.attributes(lin)?.revision })
}

fn propose(expected: Vec<Expected>, change: Change) -> Next {
    Next::Propose(Box::new(Guarded { expected, change }))
}
