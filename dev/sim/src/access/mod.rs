//! Random histories of the commands that change access, compared with a model.
//!
//! Each step has a *focus*: a user, an export and a file. The user opens the file, the admin runs a command that concerns one of
//! the three, and the user tries the old handles and every way in. So do others whose access should have changed.

mod clients;
mod commands;
mod model;
mod probes;
mod restores;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Error, Result};
use runtime::Seed;
use serde_json::Value;

use self::clients::Clients;
use self::model::{Acl, Inode, Level, Model, Name, Visit, is_within};
use self::restores::Backup;
use crate::cluster::{Cli, Cluster, within, world};
use crate::run::pick;
use crate::workloads::operator::{number, text};
use crate::{Failure, World};

const STEPS: usize = 20;
/// The step before which half of the histories lose their cluster, and recover it.
const RECOVERY_STEP: usize = 17;
const USERS: [Name; 3] = ["ann", "bob", "carl"];
const GROUPS: [Name; 2] = ["finance", "payroll"];
/// Outer ones first.
const EXPORTS: [Name; 4] = ["/a", "/b", "/a/new", "/a/old"];
/// The exports that have created their own directories.
const CREATORS: [Name; 3] = ["/a", "/b", "/a/new"];
const NFS_OPTIONS: &str = "--nfs --insecure --clients 10.0.0.0/8";

/// Runs one history. If it fails, it prints all commands and disagreements to standard error.
///
/// # Errors
/// A command has failed, or a user has got more or less than the model says.
pub fn access(world: &World) -> Result<(), Failure> {
    within(world, || {
        let mut history = History::new(world.seed("access"))?;
        if let Err(error) = history.run() {
            history.disagree(format!("{error:#}"));
        }
        let Some(first) = history.disagreements.first() else { return Ok(()) };
        eprintln!("{}", history.log.join("\n"));
        Err(Failure::new("access", format!("{first} (1 of {})", history.disagreements.len())))
    })
}

struct History {
    seed: Seed,
    clients: Clients,
    /// `None` while it is lost.
    cluster: Option<Cluster>,
    admin: Cli,
    /// Has the users' certificates.
    users: Cli,
    model: Model,
    /// The users whose certificates and links have ended.
    revoked: BTreeSet<Name>,
    deleted: BTreeSet<Name>,
    /// By ID.
    links: BTreeMap<String, Link>,
    backups: Vec<Backup>,
    step: usize,
    log: Vec<String>,
    disagreements: Vec<String>,
}

#[derive(Clone)]
struct Link {
    /// The creator, and the shared directory.
    origin: Visit,
    lin: u64,
    token: String,
    step: usize,
    has_ended: bool,
}

impl History {
    /// In one history of eight, the admin and the users connect to different nodes.
    fn new(seed: Seed) -> Result<Self, Failure> {
        wire::install_crypto_provider();
        let cluster = Cluster::formed_with(if seed.below(8) == 0 { 3 } else { 1 }, &clients::listeners())?;
        let users = cluster.cli_without_cluster().clone();
        Ok(Self {
            seed,
            clients: Clients::new(&cluster, text(&users.try_json("context list")?, "cluster").to_owned()),
            admin: cluster.cli(1),
            users,
            cluster: Some(cluster),
            model: Model::default(),
            revoked: BTreeSet::new(),
            deleted: BTreeSet::new(),
            links: BTreeMap::new(),
            backups: Vec::new(),
            step: 0,
            log: Vec::new(),
            disagreements: Vec::new(),
        })
    }

    fn run(&mut self) -> Result<()> {
        let mut focus = self.set_up()?;
        for step in 1..=STEPS {
            self.step = step;
            if step == RECOVERY_STEP && self.one_in(2) {
                self.recover()?;
            }
            // Several commands in a row about one file find more than as many unrelated ones.
            if self.one_in(2) {
                focus = self.choose_focus().unwrap_or(focus);
            }
            self.publish(&focus);
            self.model.last_seen.extend(self.model.tree.values().map(|inode| (inode.lin, inode.clone())));
            let before = self.model.clone();
            let held = self.hold(&focus);
            self.run_any_command(&focus)?;
            self.probe_after_command(&focus, held, &before)?;
        }
        self.sweep();
        Ok(())
    }

