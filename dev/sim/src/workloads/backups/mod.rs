//! One user edits trees, a second backs them up to a bucket, and a third prunes, verifies, holds, deletes, tiers and moves the site,
//! all at once.

mod editor;
mod locks;
mod mover;
pub(crate) mod tree;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use runtime::Seed;

use self::editor::Editor;
use self::locks::Locks;
use self::mover::{Mover, url};
use self::tree::{EXCLUDES, INSIDE, OUTSIDE, STAGING};
use super::operator::{Operator, number, text};
use crate::checkers::exclusive;
use crate::checkers::restorable::{History, Rescue};
use crate::cluster::{Output, PASSPHRASE};
use crate::run::pick;
use crate::services::{Sites, Store};
use crate::{Failure, Run, Workload};

const WRITE_KIT: &str = "repo kit cloud --passphrase-file DIR/passphrase --output DIR/kit";
const BACKUP_THINK_TIME: Duration = Duration::from_secs(3);
const MAINTENANCE_THINK_TIME: Duration = Duration::from_secs(1);
const BACKUP: &str = "backup run nightly --accept-shrunk";
const PRUNE: &str = "repo prune cloud --grace 0s";
const LIMIT: &str = "site update cloud --bandwidth-limit";
/// A low limit makes jobs long enough to overlap.
const LIMITS: [&str; 4] = ["off", "off", "256KiB/s", "64KiB/s"];
const SNAPSHOT_PREFIX: &str = "directory-";
const DATA_OBJECTS: &str = "objects/";
pub(crate) const CREDENTIALS: &str = "[default]\naws_access_key_id = simulated\naws_secret_access_key = simulated\n";

/// The workload. It needs [`Sites`], and can continue after a check.
pub struct Backups {
    seed: Seed,
    history: Rc<RefCell<History>>,
    editor: Option<Editor>,
    backups: Operator,
    maintenance: Operator,
    rescue: Rescue,
    /// For `--keep-last`.
    kept: usize,
    cold_data: ColdData,
    mover: Option<Mover>,
    locks: Option<Locks>,
    /// The backup that the running command holds.
    holding: Option<u64>,
}

/// What happens to data after its backup. Tiered data must not be archived, so a run does at most one of the two.
enum ColdData {
    Stays,
    Tiered,
    Archived(Arc<Store>),
}

impl Backups {
    /// Creates the workload.
    pub fn new(run: &Run) -> Self {
        let seed = run.world.seed("backups");
        Self {
            history: Rc::default(),
            editor: None,
            backups: Operator::new(run, "backups", BACKUP_THINK_TIME),
            maintenance: Operator::new(run, "maintenance", MAINTENANCE_THINK_TIME),
            rescue: Rescue::new(run),
            kept: pick(&seed, &[1, 1, 3]),
            cold_data: ColdData::Stays,
            mover: None,
            locks: None,
            holding: None,
            seed,
        }
    }

    /// Also tiers and recalls files.
    pub(crate) fn with_tiering(self) -> Self {
        Self { cold_data: ColdData::Tiered, ..self }
    }

    /// Also archives data objects, as a lifecycle rule does.
    pub(crate) fn with_archiving(self, sites: &Sites) -> Self {
        Self { cold_data: ColdData::Archived(sites.store(&url(0))), ..self }
    }

    /// Also moves the site to other buckets. Archived objects cannot be copied there.
    pub(crate) fn with_moves(self, sites: &Sites) -> Self {
        Self { mover: Some(Mover::new(sites)), ..self }
    }

    /// Also gives the bucket Object Lock, and lowers its retention. Sweeps then delete nothing.
    pub(crate) fn with_object_lock(self, sites: &Sites) -> Self {
        Self { locks: Some(Locks::new(sites.store(&url(0)))), ..self }
    }

    fn begin_backup(&mut self) {
        self.history.borrow_mut().begin_backup();
        let full = if self.seed.below(8) == 0 { " --full" } else { "" };
        self.backups.begin(&format!("{BACKUP}{full}"), &[]);
    }

    fn acknowledge_backup(&self, run: &Run, output: &Output) -> u64 {
        let backup = number(&output.last_row(), "backup");
        self.history.borrow_mut().acknowledge_backup(backup);
        run.world.count("backup");
        backup
    }

    /// Returns the next command of the third user, if the drawn step needs one.
    fn draw_maintenance(&mut self, run: &Run) -> Option<String> {
        let mut history = self.history.borrow_mut();
        let backup = history.newest(self.kept + 1).get(self.seed.below(self.kept as u64 + 1) as usize).copied();
        self.holding = None;
        // These come between the bases, and keep only some of the rows that a backup compares.
        if self.seed.below(6) == 0 {
            let name = format!("{SNAPSHOT_PREFIX}{}", self.seed.below(3));
            let create = format!("snapshot create {name} --path {}", pick(&self.seed, &[INSIDE, OUTSIDE, STAGING]));
            return Some(if self.seed.below(2) == 0 { create } else { format!("snapshot delete {name}") });
        }
        Some(match self.seed.below(22) {
            0..6 => format!("{PRUNE} --detach"),
            6 => "repo verify cloud --read-data 100% --detach".to_owned(),
            7 => format!("backup hold {}", self.holding.insert(backup?)),
            8..10 => {
                let held = *history.held.difference(&history.released).next()?;
                history.released.insert(held);
                format!("backup release {held}")
            }
            10 => {
                history.deleted.insert(backup?);
                format!("backup delete {}", backup?)
            }
            11 => format!("backup undelete {}", backup?),
            12..14 => format!("{LIMIT} {}", pick(&self.seed, &LIMITS)),
            14..16 if self.locks.is_some() => {
                self.locks.as_mut()?.lower(1 + self.seed.below(30));
                return None;
            }
            14..16 => return self.mover.as_mut()?.advance(),
            _ => return self.draw_cooling(run),
        })
    }

