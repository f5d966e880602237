//! Tracks the assignment of units to workers. A pure state machine, without time or I/O.
//!
//! A unit is waiting, assigned or done. It is done once the object that completes it is reported. The units of a lost
//! worker return to the front of the queue. A worker wrongly presumed lost may report a unit that another has also
//! packed; this is harmless, because both objects are valid and their rows agree.

use std::collections::{BTreeMap, HashSet, VecDeque};

use types::NodeId;

use crate::plan::{SpoolPosition, UnitName};
use crate::rpc::{PullResponse, WorkerId};

/// A queued unit. Its items stay in the spool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedUnit {
    /// The unit's name.
    pub name: UnitName,
    /// Content size in bytes.
    pub bytes: u64,
    /// The node that should pack it.
    pub preferred: Option<NodeId>,
    /// Location of its items.
    pub position: SpoolPosition,
}

/// The result of a pull.
pub type Next = PullResponse<QueuedUnit>;

/// The units that prefer one node. Units without a preference are queued under node 0.
#[derive(Debug, Default)]
struct Queue {
    units: VecDeque<QueuedUnit>,
    /// Remaining content bytes, plus one per unit.
    work: u128,
}

/// Sparse files can be 8 EiB long, so sums need more than 64 bits.
fn work_of(queued: &QueuedUnit) -> u128 {
    u128::from(queued.bytes) + 1
}

impl Queue {
    fn push_back(&mut self, queued: QueuedUnit) {
        self.work += work_of(&queued);
        self.units.push_back(queued);
    }

    fn push_front(&mut self, queued: QueuedUnit) {
        self.work += work_of(&queued);
        self.units.push_front(queued);
    }

    fn pop(&mut self) -> Option<QueuedUnit> {
        let queued = self.units.pop_front()?;
        self.work -= work_of(&queued);
        Some(queued)
    }

    fn remove(&mut self, name: &UnitName) -> bool {
        let at = self.units.iter().position(|queued| queued.name == *name);
        let removed = at.and_then(|at| self.units.remove(at));
        self.work -= removed.as_ref().map_or(0, work_of);
        removed.is_some()
    }
}

/// All units of a job.
#[derive(Debug, Default)]
pub struct Queues {
    waiting: BTreeMap<NodeId, Queue>,
    assigned: BTreeMap<UnitName, (WorkerId, QueuedUnit)>,
    reported_before: HashSet<UnitName>,
    /// Each worker's latest pull number, and the unit it received.
    last_pulls: BTreeMap<WorkerId, (u64, Option<UnitName>)>,
    /// Worker failures per unit.
    failures: BTreeMap<UnitName, u32>,
    planned: u64,
    done: u64,
    plan_complete: bool,
}

impl Queues {
    /// Creates empty queues. Units in `reported_before` were finished under an earlier coordinator.
    pub fn new(reported_before: HashSet<UnitName>) -> Self {
        Self { reported_before, ..Self::default() }
    }

    /// Queues a planned unit, unless it is already done.
    pub fn add(&mut self, queued: QueuedUnit) {
        self.planned += 1;
        if self.reported_before.remove(&queued.name) {
            self.done += 1;
            return;
        }
        self.waiting.entry(queued.preferred.unwrap_or_default()).or_default().push_back(queued);
    }

    /// Marks the plan as complete.
    pub fn complete_plan(&mut self) {
        self.plan_complete = true;
        self.reported_before = HashSet::new();
    }

    /// Assigns a worker its next unit, after requeuing the units of its node's earlier workers.
    ///
    /// A retry with the same `number` receives the same unit if that is still assigned to the worker. A stale `number`
    /// receives nothing, since the worker no longer awaits that response.
    pub fn pull(&mut self, worker: WorkerId, number: u64) -> Next {
        self.requeue_superseded(worker);
        match self.last_pulls.get(&worker) {
            Some((newest, _)) if number < *newest => return Next::Later,
            Some((newest, Some(unit))) if number == *newest => match self.assigned.get(unit) {
                Some((assignee, queued)) if *assignee == worker => return Next::Unit(queued.clone()),
                _ => {}
            },
            _ => {}
        }
        let next = self.next(worker);
        let unit = if let Next::Unit(queued) = &next { Some(queued.name.clone()) } else { None };
        self.last_pulls.insert(worker, (number, unit));
        next
    }

