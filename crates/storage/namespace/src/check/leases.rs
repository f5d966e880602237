//! Checks directory leases, their recalls and the LINs that sessions have reserved.

use types::{LeaseMode, Lin};

use super::Checker;
use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, KeyRange, SessionLeaseKey};
use crate::schema::rows::HeldLeases;
use crate::schema::tables::{Cooldowns, Inodes, Leases, Recalls, SessionLease, Sessions};
use crate::session::change_log::RESERVATIONS_MAX;
use crate::session::leases::{HELD_MAX, HOLDERS_MAX};
use crate::storage::{Read as _, ReadPoint, meta, versions};

impl Checker<'_> {
    /// Checks that leases are compatible, on linked directories, in both indexes, and match the counters.
    pub(super) fn leases(&mut self) -> Result<()> {
        let mut found = HeldLeases::default();
        for row in self.rows.all::<Leases>() {
            let (directory, lease) = row?;
            let key = directory.encode();
            let is_linked = self.is_linked_directory(directory)?;
            self.expect(is_linked, Family::Lease, &key, "directory does not exist");
            let holders_max = if lease.mode == LeaseMode::Exclusive { 1 } else { HOLDERS_MAX };
            let is_compatible = (1..=holders_max).contains(&lease.holders.len());
            self.expect(is_compatible, Family::Lease, &key, "number of holders is wrong for the mode");
            for session in lease.holders {
                found.update(None, Some(lease.mode));
                let indexed = self.rows.row::<SessionLease>(&SessionLeaseKey { session, directory })?.is_some();
                self.expect(indexed, Family::Lease, &key, "lease is missing from the session index");
            }
        }
        let counted = self.progress.leases.held == found;
        self.expect(counted, Family::Meta, meta::PROGRESS_KEY, format!("lease count is wrong: found {found:?}"));
        for row in self.rows.all::<SessionLease>() {
            let (key, _) = row?;
            let exists = self.rows.row::<Sessions>(&key.session)?.is_some();
            self.expect(exists, Family::SessionLease, &key.encode(), "session does not exist");
            let is_held = self.lease_mode(key)?.is_some();
            self.expect(is_held, Family::SessionLease, &key.encode(), "lease is missing from the directory index");
        }
        self.session_leases()?;
        self.recalls()
    }

    /// Checks each session's lease counts, and that its reserved LINs are unused and will not be allocated.
    fn session_leases(&mut self) -> Result<()> {
        for row in self.rows.all::<Sessions>() {
            let (id, session) = row?;
            let mut found = HeldLeases::default();
            for lease in self.rows.rows_of::<SessionLease>(id) {
                found.update(None, self.lease_mode(lease?.0)?);
            }
            let counted = found == session.leases.held && found.all <= HELD_MAX;
            self.expect(counted, Family::Session, &id.encode(), format!("lease count is wrong: found {found:?}"));
            let mut valid = session.leases.reserved.len() <= RESERVATIONS_MAX;
            // A session may have taken them over from an older one.
            let mut above = Lin::ROOT.0;
            for (start, end) in session.leases.reserved {
                valid &= above < start && start < end && end - 1 <= self.progress.revision.0;
                let lins = KeyRange::all().from(&Lin(start)).until(&Lin(end));
                valid = valid && versions::<Inodes>(self.rows, ReadPoint::Head, lins).next().transpose()?.is_none();
                above = end;
            }
            self.expect(valid, Family::Session, &id.encode(), "reserved LINs are invalid or in use");
        }
        Ok(())
    }

    /// Checks that each recall has someone to acknowledge it, and that cooldowns end in order.
    fn recalls(&mut self) -> Result<()> {
        let mut found = 0;
        for row in self.rows.all::<Recalls>() {
            let (key, _) = row?;
            found += 1;
            let has_holder = match key.directory {
                Some(directory) => self.lease_mode(SessionLeaseKey { session: key.session, directory })?.is_some(),
                None => self.rows.row::<Sessions>(&key.session)?.is_some(),
            };
            self.expect(has_holder, Family::Recall, &key.encode(), "recalled lease does not exist");
        }
        let counted = self.progress.leases.outstanding == found;
        self.expect(counted, Family::Meta, meta::PROGRESS_KEY, format!("recall count is wrong: found {found}"));
        for row in self.rows.all::<Cooldowns>() {
            let (directory, cooldown) = row?;
            let ordered = cooldown.shared_from <= cooldown.exclusive_from;
            self.expect(ordered, Family::Cooldown, &directory.encode(), "exclusive leases resume before shared ones");
        }
        Ok(())
    }

    fn lease_mode(&self, key: SessionLeaseKey) -> Result<Option<LeaseMode>> {
        let lease = self.rows.row::<Leases>(&key.directory)?;
        Ok(lease.filter(|lease| lease.holders.contains(&key.session)).map(|lease| lease.mode))
    }
}
