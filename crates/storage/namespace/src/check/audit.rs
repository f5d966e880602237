//! Checks the audit log against its counters, the request id index and the resources it created.
//!
//! Also checks the file audit's blocks against their summaries and counters.

use std::collections::BTreeMap;

use types::{Action, FileEvent, Revision};

use super::Checker;
use crate::audit::{Class, length, request_key};
use crate::error::Result;
use crate::file_audit::{self, block, shares, summary};
use crate::schema::family::Family;
use crate::schema::keys::{EventBlockKey, Key as _, KeyRange, Named, ShareKey, Stream, SummaryKey};
use crate::schema::rows::{AuditCounts, StreamCounts};
use crate::schema::tables::{
    AuditClasses, AuditLog, EventSummaries, Names, Policies, Quotas, Sites, SnapshotSchedules, Table,
};
use crate::storage::genesis::GENESIS;
use crate::storage::meta::PROGRESS_KEY;
use crate::storage::{Read as _, count};

impl Checker<'_> {
    /// Checks that records lie between the pruned range and the current revision, and match the counters.
    pub(super) fn audit(&mut self) -> Result<()> {
        Class::ALL.into_iter().try_for_each(|class| self.audit_class(class))?;
        self.request_ids()?;
        self.creation_records()
    }

    fn audit_class(&mut self, class: Class) -> Result<()> {
        let counts = self.rows.row::<AuditClasses>(&class)?.unwrap_or_default();
        let mut found = AuditCounts { records: 0, bytes: 0, ..counts };
        for row in self.rows.all::<AuditLog>() {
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
    fn creation_records(&mut self) -> Result<()> {
        self.created_in::<Sites>(|site, _| Revision(site.0), Action::AddSite)?;
        self.created_in::<Policies>(|policy, _| Revision(policy.0), Action::CreatePolicy)?;
        self.created_in::<SnapshotSchedules>(|schedule, _| Revision(schedule.0), Action::CreateSchedule)?;
        self.created_in::<Quotas>(|_, quota| quota.since, Action::SetQuota)
    }

    /// Checks that each row of a table has the audit record of its creation, unless that was pruned.
    fn created_in<T: Table>(&mut self, revision_of: fn(&T::Key, &T::Row) -> Revision, action: Action) -> Result<()> {
        let mut forgotten = GENESIS;
        for row in self.rows.rows::<AuditClasses>(Class::keys()) {
            forgotten = forgotten.max(row?.1.forgotten.until);
        }
        for row in self.rows.all::<T>() {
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
    fn request_ids(&mut self) -> Result<()> {
        for row in self.rows.rows::<Names>(KeyRange::prefix([Named::Request as u8])) {
            let (key, revision) = row?;
            let record = self.rows.row::<AuditLog>(&Revision(revision))?;
            let named = record.and_then(|record| request_key(record.author.as_ref()?));
            let reason = "no audit record has this request id";
            self.expect(named.as_ref() == Some(&key), Family::Name, &key.encode(), reason);
        }
        Ok(())
    }

    pub(super) fn file_audit(&mut self) -> Result<()> {
        for stream in Stream::ALL {
            let counts = file_audit::current(&self.progress).counts(stream);
            let mut found = self.sealed_events(stream, counts.pruned)?;
            let open = block::read_open(self.rows, stream, counts)?;
            let is_ordered = follow(&open, found.newest) && counts.newest <= self.progress.revision;
            self.expect(is_ordered, Family::Meta, PROGRESS_KEY, "open file events are out of order");
            block::count_open(&mut found, &open);
            let reason = format!("file audit contains {found:?}, counters say {counts:?}");
            self.expect(found == counts, Family::Meta, PROGRESS_KEY, reason);
        }
        Ok(())
    }

    /// Checks a stream's sealed blocks, and returns their counters.
    fn sealed_events(&mut self, stream: Stream, pruned: Revision) -> Result<StreamCounts> {
        let mut found = StreamCounts { newest: pruned, pruned, ..StreamCounts::default() };
        let mut summaries = 0;
        let mut sizes = BTreeMap::new();
        for row in self.rows.rows::<EventSummaries>(SummaryKey::after(stream, Revision::default())) {
            let (key, stored) = row?;
            let block = block::read_sealed(self.rows, stream, key.last)?;
            shares::add_sizes(&mut sizes, stream, &block);
            let is_ordered = follow(&block.events, found.newest)
                && block.events.last().is_some_and(|last| last.revision <= key.last);
            self.expect(is_ordered, Family::AuditClass, &key.encode(), "file events are pruned or out of order");
            let is_current = stored == summary::summarize(&block.events, &block.pack());
            self.expect(is_current, Family::AuditClass, &key.encode(), "summary does not match its block");
            found.newest = key.last;
            found.sealed_bytes += summary::sealed_bytes(&stored);
            summaries += 1;
        }
        let range = EventBlockKey::after(stream, Revision::default());
        let blocks = count(self.rows.scan(Family::AuditClass, range.clone()))?;
        self.expect(blocks == summaries, Family::AuditClass, &range.start, "a block of file events has no summary");
        let counted = shares::read(self.rows, stream)?.into_iter().map(|(key, share)| (key, share.bytes));
        let is_counted = counted.filter(|(_, bytes)| *bytes > 0).eq(sizes);
        self.expect(is_counted, Family::AuditClass, &ShareKey::all(stream).start, "shares do not match their events");
        Ok(found)
    }
}

/// Returns whether the revisions of the events increase, starting after `previous`.
fn follow(events: &[FileEvent], previous: Revision) -> bool {
    std::iter::once(previous).chain(events.iter().map(|event| event.revision)).is_sorted_by(|one, next| one < next)
}
