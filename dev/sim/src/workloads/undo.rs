//! Two users who change their own files in one directory. Each acknowledged change must be in the file audit under its user's name.
//! An undo of the first user's changes must then restore his files, and keep all changes of the second.

use std::collections::BTreeMap;
use std::time::Duration;

use runtime::Seed;

use super::operator::{Operator, succeed, text};
use crate::cluster::{Cli, Command};
use crate::{Failure, Run, Workload};

const CHECKER: &str = "undo";
/// The directory and its export.
const OFFICE: &str = "office";
const SNAPSHOT: &str = "before-office-hours";
const UNDONE: &str = "bob";
const KEPT: &str = "alice";
/// Each user's files in the snapshot. Later numbers are new files.
const OLD_FILES: usize = 3;
const CHANGES_MAX: usize = 12;
const THINK_TIME: Duration = Duration::from_secs(4);
const LIMIT: Duration = Duration::from_mins(5);
const NEW: &str = "new";

/// Returns the content of the old files. An append takes it out of the inode, and so to the defragmenter.
fn old() -> String {
    "old".repeat(types::INLINE_LENGTH_MAX / 3)
}

/// The workload. Each command has a file of its own, because a failed one may or may not have taken effect.
pub struct Undo {
    operator: Operator,
    seed: Seed,
    cli: Cli,
    users: [User; 2],
}

struct User {
    name: &'static str,
    /// By the number of the file.
    changes: Vec<Change>,
    running: Option<Command>,
    due: Duration,
}

struct Change {
    kind: Kind,
    is_acknowledged: bool,
}

#[derive(Clone, Copy)]
enum Kind {
    Append,
    Link,
    Put,
    Rename,
    Remove,
}

impl User {
    fn file(&self, number: usize) -> String {
        format!("{}-{number}", self.name)
    }

    fn begin(&mut self, cli: &Cli, seed: &Seed) {
        let number = self.changes.len();
        let kinds = [Kind::Append, Kind::Link, Kind::Put, Kind::Rename, Kind::Remove];
        let kind = if number < OLD_FILES { crate::run::pick(seed, &kinds) } else { Kind::Put };
        let file = self.file(number);
        let line = match kind {
            Kind::Append => format!("append /{file}"),
            Kind::Link => format!("ln /{file} /{file}.moved"),
            Kind::Put => format!("put - /{file}"),
            Kind::Rename => format!("mv /{file} /{file}.moved"),
            Kind::Remove => format!("rm /{file}"),
        };
        self.running = Some(cli.with_input(NEW.as_bytes()).start(&format!("--context {} fs {line}", self.name)));
        self.changes.push(Change { kind, is_acknowledged: false });
    }

    fn finish(&mut self, limit: Duration) {
        if let Some((command, change)) = self.running.take().zip(self.changes.last_mut()) {
            change.is_acknowledged = succeed(command, limit).is_ok();
        }
    }

    /// Returns the content that each name must have after the undo, or `None` if it must not exist.
    fn expected(&self) -> BTreeMap<String, Option<String>> {
        let mut files: BTreeMap<_, _> = (0..OLD_FILES).map(|number| (self.file(number), Some(old()))).collect();
        for (number, change) in self.changes.iter().enumerate() {
            let file = self.file(number);
            let moved = format!("{file}.moved");
            match change.kind {
                _ if self.name == UNDONE => files.extend([(file, (number < OLD_FILES).then(old)), (moved, None)]),
                _ if !change.is_acknowledged => drop(files.remove(&file)),
                Kind::Append => files.extend([(file, Some(old() + NEW))]),
                Kind::Link => files.extend([(moved, Some(old()))]),
                Kind::Put => files.extend([(file, Some(NEW.to_owned()))]),
                Kind::Rename => files.extend([(file, None), (moved, Some(old()))]),
                Kind::Remove => files.extend([(file, None)]),
            }
        }
        files
    }
}

impl Undo {
    /// Creates the workload.
    pub fn new(run: &Run) -> Self {
        let user = |name| User { name, changes: Vec::new(), running: None, due: Duration::ZERO };
        Self {
            operator: Operator::new(run, CHECKER, THINK_TIME),
            seed: run.world.seed(CHECKER),
            cli: Cli::without_socket(&run.world, &run.add_client_machine(OFFICE)),
            users: [UNDONE, KEPT].map(user),
        }
    }