    /// Takes a unit from the worker's own queue, or else steals from the queue with the most work.
    fn next(&mut self, worker: WorkerId) -> Next {
        let longest = || self.waiting.iter().max_by_key(|(_, queue)| queue.work).map(|(node, _)| *node);
        let own = self.waiting.get(&worker.node).filter(|queue| queue.work > 0).map(|_| worker.node);
        let queued = own.or_else(longest).and_then(|node| self.waiting.get_mut(&node)?.pop());
        match queued {
            Some(queued) => {
                self.assigned.insert(queued.name.clone(), (worker, queued.clone()));
                Next::Unit(queued)
            }
            None if !self.plan_complete => Next::Later,
            None if self.assigned.is_empty() => Next::Finished,
            None => Next::Drain,
        }
    }

    /// Requeues the units of a node's earlier workers. A worker replaced within the same process must have failed.
    fn requeue_superseded(&mut self, worker: WorkerId) {
        self.count_failures(|assignee| worker.supersedes(assignee) && assignee.incarnation == worker.incarnation);
        self.requeue(|assignee| worker.supersedes(assignee));
        self.last_pulls.retain(|earlier, _| !worker.supersedes(*earlier));
    }

    /// Records a worker failure and requeues the units of that worker and its predecessors. Returns their number.
    pub fn fail(&mut self, worker: WorkerId) -> usize {
        let is_affected = |assignee: WorkerId| assignee == worker || worker.supersedes(assignee);
        self.count_failures(is_affected);
        self.requeue(is_affected)
    }

    fn count_failures(&mut self, failed: impl Fn(WorkerId) -> bool) {
        let affected = self.assigned.iter().filter(|(_, (assignee, _))| failed(*assignee)).map(|(name, _)| name);
        for name in affected {
            *self.failures.entry(name.clone()).or_default() += 1;
        }
    }

    /// Marks units as done, regardless of which worker packed them. After a failover, a unit may be reported before the
    /// new plan reaches it.
    pub fn complete(&mut self, names: &[UnitName]) {
        for name in names {
            let was_assigned = self.assigned.remove(name).is_some();
            self.failures.remove(name);
            if was_assigned || self.waiting.values_mut().any(|queue| queue.remove(name)) {
                self.done += 1;
            } else if !self.plan_complete {
                self.reported_before.insert(name.clone());
            }
        }
    }

    /// Requeues the units of lost workers and returns their number.
    pub fn requeue(&mut self, is_lost: impl Fn(WorkerId) -> bool) -> usize {
        let lost: Vec<_> = self.assigned.extract_if(.., |_, (assignee, _)| is_lost(*assignee)).collect();
        let count = lost.len();
        for (_, (_, queued)) in lost {
            self.waiting.entry(queued.preferred.unwrap_or_default()).or_default().push_front(queued);
        }
        count
    }

    /// Returns the content bytes of the units that are not done, plus one per unit.
    pub fn work_left(&self) -> u128 {
        let assigned = self.assigned.values().map(|(_, queued)| work_of(queued));
        self.waiting.values().map(|queue| queue.work).chain(assigned).sum()
    }

    /// Returns a unit on which workers failed at least `failures_max` times. Process crashes do not count.
    pub fn failing_unit(&self, failures_max: u32) -> Option<&UnitName> {
        self.failures.iter().find(|(_, failures)| **failures >= failures_max).map(|(name, _)| name)
    }

    /// Returns whether every unit is done.
    pub fn is_finished(&self) -> bool {
        self.plan_complete && self.done == self.planned
    }

    /// Returns the units that are not done, once the plan is complete.
    pub fn remaining(&self) -> Option<Vec<QueuedUnit>> {
        let waiting = self.waiting.values().flat_map(|queue| &queue.units);
        self.plan_complete.then(|| waiting.chain(self.assigned.values().map(|(_, unit)| unit)).cloned().collect())
    }

