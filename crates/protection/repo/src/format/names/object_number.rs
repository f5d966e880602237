//! Compact identifiers of upload objects.

use serde::{Deserialize, Serialize};
use types::Epoch;

/// Width of the ordinal in an [`ObjectNumber`], which limits the objects per epoch.
const ORDINAL_BITS: u32 = 24;
/// Ordinals from this one on belong to repacked objects, so that a prune needs no epoch of its own.
const FIRST_REPACKED: u64 = 1 << (ORDINAL_BITS - 1);

/// Identifies an upload object by its epoch and its position among that epoch's sorted object names.
///
/// Footers are written before those positions are known, so they use local numbers: 0 is the object itself, and n is
/// the footer's n-th reference.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display,
)]
#[display("{}.{}", self.0 >> ORDINAL_BITS, self.0 & ((1 << ORDINAL_BITS) - 1))]
pub struct ObjectNumber(pub u64);

impl ObjectNumber {
    /// In a footer, the object itself.
    pub const OWN: Self = Self(0);

    /// Combines an epoch and an ordinal. Returns `None` for epoch 0, or beyond 2²³ objects or 2⁴⁰ epochs.
    pub fn new(epoch: Epoch, ordinal: usize) -> Option<Self> {
        let ordinal = u64::try_from(ordinal).ok().filter(|ordinal| *ordinal < FIRST_REPACKED)?;
        let high = epoch.0.checked_mul(1 << ORDINAL_BITS)?;
        (epoch.0 > 0).then_some(Self(high | ordinal))
    }

    /// Returns the number of the object repacked after this one, when `epoch` is the last epoch assigned.
    pub(crate) fn next_repacked(self, epoch: Epoch) -> Option<Self> {
        let next = Self((Self::new(epoch, 0)?.0 | FIRST_REPACKED).max(self.0.checked_add(1)?));
        (next.epoch() == epoch).then_some(next)
    }

    /// Returns whether a prune wrote the object.
    pub const fn is_repacked(self) -> bool {
        !self.is_local() && self.0 & FIRST_REPACKED != 0
    }

    /// Returns the object's epoch, or zero for a local number.
    pub const fn epoch(self) -> Epoch {
        Epoch(self.0 >> ORDINAL_BITS)
    }

    /// Returns whether the number is local to one footer.
    pub const fn is_local(self) -> bool {
        self.0 >> ORDINAL_BITS == 0
    }
}
