//! Random runs of programs that rely on locks, with outages in their critical sections.
//!
//! Clients work in pairs. The *holder* is cut off, paused or killed before a random system call, or its node is. The *rival* takes
//! the lock as soon as it can, and mostly keeps it until the holder has returned. A lock takes most of a minute to expire, so all
//! pairs have their outages at the same time.
//!
//! Nothing may change inside the rival's lock, no program may find partly written data, and [`updates`] must hold. Afterwards each
//! client must be able to work again.

mod admin;
mod contest;
mod file_system;
mod nfs4;
mod pair;
mod programs;
mod turn;
mod user;

use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::time::Duration;

use self::contest::{Contest, SHORT_OUTAGE};
use self::pair::{Outage, Pair, Protocol, Role, Stage};
use crate::checkers::updates::{self, Evidence};
use crate::disk::files_below;
use crate::faults::{Isolation, Kill, NodeFault, Pause};
use crate::run::{SOON_COLD, form, pick};
use crate::services::Kernels;
use crate::workloads::Nfs;
use crate::workloads::operator::Operator;
use crate::{Bug, Failure, Nodes, Run, World};

const CHECKER: &str = "locks";
/// Three nodes take three times the CPU time of one, which suffices for the outages of clients.
const NODES: [usize; 3] = [1, 1, 3];
const STRANDED: [Protocol; 5] =
    [Protocol::NfsNode, Protocol::NfsNode, Protocol::NfsNode, Protocol::NfsFloating, Protocol::Smb];
/// The name of the export, and of its directory.
const EXPORT: &str = "locks";
const FLOATING_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 200, 1));
const TICK: Duration = Duration::from_millis(100);
/// For each stage.
const LIMIT: Duration = Duration::from_mins(4);
/// How long a holder runs on before its fault takes effect, so that requests are under way.
const HEAD_STARTS_MS: [u64; 6] = [0, 0, 0, 2, 4, 8];
/// A node's fault that is aimed at no holder begins within this time, so that it can meet revocations and replays.
const NODE_FAULT_DELAY_MAX_MS: u64 = 16_000;

/// What the choices for a pair depend on.
#[derive(Clone, Copy)]
struct Layout {
    /// The node that will have a fault. It serves the holders.
    faulty_node: usize,
    /// The protocol of the first holder, if the cluster can go on without its node. It then loses its lock with that node.
    stranded: Option<Protocol>,
}

/// Performs the run that the world's seed chooses, with `bug` planted.
///
/// # Errors
/// A promise was broken, a client has not recovered, or a process has panicked.
pub fn locks(world: &World, bug: Option<Bug>) -> Result<(), Failure> {
    let seed = world.seed("plan");
    let nodes = Nodes::prepare(world, pick(&seed, &NODES), &format!("{SOON_COLD}{}", Nfs::TABLES));
    let run = form(world, nodes, bug)?;
    let operator = Operator::new(&run, CHECKER, Duration::ZERO);
    let address_node = export(&run, &operator)?;
    let stranded = (run.nodes.count() > 1).then(|| pick(&seed, &STRANDED));
    // The move of the address fences all NFS clients of its node, which would hide the lack of any other fence.
    let faulty_node = (address_node + usize::from(stranded == Some(Protocol::NfsNode))) % run.nodes.count();
    let layout = Layout { faulty_node, stranded };
    let last_update = Rc::default();
    let contest = |number| Contest::new(&run, Rc::new(Pair::draw(&run, layout, number)), Rc::clone(&last_update));
    let pairs: usize = if run.nodes.count() == 1 { 4 } else { 3 };
    let contests = (1..=pairs).map(contest).collect();
    Scenario { run, operator, faulty_node, contests }.perform()
}

/// Creates the export and the floating address, and returns the node that has the address.
fn export(run: &Run, operator: &Operator) -> Result<usize, Failure> {
    let kernels = Kernels::install(&run.world, &run.nodes);
    operator.require(&format!("fs mkdir /{EXPORT}"))?;
    operator.require(&format!(
        "export create {EXPORT} /{EXPORT} --nfs --insecure --no-root-squash --clients 10.0.0.0/16"
    ))?;
    operator.require(&format!("address create {FLOATING_ADDRESS}/16 --interface eth0"))?;
    run.world.advance_until("the floating address", LIMIT, || !kernels.holders(FLOATING_ADDRESS).is_empty())?;
    Ok(kernels.holders(FLOATING_ADDRESS).pop().expect("a node has the address"))
}

struct Scenario {
    run: Run,
    operator: Operator,
    faulty_node: usize,
    contests: Vec<Contest>,
}

impl Scenario {
    fn perform(mut self) -> Result<(), Failure> {
        let pairs = self.pairs();
        self.run.ask(CHECKER, 0, LIMIT, |client| admin::create_jobs(client, pairs))?;
        self.finish(Stage::WarmUp)?;
        self.inject_faults()?;
        self.finish(Stage::Aftermath)?;

        let pairs = self.pairs();
        self.run.ask(CHECKER, 0, LIMIT, |client| admin::break_stale_locks(client, pairs))?;
        let reported = self.run.ask(CHECKER, 0, LIMIT, admin::reported_mounts)?;
        if !reported.is_empty() {
            self.operator.repeat("status --dismiss changes_lost", &[], |_| true)?;
        }
        for stage in [Stage::Proof, Stage::Unmount] {
            self.contests.iter().for_each(|contest| contest.enter(stage));
            self.finish(stage)?;
        }
        self.check(Evidence { reported, ..Evidence::default() })
    }

