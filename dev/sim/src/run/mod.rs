//! Random runs: a seed picks a cluster, workloads and faults. After the faults are healed, the workloads check their results.

mod backups;
mod disks;
mod images;
mod lost_quorum;
mod plan;
mod planted;
mod random;
mod streams;
mod twin;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use client::Client;
use runtime::{Clock, Seed};
use wire::{Authority, ClientTls, Endpoint, Identity, v1};

pub use self::backups::backups;
pub use self::disks::disks;
pub use self::images::images;
pub use self::plan::FAULT_NAMES;
pub(crate) use self::plan::SOON_COLD;
pub use self::planted::Bug;
pub(crate) use self::random::form;
pub use self::random::{Length, random};
pub use self::streams::streams;
use self::twin::Twin;
use crate::disk::{VOLUME, files_below};
use crate::{Drive, Failure, Image, Machine, Nodes, World};

/// Workloads run at full speed from this long before a fault.
const BURST_BEFORE: Duration = Duration::from_millis(700);
const BURST_AFTER: Duration = Duration::from_millis(300);
/// How many times longer workloads pause between bursts.
const CALM_FACTOR: u32 = 5;
/// Part of the error of a node that was refused in favour of its twin.
const DUPLICATE: &str = "another process is running as this node";

/// A formed cluster, on which workloads and faults act. Clones share it.
#[derive(Clone)]
pub struct Run {
    /// The world that holds the cluster.
    pub world: World,
    /// The nodes. Kill them with [`Run::kill`], which also deals with their files.
    pub nodes: Nodes,
    /// The source of the faults' choices.
    pub seed: Seed,
    shared: Rc<Shared>,
}

struct Shared {
    drives: Vec<Arc<Drive>>,
    formed: v1::InitializeResponse,
    clients: RefCell<Vec<Machine>>,
    /// The nodes that have a fault.
    claimed: RefCell<BTreeSet<usize>>,
    /// The end of the burst. Outside random runs, it never ends.
    busy_until: Cell<Duration>,
    /// The delay of all disks that have no fault.
    disk_delay: Cell<Duration>,
    twin: RefCell<Option<Twin>>,
    reverted_at: Cell<Duration>,
}

/// Something that goes wrong for a while. Its methods run between steps, outside any process.
pub trait Fault {
    /// Begins the fault, and returns whether it could. Calls [`World::count`] once the fault takes effect.
    ///
    /// [`Fault::heal`] is called before the next injection, and only if this returned `true`.
    fn inject(&mut self, run: &Run) -> bool;

    /// Ends the fault.
    fn heal(&mut self, run: &Run);

    /// Returns the least time for which the fault must last in order to matter.
    fn min_duration(&self) -> Duration {
        Duration::ZERO
    }
}

/// Clients that use the cluster during the faults. Its methods run between steps, outside any process.
pub trait Workload {
    /// Sets up on the healthy cluster, and starts the processes that run during the faults.
    ///
    /// # Errors
    /// The setup has failed.
    fn start(&mut self, run: &Run) -> Result<(), Failure>;

    /// Runs every 100 ms of virtual time during the faults. It must not advance the world.
    ///
    /// # Errors
    /// An invariant is violated.
    fn tick(&mut self, _run: &Run) -> Result<(), Failure> {
        Ok(())
    }

    /// Returns whether the workload has waited for too long. No fault begins meanwhile, because a restart would hide a hang.
    fn is_stalled(&self, _run: &Run) -> bool {
        false
    }

    /// Ends the faults that [`Workload::tick`] has injected, when all others end.
    fn heal(&mut self, _run: &Run) {}

    /// Stops the workload's processes and checks their results. All faults are healed, and the cluster is ready.
    ///
    /// # Errors
    /// A promise was broken.
    fn check(&mut self, run: &Run) -> Result<(), Failure>;

    /// Removes the workload's files and snapshots after its check, and returns whether it has. If all workloads have, the run
    /// checks that no block remains.
    ///
    /// # Errors
    /// The removal has failed.
    fn remove_data(&mut self, _run: &Run) -> Result<bool, Failure> {
        Ok(false)
    }
}

