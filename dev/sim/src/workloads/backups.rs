//! A user who changes a directory and backs it up to a bucket, while prunes and verifications run.

use std::time::Duration;

use runtime::Seed;

use super::operator::{Operator, number};
use crate::checkers::exclusive;
use crate::checkers::restorable::History;
use crate::cluster::{Output, PASSPHRASE};
use crate::{Failure, Run, Workload};

const PATH: &str = "/backups";
const KEPT: usize = 3;
const FILES: usize = 6;
/// Sizes are spread over the powers of two up to this one, so that some files are inline and some can be erasure-coded.
const SIZE_BITS_MAX: u64 = 18;
const THINK_TIME: Duration = Duration::from_secs(1);
const BACKUP: &str = "backup run nightly --accept-shrunk";
const PRUNE: &str = "repo prune cloud --grace 0s";
const CREDENTIALS: &str = "[default]\naws_access_key_id = simulated\naws_secret_access_key = simulated\n";

/// The workload. It needs [`Sites`](crate::services::Sites).
pub struct Backups {
    operator: Operator,
    seed: Seed,
    history: History,
    /// The names in use. One is replaced when a change to it fails.
    names: Vec<String>,
    step: Step,
}

enum Step {
    /// Writes a file, or removes it if there is no content.
    Change {
        name: String,
        content: Option<Vec<u8>>,
    },
    Backup,
    Maintenance,
}

impl Backups {
    /// Creates the workload.
    pub fn new(run: &Run) -> Self {
        Self {
            operator: Operator::new(run, "backups", THINK_TIME),
            seed: run.world.seed("backups"),
            history: History::default(),
            names: (0..FILES).map(|number| format!("file{number}")).collect(),
            step: Step::Maintenance,
        }
    }

    fn begin(&mut self) {
        let name = self.names.get(self.seed.below(FILES as u64) as usize).expect("the index is in range").clone();
        let (line, step) = match self.seed.below(20) {
            0..9 => (format!("fs put - {PATH}/{name}"), Step::Change { name, content: Some(self.content()) }),
            9..11 => (format!("fs rm -f {PATH}/{name}"), Step::Change { name, content: None }),
            11..16 => (BACKUP.to_owned(), Step::Backup),
            16 => (format!("{BACKUP} --full"), Step::Backup),
            17 => ("repo verify cloud --read-data 100% --detach".to_owned(), Step::Maintenance),
            _ => (format!("{PRUNE} --detach"), Step::Maintenance),
        };
        let input: &[u8] = if let Step::Change { content: Some(content), .. } = &step { content } else { &[] };
        self.operator.begin(&line, input);
        self.step = step;
    }

    fn content(&self) -> Vec<u8> {
        let size_max = 1 << (SIZE_BITS_MAX - self.seed.below(8));
        testkit::noise(self.seed.u64(), self.seed.below(size_max) as usize)
    }

    fn ended(&mut self, result: Result<Output, Failure>) {
        match std::mem::replace(&mut self.step, Step::Maintenance) {
            Step::Change { name, content } if result.is_ok() => self.history.changed(&name, content.as_deref()),
            Step::Change { name, .. } => {
                self.history.forget(&name);
                self.names.iter_mut().filter(|used| **used == name).for_each(|used| used.push('x'));
            }
            Step::Backup => self.history.attempted(result.ok().as_ref().map(backup_number)),
            Step::Maintenance => {}
        }
    }
}

fn backup_number(output: &Output) -> u64 {
    number(&output.last_row(), "backup")
}

impl Workload for Backups {
    fn start(&mut self, run: &Run) -> Result<(), Failure> {
        for (name, content) in [("passphrase", PASSPHRASE), ("credentials", CREDENTIALS)] {
            std::fs::write(run.world.dir().join(name), content).expect("the world's directory is writable");
        }
        let access = "--region us-east-1 --credentials-file DIR/credentials --passphrase-file DIR/passphrase";
        self.operator.require(&format!("site add cloud s3://bucket/nas --soft-delete 0s {access}"))?;
        self.operator.require("repo kit cloud --passphrase-file DIR/passphrase --output DIR/kit")?;
        self.operator.require(&format!("fs mkdir -p {PATH}"))?;
        self.operator.require(&format!("policy create nightly {PATH} --site cloud --keep-last {KEPT}")).map(drop)
    }

    fn tick(&mut self, run: &Run) -> Result<(), Failure> {
        if let Some(result) = self.operator.poll() {
            match &result {
                Ok(output) if output.line.contains(BACKUP) => run.world.count("backup"),
                Ok(output) if output.line.contains(PRUNE) => run.world.count("prune"),
                _ => {}
            }
            self.ended(result);
        }
        if self.operator.is_ready() {
            self.begin();
        }
        Ok(())
    }

    fn check(&mut self, run: &Run) -> Result<(), Failure> {
        if let Some(result) = self.operator.interrupt() {
            self.ended(result);
        }
        exclusive::jobs_end(&self.operator)?;
        let last = self.operator.insist(BACKUP, &[])?;
        self.history.attempted(Some(backup_number(&last)));
        self.operator.insist(PRUNE, &[])?;
        self.history.check(run, PATH, KEPT)
    }

    fn remove_data(&mut self, _: &Run) -> Result<bool, Failure> {
        // This releases the snapshot of the last backup.
        self.operator.delete("policy delete nightly")?;
        self.operator.delete(&format!("fs rm -r {PATH}")).map(|()| true)
    }
}
