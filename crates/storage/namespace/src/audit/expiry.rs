//! Retention by age, for both audits (docs/protocols/storage-cluster.md#audit-retention).
//!
//! Each count of elapsed time deletes a bounded number of expired records and events. The actions of admins never expire, because
//! the revocation of an admin reads all of them.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use types::{Record, Revision, Timestamp};

use super::{Class, SEARCHED_PER_STEP_MAX};
use crate::error::Result;
use crate::schema::keys::{KeyRange, RecordKey};
use crate::schema::tables::{AuditClasses, AuditLog, Nodes, Records};
use crate::storage::{Read as _, Transaction};

const DAY: Duration = Duration::from_hours(24);

/// How long one node's configuration asks to keep both audits. The record's name is the node ID.
///
/// The longest period of any registered node applies, and nothing expires while one of them has no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRetention {
    /// The period in days. Jumps of the clock do not count towards it.
    pub days: u32,
}

impl Record for AuditRetention {
    const KIND: &'static str = "audit retention";
}

impl Transaction<'_> {
    /// Deletes some of the audit records and file events that are older than the retention period.
    pub fn expire_audits(&mut self) -> Result<()> {
        let Some(period) = self.audit_retention()? else { return Ok(()) };
        let now = self.progress.time.excluding_jumps(period);
        let cutoff = Timestamp { seconds: now.seconds.saturating_sub_unsigned(period.as_secs()), ..now };
        for class in Class::ALL.into_iter().filter(|class| *class != Class::Admin) {
            self.expire_records(class, cutoff)?;
        }
        self.expire_file_events(cutoff)
    }

    fn audit_retention(&self) -> Result<Option<Duration>> {
        let mut longest = None;
        for node in self.all::<Nodes>() {
            let row = self.row::<Records>(&RecordKey::of::<AuditRetention>(&node?.0.to_string()))?;
            let retention = row.and_then(|row| serde_json::from_slice::<AuditRetention>(&row.value).ok());
            let Some(AuditRetention { days }) = retention else { return Ok(None) };
            longest = longest.max(Some(DAY * days));
        }
        Ok(longest)
    }

    fn expire_records(&mut self, class: Class, cutoff: Timestamp) -> Result<()> {
        let Some(before) = self.row::<AuditClasses>(&class)?.filter(|counts| counts.records > 0) else { return Ok(()) };
        let mut counts = before;
        for _ in 0..SEARCHED_PER_STEP_MAX {
            let rest = KeyRange::all().after(&counts.searched);
            let Some((revision, record)) = self.rows::<AuditLog>(rest).next().transpose()? else { break };
            if record.at >= cutoff {
                // The next search skips the tombstones that other classes have left before it.
                counts.searched = Revision(revision.0 - 1);
                break;
            }
            counts.searched = revision;
            if Class::of(&record) == class {
                self.prune_record(revision, &record, &mut counts)?;
            }
        }
        if counts != before {
            self.put::<AuditClasses>(&class, &counts);
        }
        Ok(())
    }
}