impl Run {
    /// Forms a cluster of `count` nodes, whose configuration ends with `tables`; see [`Nodes::prepare`].
    ///
    /// # Errors
    /// See [`Nodes::form`].
    pub fn form(world: &World, count: usize, tables: &str) -> Result<Self, Failure> {
        Self::form_from(world, Nodes::prepare(world, count, tables))
    }

    /// Gives each of the prepared nodes a [`Drive`], and forms a cluster of them.
    ///
    /// # Errors
    /// See [`Nodes::form`].
    pub fn form_from(world: &World, nodes: Nodes) -> Result<Self, Failure> {
        let drives = (0..nodes.count()).map(|node| Drive::attach(world, nodes.machine(node))).collect();
        world.enable_fault_point(plan::SLOW_REWRITE, 1);
        let formed = nodes.form()?;
        let shared = Shared {
            drives,
            formed,
            clients: RefCell::default(),
            claimed: RefCell::default(),
            busy_until: Cell::new(Duration::MAX),
            disk_delay: Cell::default(),
            twin: RefCell::default(),
            reverted_at: Cell::default(),
        };
        Ok(Self { world: world.clone(), nodes, seed: world.seed("faults"), shared: Rc::new(shared) })
    }

    /// Returns a random one of `choices`, which must not be empty.
    pub fn pick<T: Clone>(&self, choices: &[T]) -> T {
        pick(&self.seed, choices)
    }

    /// Pauses a workload's process for `time`, and longer unless a fault is near. Operations take most of a run's CPU time, and
    /// find the most when a fault interrupts them.
    pub async fn think(&self, time: Duration) {
        for _ in 0..CALM_FACTOR {
            Clock::real().sleep(time).await;
            if self.world.now() < self.shared.busy_until.get() {
                return;
            }
        }
    }

    /// Makes the workloads run at full speed for a moment, and returns the time at which to inject a fault.
    pub fn begin_burst(&self) -> Duration {
        let due = self.world.now() + BURST_BEFORE;
        self.shared.busy_until.set(self.shared.busy_until.get().max(due + BURST_AFTER));
        due
    }

    /// Returns the index of a random node.
    pub fn any_node(&self) -> usize {
        self.seed.below(self.nodes.count() as u64) as usize
    }

    /// Returns the only node whose disk may lose durable data in this run.
    pub fn fragile_node(&self) -> usize {
        self.world.seed("fragile node").below(self.nodes.count() as u64) as usize
    }

    /// Reserves a node for a fault, and returns `false` if another fault has it.
    pub fn claim(&self, node: usize) -> bool {
        self.shared.claimed.borrow_mut().insert(node)
    }

    /// Ends a [`Run::claim`].
    pub fn release(&self, node: usize) {
        self.shared.claimed.borrow_mut().remove(&node);
    }

    /// Returns a node's disk.
    pub fn drive(&self, node: usize) -> &Drive {
        self.shared.drives.get(node).expect("the index is that of a node")
    }

    /// Returns the delay of a disk that has no fault.
    pub fn disk_delay(&self) -> Duration {
        self.shared.disk_delay.get()
    }

    fn set_disk_delay(&self, delay: Duration) {
        self.shared.disk_delay.set(delay);
        (0..self.nodes.count()).for_each(|node| self.nodes.machine(node).set_disk_delay(delay));
    }

    /// Returns the disks of all nodes.
    pub fn drives(&self) -> impl Iterator<Item = &Drive> {
        self.shared.drives.iter().map(|drive| &**drive)
    }

    /// Kills a node, and leaves its files as SIGKILL would, or as the loss of its power has.
    pub fn kill(&self, node: usize) {
        self.drive(node).crash(|| self.nodes.kill(node, || ()));
    }

    /// Kills a node, restores its power and starts it.
    pub fn reboot(&self, node: usize) {
        self.kill(node);
        self.nodes.machine(node).set_powered(true);
        self.nodes.start(node);
    }

    /// Kills a node, copies its files and starts it again.
    pub fn copy_files(&self, node: usize) -> Image {
        self.kill(node);
        let image = self.drive(node).image();
        self.nodes.start(node);
        image
    }

