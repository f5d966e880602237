//! The alert for a file audit whose size limit is too small for the rate at which files change.

use namespace::FileAuditStatus;
use types::Timestamp;
use wire::{AlertCode, v1};

/// How far back the file audit should reach. Undoing a user's changes needs all events since a snapshot, which is
/// usually that of the night before.
const RETENTION_MIN_SECONDS: u64 = 86_400;

/// Returns an alert if the file audit is full, and has dropped changes that are less than a day old.
pub fn retention_alert(status: &FileAuditStatus, now: Timestamp) -> Option<v1::Alert> {
    let is_full = status.is_pruned && status.bytes_max > 0;
    let since = status.complete_since.filter(|since| is_full && now.seconds_after(*since) < RETENTION_MIN_SECONDS)?;
    let summary = format!(
        "The file audit of {} MiB is full, and has only the changes since {}.",
        status.bytes_max >> 20,
        policy::schedule::utc(since)
    );
    Some(AlertCode::FileAuditShort.alert("", summary))
}
