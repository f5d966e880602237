//! The process of one client, in which a user runs programs as the stage of its pair demands.

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use client::{Client, Options};
use runtime::{Clock, Seed, Tasks};
use rustix::io::Errno;
use types::LeaseMode;
use vfs::{FrontEnd, Vfs};
use wire::Endpoint;

use super::file_system::{FileSystem, Inode, Mounted};
use super::nfs4::Nfs4;
use super::pair::{Pair, Protocol, Role, Side, Stage};
use super::turn::{Held, Turn};
use super::{EXPORT, FLOATING_ADDRESS};
use crate::run::pick;
use crate::{Machine, Run};

/// Outlasts every outage of a run.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// Turns that follow within 20 ms share a request of the change log.
const PAUSES_MS: [u64; 3] = [1, 5, 40];

pub(super) fn rescue_directory(machine: &Machine) -> PathBuf {
    machine.dir().join("rescued")
}

pub(super) struct User {
    pub(super) run: Run,
    pub(super) pair: Rc<Pair>,
    pub(super) role: Role,
    /// Differs for each start of a client.
    pub(super) name: String,
    pub(super) seed: Seed,
    /// The number of the run's latest update.
    pub(super) last_update: Rc<Cell<u64>>,
}

/// A client, and its view of the jobs' directories.
struct Attached {
    fs: Box<dyn FileSystem>,
    directories: Vec<Inode>,
}

impl User {
    /// Works until the last stage. If it returns earlier, it is started again.
    pub(super) async fn serve(self) {
        if let Err(error) = Box::pin(self.work()).await {
            self.run.world.record(format_args!("{} ends: {error}", self.name));
            Clock::real().sleep(RETRY_DELAY).await;
        }
    }

    fn side(&self) -> &Side {
        self.pair.side(self.role)
    }

    async fn work(&self) -> Result<()> {
        let mut client = Box::pin(self.attach()).await?;
        while self.side().finished.get() != Some(Stage::Unmount) {
            let stage = self.pair.stage.get();
            if self.pair.has_finished(self.role) {
                // All holders must begin their approach together, because servers buffer writes only for a second.
                Clock::real().sleep(if stage == Stage::WarmUp { POLL_INTERVAL / 10 } else { POLL_INTERVAL }).await;
            } else {
                self.work_in(stage, &mut client).await?;
                self.side().finished.set(Some(stage));
            }
        }
        Ok(())
    }

    async fn attach(&self) -> Result<Attached> {
        let Side { protocol, machine, node, .. } = self.side();
        let nfs = |ip| Box::new(Nfs4::new(format!("{ip}:2049"), machine.name(), self.seed.below(1 << 31) as u32));
        let mut fs: Box<dyn FileSystem> = match protocol {
            Protocol::Mount => self.mount(FrontEnd::Mount(LeaseMode::Exclusive)).await?,
            Protocol::SyncMount => self.mount(FrontEnd::Mount(LeaseMode::Shared)).await?,
            Protocol::Smb => self.mount(FrontEnd::SmbServer).await?,
            Protocol::NfsNode => nfs(self.run.nodes.machine(*node).ip()),
            Protocol::NfsFloating => nfs(FLOATING_ADDRESS),
        };
        let root = fs.root().await?;
        let export = fs.lookup(&root, EXPORT).await?;
        let mut directories = Vec::new();
        for job in &self.pair.jobs {
            directories.push(fs.lookup(&export, &job.directory).await?);
        }
        Ok(Attached { fs, directories })
    }

    async fn mount(&self, front_end: FrontEnd) -> Result<Box<dyn FileSystem>> {
        let endpoints = match front_end {
            FrontEnd::SmbServer => vec![Endpoint::Unix(self.run.nodes.socket(self.side().node))],
            _ => self.run.endpoints(0..self.run.nodes.count()),
        };
        let tasks = Tasks::new("mount");
        let options = Options { retry_timeout: RETRY_TIMEOUT, ..Options::new(endpoints, tasks.clone()) };
        let client = Box::pin(Client::connect(options)).await?;
        let vfs = Vfs::new(client, self.name.clone(), front_end, Clock::real(), tasks).await?;
        match front_end {
            FrontEnd::SmbServer => vfs.forbid_new_sessions(),
            _ => vfs.stop_after_loss(self.name.clone(), rescue_directory(&self.side().machine)),
        }
        Ok(Box::new(Mounted::new(vfs, front_end)))
    }