    /// Returns the first focus.
    fn set_up(&mut self) -> Result<Visit> {
        self.admin.all_ok(&["group create finance", "group create payroll"]);
        for (user, group) in [("ann", "finance"), ("bob", "finance"), ("carl", "payroll")] {
            self.command(&format!("user create {user} --uid {} --no-password --group {group}", uid(user)))?;
            self.model.members.insert((user, group));
        }
        for export in CREATORS {
            let payroll = pick(&self.seed, &[Level::Read, Level::Write]);
            let list = [("group:finance".to_owned(), Level::Write), ("group:payroll".to_owned(), payroll)];
            self.export(export, list.into())?;
        }
        self.admin.all_ok(&["fs mkdir /a/old", "fs mkdir /a/old/deep"]);
        self.export("/a/old", BTreeMap::new())?;
        let exports = EXPORTS.map(|export| format!("--export {}", export_name(export))).join(" ");
        for user in USERS {
            self.admin.try_ok(&format!("user create {user} --role client {exports} --output DIR/{user}"))?;
        }
        let focus = self.create_files()?;
        std::fs::create_dir(world().dir().join("bucket"))?;
        self.admin.add_site("file://DIR/bucket");
        self.command("policy create all --site cloud /")?;
        self.snapshot(&focus)?;
        self.back_up(&focus)?;
        Ok(focus)
    }

    /// Puts a file into each directory, and returns Ann's visit to the one that she owns.
    fn create_files(&mut self) -> Result<Visit> {
        let owned = pick(&self.seed, &EXPORTS);
        let ann = Visit { user: "ann", export: owned, path: owned.to_owned(), snapshot: None };
        self.clients.nfs_create(&ann, "file")?;
        for directory in EXPORTS.into_iter().chain(["/a/old/deep"]) {
            self.admin.with_input(b"text").try_ok(&format!("fs append {directory}/file"))?;
        }
        let own = format!("{owned}/file");
        self.note(format!("ann owns {own}"));
        for row in self.admin.rows("fs ls -lR /") {
            let path = text(&row, "path");
            let creator = CREATORS.into_iter().rfind(|export| is_within(path, export)).context("a stray file")?;
            let inode = Inode {
                lin: number(&row, "lin"),
                is_file: text(&row, "kind") == "file",
                owner: (path == own).then_some(ann.user),
                acl: Acl::Follows(creator),
            };
            self.model.tree.insert(path.to_owned(), inode);
        }
        Ok(Visit { path: own, ..ann })
    }

    /// Prefers a user who has something to lose. The others may also come for a file that has been removed.
    fn choose_focus(&self) -> Option<Visit> {
        if self.one_in(3) {
            return self.choose(self.visits()).map(|visit| Visit { snapshot: None, ..visit });
        }
        let has_access =
            |visit: &Visit| visit.snapshot.is_none() && *probes::expected(&self.model, visit).start() > Level::None;
        self.choose(self.visits().into_iter().filter(has_access))
    }

    /// Returns every visit to a file, today and in the snapshots that the admin has made.
    fn visits(&self) -> Vec<Visit> {
        let past = self.model.snapshots.iter().filter(|snapshot| snapshot.name.starts_with("step"));
        let mut visits = Vec::new();
        for snapshot in past.map(Some).chain([None]) {
            let tree = snapshot.map_or(&self.model.tree, |past| &past.tree);
            let is_covered = |export: &str| snapshot.is_none_or(|past| is_within(export, &past.root));
            for (path, _) in tree.iter().filter(|(_, inode)| inode.is_file) {
                for export in EXPORTS.into_iter().filter(|export| is_within(path, export) && is_covered(export)) {
                    visits.extend(USERS.map(|user| Visit {
                        user,
                        export,
                        path: path.clone(),
                        snapshot: snapshot.map(|past| past.name.clone()),
                    }));
                }
            }
        }
        visits
    }

    /// Runs a command as the admin, and returns the objects that it prints.
    fn command(&mut self, line: &str) -> Result<Vec<Value>> {
        self.note(format!("holdfast {line}"));
        let output = self.admin.run_json(line);
        if output.code == Some(0) { Ok(output.rows()) } else { Err(Error::msg(output.to_string())) }
    }

    fn note(&mut self, line: String) {
        world().record(format_args!("step {}: {line}", self.step));
        self.log.push(format!("step {}: {line}", self.step));
    }

    fn disagree(&mut self, finding: String) {
        self.note(format!("  WRONG: {finding}"));
        self.disagreements.push(format!("in step {}, {finding}", self.step));
    }

    fn one_in(&self, count: u64) -> bool {
        self.seed.below(count) == 0
    }

    fn choose<T: Clone>(&self, choices: impl IntoIterator<Item = T>) -> Option<T> {
        let choices: Vec<T> = choices.into_iter().collect();
        (!choices.is_empty()).then(|| pick(&self.seed, &choices))
    }
}

fn uid(user: Name) -> u32 {
    2001 + USERS.iter().position(|known| *known == user).expect("the user exists") as u32
}

/// Returns the parent and the last name of a path.
fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').expect("the path is absolute")
}

fn export_name(export: Name) -> Name {
    split(export).1
}

/// Returns a level as commands spell it.
fn word(level: Level) -> String {
    format!("{level:?}").to_lowercase()
}
