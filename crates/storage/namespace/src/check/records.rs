//! Checks cluster records: the name index, policies and jobs, snapshot reference counts and placement groups.

use std::collections::{BTreeMap, BTreeSet};

use types::{NodeId, PolicyId, SiteId, SnapshotId, SnapshotState};

use super::Checker;
use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, NameKey, Named, PolicyJobKey};
use crate::schema::rows::SnapshotRow;
use crate::schema::tables::{Jobs, Names, Nodes, Pgs, Policies, PolicyJobs, Pools, Sites, Snapshots, Table};
use crate::storage::{Read as _, meta};

impl Checker<'_> {
    /// Checks that the name index and the named records agree in both directions.
    pub(super) fn names(&mut self) -> Result<()> {
        for row in self.rows.all::<Names>() {
            let (key, number) = row?;
            let matches = self.name_of(&key, number)?.as_ref() == Some(&key.name);
            self.expect(matches, Family::Name, &key.encode(), "no record has this name");
        }
        let live_name = |row: SnapshotRow| (row.snapshot.state == SnapshotState::Live).then_some(row.snapshot.name);
        self.found_by_name::<Snapshots>(Named::Snapshot, live_name)?;
        self.found_by_name::<Sites>(Named::Site, |site| Some(site.name))?;
        self.found_by_name::<Policies>(Named::Policy, |policy| Some(policy.spec.name))?;
        self.found_by_name::<Nodes>(Named::Fingerprint, |node| Some(node.key_fingerprint))
    }

    /// Returns the name of the record that an index row points to.
    fn name_of(&self, key: &NameKey, number: u64) -> Result<Option<String>> {
        Ok(match key.named {
            Named::Snapshot => {
                let row = self.rows.row::<Snapshots>(&SnapshotId(number))?;
                row.filter(|row| row.snapshot.state == SnapshotState::Live).map(|row| row.snapshot.name)
            }
            Named::Site => self.rows.row::<Sites>(&SiteId(number))?.map(|site| site.name),
            Named::Policy => self.rows.row::<Policies>(&PolicyId(number))?.map(|policy| policy.spec.name),
            Named::Fingerprint => match self.rows.row::<Nodes>(&NodeId(number))? {
                Some(node) => Some(node.key_fingerprint),
                // The tombstone of a removed node.
                None => (1..=self.progress.last_ids.node).contains(&number).then(|| key.name.clone()),
            },
            // Checked with the audit log.
            Named::Request => Some(key.name.clone()),
        })
    }

    /// Checks that the name index points to each named record of a table. Its keys must be big-endian ids.
    fn found_by_name<T: Table>(&mut self, named: Named, name: fn(T::Row) -> Option<String>) -> Result<()> {
        for row in self.rows.all::<T>() {
            let (id, row) = row?;
            let Some(name) = name(row) else { continue };
            let key = id.encode();
            let is_indexed =
                self.rows.row::<Names>(&NameKey { named, name })?.is_some_and(|id| key == id.to_be_bytes());
            self.expect(is_indexed, T::FAMILY, &key, "record is missing from the name index");
        }
        Ok(())
    }

    /// Checks that no node or job has an id that its sequence could allocate again.
    pub(super) fn sequential_ids(&mut self) -> Result<()> {
        self.ids_up_to::<Nodes>(self.progress.last_ids.node, |id| id.0)?;
        self.ids_up_to::<Jobs>(self.progress.last_ids.job, |id| id.0)
    }

    fn ids_up_to<T: Table>(&mut self, last: u64, number: fn(&T::Key) -> u64) -> Result<()> {
        for row in self.rows.all::<T>() {
            let (id, _) = row?;
            self.expect((1..=last).contains(&number(&id)), T::FAMILY, &id.encode(), "id was never allocated");
        }
        Ok(())
    }

    /// Checks that each policy lists its jobs and points to its only open job.
    pub(super) fn jobs(&mut self) -> Result<()> {
        for row in self.rows.all::<Jobs>() {
            let (id, job) = row?;
            let policy = self.rows.row::<Policies>(&job.policy)?;
            let target = policy.as_ref().and_then(|policy| policy.target(job.site));
            let known = target.is_some_and(|target| (target.open_job == Some(id)) != job.is_finished());
            self.expect(known, Family::Job, &id.encode(), "policy's open job does not match the job's phase");
            let listed = self.rows.row::<PolicyJobs>(&PolicyJobKey { target: job.target(), job: id })?.is_some();
            self.expect(listed, Family::Job, &id.encode(), "job is missing from its policy's job list");
        }
        for row in self.rows.all::<PolicyJobs>() {
            let (key, _) = row?;
            let job = self.rows.row::<Jobs>(&key.job)?;
            let exists = job.is_some_and(|job| job.target() == key.target);
            self.expect(exists, Family::PolicyJob, &key.encode(), "policy has no such job");
        }
        for row in self.rows.all::<Policies>() {
            let (id, policy) = row?;
            let is_complete = policy.targets.iter().map(|target| &target.site).eq(&policy.spec.sites);
            self.expect(is_complete, Family::Policy, &id.encode(), "targets do not match the sites");
            for target in &policy.targets {
                let open = target.open_job.map(|job| self.rows.row::<Jobs>(&job)).transpose()?;
                let exists = open.is_none_or(|job| job.is_some_and(|job| job.policy == id && job.site == target.site));
                self.expect(exists, Family::Policy, &id.encode(), "open job does not exist");
                let site = self.rows.row::<Sites>(&target.site)?;
                self.expect(site.is_some(), Family::Policy, &id.encode(), "site does not exist");
            }
        }
        self.needed_snapshots()
    }

    /// Checks reference counts: a policy references its base snapshot, an open job its own snapshot and its base.
    fn needed_snapshots(&mut self) -> Result<()> {
        let mut needed: BTreeMap<SnapshotId, u32> = BTreeMap::new();
        let mut need = |id: SnapshotId| *needed.entry(id).or_default() += 1;
        for row in self.rows.all::<Policies>() {
            row?.1.targets.iter().filter_map(|target| target.base_snapshot).for_each(&mut need);
        }
        for row in self.rows.all::<Jobs>() {
            let (_, job) = row?;
            if !job.is_finished() {
                job.base_snapshot.into_iter().chain([job.snapshot]).for_each(&mut need);
            }
        }
        for row in self.rows.all::<Snapshots>() {
            let (id, row) = row?;
            let pins = needed.remove(&id).unwrap_or_default();
            let reason = format!("reference count is wrong: policies and jobs hold {pins}");
            self.expect(row.snapshot.pins == pins, Family::Snapshot, &id.encode(), reason);
        }
        for id in needed.into_keys() {
            self.report(Family::Snapshot, &id.encode(), "snapshot is referenced by a policy or job but does not exist");
        }
        Ok(())
    }

    /// Checks that each placement group belongs to a pool and has replicas on distinct nodes, at least one of which counts
    /// towards a quorum. A replica may be on a volume that has been removed, until it has a substitute.
    pub(super) fn replicas(&mut self) -> Result<()> {
        for row in self.rows.all::<Pgs>() {
            let (id, group) = row?;
            let pool = self.rows.row::<Pools>(&group.pool)?;
            self.expect(pool.is_some(), Family::Pg, &id.encode(), "pool does not exist");
            let has_active = group.replicas.iter().any(|replica| replica.state.counts_towards_quorum());
            self.expect(has_active, Family::Pg, &id.encode(), "no active replica");
            let scheme = pool.and_then(|pool| Some(pool.shards?.scheme));
            let counted = group.replicas.iter().filter(|replica| replica.state.counts_towards_quorum());
            let shards: BTreeSet<u8> = counted.map(|replica| replica.shard).collect();
            let has_shards = scheme.is_none_or(|scheme| shards.into_iter().eq(0..scheme.shards()));
            let reason = "members do not match the pool's erasure scheme";
            self.expect(group.scheme == scheme && has_shards, Family::Pg, &id.encode(), reason);
            let mut nodes = BTreeSet::new();
            for replica in &group.replicas {
                self.expect(nodes.insert(replica.node), Family::Pg, &id.encode(), "two replicas on one node");
            }
        }
        Ok(())
    }

    /// Checks that the last consistency check was requested by an applied entry.
    pub(super) fn consistency_check(&mut self) -> Result<()> {
        let requested = meta::last_consistency_check(self.rows)?.index;
        let reason = "consistency check index is beyond the applied index";
        self.expect(requested <= self.progress.index, Family::Meta, meta::CONSISTENCY_CHECK_KEY, reason);
        Ok(())
    }
}
