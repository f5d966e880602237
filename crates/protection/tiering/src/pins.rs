//! Pins, which exempt a file or tree from tiering. A pin follows its inode through renames.

use std::collections::BTreeSet;

use control::optional;
use namespace::View;
use serde::{Deserialize, Serialize};
use types::{Action, BlockId, Condition, ErrorKind, Lin, Record, RecordUpdate};
use wire::{ErrorCode, Failure};

use crate::Result;

/// Each batch of blocks is checked against all pins.
const PINS_MAX: usize = 10_000;
/// A block with more clones than this counts as pinned if anything is, to bound the check.
const CLONES_MAX: usize = 1024;

/// The record that exempts a file or tree from tiering, named by its LIN. Backups save it, since recovery keeps LINs.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Pin;

impl Record for Pin {
    const KIND: &'static str = "tiering pin";
}

/// The pinned inodes.
#[derive(Default, PartialEq)]
pub struct Pins(BTreeSet<Lin>);

impl Pins {
    pub fn load(view: &View) -> Result<Self> {
        Ok(Self(view.records::<Pin>()?.iter().filter_map(|pin| pin.name.parse().ok().map(Lin)).collect()))
    }

    pub fn includes(&self, other: &Self) -> bool {
        self.0.is_superset(&other.0)
    }

    /// Returns whether an inode is pinned, or has a name below a pinned directory.
    pub fn covers(&self, view: &View, lin: Lin) -> Result<bool> {
        let mut pending = Vec::from_iter((!self.0.is_empty()).then_some(lin));
        while let Some(lin) = pending.pop() {
            if self.0.contains(&lin) {
                return Ok(true);
            }
            pending.extend(optional(view.links(lin))?.into_iter().flatten().map(|(parent, _)| parent));
        }
        Ok(false)
    }

    /// Returns whether a block of the file `lin` must keep its replicas, for that file or for a clone.
    pub fn covers_block(&self, view: &View, lin: Lin, block: BlockId) -> Result<bool> {
        if self.0.is_empty() {
            return Ok(false);
        }
        let clones = view.files_sharing(block, CLONES_MAX)?;
        let mut is_pinned = clones.len() == CLONES_MAX;
        for lin in clones.into_iter().chain([lin]) {
            is_pinned = is_pinned || self.covers(view, lin)?;
        }
        Ok(is_pinned)
    }

    /// Returns the pinned inodes that exist, and an update that deletes the pins of the others.
    pub fn existing(self, view: &View) -> Result<(Vec<Lin>, RecordUpdate)> {
        let mut existing = Vec::new();
        let mut update = RecordUpdate::default();
        for lin in self.0 {
            match optional(view.attributes(lin))? {
                Some(_) => existing.push(lin),
                None => update = update.delete::<Pin>(&lin.0.to_string(), Condition::Any),
            }
        }
        Ok((existing, update))
    }
}

/// Returns the update that adds or removes the pin of an inode. Blocks.
///
/// # Errors
/// The inode does not exist, or there are too many pins.
pub fn set_pin(view: &View, lin: Lin, pinned: bool) -> Result<RecordUpdate> {
    view.attributes(lin)?;
    let name = lin.0.to_string();
    let resource = format!("inode {lin}");
    let update = RecordUpdate::default();
    if !pinned {
        return Ok(update.delete::<Pin>(&name, Condition::Any).audited(Action::UnpinFile, resource));
    }
    if Pins::load(view)?.0.len() >= PINS_MAX {
        let message = format!("there are {PINS_MAX} pins already: pin a directory instead of its files");
        return Err(Failure::new(ErrorKind::Conflict, ErrorCode::TooManyPins, message).into());
    }
    Ok(update.put(&name, &Pin, Condition::Any).audited(Action::PinFile, resource))
}
