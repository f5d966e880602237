//! Turns the steps of an undo into conditional changes, so that the undo never overwrites what a client changes while
//! it runs. Each change names the directory entries and inode revisions that it expects, and the state machine rejects
//! it if they differ. Functions that take a [`View`] perform blocking I/O.

use std::collections::BTreeSet;

use control::optional;
use import::in_place::lookup;
use namespace::View;
use types::{Change, ErrorKind, Expected, FileAction, FileKind, Guarded, Lin, Removal, RenameMode, Revision};
use wire::{ErrorCode, Failure};

use super::events::{Entry, Slot, Temporaries, additions, for_each_change, is_by_undo};
use super::plan::{Edit, Target, metadata_change};
use crate::Result;

/// The result of checking an [`Edit`] against the live file system.
pub enum Next {
    /// The edit has already taken effect.
    Done,
    /// The edit must be skipped, because someone else has changed the file or taken the name since the plan was made.
    Conflict,
    /// This conditional change must be proposed.
    Propose(Box<Guarded>),
}

/// Follows the file audit while a plan is applied, to learn which of the plan's inodes clients have changed meanwhile.
#[derive(Default)]
pub struct Guard {
    /// The revision up to which the events have been read.
    seen: Revision,
    /// The inodes that the undo may still replace, remove or change: those of the plan and those that it has created,
    /// unless a client has changed them since.
    untouched: BTreeSet<Lin>,
    /// The inodes of the plan that may still move to another directory, because no client has written in them since.
    movable: BTreeSet<Lin>,
    /// The entries that the undo has created under temporary names, and must still rename or remove. They are taken from
    /// the file audit instead of being looked up by name, because a user could put another inode under such a name.
    pub temporaries: Temporaries,
}

impl Guard {
    pub fn new(seen: Revision, untouched: BTreeSet<Lin>) -> Self {
        Self { seen, movable: untouched.clone(), untouched, temporaries: Temporaries::default() }
    }

    /// Reads the events up to the revision of `head`. Fails with `AuditGap` if the file audit has already dropped some
    /// of them.
    pub fn catch_up(&mut self, head: &View) -> Result<()> {
        if head.file_audit()?.complete_after > self.seen {
            let message = "the file audit has lost events during the undo, so the changes of others are not known";
            return Err(Failure::new(ErrorKind::Conflict, ErrorCode::AuditGap, message).into());
        }
        let seen = std::mem::replace(&mut self.seen, head.revision());
        let mut visited = BTreeSet::new();
        for_each_change(head, seen, |event| {
            let mut filled = Vec::from_iter(additions(event).filter(|lin| !is_by_undo(event) && visited.insert(*lin)));
            while let Some(lin) = filled.pop() {
                self.movable.remove(&lin);
                let parents = optional(head.links(lin))?.unwrap_or_default().into_iter().map(|(parent, _)| parent);
                filled.extend(parents.filter(|parent| visited.insert(*parent)));
            }
            self.temporaries.observe(event);
            // A rewrite only defragments the file, so it does not count as a change that must be kept.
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

    /// Returns whether the inode `lin` of the plan may get a further name, because no client has written to it since.
    pub fn may_link(&self, lin: Lin) -> bool {
        self.movable.contains(&lin)
    }

    /// Returns what remains to be done for an edit. `head` must be the view that was last passed to [`Self::catch_up`].
    pub fn next(&self, head: &View, edit: &Edit) -> Result<Next> {
        match edit {
            Edit::Move { from, to } => self.next_move(head, from, to),
            Edit::Remove(entry) if !self.untouched.contains(&entry.lin) => Ok(Next::Conflict),
            Edit::Remove(entry) | Edit::Discard(entry) => {
                if lookup(head, entry.slot.parent, &entry.slot.name)? != Some(entry.lin) {
                    return Ok(Next::Done);
                }
                let expect = if entry.kind == FileKind::Directory { Removal::Directory } else { Removal::NotDirectory };
                let change = Change::Remove { parent: entry.slot.parent, name: entry.slot.name.clone(), expect };
                let expected = vec![expect_entry(&entry.slot, Some(entry.lin)), expect_unchanged(head, entry.lin)?];
                Ok(propose(expected, change))
            }
            Edit::SetMetadata { lin, .. } if !self.untouched.contains(lin) => Ok(Next::Conflict),
            Edit::SetMetadata { lin, metadata } => Ok(match optional(metadata_change(head, *lin, metadata))? {
                Some(Some(change)) => propose(vec![expect_unchanged(head, *lin)?], change),
                Some(None) => Next::Done,
                None => Next::Conflict,
            }),
        }
    }

    /// Like [`Self::next`], for a rename. The inode that it replaces must be unchanged. Clients may go on writing to the
    /// renamed one, unless the rename would take their data to another directory.
    fn next_move(&self, head: &View, from: &Entry, to: &Target) -> Result<Next> {
        let occupant = lookup(head, to.slot.parent, &to.slot.name)?;
        if lookup(head, from.slot.parent, &from.slot.name)? != Some(from.lin) {
            return Ok(if occupant == Some(from.lin) { Next::Done } else { Next::Conflict });
        }
        if occupant != to.replaced || occupant.is_some_and(|lin| !self.untouched.contains(&lin)) {
            return Ok(Next::Conflict);
        }
        let mut expected = vec![expect_entry(&from.slot, Some(from.lin)), expect_entry(&to.slot, occupant)];
        if from.slot.parent != to.slot.parent {
            if !self.movable.contains(&from.lin) {
                return Ok(Next::Conflict);
            }
            expected.push(expect_unchanged(head, from.lin)?);
        }
        expected.extend(occupant.map(|lin| expect_unchanged(head, lin)).transpose()?);
        let pair = |slot: &Slot| (slot.parent, slot.name.clone());
        Ok(propose(expected, Change::rename(pair(&from.slot), pair(&to.slot), RenameMode::Replace)))
    }
}

/// Returns the condition that a directory entry refers to `lin`, or does not exist if that is `None`.
fn expect_entry(slot: &Slot, lin: Option<Lin>) -> Expected {
    Expected::Entry { parent: slot.parent, name: slot.name.clone(), lin }
}

/// Returns the condition that an inode is still as `head` has it.
fn expect_unchanged(head: &View, lin: Lin) -> Result<Expected> {
    Ok(Expected::Revision { lin, revision: head.attributes(lin)?.revision })
}

fn propose(expected: Vec<Expected>, change: Change) -> Next {
    Next::Propose(Box::new(Guarded { expected, change }))
}
