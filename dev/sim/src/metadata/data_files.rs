//! Flips a bit in a file of a lone node's data directory, or deletes the file: any one at random, or each kind in turn.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::disasters::file_failure;
use super::ledger::Loss;
use super::{DEADLINE, History};
use crate::cluster::patient::wait_for;
use crate::cluster::within;
use crate::run::pick;
use crate::{Failure, World};

#[derive(Clone, Copy)]
enum Damage {
    FlippedBit,
    Deletion,
}

/// Gives a lone node a site and an account, and then damages and deletes each kind of file in turn. It must repair itself every time.
///
/// # Errors
/// A checker has found a broken promise, or a process has panicked.
pub fn data_files(world: &World) -> Result<(), Failure> {
    within(world, || {
        let mut history = History::form(world, 1, 0)?;
        history.set_up_office()?;
        // The first restart adds tables.
        history.stop()?;
        history.restart(1)?;
        for kind in history.data_files().into_iter().map(|file| file.kind).collect::<BTreeSet<_>>() {
            for damage in [Damage::FlippedBit, Damage::Deletion] {
                history.damage_and_check(&kind, damage)?;
            }
        }
        history.insist("backup run daily")?;
        history.insist("fsck")
    })
}

/// A file that a start may read.
struct DataFile {
    path: PathBuf,
    /// Its path in the data directory, without numbers and IDs.
    kind: String,
}

impl History {
    fn set_up_office(&mut self) -> Result<(), Failure> {
        fs::create_dir(self.cluster.path("bucket")).map_err(file_failure)?;
        self.cli().add_site("file://DIR/bucket");
        self.change_files()?;
        let lines = [
            "user create ann --password-file DIR/passphrase",
            "policy create daily --site cloud /",
            "backup run daily",
        ];
        lines.into_iter().try_for_each(|line| self.insist(line))
    }

    fn damage_and_check(&mut self, kind: &str, damage: Damage) -> Result<(), Failure> {
        self.until_copied()?;
        self.ledger.change(&self.cli())?;
        let secrets = self.secrets();
        let has_crashed = self.stop()?;
        let loss = self.damage(kind, damage, has_crashed)?;
        self.ledger.check(&self.cli(), loss)?;
        if self.secrets() != secrets {
            return Err(Failure::new("keystore", format!("a secret has changed or gone after damage to {kind}")));
        }
        // The scrub finds the damage that no read has met, and its repair must not overlap with the next damage.
        let is_scrubbed = || {
            let log = self.cluster.node(1).log();
            let latest = log.rsplit("node started").next().unwrap_or_default();
            latest.contains("scrubbed the metadata").then_some(()).ok_or("it has not ended")
        };
        wait_for("the scrub", DEADLINE, is_scrubbed)?;
        self.release_holds()
    }

    /// Returns the contents of the keystore's files, without their second copies.
    fn secrets(&self) -> Vec<Vec<u8>> {
        let mut paths = files_under(&self.data_dir(1).join("keystore"));
        paths.retain(|path| path.extension().is_none_or(|extension| extension != "copy"));
        paths.iter().map(|path| fs::read(path).unwrap_or_default()).collect()
    }

    pub(super) fn damage_file(&mut self) -> Result<Loss, Failure> {
        let has_crashed = self.stop()?;
        // The log and the tables have most of the bytes, and are not left to chance.
        let wanted = pick(&self.seed, &["", "", "raft/log/", ".sst"]);
        let mut kinds: Vec<String> = self.data_files().into_iter().map(|file| file.kind).collect();
        if kinds.iter().any(|kind| kind.contains(wanted)) {
            kinds.retain(|kind| kind.contains(wanted));
        }
        let damage = if self.one_in(3) { Damage::Deletion } else { Damage::FlippedBit };
        self.damage(&pick(&self.seed, &kinds), damage, has_crashed)
    }

    /// Kills the node or shuts it down, and returns whether it was killed.
    fn stop(&mut self) -> Result<bool, Failure> {
        let crashes = self.one_in(2);
        if crashes {
            self.kill(1)?;
        } else {
            self.cluster.node(1).terminate(DEADLINE)?;
        }
        Ok(crashes)
    }

    /// Damages a file of the stopped node, if it has one of this kind, and starts the node.
    fn damage(&mut self, kind: &str, damage: Damage, has_crashed: bool) -> Result<Loss, Failure> {
        let paths: Vec<PathBuf> =
            self.data_files().into_iter().filter(|file| file.kind == kind).map(|file| file.path).collect();
        match damage {
            _ if paths.is_empty() => {}
            Damage::Deletion => {
                self.note(&format!("deleted {kind}"));
                fs::remove_file(pick(&self.seed, &paths)).map_err(file_failure)?;
            }
            Damage::FlippedBit => {
                self.note(&format!("flipped a bit in {kind}"));
                self.flip_bit(&pick(&self.seed, &paths))?;
            }
        }
        self.restart(1)?;
        Ok(if has_crashed && kind.starts_with("raft/log/") { Loss::LastSeconds } else { Loss::Nothing })
    }

    fn data_files(&self) -> Vec<DataFile> {
        let dir = self.data_dir(1);
        let describe = |path: PathBuf| Some(DataFile { kind: kind(path.strip_prefix(&dir).ok()?)?, path });
        files_under(&dir).into_iter().filter(|path| path.is_file()).filter_map(describe).collect()
    }

    /// Flips a bit before the zeros with which a file may be preallocated. An empty file gains a byte.
    pub(super) fn flip_bit(&self, path: &Path) -> Result<(), Failure> {
        let bytes = fs::read(path).map_err(file_failure)?;
        let at = self.seed.below(bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64 + 1);
        let flipped = bytes.get(at as usize).copied().unwrap_or(0) ^ (1 << self.seed.below(8));
        let file = fs::File::options().write(true).open(path);
        file.and_then(|file| file.write_all_at(&[flipped], at)).map_err(file_failure)
    }
}

/// Returns the [`DataFile::kind`] of a path in the data directory; `None` if no start reads it.
fn kind(path: &Path) -> Option<String> {
    let path = path.to_str()?;
    if ["raft/damaged", "scratch/", "/checkpoint-"].iter().any(|part| path.contains(part)) {
        return None;
    }
    Some(match path.strip_prefix("keystore/repository-").and_then(|rest| rest.split_once('.')) {
        Some((_, extension)) => format!("keystore/repository-.{extension}"),
        None => path.chars().filter(|letter| !letter.is_ascii_digit()).collect(),
    })
}

/// Lists files in an order that does not depend on the file system.
pub(super) fn files_under(dir: &Path) -> Vec<PathBuf> {
    let mut entries: Vec<PathBuf> =
        fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    entries.sort();
    entries.into_iter().flat_map(|path| if path.is_dir() { files_under(&path) } else { vec![path] }).collect()
}