    /// Returns how many turns to take in a stage, unless that ends first.
    fn turns_in(&self, stage: Stage) -> usize {
        match (stage, self.role) {
            (Stage::WarmUp | Stage::Approach, Role::Rival) if !self.pair.is_rival_eager => 0,
            (Stage::WarmUp, _) | (Stage::Aftermath, Role::Holder) => 1,
            (Stage::Approach, _) => 10,
            (Stage::Outage, Role::Rival) => pick(&self.seed, &[1, 1, 2]),
            (Stage::Outage | Stage::Return, _) => pick(&self.seed, &[0, 1]),
            (Stage::Proof, _) => self.pair.jobs.len(),
            (Stage::Aftermath | Stage::Unmount, _) => 0,
        }
    }

    /// Fails if the client must be started again.
    async fn work_in(&self, stage: Stage, client: &mut Attached) -> Result<()> {
        let is_contest = stage == Stage::Outage && self.role == Role::Rival;
        let must_succeed = is_contest || stage == Stage::Proof;
        let mut left = self.turns_in(stage);
        while left > 0 && self.pair.stage.get() == stage {
            let job = match stage {
                _ if is_contest => self.pair.focus.get(),
                Stage::Proof => left - 1,
                _ => self.seed.below(self.pair.jobs.len() as u64) as usize,
            };
            if stage == Stage::Approach && self.role == Role::Holder {
                self.pair.focus.set(job);
            }
            let lingers = is_contest && left == 1 && self.seed.below(4) > 0;
            match Box::pin(self.take_turn(client, job, lingers)).await {
                // An SMB server never replaces its session.
                Err(error) if self.side().protocol == Protocol::Smb && !is_busy(error) => {
                    client.fs.unmount().await;
                    return Err(error.into());
                }
                Err(_) if must_succeed => {
                    Clock::real().sleep(if is_contest { RETRY_DELAY } else { RETRY_DELAY / 6 }).await
                }
                _ => left -= 1,
            }
            Clock::real().sleep(Duration::from_millis(pick(&self.seed, &PAUSES_MS))).await;
        }
        if let (Stage::Return | Stage::Aftermath, Some(directory)) = (stage, client.directories.first()) {
            // This only waits for the log. Its error does not count as telling the programs that have ended.
            let _outcome = client.fs.sync_directory(directory).await;
        }
        if stage == Stage::Unmount {
            client.fs.unmount().await;
        }
        Ok(())
    }

    async fn take_turn(&self, client: &mut Attached, index: usize, lingers: bool) -> vfs::Result<()> {
        let job = self.pair.job(index);
        let protocol = self.side().protocol;
        let number = self.last_update.get() + 1;
        self.last_update.set(number);
        let one_in = if self.role == Role::Holder { 5 } else { 2 };
        let syncs = self.pair.stage.get() == Stage::Proof || self.seed.below(one_in) == 0;
        let synced = job.history.borrow().synced();
        let mut turn = Turn {
            fs: &mut *client.fs,
            pair: &self.pair,
            role: self.role,
            job,
            directory: client.directories.get(index).expect("each job has a directory"),
            seed: &self.seed,
            number,
            synced,
            syncs,
            lingers,
            confirmed_at: self.run.world.now(),
            held: Held::default(),
        };
        turn.note(|update| update.client.clone_from(&self.name));
        // A mount cannot see the process group of every caller.
        let group = i32::try_from(number).ok().filter(|number| protocol == Protocol::Mount && number % 2 == 0);
        let result = vfs::Job::scope(group.map(vfs::Job), Box::pin(turn.run())).await;
        // Other clients promise that for everything that has been closed.
        let is_synced = result.is_ok() && (syncs || protocol != Protocol::Mount);
        turn.note(|update| {
            update.has_succeeded = result.is_ok();
            update.is_synced = is_synced;
        });
        self.run.world.record(format_args!("{}: update {number}: {result:?}, synced: {is_synced}", job.directory));
        match result {
            Ok(()) => self.pair.tally(format!("update: {:?} through {protocol:?}", job.program)),
            Err(error) if is_busy(error) => self.pair.tally("refused lock".to_owned()),
            Err(error) => self.pair.tally(format!("error through {protocol:?}: {error}")),
        }
        result
    }
}

fn is_busy(error: vfs::Error) -> bool {
    [Errno::AGAIN, Errno::EXIST].contains(&error.0)
}
