//! Every retained backup restores, from the site and the kit alone, to what the policy covered while it ran. Every other recovery
//! point is a state that the files once had.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use runtime::Seed;
use serde_json::Value;
use types::FileKind;

use crate::cluster::{Cli, Output};
use crate::workloads::backups::tree::{Edit, INSIDE, Inode, OUTSIDE, Tree, XATTR, is_included};
use crate::workloads::operator::{Operator, number, succeed, text};
use crate::{Failure, Run};

const CHECKER: &str = "restorable";
const DEADLINE: Duration = Duration::from_mins(30);
/// The recovery points of journals that one check restores.
const POINTS: usize = 3;

/// What has happened to the files and their backups.
#[derive(Default)]
pub(crate) struct History {
    /// A failed edit can take effect at any time, so the next edit begins a new area.
    areas: Vec<Area>,
    /// The start of the first attempt since the last success. The next success may have joined or resumed that job.
    unresolved: Option<Moment>,
    /// When each successful backup has taken its snapshot, by its number.
    backups: BTreeMap<u64, RangeInclusive<Moment>>,
    /// The backups whose hold was acknowledged.
    pub(crate) held: BTreeSet<u64>,
    /// The backups that a command may have released.
    pub(crate) released: BTreeSet<u64>,
    /// The backups that a command may have deleted.
    pub(crate) deleted: BTreeSet<u64>,
}

/// A subdirectory of both [`INSIDE`] and [`OUTSIDE`].
struct Area {
    /// By the number of edits.
    states: Vec<Tree>,
    acknowledged: usize,
}

/// The number of edits in each area.
type Moment = Vec<usize>;

impl History {
    /// Draws the next edit.
    pub(crate) fn begin_edit(&mut self, seed: &Seed) -> Edit {
        if self.acknowledged().last().is_none_or(|count| Some(count) != self.begun().last()) {
            self.areas.push(Area { states: vec![Tree::default()], acknowledged: 0 });
        }
        let index = self.areas.len() - 1;
        let states = &mut self.areas.last_mut().expect("there is an area").states;
        let mut tree = states.last().expect("an area has a first state").clone();
        let edit = tree.draw(seed, index);
        tree.apply(edit.clone());
        states.push(tree);
        edit
    }

    pub(crate) fn acknowledge_edit(&mut self) {
        self.areas.last_mut().expect("an edit has begun").acknowledged += 1;
    }

    fn acknowledged(&self) -> Moment {
        self.areas.iter().map(|area| area.acknowledged).collect()
    }

    fn begun(&self) -> Moment {
        self.areas.iter().map(|area| area.states.len() - 1).collect()
    }

    pub(crate) fn begin_backup(&mut self) {
        self.unresolved = self.unresolved.take().or_else(|| Some(self.acknowledged()));
    }

    pub(crate) fn acknowledge_backup(&mut self, backup: u64) {
        let start = self.unresolved.take().expect("a backup has begun");
        self.backups.insert(backup, start..=self.begun());
    }

    /// Returns the numbers of the newest `count` successful backups.
    pub(crate) fn newest(&self, count: usize) -> Vec<u64> {
        self.backups.keys().rev().take(count).copied().collect()
    }

    /// Restores all backups and some other recovery points. The policy retains the newest `kept` backups.
    pub(crate) fn check(&self, rescue: &Rescue, kept: usize) -> Result<(), Failure> {
        let listed = rescue.run("repo list")?.rows();
        self.check_retention(&listed.iter().map(|row| number(row, "backup")).collect(), kept)?;
        let is_complete = |row: &&Value| row.get("partial") != Some(&Value::Bool(true));
        for row in listed.iter().filter(|row| is_complete(row) || self.backups.contains_key(&number(row, "backup"))) {
            self.check_backup(rescue, number(row, "backup"), "")?;
        }
        let points = rescue.run("repo list --points")?.rows();
        if points.len() > listed.len() && points.iter().all(|row| is_complete(&row)) {
            for _ in 0..POINTS {
                self.check_restore(rescue, &format!("--at {}", text(&rescue.run.pick(&points), "time")), None)?;
                rescue.run.world.count("restored-point");
            }
        }
        rescue.run("repo check --deep").map(drop)
    }

    fn check_retention(&self, listed: &BTreeSet<u64>, kept: usize) -> Result<(), Failure> {
        let once_retained = listed | &self.deleted;
        let is_recent = |backup: &&u64| once_retained.range(**backup..).count() < kept;
        let recent = self.backups.keys().filter(is_recent).filter(|backup| !self.deleted.contains(backup));
        match recent.chain(self.held.difference(&self.released)).find(|backup| !listed.contains(backup)) {
            Some(backup) => Err(Failure::new(CHECKER, format!("backup {backup} is gone; the site has {listed:?}"))),
            None => Ok(()),
        }
    }

    /// The job of a failed command may have taken its snapshot at any time.
    pub(crate) fn check_backup(&self, rescue: &Rescue, backup: u64, options: &str) -> Result<(), Failure> {
        rescue.run.world.count("restored-backup");
        self.check_restore(rescue, &format!("--backup {backup}{options}"), self.backups.get(&backup))
    }