    fn pairs(&self) -> Vec<Rc<Pair>> {
        self.contests.iter().map(|contest| Rc::clone(&contest.pair)).collect()
    }

    /// Advances the world by `time`, and fails if a program has seen a broken promise.
    fn tick(&mut self, time: Duration) -> Result<(), Failure> {
        self.run.world.advance(time);
        self.run.supervise()?;
        for contest in &mut self.contests {
            contest.tick();
            if let Some((job, problem)) = contest.pair.jobs.iter().find_map(|job| Some((job, job.violation.get()?))) {
                return Err(Failure::new(CHECKER, format!("{}: {problem}", contest.pair.describe(job))));
            }
        }
        Ok(())
    }

    /// Advances the world until all clients have done their work of a stage.
    fn finish(&mut self, stage: Stage) -> Result<(), Failure> {
        let deadline = self.run.world.now() + LIMIT;
        for pair in self.pairs() {
            for role in [Role::Holder, Role::Rival] {
                while pair.side(role).finished.get() != Some(stage) {
                    if self.run.world.now() >= deadline {
                        let job = pair.describe(pair.job(pair.focus.get()));
                        return Err(Failure::new(
                            CHECKER,
                            format!("{job}: {role:?} is stuck in {:?}", pair.stage.get()),
                        ));
                    }
                    self.tick(TICK)?;
                }
            }
        }
        Ok(())
    }

    /// Begins all outages, and returns when the node's has ended.
    fn inject_faults(&mut self) -> Result<(), Failure> {
        self.approach()?;
        let is_aimed = self.served_by_node().next().is_some();
        let delay_ms = if is_aimed { 0 } else { self.run.seed.below(NODE_FAULT_DELAY_MAX_MS) };
        self.pass_time(Duration::from_millis(delay_ms))?;
        self.served_by_node().for_each(|contest| contest.enter(Stage::Outage));
        give_head_start(&self.run);
        self.served_by_node().for_each(Contest::begin_outage);

        let node = self.faulty_node;
        let has_peers = self.run.nodes.count() > 1;
        let mut fault: Box<dyn NodeFault> = match self.run.seed.below(if has_peers { 5 } else { 2 }) {
            0 => Box::new(Kill),
            1 => Box::new(Pause),
            _ => Box::new(Isolation),
        };
        fault.begin(&self.run, node);
        if !self.run.nodes.is_running(node) {
            self.contests.iter_mut().for_each(|contest| contest.kill_servers_of(node));
        }
        self.pass_time(SHORT_OUTAGE)?;
        while has_peers && !self.served_by_node().all(|contest| contest.may_return()) {
            self.tick(TICK)?;
        }
        fault.end(&self.run, node);
        self.served_by_node().for_each(Contest::end_outage);
        Ok(())
    }

    /// Lets each holder run up to its outage, and begins that unless it is the node's.
    fn approach(&mut self) -> Result<(), Failure> {
        self.contests.iter().for_each(|contest| contest.enter(Stage::Approach));
        let deadline = self.run.world.now() + SHORT_OUTAGE;
        let mut is_complete = false;
        while !is_complete {
            self.tick(Duration::from_millis(1))?;
            is_complete = true;
            for contest in self.contests.iter_mut().filter(|contest| contest.pair.stage.get() == Stage::Approach) {
                let pair = &contest.pair;
                if !pair.has_arrived.get() && !pair.has_finished(Role::Holder) && self.run.world.now() < deadline {
                    is_complete = false;
                } else if pair.outage != Outage::Node {
                    contest.enter(Stage::Outage);
                    give_head_start(&self.run);
                    contest.begin_outage();
                }
            }
        }
        Ok(())
    }

    /// Returns the contests whose outage is the node's fault.
    fn served_by_node(&mut self) -> impl Iterator<Item = &mut Contest> {
        self.contests.iter_mut().filter(|contest| contest.pair.outage == Outage::Node)
    }

    fn pass_time(&mut self, time: Duration) -> Result<(), Failure> {
        (0..time.as_millis() / TICK.as_millis()).try_for_each(|_| self.tick(TICK))
    }

    /// Completes the evidence, and checks the final state of each job.
    fn check(&self, mut evidence: Evidence) -> Result<(), Failure> {
        let world = self.run.world.clone();
        evidence.kept = self.run.ask(CHECKER, 0, LIMIT, |client| admin::inspect(client, world))?;
        for path in self.run.client_machines().iter().flat_map(|machine| files_below(&user::rescue_directory(machine)))
        {
            self.run.world.count("rescued-file");
            evidence.kept.extend(updates::salvage(&std::fs::read(path).expect("a rescued file is readable")));
        }
        evidence.killed.extend(self.contests.iter().flat_map(|contest| contest.killed.clone()));
        for pair in self.pairs() {
            for job in &pair.jobs {
                if job.has_raced.get() {
                    pair.tally("unchecked document".to_owned());
                    continue;
                }
                // The last turn was synced, and has stored what it had read.
                let mut last = job.last_read.take();
                last.extend(job.last_reader.get().filter(|number| evidence.kept.contains(number)));
                let checked = job.history.borrow().check(&last, &evidence);
                let losses =
                    checked.map_err(|problem| Failure::new(CHECKER, format!("{}: {problem}", pair.describe(job))))?;
                (0..losses).for_each(|_| pair.tally(format!("reported loss: {:?}", job.program)));
            }
        }
        Ok(())
    }
}

fn give_head_start(run: &Run) {
    run.world.advance(Duration::from_millis(run.pick(&HEAD_STARTS_MS)));
}
