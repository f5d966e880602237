//! Random histories in which nodes lose, damage or revert their data directories, or lose a copy of the metadata
//! (docs/protocols/storage-cluster.md#copies-of-the-metadata).
//!
//! In each step, a user changes files, the cluster may begin to grow, to move a volume or to be partitioned, and one of the
//! [`disasters`] follows within seconds, or at one of the rare [`moments`]. An administrator then does what the runbooks say. The
//! [`Ledger`] checks what is left.

mod data_files;
mod disasters;
mod ledger;
mod moments;

use std::fs;
use std::time::Duration;

use runtime::Seed;

pub use self::data_files::data_files;
use self::ledger::Ledger;
use crate::cluster::patient::wait_for;
use crate::cluster::{Cli, Cluster, Command, sleep, within};
use crate::run::pick;
use crate::{Bug, Failure, World};

const STEPS: usize = 6;
const DEADLINE: Duration = Duration::from_mins(3);
/// The lag that the status may show while nothing is wrong.
const LAG_SECONDS_MAX: u64 = 5;
/// Short ticks end the quarantine of freed replicas after two seconds, and a short log is soon replaced by checkpoints and Raft snapshots.
const TABLES: &str =
    "[sessions]\nlease_seconds = 12\n[metadata]\nlog_entries = 1000\nkeep_log_for_absent_nodes = false\n";
/// Such volumes are nearly full from the start, and so delete without a quarantine.
const SMALL_VOLUMES: &str = "[blocks]\nreserve_mib = 1\ncapacity_mib = 32\n";

/// Runs one history with `bug` planted, and prints its events to standard error.
///
/// # Errors
/// A checker has found a broken promise, or a process has panicked.
pub fn metadata(world: &World, bug: Option<Bug>) -> Result<(), Failure> {
    if let Some(point) = bug.and_then(Bug::fault_point) {
        world.enable_fault_point(point, 1);
    }
    within(world, || {
        let seed = world.seed("size");
        // Most clusters are small, because the large ones take most of the CPU time.
        let members = pick(&seed, &[1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 2, 2, 3, 3, 3, 4]);
        let spares = usize::from(seed.below(if members == 1 { 6 } else { 2 }) == 0);
        let mut history = History::form(world, members, spares)?;
        (0..STEPS).try_for_each(|_| history.step())?;
        history.insist("fsck")
    })
}

struct History {
    world: World,
    seed: Seed,
    cluster: Cluster,
    /// The nodes up to this number have joined. One more may.
    members: usize,
    /// The directories of the first node's volumes, below the cluster's. Only a node that stays alone has several.
    disks: Vec<String>,
    has_small_volumes: bool,
    /// Whether ballast fills them.
    is_full: bool,
    /// The node that is cut off from the others.
    isolated: Option<usize>,
    ledger: Ledger,
}

impl History {
    fn form(world: &World, members: usize, spares: usize) -> Result<Self, Failure> {
        let seed = world.seed("metadata");
        let has_small_volumes = seed.below(2) == 0;
        let tables = format!("{TABLES}{}", if has_small_volumes { SMALL_VOLUMES } else { "" });
        let configure = |node: &mut crate::cluster::Daemon| node.configure(&tables).expect("the file is writable");
        let cluster = Cluster::start_prepared(members + spares, configure)?;
        cluster.cli(1).try_ok(&format!("cluster init --bootstrap-expect {}", if members < 3 { 1 } else { 3 }))?;
        (2..=members).try_for_each(|node| cluster.join(node, 1))?;
        let ledger = Ledger::new(world);
        let disks = vec!["n1/volume".to_owned()];
        let history = Self {
            world: world.clone(),
            seed,
            cluster,
            members,
            disks,
            has_small_volumes,
            is_full: false,
            isolated: None,
            ledger,
        };
        history.note(&format!("cluster of {members}"));
        history.insist("cluster status --wait")?;
        Ok(history)
    }

    fn step(&mut self) -> Result<(), Failure> {
        self.until_copied()?;
        self.change_files()?;
        self.begin_something()?;
        self.change_files()?;
        self.pause(6000);
        self.read_lag();
        if self.one_in(2) {
            self.change_files()?;
            self.pause(1500);
        }
        let writer = self.reach_moment()?;
        let loss = self.disaster()?;
        writer.iter().for_each(Command::kill);
        self.ledger.check(&self.cli(), loss)?;
        self.release_holds()?;
        self.remove_ballast()
    }

    fn change_files(&mut self) -> Result<(), Failure> {
        self.make_room()?;
        (0..=self.seed.below(2)).try_for_each(|_| self.ledger.change(&self.cli()))
    }

