//! Tells all nodes which conversions wait for space.

use std::collections::BTreeMap;

use namespace::View;
use serde::{Deserialize, Serialize};
use types::{Condition, Record, RecordUpdate};
use wire::{AlertCode, v1};

use crate::ClusterError;

/// Exists while the blocks of a pool cannot be converted for lack of space. The record's name is the pool's.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Waiting {
    reason: String,
}

impl Record for Waiting {
    const KIND: &'static str = "waiting conversion";
}

/// Returns the update after which the records have exactly these reasons, by the name of the pool.
pub(super) fn update(view: &View, mut reasons: BTreeMap<String, String>) -> Result<RecordUpdate, ClusterError> {
    let mut update = RecordUpdate::default();
    for stored in view.records::<Waiting>()? {
        if !reasons.contains_key(&stored.name) {
            update = update.delete::<Waiting>(&stored.name, Condition::Any);
        }
        reasons.retain(|pool, reason| *pool != stored.name || *reason != stored.value.reason);
    }
    for (pool, reason) in reasons {
        update = update.put(&pool, &Waiting { reason }, Condition::Any);
    }
    Ok(update)
}

/// Returns an alert for each pool whose conversion waits for space. Blocks.
///
/// # Errors
/// The state cannot be read.
pub fn alerts(view: &View) -> Result<Vec<v1::Alert>, ClusterError> {
    let alert = |stored: types::Stored<Waiting>| {
        let summary = format!("The conversion of pool {} waits for space: {}.", stored.name, stored.value.reason);
        AlertCode::ConversionWaiting.alert(&stored.name, summary)
    };
    Ok(view.records::<Waiting>()?.into_iter().map(alert).collect())
}
