//! Keeps a policy's minimum retention in force after it is lowered
//! (docs/protocols/protection-backups.md#minimum-retention).

use std::time::Duration;

use serde::{Deserialize, Serialize};
use types::{PolicySpec, Record, Timestamp};

use crate::error::Failure;
use crate::record;
use crate::schema::time::StateTime;
use crate::storage::Transaction;

/// A minimum retention that was lowered or removed. It is named after the policy, as backups are, and outlives it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FormerMinimum {
    period: Duration,
    /// In state time.
    lowered: Timestamp,
}

impl Record for FormerMinimum {
    const KIND: &'static str = "former minimum retention";
}

impl FormerMinimum {
    /// Returns the period, unless it has passed since it was lowered.
    pub fn in_force(self, time: &StateTime) -> Option<Duration> {
        (time.excluding_jumps(self.period) < self.end()).then_some(self.period)
    }

    /// Returns the earliest time at which it stops being in force.
    pub fn end(self) -> Timestamp {
        self.lowered.plus(self.period)
    }
}

/// Records that the minimum of `old` is being lowered or removed.
pub fn lower(tx: &mut Transaction<'_>, old: &PolicySpec) -> Result<(), Failure> {
    let Some(period) = old.keep_within else { return Ok(()) };
    let mut new = FormerMinimum { period, lowered: tx.now() };
    if let Some(earlier) = record::get::<FormerMinimum>(tx, &old.name)?
        && earlier.in_force(&tx.progress.time).is_some()
    {
        if earlier.period >= period && earlier.end() >= new.end() {
            return Ok(());
        }
        // One record must cover both. State time may have been set back in between.
        new = FormerMinimum { period: period.max(earlier.period), lowered: new.lowered.max(earlier.lowered) };
    }
    record::put(tx, &old.name, &new)
}