    fn check_restore(
        &self,
        rescue: &Rescue,
        options: &str,
        when: Option<&RangeInclusive<Moment>>,
    ) -> Result<(), Failure> {
        rescue.run(&format!("restore {options} --path {INSIDE} {}", rescue.target.display()))?;
        let any_time = Moment::new()..=self.begun();
        let compared = self.compare(&rescue.take_tree(INSIDE), INSIDE, when.unwrap_or(&any_time), is_included);
        compared.map_err(|difference| Failure::new(CHECKER, format!("restore {options}: {difference}")))
    }

    /// Reads the files in the cluster, whose only copy may be at the site.
    pub(crate) fn check_live(&self, rescue: &Rescue, operator: &Operator) -> Result<(), Failure> {
        [INSIDE, OUTSIDE].into_iter().try_for_each(|root| {
            operator.require(&format!("fs get -r {root} {}", rescue.target.display()))?;
            let compared = self.compare(&rescue.take_tree(root), root, &(self.acknowledged()..=self.begun()), |_| true);
            compared.map_err(|difference| Failure::new(CHECKER, format!("in the cluster: {difference}")))
        })
    }

    /// Fails with a difference from the most similar state of the period `when`.
    fn compare(
        &self,
        found: &Tree,
        root: &str,
        when: &RangeInclusive<Moment>,
        is_expected: fn(&Path) -> bool,
    ) -> Result<(), String> {
        for (index, area) in self.areas.iter().enumerate() {
            let top = Path::new(root).join(index.to_string());
            let found = found.list(|path| path.starts_with(&top));
            let differences = |state: &Tree| -> Vec<String> {
                let expected = state.list(|path| path.starts_with(&top) && is_expected(path));
                let paths = expected.keys().chain(found.keys()).filter(|path| expected.get(*path) != found.get(*path));
                paths.map(|path| format!("{path:?} is {:?}, not {:?}", found.get(path), expected.get(path))).collect()
            };
            let edits = |moment: &Moment| moment.get(index).copied().unwrap_or(0);
            let states = area.states.get(edits(when.start())..=edits(when.end())).expect("the period is in the past");
            if let Some(difference) = states.iter().map(differences).min_by_key(Vec::len).and_then(|mut all| all.pop())
            {
                return Err(difference);
            }
        }
        Ok(())
    }
}

/// A machine with the kit, and without a node.
pub(crate) struct Rescue {
    run: Run,
    cli: Cli,
    target: PathBuf,
}

impl Rescue {
    pub(crate) fn new(run: &Run) -> Self {
        let machine = run.world.add_machine("rescue");
        Self {
            run: run.clone(),
            cli: Cli::without_socket(&run.world, &machine),
            target: machine.dir().join("restored"),
        }
    }

    fn run(&self, line: &str) -> Result<Output, Failure> {
        let command = self.cli.start(&format!("--json {line} --kit DIR/kit"));
        succeed(command, DEADLINE).map_err(|failure| Failure::new(CHECKER, failure.message))
    }

    /// Reads and removes the local copy of `root`.
    fn take_tree(&self, root: &str) -> Tree {
        let mut tree = Tree::default();
        read_entries(&self.target, Path::new(root), &mut tree).expect("the copy is readable");
        fs::remove_dir_all(&self.target).expect("the copy is writable");
        tree
    }
}

fn read_entries(dir: &Path, path: &Path, tree: &mut Tree) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        let path = path.join(entry.file_name());
        if metadata.is_dir() {
            read_entries(&entry.path(), &path, tree)?;
        }
        tree.insert(path, metadata.ino(), read_inode(&entry.path(), &metadata)?);
    }
    Ok(())
}

fn read_inode(file: &Path, metadata: &fs::Metadata) -> io::Result<Inode> {
    let mut value = [0_u8; 64];
    let length = rustix::fs::lgetxattr(file, XATTR, &mut value).ok();
    let xattr = length.and_then(|length| value.get(..length)).map(Bytes::copy_from_slice);
    let mode = metadata.mode() & 0o7777;
    let inode = Inode { kind: FileKind::Directory, content: Bytes::new(), mode, mtime: None, xattr };
    Ok(if metadata.is_file() {
        Inode { kind: FileKind::File, content: fs::read(file)?.into(), mtime: Some(metadata.mtime()), ..inode }
    } else if metadata.is_symlink() {
        Inode { kind: FileKind::Symlink, content: fs::read_link(file)?.into_os_string().into_vec().into(), ..inode }
    } else {
        inode
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_holds_an_edit_that_was_acknowledged_before_its_first_attempt() {
        let mut history = History::default();
        history.begin_backup();
        history.begin_edit(&testkit::seed());
        history.acknowledge_edit();
        for backup in [1, 2] {
            history.begin_backup();
            history.acknowledge_backup(backup);
        }
        let accepts = |backup, state| history.compare(state, INSIDE, &history.backups[&backup], is_included).is_ok();
        let states = &history.areas[0].states;
        assert!(accepts(1, &states[0]) && accepts(1, &states[1]));
        assert!(!accepts(2, &states[0]) && accepts(2, &states[1]));
    }

    #[test]
    fn held_backup_must_outlast_its_retention() {
        let mut history = History { held: [1].into(), ..History::default() };
        assert!(history.check_retention(&[2].into(), 1).is_err());
        history.released.insert(1);
        assert!(history.check_retention(&[2].into(), 1).is_ok());
    }
}
