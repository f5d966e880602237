//! The assignment of a stage's work units to workers.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::NodeId;

use super::{Counts, Report};

/// One of the concurrent workers of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worker {
    pub node: NodeId,
    pub index: u8,
}

/// What the nodes must agree on to share a plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanSummary {
    /// A hash of the inodes in each unit.
    pub fingerprint: [u8; 32],
    pub units: u64,
    /// The first this many units create directories. Each must be complete before any other unit starts.
    pub serial_units: u64,
    pub counts: Counts,
    /// Whether nothing in the backup conflicts with the backups restored before it.
    pub is_exact: bool,
    /// The entries that are restored to a directory's former path, because it has moved without them.
    pub left_behind: u64,
}

/// The progress of a stage. Without a plan, it has a single unit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    pub plan: Option<PlanSummary>,
    /// The results of the completed units.
    pub report: Report,
    /// The first unit that was never claimed.
    next: u64,
    /// The earlier units that are incomplete.
    claims: Vec<Claim>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Claim {
    unit: u64,
    /// `None` after the worker failed.
    worker: Option<Worker>,
    /// Bytes of a large file that are already stored.
    bytes: u64,
}

impl Queue {
    pub fn new(plan: PlanSummary) -> Self {
        Self { plan: Some(plan), ..Self::default() }
    }

    /// Returns the unit that a worker should run: the one that it had before a restart, one of a lost worker, or the
    /// next one.
    pub fn claim(&mut self, worker: Worker, is_online: impl Fn(NodeId) -> bool) -> Option<u64> {
        self.claim_within(&[], worker, is_online)
    }

    /// Like [`Self::claim`], but each of the units `barriers` starts only when all earlier ones are complete.
    pub fn claim_within(
        &mut self,
        barriers: &[u64],
        worker: Worker,
        is_online: impl Fn(NodeId) -> bool,
    ) -> Option<u64> {
        if let Some(own) = self.claims.iter().find(|claim| claim.worker == Some(worker)) {
            return Some(own.unit);
        }
        if let Some(lost) = self.claims.iter_mut().find(|claim| claim.worker.is_none_or(|old| !is_online(old.node))) {
            lost.worker = Some(worker);
            return Some(lost.unit);
        }
        let serial_units = self.plan.map_or(0, |plan| plan.serial_units);
        let waits = |claim: &Claim| claim.unit < serial_units || barriers.contains(&self.next);
        if self.next == self.units() || self.claims.iter().any(waits) {
            return None;
        }
        let unit = self.next;
        self.claims.push(Claim { unit, worker: Some(worker), bytes: 0 });
        self.next += 1;
        Some(unit)
    }

    /// Offers a node's units to the others.
    pub fn release(&mut self, node: NodeId) {
        for claim in &mut self.claims {
            claim.worker = claim.worker.filter(|worker| worker.node != node);
        }
    }

    pub fn set_progress(&mut self, unit: u64, bytes: u64) {
        self.claims.iter_mut().filter(|claim| claim.unit == unit).for_each(|claim| claim.bytes = bytes);
    }

    /// Records a unit's result, whoever holds its claim by now. Returns `false` if it was already complete.
    pub fn complete(&mut self, unit: u64, report: &Report) -> bool {
        let Some(index) = self.claims.iter().position(|claim| claim.unit == unit) else { return false };
        self.claims.remove(index);
        self.report.add(report);
        true
    }

    /// Returns the number of nodes that are running a unit.
    pub fn busy_nodes(&self) -> usize {
        BTreeSet::from_iter(self.claims.iter().filter_map(|claim| Some(claim.worker?.node))).len()
    }

    pub fn is_done(&self) -> bool {
        self.next == self.units() && self.claims.is_empty()
    }

    /// Returns the bytes stored by incomplete units.
    pub fn partial_bytes(&self) -> u64 {
        self.claims.iter().map(|claim| claim.bytes).sum()
    }

    pub fn units(&self) -> u64 {
        self.plan.map_or(1, |plan| plan.units)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker(node: u64) -> Worker {
        Worker { node: NodeId(node), index: 0 }
    }

    #[test]
    fn clones_wait_for_their_originals_also_after_a_failure() {
        let mut queue = Queue::new(PlanSummary { units: 4, ..PlanSummary::default() });
        let claim = |queue: &mut Queue, node| queue.claim_within(&[2], worker(node), |_| true);
        assert_eq!([1, 2, 3].map(|node| claim(&mut queue, node)), [Some(0), Some(1), None]);
        queue.complete(0, &Report::default());
        queue.release(NodeId(2));
        assert_eq!([3, 1].map(|node| claim(&mut queue, node)), [Some(1), None]);
        queue.complete(1, &Report::default());
        assert_eq!([1, 2].map(|node| claim(&mut queue, node)), [Some(2), Some(3)]);
    }

    #[test]
    fn files_wait_for_directories_and_lost_units_count_once() {
        let mut queue = Queue::new(PlanSummary { units: 3, serial_units: 1, ..PlanSummary::default() });
        let report = Report { restored: Counts { files: 1, ..Counts::default() }, ..Report::default() };
        assert_eq!([1, 2, 1].map(|node| queue.claim(worker(node), |_| true)), [Some(0), None, Some(0)]);
        assert!(queue.complete(0, &report));
        assert_eq!([1, 2, 3].map(|node| queue.claim(worker(node), |_| true)), [Some(1), Some(2), None]);

        assert_eq!(queue.claim(worker(3), |node| node != NodeId(2)), Some(2), "node 2 is offline");
        queue.release(NodeId(1));
        assert_eq!(queue.claim(worker(2), |_| true), Some(1), "node 1 has failed");
        assert_eq!([2, 2].map(|unit| queue.complete(unit, &report)), [true, false]);
        assert!(!queue.is_done() && queue.complete(1, &report) && queue.is_done());
        assert_eq!(queue.report.restored.files, 3);
    }
}