    /// Puts directories of a node back to an image. The node must not be running.
    pub fn revert(&self, node: usize, image: &Image, dirs: &[&str]) {
        dirs.iter().for_each(|dir| self.drive(node).put_back(image, dir));
        self.shared.reverted_at.set(self.world.now());
    }

    /// Returns when a node was last reverted, or its twin deleted. The cluster needs some time to notice either.
    pub(crate) fn reverted_at(&self) -> Duration {
        self.shared.reverted_at.get()
    }

    /// Returns the segments of a node and of its twin, in order for each volume.
    pub(crate) fn segments(&self, node: usize) -> Vec<PathBuf> {
        let machines = [self.nodes.machine(node).clone()].into_iter().chain(self.twin_of(node));
        let files = machines.flat_map(|machine| files_below(&machine.dir().join(VOLUME)));
        files.filter(|path| path.extension().is_some_and(|extension| extension == "segment")).collect()
    }

    /// Restarts the nodes that have exited with an error and have no fault now, as a service manager would.
    ///
    /// # Errors
    /// A process has panicked, or a node has failed although its disk has not since its start. Damage is no excuse either,
    /// because a node repairs that from the other voters.
    pub fn supervise(&self) -> Result<(), Failure> {
        self.world.check()?;
        for node in 0..self.nodes.count() {
            match self.nodes.failure(node) {
                // The cluster may refuse it in favour of its twin.
                Some(_) if self.twin_of(node).is_some() => {}
                // It was still shutting down when its twin was deleted. The runbook says to start it.
                Some(failure)
                    if failure.message.contains(DUPLICATE) && self.nodes.started(node) < self.reverted_at() =>
                {
                    self.nodes.start(node)
                }
                Some(failure) if !self.drive(node).has_failed_since(self.nodes.started(node)) => return Err(failure),
                Some(_) if !self.shared.claimed.borrow().contains(&node) => self.reboot(node),
                _ => {}
            }
        }
        Ok(())
    }

    /// Adds a machine for clients, which the network's faults affect too.
    pub fn add_client_machine(&self, name: &str) -> Machine {
        let machine = self.world.add_machine(name);
        self.shared.clients.borrow_mut().push(machine.clone());
        machine
    }

    /// Returns the machines from [`Run::add_client_machine`].
    pub fn client_machines(&self) -> Vec<Machine> {
        self.shared.clients.borrow().clone()
    }

    /// Returns the TCP endpoints of `nodes` for one client, with the first admin's certificate. A CA rotation invalidates it.
    pub fn endpoints(&self, nodes: impl IntoIterator<Item = usize>) -> Vec<Endpoint> {
        let formed = &self.shared.formed;
        let tls = ClientTls {
            server_name: format!("{}.holdfast", formed.cluster),
            authority: Authority(formed.authority_pem.clone()),
            identity: Some(Identity::new(formed.admin_certificate_pem.clone(), formed.admin_key_pem.clone().into())),
        };
        nodes.into_iter().map(|node| Endpoint::Tcp { address: self.nodes.address(node), tls: tls.clone() }).collect()
    }

    /// Like [`Nodes::call`], with a limit on the virtual time and any kind of error. A failure is attributed to `checker`.
    ///
    /// # Errors
    /// `work` has failed, or has not ended within `limit`.
    pub fn ask<T: 'static, F: Future<Output = anyhow::Result<T>> + 'static>(
        &self,
        checker: &'static str,
        node: usize,
        limit: Duration,
        work: impl FnOnce(Client) -> F + 'static,
    ) -> Result<T, Failure> {
        let nodes = self.nodes.clone();
        let machine = self.nodes.machine(node);
        let main = async move { Box::pin(work(Box::pin(nodes.client(node)).await)).await };
        let result = self.world.wait(self.world.spawn(machine, &[], main), limit)?;
        result.map_err(|error| Failure::new(checker, format!("through {machine:?}: {error:#}")))
    }
}

/// Returns a random one of `choices`, which must not be empty.
pub(crate) fn pick<T: Clone>(seed: &Seed, choices: &[T]) -> T {
    choices.get(seed.below(choices.len() as u64) as usize).expect("there is a choice").clone()
}