    /// Returns the number of finished and of planned units.
    pub const fn progress(&self) -> (u64, u64) {
        (self.done, self.planned)
    }

    /// Returns the number of waiting and of assigned units.
    pub fn lengths(&self) -> (usize, usize) {
        (self.waiting.values().map(|queue| queue.units.len()).sum(), self.assigned.len())
    }
}

#[cfg(test)]
mod tests {
    use types::{Incarnation, Lin};

    use super::*;
    use crate::plan::{Item, Unit};

    fn worker(node: u64, incarnation: u64) -> WorkerId {
        WorkerId { node: NodeId(node), incarnation: Incarnation(incarnation), start: 0 }
    }

    fn queued(lin: u64, preferred: u64, bytes: u64) -> QueuedUnit {
        let unit = Unit::new(vec![Item::whole(Lin(lin))], bytes, Some(NodeId(preferred)));
        QueuedUnit {
            name: unit.name,
            bytes,
            preferred: unit.preferred,
            position: SpoolPosition { offset: lin, length: 0 },
        }
    }

    /// Pulls with a fresh number.
    fn pull(queues: &mut Queues, by: WorkerId) -> Next {
        let number = queues.last_pulls.get(&by).map_or(0, |(newest, _)| newest + 1);
        queues.pull(by, number)
    }

    fn pulled(queues: &mut Queues, by: WorkerId) -> u64 {
        match pull(queues, by) {
            Next::Unit(queued) => queued.position.offset,
            other => panic!("expected a unit, got {other:?}"),
        }
    }

    #[test]
    fn worker_prefers_own_queue_then_longest() {
        let mut queues = Queues::new(HashSet::new());
        for (lin, node, bytes) in [(1, 1, 10), (2, 2, 10), (3, 3, 10), (4, 3, 10)] {
            queues.add(queued(lin, node, bytes));
        }
        assert_eq!(pulled(&mut queues, worker(1, 1)), 1);
        assert_eq!(pulled(&mut queues, worker(1, 1)), 3);
        assert_eq!(pulled(&mut queues, worker(3, 1)), 4);
        assert_eq!(pulled(&mut queues, worker(3, 1)), 2);
        assert_eq!(pull(&mut queues, worker(2, 1)), Next::Later);
        queues.complete_plan();
        assert_eq!(pull(&mut queues, worker(2, 1)), Next::Drain);
    }

    #[test]
    fn lost_worker_units_are_requeued() {
        let mut queues = Queues::new(HashSet::new());
        queues.add(queued(1, 1, 10));
        queues.complete_plan();
        assert_eq!(pulled(&mut queues, worker(1, 1)), 1);
        assert_eq!(queues.requeue(|lost| lost == worker(1, 1)), 1);
        assert_eq!(pulled(&mut queues, worker(2, 1)), 1);
        queues.complete(&[queued(1, 1, 10).name]);
        assert_eq!(pull(&mut queues, worker(2, 1)), Next::Finished);
        assert!(queues.is_finished());
    }

    #[test]
    fn restart_requeues_previous_process_units() {
        let mut queues = Queues::new(HashSet::new());
        queues.add(queued(1, 1, 10));
        assert_eq!(pulled(&mut queues, worker(1, 1)), 1);
        assert_eq!(pulled(&mut queues, worker(1, 2)), 1);
    }

    #[test]
    fn retried_pull_returns_same_unit() {
        let mut queues = Queues::new(HashSet::new());
        (1..=3).for_each(|lin| queues.add(queued(lin, 1, 10)));
        let by = worker(1, 1);
        assert_eq!(queues.pull(by, 0), Next::Unit(queued(1, 1, 10)));
        assert_eq!(queues.pull(by, 0), Next::Unit(queued(1, 1, 10)));
        assert_eq!(queues.pull(by, 1), Next::Unit(queued(2, 1, 10)));
        assert_eq!(queues.pull(by, 0), Next::Later, "a stale pull gets no unit");
        queues.requeue(|lost| lost == by);
        assert_eq!(pulled(&mut queues, worker(2, 1)), 2);
        assert_eq!(queues.pull(by, 1), Next::Unit(queued(1, 1, 10)), "a reassigned unit is not returned again");
    }

