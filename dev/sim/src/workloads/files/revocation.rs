//! Makes a mount lose its leases while it has changes to replay.
//!
//! Random faults hardly ever do that. The change log is sent after 20 ms, and a revocation needs another client that waits for
//! 11 s. So a mount cuts itself off directly after a logged write, and returns once the other one has written to its directory.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use super::Journal;
use crate::{Machine, Run, World};

/// The mean number of ticks from the end of one attempt to the request for the next.
const TICKS_PER_ATTEMPT: u64 = 300;
/// The cluster revokes no lease sooner after its recall.
const REVOCATION_TIME: Duration = Duration::from_secs(10);
/// The other mount may be dead, or unable to reach the cluster.
const CUT_OFF_MAX: Duration = Duration::from_secs(30);

/// The state of the current attempt, which all mounts share.
#[derive(Default)]
pub(super) struct Revocation {
    is_wanted: Cell<bool>,
    holder: RefCell<Option<Rc<Holder>>>,
}

/// A mount that is cut off with uncommitted writes.
pub(super) struct Holder {
    pub(super) journal: Rc<Journal>,
    /// The number of the subdirectory in which it worked when it was cut off.
    pub(super) directory: u64,
    /// Whether the other mount has accessed that directory since.
    pub(super) is_visited: Cell<bool>,
    machine: Machine,
    since: Duration,
}

impl Revocation {
    /// Returns whether the next mount that has uncommitted writes should call [`Self::cut_off`].
    pub(super) fn is_wanted(&self) -> bool {
        self.is_wanted.get()
    }

    /// Holds the links of a mount's machine. This takes effect at once, even within the mount's turn.
    pub(super) fn cut_off(&self, run: &Run, machine: &Machine, journal: &Rc<Journal>) {
        self.is_wanted.set(false);
        change_links(run, machine, World::hold);
        self.holder.replace(Some(Rc::new(Holder {
            journal: Rc::clone(journal),
            directory: journal.directory.get(),
            is_visited: Cell::new(false),
            machine: machine.clone(),
            since: run.world.now(),
        })));
    }

    /// Returns the mount that is cut off, if it awaits a write by `visitor`.
    pub(super) fn holder_for(&self, visitor: &Journal) -> Option<Rc<Holder>> {
        let holder = self.holder.borrow().clone();
        holder.filter(|holder| holder.journal.machine != visitor.machine && !holder.is_visited.get())
    }

    /// Requests an attempt, or ends the current one. `is_running` tells whether a mount still lives.
    pub(super) fn tick(&self, run: &Run, is_running: impl Fn(&Rc<Journal>) -> bool) {
        let Some(holder) = self.holder.borrow().clone() else {
            self.is_wanted.set(self.is_wanted() || run.seed.below(TICKS_PER_ATTEMPT) == 0);
            return;
        };
        let elapsed = run.world.now().saturating_sub(holder.since);
        let is_alive = is_running(&holder.journal);
        // An earlier visit means that another fault's end has released the links.
        if holder.is_visited.get() && is_alive && elapsed >= REVOCATION_TIME {
            run.world.count("revoked-mount");
        }
        if holder.is_visited.get() || !is_alive || elapsed >= CUT_OFF_MAX {
            self.heal(run);
        }
    }

    /// Ends the attempt, if there is one.
    pub(super) fn heal(&self, run: &Run) {
        self.is_wanted.set(false);
        if let Some(holder) = self.holder.take() {
            change_links(run, &holder.machine, World::release);
        }
    }
}

/// Applies `change` to both directions between a machine and each node.
fn change_links(run: &Run, machine: &Machine, change: fn(&World, &Machine, &Machine)) {
    for node in 0..run.nodes.count() {
        change(&run.world, machine, run.nodes.machine(node));
        change(&run.world, run.nodes.machine(node), machine);
    }
}
