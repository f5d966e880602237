//! Usage of groups.
//!
//! It is tracked only while some group has a quota, so that other clusters do not write one more row with each change.
//! The first group quota starts a scan of all inodes in LIN order, in bounded steps. Operations charge the inodes behind
//! its cursor, and the scan finds the others as they then are. It counts all groups, so later quotas need no scan.
//!
//! Removing the last group quota stops the tracking, and bounded steps delete the usage rows. A quota that is set meanwhile
//! starts its scan afterwards.

use types::Account;

use crate::error::Result;
use crate::schema::keys::KeyRange;
use crate::schema::rows::GidTracking;
use crate::schema::tables::{Inodes, Usages};
use crate::storage::{Read as _, ReadPoint, Transaction, versions};

impl Transaction<'_> {
    pub const fn add_group_quota(&mut self) {
        let counts = &mut self.progress.quotas;
        counts.groups += 1;
        if matches!(counts.gid_tracking, GidTracking::Off) {
            counts.gid_tracking = GidTracking::START;
        }
    }

    pub const fn remove_group_quota(&mut self) {
        let counts = &mut self.progress.quotas;
        counts.groups = counts.groups.saturating_sub(1);
        if counts.groups == 0 {
            counts.gid_tracking = GidTracking::Clearing;
        }
    }

    /// Counts up to `limit` inodes, or deletes as many stale usage rows.
    pub fn count_groups(&mut self, limit: usize) -> Result<()> {
        self.progress.quotas.gid_tracking = match self.progress.quotas.gid_tracking {
            GidTracking::Off | GidTracking::Complete => return Ok(()),
            GidTracking::Counting { next } => self.count_inodes(KeyRange::all().from(&next), limit)?,
            GidTracking::Clearing => self.clear_groups(limit)?,
        };
        Ok(())
    }

    fn count_inodes(&mut self, range: KeyRange, limit: usize) -> Result<GidTracking> {
        let inodes = versions::<Inodes>(self, ReadPoint::Head, range).take(limit + 1);
        let charges = inodes.map(|inode| inode.map(|(lin, inode)| (lin, inode.row.charge())));
        let charges = charges.collect::<Result<Vec<_>, _>>()?;
        for (_, charge) in charges.iter().take(limit) {
            self.charge_account(Account::Group(charge.gid), charge.used())?;
        }
        Ok(charges.get(limit).map_or(GidTracking::Complete, |&(next, _)| GidTracking::Counting { next }))
    }

    fn clear_groups(&mut self, limit: usize) -> Result<GidTracking> {
        let groups = KeyRange::all().from(&Account::Group(0)).until(&Account::User(0));
        let rows = self.rows::<Usages>(groups).take(limit).collect::<Result<Vec<_>, _>>()?;
        for (account, _) in &rows {
            self.delete::<Usages>(account);
        }
        Ok(if rows.len() == limit {
            GidTracking::Clearing
        } else if self.progress.quotas.groups > 0 {
            GidTracking::START
        } else {
            GidTracking::Off
        })
    }
}
