//! Tells all nodes which conversions wait for space.

use std::collections::BTreeMap;

use namespace::View;
use serde::{Deserialize, Serialize};
use types::problem::Span;
use types::{Condition, NodeId, Record, RecordUpdate, text};
use wire::{AlertCode, v1};

use super::assignment::Assignment;
use crate::Result;

/// Exists while the blocks of a pool cannot be converted for lack of space. The record's name is the pool's.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Waiting {
    reason: String,
    /// The node that waits. A record without one belongs to the leader.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    node: Option<NodeId>,
}

impl Record for Waiting {
    const KIND: &'static str = "waiting conversion";
}

/// Returns the update after which this node's records have exactly these reasons, by the name of the pool. A pool
/// keeps the record of the first node that waits.
pub(super) fn update(
    view: &View,
    assignment: &Assignment,
    mut reasons: BTreeMap<String, String>,
) -> Result<RecordUpdate> {
    let mut update = RecordUpdate::default();
    for stored in view.records::<Waiting>()? {
        let is_own = assignment.is_first_of(stored.value.node);
        if is_own && !reasons.contains_key(&stored.name) {
            update = update.delete::<Waiting>(&stored.name, Condition::Any);
        }
        reasons.retain(|pool, reason| *pool != stored.name || (is_own && *reason != stored.value.reason));
    }
    let node = Some(assignment.node);
    for (pool, reason) in reasons {
        update = update.put(&pool, &Waiting { reason, node }, Condition::Any);
    }
    Ok(update)
}

/// Returns an alert for each pool whose conversion waits for space. Blocks.
///
/// # Errors
/// The state cannot be read.
pub fn alerts(view: &View) -> Result<Vec<v1::Alert>> {
    let alert = |stored: types::Stored<Waiting>| {
        let summary = text!(
            "The conversion of pool {} waits for space: {}.",
            Span::pool(&stored.name),
            Span::detail(&stored.value.reason)
        );
        AlertCode::ConversionWaiting.alert(&stored.name, summary)
    };
    Ok(view.records::<Waiting>()?.into_iter().map(alert).collect())
}
