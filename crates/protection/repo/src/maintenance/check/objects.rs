//! Validates block locations against the upload objects.

use std::collections::BTreeSet;

use types::Epoch;

use super::inconsistency::Inconsistency;
use crate::tables::rows::{BlockRow, ExtentRecord, Location, ObjectNumber};

/// Length of the version and magic before the first slot.
const SLOTS_START: u64 = 8;

/// The end offset of each object's slots. Takes 16 bytes per object (typically 64 MiB).
pub(super) struct Objects {
    /// Sorted by object number.
    known: Vec<(ObjectNumber, u64)>,
    /// Epochs whose object list is incomplete because a run is damaged.
    lost: LostEpochs,
    /// Epochs with a damaged or missing object.
    damaged: BTreeSet<Epoch>,
}

/// The epochs for which some rows of a table are unreadable.
pub(super) struct LostEpochs {
    pub(super) epochs: BTreeSet<Epoch>,
    /// Whether a merged run is unreadable, which may affect any epoch.
    pub(super) any: bool,
}

impl LostEpochs {
    pub(super) fn contains(&self, epoch: Epoch) -> bool {
        self.any || self.epochs.contains(&epoch)
    }
}

enum Bounds {
    Inside,
    NoObject,
    Outside,
}

impl Objects {
    pub(super) const fn new(lost: LostEpochs) -> Self {
        Self { known: Vec::new(), lost, damaged: BTreeSet::new() }
    }

    /// Adds an object. Must be called in order of object number.
    pub(super) fn add(&mut self, number: ObjectNumber, slots_end: u64) {
        self.known.push((number, slots_end));
    }

    /// Adds a damaged or missing object.
    pub(super) fn add_damaged(&mut self, number: ObjectNumber, size: u64) {
        self.damaged.insert(number.epoch());
        self.add(number, size);
    }

    /// Returns whether all objects of an epoch passed the check.
    pub(super) fn is_complete(&self, epoch: Epoch) -> bool {
        !self.lost.contains(epoch) && !self.damaged.contains(&epoch)
    }

    fn bounds(&self, location: &Location) -> Bounds {
        let found = self.known.binary_search_by_key(&location.object, |(number, _)| *number);
        let Some((_, slots_end)) = found.ok().and_then(|index| self.known.get(index)) else {
            return if self.lost.contains(location.object.epoch()) { Bounds::Inside } else { Bounds::NoObject };
        };
        let end = location.slot_range().end;
        if location.slot_offset >= SLOTS_START && end <= *slots_end { Bounds::Inside } else { Bounds::Outside }
    }

    /// Validates an extent's location.
    pub(super) fn check_extent(&self, offset: u64, extent: &ExtentRecord) -> Option<Inconsistency> {
        let location = &extent.location;
        if !location.is_within_limits() {
            return Some(Inconsistency::OversizedBlock { offset });
        }
        let in_block = u64::from(extent.block_offset) + u64::from(extent.length);
        if in_block > u64::from(location.plain_length) {
            return Some(Inconsistency::BeyondBlock { offset });
        }
        let object = location.object;
        match self.bounds(location) {
            Bounds::Inside => None,
            Bounds::NoObject => Some(Inconsistency::NoObject { offset, object }),
            Bounds::Outside => Some(Inconsistency::BeyondObject { offset, object }),
        }
    }

    /// Validates the location in a row of `blocks`.
    pub(super) fn check_block_row(&self, row: &BlockRow) -> Option<String> {
        let BlockRow { digest, location: Location { object, slot, .. } } = row;
        match self.bounds(&row.location) {
            Bounds::Inside => None,
            Bounds::NoObject => Some(format!("block {digest} references unknown object {object}")),
            Bounds::Outside => Some(format!("block {digest} in slot {slot} is outside the slots of object {object}")),
        }
    }
}
