//! The processes of a pair, and the course of its holder's outage. Everything here runs between steps, outside any process.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::pair::{Outage, Pair, Protocol, Role, Stage};
use super::user::User;
use crate::{Machine, Process, Run, World};

/// Outlasts no lease.
pub(super) const SHORT_OUTAGE: Duration = Duration::from_secs(4);
/// Outlasts a directory lease and an election.
const MEDIUM_OUTAGE: Duration = Duration::from_secs(20);
/// Outlasts a lock.
const LONG_OUTAGE: Duration = Duration::from_secs(70);
/// How long the rival waits for late writes after the holder has synced.
const GRACE: Duration = Duration::from_secs(3);

struct Client {
    role: Role,
    name: String,
    process: Process<()>,
}

pub(super) struct Contest {
    run: Run,
    pub(super) pair: Rc<Pair>,
    /// The names of the clients that have been killed.
    pub(super) killed: Vec<String>,
    clients: Vec<Client>,
    last_update: Rc<Cell<u64>>,
    starts: u32,
    /// When the outage or the return ends, at the latest.
    deadline: Duration,
}

impl Contest {
    pub(super) fn new(run: &Run, pair: Rc<Pair>, last_update: Rc<Cell<u64>>) -> Self {
        Self {
            run: run.clone(),
            pair,
            killed: Vec::new(),
            clients: Vec::new(),
            last_update,
            starts: 0,
            deadline: Duration::MAX,
        }
    }

    /// Starts the clients that should be running, and ends the outage or the return if it is time.
    pub(super) fn tick(&mut self) {
        self.clients.retain(|client| client.process.is_running());
        let stage = self.pair.stage.get();
        for role in [Role::Holder, Role::Rival] {
            let is_down = role == Role::Holder && stage == Stage::Outage;
            if self.client(role).is_none() && !is_down && stage != Stage::Unmount {
                self.start(role);
            }
        }
        let now = self.run.world.now();
        match stage {
            Stage::Outage if self.pair.outage != Outage::Node && self.may_return() => self.end_outage(),
            Stage::Return if !self.pair.has_finished(Role::Holder) => self.deadline = now + GRACE,
            Stage::Return if now >= self.deadline => self.enter(Stage::Aftermath),
            _ => {}
        }
    }

    pub(super) fn enter(&self, stage: Stage) {
        self.run.world.record(format_args!("{} enters {stage:?}", self.pair.job(self.pair.focus.get()).directory));
        self.pair.stage.set(stage);
    }

    fn client(&self, role: Role) -> Option<&Client> {
        self.clients.iter().find(|client| client.role == role)
    }

    fn start(&mut self, role: Role) {
        self.starts += 1;
        let name = format!("{}-{role:?}-{}", self.pair.job(0).directory, self.starts);
        let user = User {
            run: self.run.clone(),
            pair: Rc::clone(&self.pair),
            role,
            seed: self.run.world.seed(&name),
            name: name.clone(),
            last_update: Rc::clone(&self.last_update),
        };
        let process = self.run.world.spawn(&self.pair.side(role).machine, &[], user.serve());
        self.clients.push(Client { role, name, process });
    }

    fn kill(&mut self, role: Role) {
        for client in self.clients.iter().filter(|client| client.role == role) {
            client.process.kill(|| ());
            self.killed.push(client.name.clone());
        }
        for job in self.pair.jobs.iter().filter(|job| job.saver.get() == Some(role)) {
            job.saver.set(None);
            // Its last request may still be on its way.
            job.has_raced.set(true);
        }
    }

    /// Kills the SMB servers of a node, which end with their daemon.
    pub(super) fn kill_servers_of(&mut self, node: usize) {
        for role in [Role::Holder, Role::Rival] {
            if self.pair.side(role).protocol == Protocol::Smb && self.pair.side(role).node == node {
                self.kill(role);
            }
        }
    }

    /// Injects the holder's fault, unless that is its node's.
    pub(super) fn begin_outage(&mut self) {
        let pair = Rc::clone(&self.pair);
        pair.tally(format!("outage: {:?} of {:?}", pair.outage, pair.holder.protocol));
        let limit = match pair.job(pair.focus.get()).program {
            _ if self.run.seed.below(8) == 0 => SHORT_OUTAGE,
            program if program.has_expiring_lock() => LONG_OUTAGE,
            _ => MEDIUM_OUTAGE,
        };
        self.deadline = self.run.world.now() + limit;
        match pair.outage {
            Outage::CutOff | Outage::HeldResponses => self.change_links(World::hold),
            Outage::Pause => self.client(Role::Holder).iter().for_each(|client| client.process.pause()),
            Outage::Restart => self.kill(Role::Holder),
            Outage::Node => {}
        }
    }

    /// Returns whether the rival has taken the lock, or has had enough time to.
    pub(super) fn may_return(&self) -> bool {
        self.has_rival_won() || self.run.world.now() >= self.deadline
    }

    fn has_rival_won(&self) -> bool {
        self.pair.has_finished(Role::Rival) || self.pair.jobs.iter().any(|job| job.is_occupied.get())
    }

    pub(super) fn end_outage(&mut self) {
        if self.has_rival_won() {
            self.pair.tally(format!("rival's turn during an outage of: {:?}", self.pair.holder.protocol));
        }
        match self.pair.outage {
            Outage::CutOff | Outage::HeldResponses => self.change_links(World::release),
            Outage::Pause => self.client(Role::Holder).iter().for_each(|client| client.process.resume()),
            Outage::Restart | Outage::Node => {}
        }
        self.deadline = self.run.world.now() + GRACE;
        self.enter(Stage::Return);
    }

    fn change_links(&self, change: fn(&World, &Machine, &Machine)) {
        let Run { world, nodes, .. } = &self.run;
        for node in 0..nodes.count() {
            change(world, nodes.machine(node), &self.pair.holder.machine);
            if self.pair.outage == Outage::CutOff {
                change(world, &self.pair.holder.machine, nodes.machine(node));
            }
        }
    }
}
