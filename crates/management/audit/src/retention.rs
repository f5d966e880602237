//! The alert for a file audit whose size limit is too small for the rate at which files change.

use cluster::ClusterError;
use cluster::accounts::read_directory;
use namespace::View;
use types::{Revision, Timestamp};
use wire::{AlertCode, v1};

/// How far back the file audit should reach. Undoing a user's changes needs all events since a snapshot, which is
/// usually that of the night before.
const RETENTION_MIN_SECONDS: u64 = 86_400;

/// Returns an alert if the file audit is full, and has dropped changes that are less than a day old.
///
/// # Errors
/// The state cannot be read.
pub fn retention_alert(view: &View, now: Timestamp) -> Result<Option<v1::Alert>, ClusterError> {
    let status = view.file_audit()?;
    let is_full = status.is_pruned && status.bytes_max > 0;
    let since = status.complete_since.filter(|since| is_full && now.seconds_after(*since) < RETENTION_MIN_SECONDS);
    let Some(since) = since.map(policy::schedule::utc) else { return Ok(None) };
    let loss = match view.file_audit_gaps(Revision::default())?.into_iter().next().and_then(|gap| gap.actor) {
        Some(actor) => {
            let user = actor.describe(&*read_directory(view)?);
            format!("has dropped changes up to {since} by {user}, who had the largest share of it")
        }
        None => format!("has only the changes since {since}"),
    };
    let summary = format!("The file audit of {} MiB is full, and {loss}.", status.bytes_max >> 20);
    Ok(Some(AlertCode::FileAuditShort.alert("", summary)))
}
