//! Queries for cluster records: nodes, placement groups, sites, policies, jobs, snapshots and sessions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use types::problem::Span;
use types::{
    Distances, Job, JobId, JobPhase, Labels, Node, NodeId, ObjectReport, OperationError, PgId, PlacementGroup, Policy,
    PolicyId, PolicyTarget, Pool, PoolId, Record, RecordKind, RoundTrips, SessionId, Site, SiteId, Snapshot,
    SnapshotId, SnapshotState, TargetId, Timestamp,
};

use super::View;
use crate::backup::minimum_retention::FormerMinimum;
use crate::backup::policy;
use crate::error::{Failure, Result, StoreError, no_record, unless_rejected};
use crate::schema::keys::{JobObjectKey, KeyRange, Named};
use crate::schema::rows::SessionRow;
use crate::schema::tables::{
    JobObjects, Jobs, Locked, Names, Nodes, Pgs, Pins, Policies, Pools, SessionHandle, Sessions, Sites, Snapshots,
    Table,
};
use crate::snapshot;
use crate::storage::Read as _;
use crate::storage::record_cache::RECORD_FAMILIES;

/// The state of a client session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionState {
    /// The session id.
    pub id: SessionId,
    /// Identifies the client to admins.
    pub label: String,
    /// Results of requests below this sequence number have been discarded.
    pub low_water: u64,
    /// All blocks below this sequence number are published or abandoned.
    pub block_mark: u64,
    /// The number of advisory locks held.
    pub locks: u64,
    /// State time when the session was opened.
    pub opened: Timestamp,
    /// The position of its next logged change.
    pub log: types::LogPosition,
    /// State time when `low_water` or `log` last advanced.
    pub used: Timestamp,
    /// Whether the lease has expired. Expiry is final, so the session can be closed.
    pub has_expired: bool,
    /// Whether it has been fenced, which is final too; see [`types::Operation::FenceSessions`].
    pub is_fenced: bool,
    /// Who opened the session.
    pub owner: Option<types::Principal>,
    /// The IP address from which it last asked for leases, as a node saw it. `None` for a local socket.
    pub address: Option<String>,
}

impl SessionState {
    fn new(id: SessionId, row: SessionRow, ticks: u64) -> Self {
        let has_expired = row.has_expired(ticks);
        let log = row.leases.next;
        let SessionRow { label, low_water, block_mark, locks, opened, used, is_fenced, owner, address, .. } = row;
        Self { id, label, low_water, block_mark, locks, opened, log, used, has_expired, is_fenced, owner, address }
    }

    /// Returns whether a node keeps the session for an NFS client. No caller of the API is anonymous.
    pub fn is_nfs_client(&self) -> bool {
        self.owner == Some(types::Principal::Anonymous)
    }
}

/// Cluster records. Always read at the head.
impl View {
    /// Returns all nodes.
    pub fn nodes(&self) -> Result<Vec<Node>> {
        self.all::<Nodes>()
    }

    /// Returns the highest node id ever assigned. A lower id without a node belongs to a removed one.
    pub fn last_node_id(&self) -> NodeId {
        NodeId(self.progress.last_ids.node)
    }

    /// Returns a node by id.
    pub fn node(&self, id: NodeId) -> Result<Node, Failure> {
        Ok(self.rows.row::<Nodes>(&id)?.ok_or(OperationError::NoNode { node: id })?)
    }

    /// Returns how a message names a node: by its name, or by its ID if that cannot be read.
    pub fn node_subject(&self, id: NodeId) -> Span {
        self.node(id).map_or_else(|_| Span::node(id), |node| Span::node(node.name))
    }

    /// Returns the node whose key has this fingerprint.
    pub fn node_by_fingerprint(&self, fingerprint: &str) -> Result<Option<Node>> {
        let Some(id) = self.rows.row::<Names>(&Named::Fingerprint.key(fingerprint))? else { return Ok(None) };
        self.rows.row::<Nodes>(&NodeId(id))
    }

    /// Returns the labels of every registered node; the default for a node that has declared none.
    pub fn node_labels(&self) -> Result<BTreeMap<NodeId, Labels>> {
        self.record_of_each_node()
    }

    /// Returns the round trips that the registered nodes have published.
    pub fn distances(&self) -> Result<Distances> {
        self.record_of_each_node::<RoundTrips>().map(Distances)
    }

    fn record_of_each_node<R: Record + Default>(&self) -> Result<BTreeMap<NodeId, R>> {
        let mut records = BTreeMap::new();
        for node in self.nodes()? {
            let stored = self.record::<R>(&node.id.to_string())?;
            records.insert(node.id, stored.map(|stored| stored.value).unwrap_or_default());
        }
        Ok(records)
    }

