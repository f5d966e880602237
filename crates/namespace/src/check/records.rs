//! The cluster's records: names lead to them, policies and their jobs know of each other, a snapshot is held as often as
//! they need it, replicas are on volumes that are there, and the last comparison is one that was asked for.

use std::collections::{BTreeMap, BTreeSet};

use types::{NodeId, PolicyId, ReplicaState, SiteId, SnapshotId, SnapshotState};

use super::Checker;
use crate::database::Rows;
use crate::error::StoreError;
use crate::family::Family;
use crate::keys::{Key as _, KeyRange, NameKey, Named, PolicyJobKey};
use crate::meta;
use crate::read::Read as _;
use crate::tables::{Jobs, Names, Nodes, Pgs, Policies, PolicyJobs, Pools, Sites, Snapshots};

impl<R: Rows> Checker<'_, R> {
    /// Whoever has a name is found by it, and no name leads to anybody else.
    pub(super) fn names(&mut self) -> Result<(), StoreError> {
        for row in self.rows.rows::<Names>(KeyRange::all()) {
            let (key, number) = row?;
            let leads = self.name_of(&key, number)?.as_ref() == Some(&key.name);
            self.expect(leads, Family::Name, &key.encode(), "it leads to no record of that name");
        }
        for row in self.rows.rows::<Snapshots>(KeyRange::all()) {
            let (id, row) = row?;
            if row.snapshot.state == SnapshotState::Live {
                self.found_by_name((Named::Snapshot, row.snapshot.name), id.0, Family::Snapshot)?;
            }
        }
        for row in self.rows.rows::<Sites>(KeyRange::all()) {
            let (id, site) = row?;
            self.found_by_name((Named::Site, site.name), id.0, Family::Site)?;
        }
        for row in self.rows.rows::<Policies>(KeyRange::all()) {
            let (id, row) = row?;
            self.found_by_name((Named::Policy, row.policy.spec.name), id.0, Family::Policy)?;
        }
        for row in self.rows.rows::<Nodes>(KeyRange::all()) {
            let (id, node) = row?;
            self.found_by_name((Named::Fingerprint, node.key_fingerprint), id.0, Family::Node)?;
        }
        Ok(())
    }

    /// The name that a record has to which a name leads.
    fn name_of(&self, key: &NameKey, number: u64) -> Result<Option<String>, StoreError> {
        Ok(match key.named {
            Named::Snapshot => {
                let row = self.rows.row::<Snapshots>(&SnapshotId(number))?;
                row.filter(|row| row.snapshot.state == SnapshotState::Live).map(|row| row.snapshot.name)
            }
            Named::Site => self.rows.row::<Sites>(&SiteId(number))?.map(|site| site.name),
            Named::Policy => self.rows.row::<Policies>(&PolicyId(number))?.map(|row| row.policy.spec.name),
            Named::Fingerprint => self.rows.row::<Nodes>(&NodeId(number))?.map(|node| node.key_fingerprint),
            // Its record is looked for with the audit log.
            Named::Request => Some(key.name.clone()),
        })
    }

    /// Each record is numbered, and its number is its key.
    fn found_by_name(&mut self, (named, name): (Named, String), id: u64, family: Family) -> Result<(), StoreError> {
        let found = self.rows.row::<Names>(&NameKey { named, name })?;
        self.expect(found == Some(id), family, &id.to_be_bytes(), "its name does not lead to it");
        Ok(())
    }

    /// A policy knows its open job, of which there is one at most, and has a list of all of its jobs.
    pub(super) fn jobs(&mut self) -> Result<(), StoreError> {
        for row in self.rows.rows::<Jobs>(KeyRange::all()) {
            let (id, job) = row?;
            let policy = self.rows.row::<Policies>(&job.policy)?;
            let known = policy.is_some_and(|row| (row.open_job == Some(id)) != job.is_over());
            self.expect(known, Family::Job, &id.encode(), "its policy does not know whether it is open");
            let listed = self.rows.row::<PolicyJobs>(&PolicyJobKey { policy: job.policy, job: id })?.is_some();
            self.expect(listed, Family::Job, &id.encode(), "it is not on the list of its policy");
        }
        for row in self.rows.rows::<PolicyJobs>(KeyRange::all()) {
            let (key, _) = row?;
            let job = self.rows.row::<Jobs>(&key.job)?;
            let there = job.is_some_and(|job| job.policy == key.policy);
            self.expect(there, Family::PolicyJob, &key.encode(), "the policy has no such job");
        }
        for row in self.rows.rows::<Policies>(KeyRange::all()) {
            let (id, row) = row?;
            let open = row.open_job.map(|job| self.rows.row::<Jobs>(&job)).transpose()?;
            let there = open.is_none_or(|job| job.is_some_and(|job| job.policy == id));
            self.expect(there, Family::Policy, &id.encode(), "its open job is not there");
            let site = self.rows.row::<Sites>(&row.policy.spec.site)?;
            self.expect(site.is_some(), Family::Policy, &id.encode(), "its site is not there");
        }
        self.needed_snapshots()
    }

    /// A policy holds its base; an open job holds its own snapshot, and the one that it builds on.
    fn needed_snapshots(&mut self) -> Result<(), StoreError> {
        let mut needed: BTreeMap<SnapshotId, u32> = BTreeMap::new();
        for row in self.rows.rows::<Policies>(KeyRange::all()) {
            row?.1.policy.base_snapshot.into_iter().for_each(|id| *needed.entry(id).or_default() += 1);
        }
        for row in self.rows.rows::<Jobs>(KeyRange::all()) {
            let (_, job) = row?;
            if !job.is_over() {
                let both = [Some(job.snapshot), job.base_snapshot];
                both.into_iter().flatten().for_each(|id| *needed.entry(id).or_default() += 1);
            }
        }
        for row in self.rows.rows::<Snapshots>(KeyRange::all()) {
            let (id, row) = row?;
            let pins = needed.remove(&id).unwrap_or_default();
            let reason = format!("policies and jobs hold it {pins} times");
            self.expect(row.snapshot.pins == pins, Family::Snapshot, &id.encode(), reason);
        }
        for id in needed.into_keys() {
            self.fault(Family::Snapshot, &id.encode(), "a policy or a job holds it, and it is not there");
        }
        Ok(())
    }

    /// A placement group belongs to a pool, and has its replicas, one of them full, on volumes of different nodes.
    pub(super) fn replicas(&mut self) -> Result<(), StoreError> {
        for row in self.rows.rows::<Pgs>(KeyRange::all()) {
            let (id, group) = row?;
            let pool = self.rows.row::<Pools>(&group.pool)?;
            let whole = pool.is_some_and(|pool| group.replicas.len() == usize::from(pool.replicas));
            self.expect(whole, Family::Pg, &id.encode(), "it has not as many replicas as its pool has copies");
            let full = group.replicas.iter().any(|replica| replica.state == ReplicaState::Full);
            self.expect(full, Family::Pg, &id.encode(), "none of its replicas is full");
            let mut nodes = BTreeSet::new();
            for replica in &group.replicas {
                let node = self.rows.row::<Nodes>(&replica.node)?;
                let there = node.is_some_and(|node| node.volumes.contains(&replica.volume));
                self.expect(there, Family::Pg, &id.encode(), "the volume of a replica is not there");
                self.expect(nodes.insert(replica.node), Family::Pg, &id.encode(), "a node has two of its replicas");
            }
        }
        Ok(())
    }

    /// The last comparison was asked for by an entry that is applied.
    pub(super) fn comparison(&mut self) -> Result<(), StoreError> {
        let (asked, applied) = (meta::last_comparison(self.rows)?.index, meta::progress(self.rows)?.index);
        self.expect(asked <= applied, Family::Meta, meta::COMPARISON_KEY, "no entry that is applied asked for it");
        Ok(())
    }
}
