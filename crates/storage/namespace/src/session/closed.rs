//! Remembers whose the recently closed sessions were, so that the writers in the change index can still be named.

use serde::{Deserialize, Serialize};
use types::{Principal, Record, SessionId};

use crate::error::Failure;
use crate::record;
use crate::schema::rows::SessionRow;
use crate::storage::Transaction;

/// The number of records. A prime, because IDs are revisions, which often advance in equal steps.
const SLOTS: u64 = 4093;

/// A closed session. It replaces any other in the same slot.
#[derive(Serialize, Deserialize)]
pub struct ClosedSession {
    pub id: SessionId,
    pub label: String,
    pub owner: Option<Principal>,
}

impl Record for ClosedSession {
    const KIND: &'static str = "closed session";
}

/// Returns the name of the record for a session.
pub fn slot(id: SessionId) -> String {
    (id.0 % SLOTS).to_string()
}

/// Records a session that is being closed, unless there is no snapshot to compare its changes with.
pub fn remember(tx: &mut Transaction<'_>, id: SessionId, row: SessionRow) -> Result<(), Failure> {
    // The defragmenter is nobody's writer, and its many sessions would displace the others.
    let is_defragmenter = matches!(row.owner, Some(Principal::Node(_))) && row.label == super::DEFRAGMENTER_LABEL;
    if is_defragmenter || tx.newest_snapshot()?.is_none() {
        return Ok(());
    }
    record::put(tx, &slot(id), &ClosedSession { id, label: row.label, owner: row.owner })
}
