//! The audit log: what is counted of it is there, names of requests lead into it, and so do the numbers of what was made.

use types::{Action, Revision};

use super::Checker;
use crate::audit::{length, request_key};
use crate::database::Rows;
use crate::error::StoreError;
use crate::family::Family;
use crate::genesis::GENESIS;
use crate::keys::{Key as _, KeyRange, Named};
use crate::meta;
use crate::read::Read as _;
use crate::rows::AuditCounts;
use crate::tables::{AuditLog, Joinings, Names, Nodes, Policies, Quotas, Sites, SnapshotSchedules, Table};

impl<R: Rows> Checker<'_, R> {
    /// The records lie between those that are forgotten and the last operation, and are as many as were counted.
    pub(super) fn audit(&mut self) -> Result<(), StoreError> {
        let progress = meta::progress(self.rows)?;
        let forgotten = progress.audit.forgotten;
        let mut found = AuditCounts { forgotten, ..AuditCounts::default() };
        for row in self.rows.rows::<AuditLog>(KeyRange::all()) {
            let (revision, record) = row?;
            found.records += 1;
            found.bytes += length(revision, &record);
            let is_kept = forgotten.until < revision && revision <= progress.revision;
            self.expect(is_kept, Family::Audit, &revision.encode(), "it is forgotten, or of an operation to come");
        }
        let reason = format!("the audit log has {found:?} and not {:?}", progress.audit);
        self.expect(found == progress.audit, Family::Meta, meta::PROGRESS_KEY, reason);
        self.named_requests()?;
        self.made()
    }

    /// What administers the cluster gives its revision to what it makes, so each of those leads to a record. The first
    /// node alone has another number.
    fn made(&mut self) -> Result<(), StoreError> {
        self.made_in::<Nodes>(|node, _| Revision(node.0), &[Action::AddNode])?;
        self.made_in::<Sites>(|site, _| Revision(site.0), &[Action::AddSite])?;
        self.made_in::<Policies>(|policy, _| Revision(policy.0), &[Action::CreatePolicy])?;
        self.made_in::<SnapshotSchedules>(|schedule, _| Revision(schedule.0), &[Action::CreateSchedule])?;
        self.made_in::<Quotas>(|_, quota| quota.since, &[Action::SetQuota])?;
        self.made_in::<Joinings>(|since, _| *since, &[Action::ReassignReplicas])
    }

    /// Each row of a table has the record of the operation that made it, if that is not forgotten.
    fn made_in<T: Table>(
        &mut self,
        by: fn(&T::Key, &T::Row) -> Revision,
        actions: &[Action],
    ) -> Result<(), StoreError> {
        let forgotten = meta::progress(self.rows)?.audit.forgotten.until.max(GENESIS);
        for row in self.rows.rows::<T>(KeyRange::all()) {
            let (key, row) = row?;
            let made = by(&key, &row);
            if made <= forgotten {
                continue;
            }
            let record = self.rows.row::<AuditLog>(&made)?;
            let known = record.is_some_and(|record| record.refused.is_none() && actions.contains(&record.act.action));
            self.expect(known, T::FAMILY, &key.encode(), "the audit log does not have who made it");
        }
        Ok(())
    }

    /// The name of an admin's request leads to the record that has it.
    fn named_requests(&mut self) -> Result<(), StoreError> {
        for row in self.rows.rows::<Names>(KeyRange::prefix([Named::Request as u8])) {
            let (key, revision) = row?;
            let record = self.rows.row::<AuditLog>(&Revision(revision))?;
            let named = record.and_then(|record| request_key(record.author.as_ref()?));
            self.expect(named.as_ref() == Some(&key), Family::Name, &key.encode(), "no record has the request's name");
        }
        Ok(())
    }
}