    /// Returns all pools.
    pub fn pools(&self) -> Result<Vec<Pool>> {
        self.all::<Pools>()
    }

    /// Returns a pool by id.
    pub fn pool(&self, id: PoolId) -> Result<Pool, Failure> {
        self.required::<Pools>(RecordKind::Pool, &id)
    }

    /// Returns all placement groups.
    pub fn placement_groups(&self) -> Result<Vec<PlacementGroup>> {
        self.all::<Pgs>()
    }

    /// Returns a placement group by id.
    pub fn placement_group(&self, id: PgId) -> Result<PlacementGroup, Failure> {
        self.required::<Pgs>(RecordKind::PlacementGroup, &id)
    }

    /// Returns all sites.
    pub fn sites(&self) -> Result<Vec<Site>> {
        self.all::<Sites>()
    }

    /// Returns a site by id.
    pub fn site(&self, id: SiteId) -> Result<Site, Failure> {
        self.required::<Sites>(RecordKind::Site, &id)
    }

    /// Returns a site by name.
    pub fn site_by_name(&self, name: &str) -> Result<Site, Failure> {
        self.site(SiteId(self.id_by_name(Named::Site, RecordKind::Site, name)?))
    }

    /// Returns all policies.
    pub fn policies(&self) -> Result<Vec<Policy>> {
        self.all::<Policies>()
    }

    /// Returns the policies that use a site.
    pub fn policies_at(&self, site: SiteId) -> Result<Vec<PolicyTarget>> {
        policy::at_site(&*self.rows, site)?.into_iter().map(|policy| self.with_minimum_retention(policy)).collect()
    }

    /// Returns a policy at one site. Fails if it does not exist, or no longer uses the site.
    pub fn policy_target(&self, id: TargetId) -> Result<PolicyTarget, Failure> {
        Ok(self.with_minimum_retention(policy::existing_target(&*self.rows, id)?)?)
    }

    fn with_minimum_retention(&self, policy: PolicyTarget) -> Result<PolicyTarget> {
        let minimum = self.minimum_retention(&policy.spec.name)?;
        Ok(PolicyTarget { minimum, protected_after: self.protected_after(&policy.spec.name)?, ..policy })
    }

    /// Returns the time after which the backups of a policy, which may have been deleted, are within its minimum retention
    /// (docs/protocols/protection-backups.md#minimum-retention).
    pub fn protected_after(&self, policy: &str) -> Result<Option<Timestamp>> {
        Ok(self.minimum_retention(policy)?.map(|period| {
            let now = self.time_excluding_jumps(period);
            Timestamp { seconds: now.seconds.saturating_sub_unsigned(period.as_secs()), ..now }
        }))
    }

    fn minimum_retention(&self, policy: &str) -> Result<Option<Duration>> {
        let former =
            self.record::<FormerMinimum>(policy)?.and_then(|former| former.value.in_force(&self.progress.time));
        Ok(self.configured_minimum(policy)?.max(former))
    }

    fn configured_minimum(&self, policy: &str) -> Result<Option<Duration>> {
        Ok(unless_rejected(self.policy_by_name(policy))?.and_then(|policy| policy.spec.keep_within))
    }

    /// Returns the names of the policies whose minimum retention is about to fall, each with the earliest time of that.
    pub fn falling_minimums(&self) -> Result<Vec<(String, Timestamp)>> {
        let mut falling = Vec::new();
        for former in self.records::<FormerMinimum>()? {
            if former.value.in_force(&self.progress.time) > self.configured_minimum(&former.name)? {
                falling.push((former.name, former.value.end()));
            }
        }
        Ok(falling)
    }

    /// Returns a policy by id.
    pub fn policy(&self, id: PolicyId) -> Result<Policy, Failure> {
        policy::existing(&*self.rows, id)
    }

    /// Returns a policy by name.
    pub fn policy_by_name(&self, name: &str) -> Result<Policy, Failure> {
        self.policy(PolicyId(self.id_by_name(Named::Policy, RecordKind::Policy, name)?))
    }

    /// Iterates lazily over all jobs, oldest first.
    pub fn jobs(&self) -> impl Iterator<Item = Result<Job>> {
        self.rows.all::<Jobs>().map(|row| row.map(|(_, job)| job))
    }

    /// Returns the running jobs; at most one per policy and site.
    pub fn open_jobs(&self) -> Result<Vec<Job>> {
        let open =
            self.all::<Policies>()?.into_iter().flat_map(|policy| policy.targets).filter_map(|target| target.open_job);
        let jobs = open.map(|id| self.rows.row::<Jobs>(&id));
        jobs.filter_map(Result::transpose).collect()
    }

