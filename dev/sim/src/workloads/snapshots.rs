//! A user who writes and removes files between snapshots. Each snapshot must keep the files that it had, and get no later one.
//! Most snapshots cover only his directory. He also moves files out of that, where the next one replaces them.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::Client;
use runtime::Seed;
use types::{ErrorKind, Lin, SnapshotId};

use super::name;
use super::operator::{Operator, text};
use crate::{Failure, Run, Workload, World};

const PARENT: &str = "versions";
const DIRECTORY: &str = "covered";
const PREFIX: &str = "version-";
const FILES_MAX: usize = 4;
const SNAPSHOTS_MAX: usize = 3;
/// Large enough to be erasure-coded.
const LARGE_BYTES: usize = 150_000;
const LIMIT: Duration = Duration::from_secs(600);

/// The workload. Each command takes the next number as its name, because a failed one may take effect at any time.
pub struct Snapshots {
    operator: Operator,
    seed: Seed,
    last_number: u64,
    /// The files that certainly exist.
    files: Vec<u64>,
    /// The snapshots that certainly exist.
    snapshots: Vec<Version>,
    step: Step,
}

struct Version {
    /// The number of the snapshot, or `None` for the live file system.
    snapshot: Option<u64>,
    files: Vec<u64>,
}

enum Step {
    Write,
    Snapshot,
    Removal,
}

impl Snapshots {
    /// Creates the workload.
    pub fn new(run: &Run) -> Self {
        Self {
            operator: Operator::new(run, "snapshots", Duration::from_secs(3)),
            seed: run.world.seed("snapshots"),
            last_number: 0,
            files: Vec::new(),
            snapshots: Vec::new(),
            step: Step::Removal,
        }
    }

    fn begin(&mut self) {
        self.last_number += 1;
        let number = self.last_number;
        let (line, step) = match self.seed.below(3) {
            0 if self.snapshots.len() == SNAPSHOTS_MAX => {
                let version = self.snapshots.remove(self.seed.below(SNAPSHOTS_MAX as u64) as usize);
                (format!("snapshot delete {PREFIX}{}", version.snapshot.unwrap_or_default()), Step::Removal)
            }
            0 if self.seed.below(3) == 0 => (format!("snapshot create {PREFIX}{number}"), Step::Snapshot),
            0 => (format!("snapshot create {PREFIX}{number} --path /{PARENT}/{DIRECTORY}"), Step::Snapshot),
            _ if self.files.len() == FILES_MAX => {
                let file = self.files.remove(self.seed.below(FILES_MAX as u64) as usize);
                let path = format!("/{PARENT}/{DIRECTORY}/{file}");
                let is_move = self.seed.below(2) == 0;
                (if is_move { format!("fs mv {path} /{PARENT}/moved") } else { format!("fs rm {path}") }, Step::Removal)
            }
            _ => (format!("fs put - /{PARENT}/{DIRECTORY}/{number}"), Step::Write),
        };
        let input = if matches!(step, Step::Write) { content(number) } else { Vec::new() };
        self.operator.begin(&line, &input);
        self.step = step;
    }

    fn succeeded(&mut self, run: &Run) {
        match self.step {
            Step::Write => self.files.push(self.last_number),
            Step::Snapshot => {
                self.snapshots.push(Version { snapshot: Some(self.last_number), files: self.files.clone() });
                run.world.count("snapshot");
            }
            Step::Removal => {}
        }
    }
}

impl Workload for Snapshots {
    /// Starts with a snapshot of a full directory, which a brief run would otherwise never reach.
    fn start(&mut self, _: &Run) -> Result<(), Failure> {
        self.operator.require(&format!("fs mkdir -p /{PARENT}/{DIRECTORY}"))?;
        self.files.extend(1..=FILES_MAX as u64);
        for &file in &self.files {
            self.operator.insist(&format!("fs put - /{PARENT}/{DIRECTORY}/{file}"), &content(file))?;
        }
        self.last_number = FILES_MAX as u64 + 1;
        self.snapshots.push(Version { snapshot: Some(self.last_number), files: self.files.clone() });
        self.operator
            .require(&format!("snapshot create {PREFIX}{} --path /{PARENT}/{DIRECTORY}", self.last_number))
            .map(drop)
    }

    fn tick(&mut self, run: &Run) -> Result<(), Failure> {
        if self.operator.poll().is_some_and(|result| result.is_ok()) {
            self.succeeded(run);
        }
        if self.operator.is_ready() {
            self.begin();
        }
        Ok(())
    }

    fn check(&mut self, run: &Run) -> Result<(), Failure> {
        self.operator.interrupt();
        let live = Version { snapshot: None, files: self.files.clone() };
        for version in self.snapshots.drain(..).chain([live]) {
            let later = self.files.iter().copied().find(|file| version.snapshot.is_some_and(|number| *file > number));
            let world = run.world.clone();
            run.ask("snapshots", run.any_node(), LIMIT, move |client| async move {
                let verified = Box::pin(version.verify(&world, &client, later)).await;
                verified.with_context(|| format!("in the snapshot {:?}", version.snapshot))
            })?;
        }
        Ok(())
    }

    fn remove_data(&mut self, _: &Run) -> Result<bool, Failure> {
        let snapshots = self.operator.insist("snapshot list", &[])?.rows();
        for name in snapshots.iter().map(|row| text(row, "name")).filter(|name| name.starts_with(PREFIX)) {
            self.operator.delete(&format!("snapshot delete {name}"))?;
        }
        self.operator.delete(&format!("fs rm -r /{PARENT}")).map(|()| true)
    }
}

impl Version {
    /// `later` is a file that was written after the snapshot.
    async fn verify(&self, world: &World, client: &Client, later: Option<u64>) -> Result<()> {
        let at = match self.snapshot {
            Some(number) => Some(client.get_snapshot(&format!("{PREFIX}{number}")).await?.id),
            None => None,
        };
        for &file in &self.files {
            let lin = Box::pin(find(client, file, at)).await?.with_context(|| format!("file {file} is missing"))?;
            ensure!(Box::pin(read(client, lin, at)).await? == content(file), "file {file} has the wrong content");
            if !client.explain(lin, at).await?.coded_bytes.is_empty() {
                world.count("erasure-coded-file");
            }
        }
        if let Some(file) = later {
            ensure!(Box::pin(find(client, file, at)).await?.is_none(), "the later file {file} exists");
        }
        Ok(())
    }
}

async fn find(client: &Client, file: u64, at: Option<SnapshotId>) -> Result<Option<Lin>> {
    let names = [name(PARENT), name(DIRECTORY), name(&file.to_string())];
    match client.lookup(Lin::ROOT, &names, at).await {
        Ok(steps) => Ok(steps.last().map(|step| step.lin)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn read(client: &Client, lin: Lin, at: Option<SnapshotId>) -> Result<Vec<u8>> {
    let mut reader = client.read_file(lin, at).await?;
    let mut bytes = Vec::new();
    while let Some(piece) = reader.next().await? {
        bytes.extend_from_slice(&piece.bytes);
    }
    Ok(bytes)
}

fn content(file: u64) -> Vec<u8> {
    let length = match file % 4 {
        0 => 100,
        1 => 20_000,
        _ => LARGE_BYTES,
    };
    // Other workloads use small and very large numbers as seeds.
    testkit::noise(u64::MAX / 2 + file, length)
}
