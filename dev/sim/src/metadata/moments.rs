//! Brings about the moments that a disaster would hardly ever hit by chance: a checkpoint, a Raft snapshot, and full volumes.
//!
//! All use names that the ledger ignores.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::{DEADLINE, History};
use crate::cluster::patient::wait_for;
use crate::cluster::{Command, sleep};
use crate::{Failure, World};

/// Long enough for a purge of the log, and for the failure detector.
const PATIENCE: Duration = Duration::from_secs(20);
/// More than the entries that the log keeps, and one step of its purge.
const ENTRIES: usize = 1300;

impl History {
    /// Often does nothing. Returns the command that is still writing, if any.
    pub(super) fn reach_moment(&mut self) -> Result<Option<Command>, Failure> {
        match self.seed.below(10) {
            0 => return Ok(Some(self.reach_checkpoint())),
            1 if self.has_small_volumes => self.fill_volumes(),
            2 | 3 if self.members >= 3 => self.reach_raft_snapshot()?,
            _ => {}
        }
        Ok(None)
    }

    /// Makes the log of the copies outgrow its limit. Small files are stored in the log.
    fn reach_checkpoint(&self) -> Command {
        self.note("many small files");
        let dir = self.cluster.path("filler");
        fs::create_dir_all(&dir).expect("the world's directory is writable");
        (0..1100).for_each(|number| self.write_random(&dir.join(number.to_string()), 4000));
        let writer = self.cli().start("fs put -r DIR/filler /.filler");
        self.watch(|| (1..=self.members).any(|node| self.is_writing_checkpoint(node)));
        writer
    }

    /// Keeps a node away until the others have purged what it lacks.
    fn reach_raft_snapshot(&mut self) -> Result<(), Failure> {
        self.until_settled()?;
        self.note("long partition");
        let node = self.any_member();
        self.isolated = Some(node);
        self.set_links(World::hold);
        let dir = format!("/.entries-{}", self.world.now().as_millis());
        self.insist(&format!("fs mkdir -p {dir}"))?;
        let names: Vec<String> = (0..ENTRIES).map(|number| format!("{dir}/{number}")).collect();
        self.insist(&format!("fs mkdir -p {}", names.join(" ")))?;
        sleep(PATIENCE);
        self.read_lag();
        self.end_partition();
        self.watch(|| self.is_receiving_snapshot(node));
        Ok(())
    }

    /// Stores ever smaller files until none fits.
    fn fill_volumes(&mut self) {
        self.is_full = true;
        self.note("full volumes");
        self.cli().run("fs mkdir /.ballast");
        let (mut bytes, mut number) = (8 << 20, 0);
        while bytes >= 1 << 17 {
            self.write_random(&self.cluster.path("ballast"), bytes);
            number += 1;
            if self.cli().try_ok(&format!("fs put DIR/ballast /.ballast/{number}")).is_err() {
                bytes /= 8;
            }
        }
    }

    /// Precedes a step that needs free space or a healthy cluster.
    pub(super) fn make_room(&mut self) -> Result<(), Failure> {
        if self.is_full { self.remove_ballast() } else { Ok(()) }
    }

    /// Clients who have filled a volume must not keep its space from being freed. The next step needs that space.
    pub(super) fn remove_ballast(&mut self) -> Result<(), Failure> {
        self.is_full = false;
        Ok(wait_for("the removal", DEADLINE, || self.cli().try_ok("fs rm -r --force /.ballast")).map(drop)?)
    }

    fn write_random(&self, path: &Path, length: usize) {
        let mut bytes = vec![0; length];
        self.seed.fill(&mut bytes);
        fs::write(path, bytes).expect("the world's directory is writable");
    }

    /// Returns in the millisecond in which a condition holds, or else after a while.
    pub(super) fn watch(&self, condition: impl Fn() -> bool) {
        let deadline = self.world.now() + PATIENCE;
        while !condition() && self.world.now() < deadline {
            sleep(Duration::from_millis(1));
        }
    }

    /// Returns whether a copy has a checkpoint beside the one that its label names.
    pub(super) fn is_writing_checkpoint(&self, node: usize) -> bool {
        let has_two = |disk: &String| count_entries(&self.cluster.path(disk).join("metadata"), "checkpoint-") > 1;
        self.disks_of(node).iter().any(has_two)
    }

    pub(super) fn is_receiving_snapshot(&self, node: usize) -> bool {
        count_entries(&self.data_dir(node).join("raft/state"), "incoming-") > 0
    }
}

fn count_entries(dir: &Path, prefix: &str) -> usize {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix)).count()
}