    /// Returns a job by id.
    pub fn job(&self, id: JobId) -> Result<Job, Failure> {
        self.required::<Jobs>(RecordKind::Job, &id)
    }

    /// Returns up to `limit` of a running or resumable job's upload objects in name order, starting after `after`.
    pub fn job_objects(&self, job: JobId, after: Option<&str>, limit: usize) -> Result<Vec<ObjectReport>> {
        let after = after.map(|name| JobObjectKey { job, name: name.to_owned() });
        let rows = self.rows.rows::<JobObjects>(KeyRange::of(job).after_cursor(after));
        rows.take(limit).map(|row| row.map(|(_, report)| report)).collect()
    }

    /// Returns the first ended job that still has object rows to delete.
    pub fn job_pending_cleanup(&self) -> Result<Option<JobId>> {
        for id in self.jobs_with_objects()? {
            match self.rows.row::<Jobs>(&id)? {
                Some(job) if !job.is_finished() || self.is_resumable(&job)? => {}
                _ => return Ok(Some(id)),
            }
        }
        Ok(None)
    }

    /// Returns a site's failed and cancelled jobs whose objects the next jobs of their targets may reuse, oldest first
    /// (docs/protocols/protection-repository.md#resumed-backups).
    pub fn resumable_jobs(&self, site: SiteId) -> Result<Vec<Job>> {
        let mut jobs = Vec::new();
        for id in self.jobs_with_objects()? {
            if let Some(job) = self.rows.row::<Jobs>(&id)?.filter(|job| job.site == site)
                && self.is_resumable(&job)?
            {
                jobs.push(job);
            }
        }
        Ok(jobs)
    }

    fn is_resumable(&self, job: &Job) -> Result<bool> {
        if !matches!(job.phase, JobPhase::Failed(_) | JobPhase::Cancelled) {
            return Ok(false);
        }
        let policy = self.rows.row::<Policies>(&job.policy)?;
        Ok(policy.is_some_and(|policy| policy.target(job.site).is_some_and(|target| target.base < Some(job.epoch))))
    }

    fn jobs_with_objects(&self) -> Result<Vec<JobId>> {
        let mut jobs = Vec::new();
        let mut range = KeyRange::all();
        while let Some((JobObjectKey { job, .. }, _)) = self.rows.rows::<JobObjects>(range).next().transpose()? {
            jobs.push(job);
            let Some(next) = job.0.checked_add(1) else { break };
            range = KeyRange::all().from(&JobId(next));
        }
        Ok(jobs)
    }

    /// Returns whether a cluster recovery is running (docs/protocols/protection-repository.md#repository-owner).
    pub fn is_recovering(&self) -> Result<bool> {
        Ok(self.record::<types::ImportLock>(types::ImportLock::RECOVERY)?.is_some())
    }

    /// Returns all snapshots, including those being deleted, oldest first.
    pub fn snapshots(&self) -> Result<Vec<Snapshot>> {
        Ok(self.snapshot_table()?.rows.iter().map(|row| row.clone().at(&self.progress.time)).collect())
    }

    /// Returns the snapshots that clients may read, oldest first and without the ends of their locks. It reads no rows, except
    /// in the first call after one has changed.
    pub fn visible_snapshots(&self) -> Result<Arc<[Snapshot]>> {
        Ok(Arc::clone(&self.snapshot_table()?.visible))
    }

    /// Returns up to `limit` snapshots that are being deleted, oldest first.
    pub fn deleted_snapshots(&self, limit: usize) -> Result<Vec<SnapshotId>> {
        let table = self.snapshot_table()?;
        let deleted = table.rows.iter().filter(|row| row.snapshot.state == SnapshotState::Deleting);
        Ok(deleted.map(|row| row.snapshot.id).take(limit).collect())
    }

    pub(super) fn snapshot_table(&self) -> Result<Arc<snapshot::SnapshotTable>> {
        snapshot::SnapshotTable::of(&*self.rows)
    }

    /// Returns the measured time until the next snapshot lock ends, from the last `CountTime` operation.
    pub fn next_lock_end(&self) -> Result<Option<Duration>> {
        let time = &self.progress.time;
        let table = self.snapshot_table()?;
        let locked = table.rows.iter().filter(|row| row.is_locked(time));
        Ok(locked.map(|row| row.lock_end.saturating_sub(time.measured)).min())
    }

