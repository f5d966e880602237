//! Checks the audit log against its counters, the request id index and the resources it created.

use types::{Action, Revision};

use super::Checker;
use crate::audit::{Class, length, request_key};
use crate::error::StoreError;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, KeyRange, Named};
use crate::schema::rows::AuditCounts;
use crate::schema::tables::{AuditClasses, AuditLog, Names, Policies, Quotas, Sites, SnapshotSchedules, Table};
use crate::storage::genesis::GENESIS;
use crate::storage::read::Read as _;

impl Checker<'_> {
    /// Checks that records lie between the pruned range and the current revision, and match the counters.
    pub(super) fn audit(&mut self) -> Result<(), StoreError> {
        Class::ALL.into_iter().try_for_each(|class| self.audit_class(class))?;
        self.request_ids()?;
        self.creation_records()
    }

    fn audit_class(&mut self, class: Class) -> Result<(), StoreError> {
        let counts = self.rows.row::<AuditClasses>(&class)?.unwrap_or_default();
        let mut found = AuditCounts { records: 0, bytes: 0, ..counts };
        for row in self.rows.rows::<AuditLog>(KeyRange::all()) {
            let (revision, record) = row?;
            if Class::of(&record) == class {
                found.records += 1;
                found.bytes += length(revision, &record);
                let is_retained = counts.searched < revision && revision <= self.progress.revision;
                self.expect(is_retained, Family::Audit, &revision.encode(), "revision is pruned or in the future");
            }
        }
        let reason = format!("audit log contains {found:?}, counters say {counts:?}");
        self.expect(found == counts, Family::AuditClass, &class.encode(), reason);
        Ok(())
    }

    /// Checks that every resource that stores its creation revision has an audit record at that revision.
    fn creation_records(&mut self) -> Result<(), StoreError> {
        self.created_in::<Sites>(|site, _| Revision(site.0), Action::AddSite)?;
        self.created_in::<Policies>(|policy, _| Revision(policy.0), Action::CreatePolicy)?;
        self.created_in::<SnapshotSchedules>(|schedule, _| Revision(schedule.0), Action::CreateSchedule)?;
        self.created_in::<Quotas>(|_, quota| quota.since, Action::SetQuota)
    }

    /// Checks that each row of a table has the audit record of its creation, unless that was pruned.
    fn created_in<T: Table>(
        &mut self,
        revision_of: fn(&T::Key, &T::Row) -> Revision,
        action: Action,
    ) -> Result<(), StoreError> {
        let mut forgotten = GENESIS;
        for row in self.rows.rows::<AuditClasses>(Class::keys()) {
            forgotten = forgotten.max(row?.1.forgotten.until);
        }
        for row in self.rows.rows::<T>(KeyRange::all()) {
            let (key, row) = row?;
            let created = revision_of(&key, &row);
            if created <= forgotten {
                continue;
            }
            let record = self.rows.row::<AuditLog>(&created)?;
            let known = record.is_some_and(|record| record.error.is_none() && record.event.action == action);
            self.expect(known, T::FAMILY, &key.encode(), "no audit record of its creation");
        }
        Ok(())
    }

    /// Checks that each indexed request id points to its record.
    fn request_ids(&mut self) -> Result<(), StoreError> {
        for row in self.rows.rows::<Names>(KeyRange::prefix([Named::Request as u8])) {
            let (key, revision) = row?;
            let record = self.rows.row::<AuditLog>(&Revision(revision))?;
            let named = record.and_then(|record| request_key(record.author.as_ref()?));
            self.expect(
                named.as_ref() == Some(&key),
                Family::Name,
                &key.encode(),
                "no audit record has this request id",
            );
        }
        Ok(())
    }
}
