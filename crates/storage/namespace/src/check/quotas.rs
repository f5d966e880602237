//! Checks usage totals, scopes and the quota ancestor index.

use std::collections::{BTreeMap, BTreeSet};

use types::{Account, ClusterRole, FileKind, Lin};

use super::Checker;
use crate::error::Result;
use crate::fs::standby;
use crate::quota::ancestor_index::{QUOTA_LEVEL_MAX, quota_depth};
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, QuotaAncestorKey};
use crate::schema::rows::{AccountUsage, GidTracking, InodeRow, ProgressRow, QuotaCounts};
use crate::schema::tables::{QuotaAncestors, Quotas, Recounts, Scopes, Usages};
use crate::storage::{Read as _, ReadPoint, meta, tree};

const WRONG_SCOPE: &str = "scope does not match the inode's location";
const NOT_COUNTED: &str = "inode is not counted by an enforced quota above it";
const NO_DIRECTORY: &str = "directory does not exist or is unlinked";

/// Usage computed from the inodes, per user, per tracked group, and per directory that has or had a quota.
pub type Sums = BTreeMap<Account, AccountUsage>;

impl Checker<'_> {
    /// Adds an inode to its accounts and checks its scope.
    pub fn account_inode(&mut self, lin: Lin, inode: &InodeRow) -> Result<()> {
        let used = inode.charge().used();
        self.add(Account::User(inode.uid), used);
        if self.progress.quotas.gid_tracking.includes(lin) {
            self.add(Account::Group(inode.gid), used);
        }
        let mut above = BTreeSet::new();
        let mut next = self.rows.row::<Scopes>(&lin)?;
        while let Some(scope) = next {
            if !above.insert(scope) {
                self.report(Family::Scope, &lin.encode(), "scope chain contains a cycle");
                break;
            }
            self.add(Account::Directory(scope), used);
            next = self.rows.row::<Scopes>(&scope)?;
        }
        if inode.nlink > 0
            && let Some(reason) = self.scope_error(lin)?
        {
            self.report(Family::Scope, &lin.encode(), reason);
        }
        Ok(())
    }

    fn add(&mut self, account: Account, used: AccountUsage) {
        let sum = self.sums.entry(account).or_default();
        *sum = sum.plus(used);
    }

    /// Returns the error, if any, in an inode's scope. The scope must match one of its parent directories, unless a
    /// recount has yet to reach the inode and every enforced quota already counts it. The latter does not hold on a standby,
    /// which moves directories into quotas by a recount.
    fn scope_error(&self, lin: Lin) -> Result<Option<&'static str>> {
        let scope = self.rows.row::<Scopes>(&lin)?;
        let mut reason = scope.map(|_| WRONG_SCOPE);
        for link in tree::links(self.rows, ReadPoint::Head, lin) {
            let (parent, name) = link?;
            let has_quota = self.rows.row::<Quotas>(&Account::Directory(parent))?.is_some();
            let expected = if has_quota { Some(parent) } else { self.rows.row::<Scopes>(&parent)? };
            let ahead =
                self.rows.row::<Recounts>(&parent)?.is_some_and(|row| row.after.is_none_or(|after| after < name));
            let is_standby = || matches!(standby::role(self.rows), Ok(Some(ClusterRole::Standby { .. })));
            let is_pending = ahead && (self.enforced(expected)?.is_subset(&self.enforced(scope)?) || is_standby());
            if scope == expected || is_pending {
                return Ok(None);
            }
            reason = Some(if ahead { NOT_COUNTED } else { WRONG_SCOPE });
        }
        Ok(reason)
    }

    /// Returns the directories with enforced quotas in a scope chain. Cycles are reported elsewhere.
    fn enforced(&self, scope: Option<Lin>) -> Result<BTreeSet<Lin>> {
        let mut visited = BTreeSet::new();
        let mut enforced = BTreeSet::new();
        let mut next = scope;
        while let Some(lin) = next
            && visited.insert(lin)
        {
            let quota = self.rows.row::<Quotas>(&Account::Directory(lin))?;
            if quota.is_some_and(|quota| quota.is_counted(self.progress.quotas)) {
                enforced.insert(lin);
            }
            next = self.rows.row::<Scopes>(&lin)?;
        }
        Ok(enforced)
    }

    /// Compares the usage rows with the computed totals, and checks that quotas, scopes and recounts refer to existing
    /// directories.
    pub fn accounts(&mut self) -> Result<()> {
        let mut sums = std::mem::take(&mut self.sums);
        let counts = self.progress.quotas;
        let has_stale_scopes = counts.recounts > 0 || counts.unlinked > 0;
        for row in self.rows.all::<Usages>() {
            let (account, used) = row?;
            let is_needed = match account {
                Account::Directory(_) => has_stale_scopes || self.rows.row::<Quotas>(&account)?.is_some(),
                Account::User(_) => true,
                Account::Group(_) if counts.gid_tracking == GidTracking::Clearing => continue,
                Account::Group(_) => counts.groups > 0,
            };
            self.expect(is_needed, Family::Usage, &account.encode(), "usage row without a quota or a pending recount");
            let is_nonzero = used != AccountUsage::default();
            self.expect(is_nonzero, Family::Usage, &account.encode(), "usage row is zero");
            let sum = sums.remove(&account).unwrap_or_default();
            let reason = format!("{account} has recorded usage {used:?}, inodes total {sum:?}");
            self.expect(used == sum, Family::Usage, &account.encode(), reason);
        }
        for account in sums.into_keys() {
            self.report(Family::Usage, &account.encode(), format!("{account} has no usage row"));
        }
        let mut unlinked = 0;
        for row in self.rows.all::<Scopes>() {
            let (lin, scope) = row?;
            let inode = self.head_inode(lin)?;
            unlinked += u64::from(inode.as_ref().is_some_and(|inode| inode.row.nlink == 0));
            let exists = inode.is_some() || self.has_usage(lin)?;
            let exists = exists && (self.is_linked_directory(scope)? || self.has_usage(scope)?);
            self.expect(exists, Family::Scope, &lin.encode(), "inode or scope directory does not exist");
        }
        self.counts(unlinked)
    }

    /// Returns whether a directory, possibly removed, still has usage charged to it.
    fn has_usage(&self, lin: Lin) -> Result<bool> {
        Ok(self.rows.row::<Usages>(&Account::Directory(lin))?.is_some())
    }

    fn counts(&mut self, unlinked: u64) -> Result<()> {
        let ProgressRow { revision: last, quotas: recorded, .. } = self.progress;
        let QuotaCounts { recounting_since, gid_tracking, .. } = recorded;
        let mut found = QuotaCounts { recounting_since, gid_tracking, unlinked, ..QuotaCounts::default() };
        for row in self.rows.all::<Quotas>() {
            let (account, quota) = row?;
            let is_set = quota.since <= last;
            self.expect(is_set, Family::Quota, &account.encode(), "quota was set at a future revision");
            match account {
                Account::User(_) => found.users += 1,
                Account::Group(_) => found.groups += 1,
                Account::Directory(lin) => {
                    found.directories += 1;
                    let exists = self.is_linked_directory(lin)?;
                    self.expect(exists, Family::Quota, &account.encode(), NO_DIRECTORY);
                }
            }
        }
        for row in self.rows.all::<Recounts>() {
            let (lin, _) = row?;
            found.recounts += 1;
            let exists = self.is_linked_directory(lin)?;
            self.expect(exists, Family::Recount, &lin.encode(), NO_DIRECTORY);
        }
        let matches_quotas = match gid_tracking {
            GidTracking::Off => found.groups == 0,
            GidTracking::Counting { .. } | GidTracking::Complete => found.groups > 0,
            GidTracking::Clearing => true,
        };
        let reason = format!("{} group quotas, but the tracking of groups is {gid_tracking:?}", found.groups);
        self.expect(matches_quotas, Family::Meta, meta::PROGRESS_KEY, reason);
        let began = recorded.recounting_since <= last;
        self.expect(began, Family::Meta, meta::PROGRESS_KEY, "recount started at a future revision");
        let reason = format!("found {found:?}, counters say {recorded:?}");
        self.expect(found == recorded, Family::Meta, meta::PROGRESS_KEY, reason);
        Ok(())
    }

    /// Checks that the ancestor index has a path with correct depths from the root to each directory quota, and nothing
    /// else.
    pub fn quota_ancestors(&mut self) -> Result<()> {
        for row in self.rows.all::<Quotas>() {
            let (account, _) = row?;
            if let Account::Directory(lin) = account {
                let is_indexed = self.is_indexed(lin)?;
                self.expect(is_indexed, Family::Quota, &account.encode(), "quota is missing from the ancestor index");
            }
        }
        for row in self.rows.all::<QuotaAncestors>() {
            let (key, _) = row?;
            let is_child = tree::parent(self.rows, ReadPoint::Head, key.child)? == Some(key.directory);
            let depth_matches =
                (1..=QUOTA_LEVEL_MAX).contains(&key.levels) && quota_depth(self.rows, key.child)? == key.levels;
            let reason = "no quota at the recorded depth";
            self.expect(is_child && depth_matches, Family::QuotaAncestor, &key.encode(), reason);
            let is_indexed = self.is_indexed(key.directory)?;
            self.expect(is_indexed, Family::QuotaAncestor, &key.encode(), "parent's ancestor index row is missing");
        }
        Ok(())
    }

    /// Returns whether a directory's parent has the index row for it. True for the root.
    fn is_indexed(&self, child: Lin) -> Result<bool> {
        let Some(directory) = tree::parent(self.rows, ReadPoint::Head, child)? else { return Ok(true) };
        let levels = quota_depth(self.rows, child)?;
        Ok(self.rows.row::<QuotaAncestors>(&QuotaAncestorKey { directory, levels, child })?.is_some())
    }

    pub(super) fn is_linked_directory(&self, lin: Lin) -> Result<bool> {
        let inode = self.head_inode(lin)?;
        Ok(inode.is_some_and(|inode| inode.row.kind == FileKind::Directory && inode.row.nlink > 0))
    }
}