    /// Starts one of the activities that the disaster is to interrupt, or none.
    fn begin_something(&mut self) -> Result<(), Failure> {
        match self.seed.below(5) {
            0 if self.members < self.cluster.nodes().len() => {
                self.members += 1;
                self.note("join");
                self.cluster.join(self.members, 1)
            }
            0 | 1 if self.cluster.nodes().len() == 1 => self.add_or_replace_disk(),
            1 if self.members >= 3 => {
                self.until_settled()?;
                self.note("partition");
                self.isolated = Some(self.any_member());
                self.set_links(World::hold);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn add_or_replace_disk(&mut self) -> Result<(), Failure> {
        let listed = self.cli().rows("disk list");
        let is_listed =
            |dir: &String| listed.iter().any(|row| row["directory"].as_str().is_some_and(|it| it.ends_with(dir)));
        self.disks.retain(is_listed);
        if listed.iter().any(|row| row["state"] != "ok") {
            return Ok(());
        }
        let new = format!("n1/disk{}", self.world.now().as_millis());
        fs::create_dir(self.cluster.path(&new)).expect("the world's directory is writable");
        let is_added = self.disks.len() < 3 && self.one_in(2);
        self.note(if is_added { "disk add" } else { "disk replace" });
        let old = pick(&self.seed, &self.disks);
        let line = if is_added {
            format!("disk add DIR/{new}")
        } else {
            format!("disk replace n1 DIR/{old} DIR/{new} --detach")
        };
        // A small volume may lack the room for a replacement.
        if self.cli().try_ok(&line).is_ok() {
            self.disks.push(new);
        }
        Ok(())
    }

    /// Waits until the status shows a copy, whose lag must be the normal one.
    fn until_copied(&mut self) -> Result<(), Failure> {
        let is_current = || match self.lag() {
            Some(lag) if lag <= LAG_SECONDS_MAX => Ok(()),
            _ => Err(self.cli().run("cluster status")),
        };
        wait_for("a current copy", DEADLINE, is_current)?;
        self.read_lag();
        Ok(())
    }

    fn lag(&self) -> Option<u64> {
        self.cli().run_json("cluster status").rows().pop()?.pointer("/survival/metadata_copy_lag_seconds")?.as_u64()
    }

    /// Holds the status to what it says.
    fn read_lag(&mut self) {
        let asked = self.world.now();
        if let Some(lag) = self.lag() {
            self.count(format!("lag of {} s", lag.min(LAG_SECONDS_MAX + 1)));
            self.ledger.promise(asked.saturating_sub(Duration::from_secs(lag)));
        }
    }

    fn release_holds(&self) -> Result<(), Failure> {
        let release = || {
            let holds = self.cli().try_ok("--json cluster holds").map_err(|error| error.to_string())?.rows();
            for id in holds.iter().filter_map(|hold| hold["id"].as_str()) {
                self.cli().run(&format!("cluster holds --release {id}"));
            }
            if holds.is_empty() { Ok(()) } else { Err(format!("{holds:?}")) }
        };
        Ok(wait_for("the release of the holds", DEADLINE, release)?)
    }

    fn end_partition(&mut self) {
        self.set_links(World::release);
        self.isolated = None;
    }

    fn set_links(&self, set: fn(&World, &crate::Machine, &crate::Machine)) {
        let Some(isolated) = self.isolated.and_then(|node| self.cluster.nodes().get(node - 1)) else { return };
        let isolated = isolated.machine();
        for other in self.cluster.nodes().iter().map(|node| node.machine()).filter(|it| it.name() != isolated.name()) {
            set(&self.world, isolated, other);
            set(&self.world, other, isolated);
        }
    }

    /// Returns the command line of a node that is not cut off.
    fn cli(&self) -> Cli {
        self.cluster.cli(if self.isolated == Some(1) { 2 } else { 1 })
    }

    fn insist(&self, line: &str) -> Result<(), Failure> {
        Ok(wait_for(line, DEADLINE, || self.cli().try_ok(line)).map(drop)?)
    }

    fn any_member(&self) -> usize {
        1 + self.seed.below(self.members as u64) as usize
    }

    /// Lets up to so many milliseconds pass, and often next to none.
    fn pause(&self, milliseconds: u64) {
        sleep(Duration::from_millis(self.seed.below(pick(&self.seed, &[20, milliseconds]))));
    }

    fn note(&self, event: &str) {
        eprintln!("{:.3} {event}", self.world.now().as_secs_f64());
        self.world.record(format_args!("{event}"));
        self.count(event);
    }

    /// Counts an event for the coverage report.
    fn count(&self, event: impl Into<String>) {
        self.world.trace().tally(event.into());
    }

    fn one_in(&self, count: u64) -> bool {
        self.seed.below(count) == 0
    }
}