    fn draw_cooling(&self, run: &Run) -> Option<String> {
        let path = pick(&self.seed, &[INSIDE, OUTSIDE]);
        let is_rare = self.seed.below(3) == 0;
        match &self.cold_data {
            ColdData::Tiered if is_rare => Some(format!("fs recall {path}")),
            ColdData::Tiered => Some(format!("fs tier {path} --kit DIR/kit --detach")),
            ColdData::Archived(objects) if is_rare => {
                objects.archive(DATA_OBJECTS);
                run.world.count("archiving");
                None
            }
            ColdData::Archived(_) | ColdData::Stays => None,
        }
    }
}

fn bucket_options(bucket: u64) -> String {
    format!("{} --region us-east-1 --credentials-file DIR/credentials", url(bucket))
}

impl Workload for Backups {
    fn start(&mut self, run: &Run) -> Result<(), Failure> {
        for (name, content) in [("passphrase", PASSPHRASE), ("credentials", CREDENTIALS)] {
            std::fs::write(run.world.dir().join(name), content).expect("the world's directory is writable");
        }
        let soft_delete = pick(&self.seed, &["0s", "0s", "10s"]);
        let journal = pick(&self.seed, &["", "", " --continuous 2s --keep-journal 10s"]);
        let lines = [
            format!(
                "site add cloud {} --soft-delete {soft_delete} --passphrase-file DIR/passphrase",
                bucket_options(0)
            ),
            WRITE_KIT.to_owned(),
            format!("fs mkdir -p {INSIDE} {OUTSIDE} {STAGING}"),
            format!("policy create nightly {INSIDE} --site cloud --keep-last {} {EXCLUDES}{journal}", self.kept),
            // It never runs, but lets `fs tier` take files that have moved out, and that only expiring backups have.
            format!("policy create idle {OUTSIDE} --site cloud"),
        ];
        lines.iter().try_for_each(|line| self.backups.require(line).map(drop))
    }

    fn tick(&mut self, run: &Run) -> Result<(), Failure> {
        if !self.editor.as_ref().is_some_and(Editor::is_running) {
            self.editor =
                Some(Editor::start(run, self.backups.any_node(), self.seed.clone(), Rc::clone(&self.history)));
        }
        if let Some(Ok(output)) = self.backups.poll() {
            self.acknowledge_backup(run, &output);
        }
        if self.backups.is_ready() {
            self.begin_backup();
        }
        if let Some(Ok(output)) = self.maintenance.poll() {
            self.history.borrow_mut().held.extend(self.holding);
            let verbs = ["prune", "hold", "undelete", "tier", "recall"].into_iter();
            verbs.filter(|verb| output.line.contains(&format!(" {verb} "))).for_each(|verb| run.world.count(verb));
        }
        if self.maintenance.is_ready()
            && let Some(line) = self.draw_maintenance(run)
        {
            self.maintenance.begin(&line, &[]);
        }
        Ok(())
    }

    fn check(&mut self, run: &Run) -> Result<(), Failure> {
        self.maintenance.interrupt();
        if let Some(Ok(output)) = self.backups.interrupt() {
            self.acknowledge_backup(run, &output);
        }
        if let Some(editor) = self.editor.take() {
            editor.stop(run);
        }
        self.maintenance.insist(&format!("{LIMIT} off"), &[])?;
        exclusive::jobs_end(&self.maintenance)?;
        if let Some(mover) = &mut self.mover {
            mover.finish(run, &self.maintenance)?;
        }
        self.history.borrow_mut().begin_backup();
        let last = self.acknowledge_backup(run, &self.backups.insist(BACKUP, &[])?);
        let snapshots = self.maintenance.insist("snapshot list", &[])?.rows();
        for name in snapshots.iter().map(|row| text(row, "name")).filter(|name| name.starts_with(SNAPSHOT_PREFIX)) {
            self.maintenance.delete(&format!("snapshot delete {name}"))?;
        }
        self.maintenance.insist(PRUNE, &[])?;
        if let Some(locks) = &mut self.locks {
            locks.check(run, &self.maintenance)?;
        }
        let history = self.history.borrow();
        match &self.cold_data {
            ColdData::Stays => {}
            ColdData::Tiered => history.check_live(&self.rescue, &self.maintenance)?,
            ColdData::Archived(objects) => {
                history.check_backup(&self.rescue, last, " --thaw")?;
                objects.unarchive(DATA_OBJECTS);
            }
        }
        history.check(&self.rescue, self.kept)
    }

    fn remove_data(&mut self, _: &Run) -> Result<bool, Failure> {
        // This releases the snapshot of the last backup.
        self.backups.delete("policy delete nightly")?;
        [INSIDE, OUTSIDE, STAGING]
            .iter()
            .try_for_each(|path| self.backups.delete(&format!("fs rm -r {path}")))
            .map(|()| true)
    }
}
