//! Changes files, and knows which states a disaster may leave.

use std::collections::BTreeSet;
use std::time::Duration;

use runtime::Seed;

use super::DEADLINE;
use crate::cluster::Cli;
use crate::cluster::patient::wait_for;
use crate::run::pick;
use crate::{Failure, World};

/// The first length is stored in the metadata, and the others in blocks.
const LENGTHS: [usize; 3] = [100, 20_000, 200_000];

/// What a disaster may cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    Nothing,
    /// The changes within the lag that the status has shown. A hold must then say so.
    LastSeconds,
}

/// The files of the root directory after an acknowledged change. Each has a number as its name.
#[derive(Clone)]
struct State {
    time: Duration,
    files: BTreeSet<u64>,
}

pub struct Ledger {
    world: World,
    seed: Seed,
    /// The first is the newest that the status has promised to keep, and the last is the present one.
    states: Vec<State>,
    last_number: u64,
}

impl Ledger {
    pub fn new(world: &World) -> Self {
        let empty = State { time: Duration::ZERO, files: BTreeSet::new() };
        Self { world: world.clone(), seed: world.seed("ledger"), states: vec![empty], last_number: 0 }
    }

    fn present(&self) -> &State {
        self.states.last().expect("there is always a state")
    }

    fn content(&self, file: u64) -> Vec<u8> {
        let seed = self.world.seed(&format!("file {file}"));
        let mut bytes = vec![0; pick(&seed, &LENGTHS)];
        seed.fill(&mut bytes);
        bytes
    }

    /// Stores or removes a file, and repeats that until it is acknowledged.
    pub fn change(&mut self, cli: &Cli) -> Result<(), Failure> {
        let mut files = self.present().files.clone();
        let line = if files.len() > 1 && self.seed.below(5) < 2 {
            let file = pick(&self.seed, &Vec::from_iter(files.iter().copied()));
            files.remove(&file);
            format!("fs rm --force /{file}")
        } else {
            self.last_number += 1;
            files.insert(self.last_number);
            std::fs::write(cli.dir().join("upload"), self.content(self.last_number))
                .expect("the directory is writable");
            format!("fs put DIR/upload /{}", self.last_number)
        };
        wait_for(&line, DEADLINE, || cli.try_ok(&line))?;
        eprintln!("{:.3} {line}", self.world.now().as_secs_f64());
        self.states.push(State { time: self.world.now(), files });
        Ok(())
    }

    /// Notes that the changes before `time` must survive any disaster.
    pub fn promise(&mut self, time: Duration) {
        let promised = self.states.iter().rposition(|state| state.time <= time).unwrap_or(0);
        self.states.drain(..promised);
    }

    /// Checks that the cluster has a state that `loss` allows, and that all its files can be read. That state is then the present one.
    pub fn check(&mut self, cli: &Cli, loss: Loss) -> Result<(), Failure> {
        let rows = wait_for("the listing", DEADLINE, || cli.try_ok("--json fs ls /"))?.rows();
        let files: BTreeSet<u64> = rows.iter().filter_map(|row| row["name"].as_str()?.parse().ok()).collect();
        let present = &self.present().files;
        let kept = self.states.iter().rposition(|state| state.files == files);
        let Some(kept) = kept.filter(|_| files == *present || loss == Loss::LastSeconds) else {
            let oldest = self.states.first().map(|state| &state.files);
            let message =
                format!("the cluster has {files:?} instead of {present:?}; the status had promised {oldest:?}");
            return Err(Failure::new("durability", format!("{message}, and the disaster may cost: {loss:?}")));
        };
        if files != *present {
            self.world.trace().tally("lost the last seconds".to_owned());
            let has_hold = || cli.try_ok("--json cluster holds").is_ok_and(|holds| !holds.rows().is_empty());
            wait_for("a hold", DEADLINE, || has_hold().then_some(()).ok_or("there is none"))
                .map_err(|error| Failure::new("silent loss", error))?;
        }
        self.states.truncate(kept + 1);
        for file in files {
            let read = wait_for("the file", DEADLINE, || cli.try_ok(&format!("fs cat /{file}")));
            if read.map_err(|error| Failure::new("blocks", error))?.stdout != self.content(file) {
                return Err(Failure::new("content", format!("file {file} differs from what was stored")));
            }
        }
        Ok(())
    }
}