    #[test]
    fn failed_worker_units_are_requeued_immediately() {
        let mut queues = Queues::new(HashSet::new());
        (1..=2).for_each(|lin| queues.add(queued(lin, 1, 10)));
        assert_eq!(pulled(&mut queues, worker(1, 1)), 1);
        assert_eq!(pulled(&mut queues, worker(2, 1)), 2);
        assert_eq!(queues.fail(worker(1, 2)), 1, "the previous process's unit");
        assert_eq!(queues.fail(worker(1, 1)), 0, "a unit is requeued once");
        assert_eq!(pulled(&mut queues, worker(2, 1)), 1);
    }

    #[test]
    fn repeatedly_failing_unit_is_detected() {
        let mut queues = Queues::new(HashSet::new());
        queues.add(queued(1, 1, 10));
        let start = |start| WorkerId { start, ..worker(1, 1) };
        for number in 0..3 {
            assert_eq!(pulled(&mut queues, start(number)), 1);
        }
        assert_eq!(queues.failing_unit(3), None);
        assert_eq!(pulled(&mut queues, start(3)), 1);
        assert_eq!(queues.failing_unit(3), Some(&queued(1, 1, 10).name));
        queues.complete(&[queued(1, 1, 10).name]);
        assert_eq!(queues.failing_unit(3), None);
    }

    #[test]
    fn late_report_counts_once() {
        let mut queues = Queues::new(HashSet::new());
        queues.add(queued(1, 1, 10));
        queues.add(queued(2, 1, 10));
        queues.complete_plan();
        assert_eq!(pulled(&mut queues, worker(1, 1)), 1);
        queues.requeue(|lost| lost.node == NodeId(1));
        let name = queued(1, 1, 10).name;
        queues.complete(&[name.clone(), name]);
        assert_eq!(queues.progress(), (1, 2));
        assert_eq!(pulled(&mut queues, worker(2, 1)), 2);
    }

    #[test]
    fn units_reported_to_earlier_coordinator_are_skipped() {
        let mut queues = Queues::new(HashSet::from([queued(1, 1, 10).name]));
        queues.add(queued(1, 1, 10));
        queues.add(queued(2, 1, 10));
        queues.complete_plan();
        assert_eq!(pulled(&mut queues, worker(1, 1)), 2);
        assert_eq!(queues.progress(), (1, 2));
    }

    #[test]
    fn report_before_planning_counts() {
        let mut queues = Queues::new(HashSet::new());
        queues.complete(&[queued(1, 1, 10).name]);
        queues.add(queued(1, 1, 10));
        queues.complete_plan();
        assert!(queues.is_finished());
    }

    #[test]
    fn random_schedule_completes_each_unit_once() {
        let seed = testkit::seed();
        let mut queues = Queues::new(HashSet::new());
        (0..200).for_each(|lin| queues.add(queued(lin, 1 + lin % 3, lin)));
        queues.complete_plan();
        let mut held: Vec<(WorkerId, UnitName)> = Vec::new();
        while !queues.is_finished() {
            let by = worker(1 + seed.below(3), 1);
            match seed.below(8) {
                0 => {
                    queues.requeue(|lost| lost == by);
                    // Half of the lost workers were only slow, and report later.
                    if seed.below(2) == 0 {
                        held.retain(|(assignee, _)| *assignee != by);
                    }
                }
                1..=3 if !held.is_empty() => {
                    let (_, name) = held.swap_remove(seed.below(held.len() as u64) as usize);
                    queues.complete(&[name]);
                }
                _ => {
                    if let Next::Unit(queued) = pull(&mut queues, by) {
                        held.push((by, queued.name));
                    }
                }
            }
            let (done, planned) = queues.progress();
            assert!(done <= planned);
        }
        assert_eq!(queues.progress(), (200, 200));
    }
}