    /// Returns a snapshot that was released while it was locked, and can be deleted now.
    pub fn snapshot_due_for_deletion(&self) -> Result<Option<SnapshotId>> {
        let pinned = self.pin_counts()?;
        let table = self.snapshot_table()?;
        let due = table.rows.iter().filter(|row| snapshot::is_due(row, &self.progress.time));
        Ok(due.map(|row| row.snapshot.id).find(|id| !pinned.contains_key(id)))
    }

    /// Returns a snapshot by id, even while it is being deleted.
    pub fn snapshot(&self, id: SnapshotId) -> Result<Snapshot, Failure> {
        Ok(self.required::<Snapshots>(RecordKind::Snapshot, &id)?.at(&self.progress.time))
    }

    /// Returns a live snapshot by name.
    pub fn snapshot_by_name(&self, name: &str) -> Result<Snapshot, Failure> {
        self.snapshot(SnapshotId(self.id_by_name(Named::Snapshot, RecordKind::Snapshot, name)?))
    }

    /// Returns a session, or `None` if it was closed. An expired session remains until it is closed.
    pub fn session(&self, id: SessionId) -> Result<Option<SessionState>> {
        let row = self.rows.row::<Sessions>(&id)?;
        Ok(row.map(|row| SessionState::new(id, row, self.progress.ticks)))
    }

    /// Returns up to `limit` unclosed sessions, oldest first, starting after `after`.
    pub fn sessions(&self, after: Option<SessionId>, limit: usize) -> Result<Vec<SessionState>> {
        let rows = self.rows.rows::<Sessions>(KeyRange::all().after_cursor(after)).take(limit);
        rows.map(|row| row.map(|(id, row)| SessionState::new(id, row, self.progress.ticks))).collect()
    }

    /// Returns the unclosed sessions that satisfy a condition, oldest first.
    pub fn find_sessions(&self, is_match: impl Fn(&SessionState) -> bool) -> Result<Vec<SessionState>> {
        let rows = self.rows.all::<Sessions>();
        let sessions = rows.map(|row| row.map(|(id, row)| SessionState::new(id, row, self.progress.ticks)));
        sessions.filter(|session| session.as_ref().map_or(true, &is_match)).collect()
    }

    /// Returns the number of live sessions that pin each pinned snapshot.
    pub fn pin_counts(&self) -> Result<BTreeMap<SnapshotId, u32>> {
        let mut pin_counts = BTreeMap::new();
        for row in self.rows.all::<Pins>() {
            let (pin, _) = row?;
            let session = self.rows.row::<Sessions>(&pin.session)?;
            if session.is_some_and(|session| !session.has_expired(self.progress.ticks)) {
                *pin_counts.entry(pin.snapshot).or_default() += 1;
            }
        }
        Ok(pin_counts)
    }

    /// Returns a closed session that still has handles or locks, if any.
    pub fn session_pending_cleanup(&self) -> Result<Option<SessionId>> {
        match self.first_ended::<SessionHandle>(|held| held.session)? {
            Some(session) => Ok(Some(session)),
            None => self.first_ended::<Locked>(|locked| locked.session),
        }
    }

    /// Returns the first closed session with rows in a table whose keys start with the session id.
    fn first_ended<T: Table>(&self, session: impl Fn(&T::Key) -> SessionId) -> Result<Option<SessionId>> {
        let mut rest = KeyRange::all();
        while let Some((key, _)) = self.rows.rows::<T>(rest.clone()).next().transpose()? {
            let session = session(&key);
            if self.rows.row::<Sessions>(&session)?.is_none() {
                return Ok(Some(session));
            }
            rest = rest.after(&session);
        }
        Ok(None)
    }

    fn id_by_name(&self, named: Named, what: RecordKind, name: &str) -> Result<u64, Failure> {
        Ok(self.rows.row::<Names>(&named.key(name))?.ok_or_else(|| no_record(what, name))?)
    }

    fn required<T: Table<Key: ToString>>(&self, what: RecordKind, key: &T::Key) -> Result<T::Row, Failure> {
        Ok(self.rows.row::<T>(key)?.ok_or_else(|| no_record(what, key.to_string()))?)
    }

    /// Loads an entire table. Only for small, admin-managed tables.
    pub(super) fn all<T: Table<Row: Clone + Send + Sync + 'static>>(&self) -> Result<Vec<T::Row>> {
        let read = || self.rows.all::<T>().map(|row| row.map(|(_, row)| row));
        if !RECORD_FAMILIES.contains(&T::FAMILY) {
            return read().collect();
        }
        Ok(self.rows.records.get::<Arc<[T::Row]>, StoreError>(T::FAMILY.name(), || read().collect())?.to_vec())
    }
}