    fn check_events(&self, user: &User) -> Result<(), Failure> {
        let events = self.operator.insist(&format!("audit --files --user {} --limit 1000", user.name), &[])?.rows();
        for (number, _) in user.changes.iter().enumerate().filter(|(_, change)| change.is_acknowledged) {
            let path = format!("/{OFFICE}/{}", user.file(number));
            let has_path =
                |field: &str| events.iter().any(|event| event.get(field).is_some_and(|found| *found == path));
            let mut links = events.iter().filter_map(|event| event.get("other_paths")?.as_array()).flatten();
            if !has_path("path") && !has_path("new_path") && !links.any(|link| *link == path) {
                return Err(Failure::new(CHECKER, format!("the file audit lacks the change of {path}")));
            }
        }
        Ok(())
    }

    fn check_files(&self) -> Result<(), Failure> {
        let entries = self.operator.insist(&format!("fs ls /{OFFICE}"), &[])?.rows();
        for (file, expected) in self.users.iter().flat_map(User::expected) {
            let exists = entries.iter().any(|entry| text(entry, "name") == file);
            let read = || self.operator.insist(&format!("fs cat /{OFFICE}/{file}"), &[]).map(|output| output.text());
            let found = exists.then(read).transpose()?;
            if found != expected {
                return Err(Failure::new(
                    CHECKER,
                    format!("after the undo, {file} is {found:?} instead of {expected:?}"),
                ));
            }
        }
        Ok(())
    }
}

impl Workload for Undo {
    fn start(&mut self, run: &Run) -> Result<(), Failure> {
        self.operator.require(&format!("export create {OFFICE} /{OFFICE} --no-root-squash"))?;
        for user in &self.users {
            // Only a voter issues certificates, and each attempt goes to a random node.
            let create = format!("user create {} --role client --export {OFFICE} --run-as 0:0", user.name);
            self.operator.insist(&create, &[])?;
            for number in 0..OLD_FILES {
                self.operator.insist(&format!("fs put - /{OFFICE}/{}", user.file(number)), old().as_bytes())?;
            }
        }
        let path = if run.world.seed("undo snapshot").below(2) == 0 { OFFICE } else { "" };
        self.operator.require(&format!("snapshot create {SNAPSHOT} --path /{path}")).map(drop)
    }

    fn tick(&mut self, run: &Run) -> Result<(), Failure> {
        for user in self.users.iter_mut().filter(|user| !user.running.as_ref().is_some_and(Command::is_running)) {
            user.finish(Duration::ZERO);
            if run.world.now() >= user.due && user.changes.len() < CHANGES_MAX {
                user.begin(&self.cli, &self.seed);
                user.due = run.world.now() + THINK_TIME * self.seed.below(200) as u32 / 100;
            }
        }
        Ok(())
    }

    fn check(&mut self, run: &Run) -> Result<(), Failure> {
        self.users.iter_mut().for_each(|user| user.finish(LIMIT));
        self.users.iter().try_for_each(|user| self.check_events(user))?;
        let undo = format!("snapshot rollback {SNAPSHOT} /{OFFICE} --changed-by {UNDONE}");
        if self.operator.insist(&undo, &[])?.last_row().get("undo_snapshot").is_some_and(|name| !name.is_null()) {
            run.world.count("undo");
        }
        self.check_files()
    }

    fn remove_data(&mut self, _: &Run) -> Result<bool, Failure> {
        for entry in self.operator.insist(&format!("fs ls /{OFFICE}"), &[])?.rows() {
            self.operator.delete(&format!("fs rm /{OFFICE}/{}", text(&entry, "name")))?;
        }
        let snapshots = self.operator.insist("snapshot list", &[])?.rows();
        let names = snapshots.iter().map(|row| text(row, "name"));
        for name in names.filter(|name| *name == SNAPSHOT || name.starts_with("before-rollback-")) {
            self.operator.delete(&format!("snapshot delete {name}"))?;
        }
        Ok(true)
    }
}
