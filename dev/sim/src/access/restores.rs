//! Snapshots, backups, and the commands that bring back what they hold.
//!
//! The model does not predict which inodes a job replaces, so it takes the paths and inode numbers from the cluster. If the
//! versions of a file have different ACLs, it checks the job's choice against [`Versions::bounds`], and continues with it.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Error, Result};
use serde_json::Value;

use super::model::{Acl, Bounds, Entries, Inode, Level, Model, Name, Snapshot, Tree, Visit, find, is_within, lin_at};
use super::{EXPORTS, History, USERS, clients, export_name, split, uid, word};
use crate::cluster::{Cluster, sleep, world};
use crate::workloads::operator::{number, text};

/// The time for the upload of the last withdrawal.
const UPLOAD_TIME: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(super) struct Backup {
    number: u64,
    finished: String,
    step: usize,
    model: Model,
}

/// The ACLs on which that of a restored file depends.
struct Versions {
    /// Those of the versions from which it may come.
    saved: Vec<Acl>,
    /// The last that the same inodes are known to have had.
    latest: Vec<Acl>,
    /// Those of the inodes whose names it takes.
    replaced: Vec<Acl>,
    /// Whether the job may give less than all of them do (docs/restore.md#permissions): the inode was last in another place, or
    /// another with a different ACL has its name.
    may_narrow: bool,
}

impl Versions {
    fn all(&self) -> impl Iterator<Item = &Acl> {
        self.saved.iter().chain(&self.latest).chain(&self.replaced)
    }

    /// Nobody gets more than before the job, and nobody loses what all versions give.
    fn bounds(&self, model: &Model, user: Name) -> Bounds {
        let granted = |acl: &Acl| model.granted(user, acl);
        let latest = self.latest.iter().map(granted).max().unwrap_or_default();
        let least = self.all().map(granted).min().filter(|_| !self.may_narrow).unwrap_or_default();
        least..=self.replaced.iter().map(granted).fold(latest, Level::min)
    }
}

impl History {
    /// Half of the snapshots cover only one directory, which need not concern the file.
    pub(super) fn snapshot(&mut self, _: &Visit) -> Result<bool> {
        let name = format!("step{}", self.step);
        let directories = self.model.tree.iter().filter(|(_, inode)| !inode.is_file).map(|(path, _)| path.clone());
        let root = self.choose(directories).filter(|_| self.one_in(2)).unwrap_or_default();
        self.command(&format!("snapshot create {name} --path {root}/"))?;
        let mut tree = self.model.tree.clone();
        tree.retain(|path, _| is_within(path, &root) || is_within(&root, path));
        self.model.snapshots.push(Snapshot { name, root, tree });
        Ok(true)
    }

    pub(super) fn back_up(&mut self, _: &Visit) -> Result<bool> {
        let job = self.command("backup run all")?.pop().context("the backup has no report")?;
        let finished = text(&job, "finished").to_owned();
        self.backups.push(Backup {
            number: number(&job, "backup"),
            finished,
            step: self.step,
            model: self.model.clone(),
        });
        self.learn_snapshots();
        Ok(true)
    }

    /// Adds the snapshots that a job has taken before it changed anything, and drops those that it has deleted.
    fn learn_snapshots(&mut self) {
        let rows = self.admin.rows("snapshot list");
        let learn = |row: &Value| {
            let known = self.model.snapshots.iter().find(|snapshot| snapshot.name == text(row, "name")).cloned();
            known.unwrap_or_else(|| Snapshot {
                name: text(row, "name").to_owned(),
                root: String::new(),
                tree: self.model.tree.clone(),
            })
        };
        self.model.snapshots = rows.iter().filter(|row| text(row, "state") == "live").map(learn).collect();
    }

    /// Chooses a snapshot, and a path in it at or above the file.
    fn any_source(&self, focus: &Visit, suits: impl Fn(&str) -> bool) -> Option<(Snapshot, String)> {
        let snapshot =
            self.choose(self.model.snapshots.iter().filter(|snapshot| !snapshot.name.starts_with("backup")))?;
        let top = self.on_path(&snapshot.tree, focus, |path| is_within(path, &snapshot.root) && suits(path))?;
        Some((snapshot.clone(), top))
    }

    fn has_parent(&self, path: &str) -> bool {
        let (parent, _) = split(path);
        parent.is_empty() || self.model.tree.contains_key(parent)
    }

    pub(super) fn roll_back(&mut self, focus: &Visit) -> Result<bool> {
        let Some((source, top)) = self.any_source(focus, |path| self.has_parent(path)) else { return Ok(false) };
        self.restore(&format!("snapshot rollback {} {top}", source.name), &subtree(&source.tree, &top, &top))
    }

    /// The job also recreates the missing directories above the path.
    pub(super) fn restore_removed(&mut self, focus: &Visit) -> Result<bool> {
        let is_missing = |path: &str| !self.model.tree.contains_key(path);
        let Some((mut source, top)) = self.any_source(focus, is_missing) else { return Ok(false) };
        source.tree.retain(|path, _| is_missing(path) && (is_within(path, &top) || is_within(&top, path)));
        self.restore(&format!("snapshot restore {} {top}", source.name), &source.tree)
    }

    pub(super) fn restore_copy(&mut self, focus: &Visit) -> Result<bool> {
        let chosen = self.any_source(focus, |path| path != "/a").zip(self.new_path("copy"));
        let Some(((source, top), copy)) = chosen else { return Ok(false) };
        self.restore(
            &format!("snapshot restore {} {top} --to {copy}", source.name),
            &subtree(&source.tree, &top, &copy),
        )
    }

    pub(super) fn restore_backup(&mut self, focus: &Visit) -> Result<bool> {
        let Some(Backup { number, model, .. }) = self.choose(&self.backups).cloned() else { return Ok(false) };
        let suits = |path: &str| path != focus.path && self.has_parent(path);
        let Some(top) = self.on_path(&model.tree, focus, suits) else { return Ok(false) };
        let line = format!("restore --kit DIR/kit --backup {number} --path {top} --to-cluster --overwrite {top}");
        self.restore(&line, &subtree(&model.tree, &top, &top))
    }

    /// Runs a job that puts the inodes of `source` at their paths.
    fn restore(&mut self, line: &str, source: &Tree) -> Result<bool> {
        self.command(line)?;
        self.learn_snapshots();
        self.learn_tree(|path, _| Vec::from_iter(source.get(path).cloned()))?;
        if let Some(path) = source.keys().find(|path| !self.model.tree.contains_key(*path)) {
            self.disagree(format!("{path} was not restored"));
        }
        self.sweep();
        Ok(true)
    }

    /// Users only write and remove files. So a file that exists keeps its ACL, and a removed one comes from some snapshot.
    pub(super) fn undo(&mut self, focus: &Visit) -> Result<bool> {
        let suits = |path: &str| path != focus.path && self.model.tree.contains_key(path);
        let Some((source, top)) = self.any_source(focus, suits) else { return Ok(false) };
        self.command(&format!("snapshot rollback {} {top} --changed-by {}", source.name, uid(focus.user)))?;
        self.learn_snapshots();
        let Model { tree, snapshots, .. } = self.model.clone();
        self.learn_tree(|path, lin| match find(&tree, lin).or(tree.get(path)) {
            Some(current) => vec![current.clone()],
            None => snapshots.iter().filter_map(|snapshot| snapshot.tree.get(path).cloned()).collect(),
        })?;
        self.sweep();
        Ok(true)
    }

    /// Reads the tree after a job. `sources` returns the versions from which the job may have made the inode at a path.
    fn learn_tree(&mut self, sources: impl Fn(&str, u64) -> Vec<Inode>) -> Result<()> {
        let mut inodes = BTreeMap::<u64, Vec<String>>::new();
        let mut private = Vec::new();
        for row in self.admin.rows("fs ls -lR /") {
            private.extend(text(&row, "mode").ends_with("00").then(|| number(&row, "lin")));
            inodes.entry(number(&row, "lin")).or_default().push(text(&row, "path").to_owned());
        }
        let mut tree = Tree::new();
        for (lin, paths) in inodes {
            let saved = Vec::from_iter(paths.iter().flat_map(|path| sources(path, lin)));
            let inode = match saved.first() {
                Some(first) => {
                    Inode { lin, acl: self.restored_acl(&paths, &saved, private.contains(&lin))?, ..first.clone() }
                }
                None => find(&self.model.tree, lin).cloned().with_context(|| format!("{paths:?} is unexpected"))?,
            };
            tree.extend(paths.into_iter().map(|path| (path, inode.clone())));
        }
        for export in EXPORTS {
            if lin_at(&tree, export).is_some_and(|lin| Some(lin) != lin_at(&self.model.tree, export)) {
                self.clients.unmount(export);
            }
        }
        self.model.tree = tree;
        Ok(())
    }

    fn restored_acl(&mut self, paths: &[String], saved: &[Inode], is_private: bool) -> Result<Acl> {
        let latest = |old: &Inode| self.model.latest(old.lin).map_or(old, |(_, last)| last).acl.clone();
        let has_moved = |old: &Inode| {
            self.model
                .latest(old.lin)
                .is_some_and(|(tree, _)| paths.iter().any(|path| lin_at(tree, path) != Some(old.lin)))
        };
        let replaced = Vec::from_iter(paths.iter().filter_map(|path| self.model.tree.get(path)));
        let has_rival = |old: &Inode| {
            replaced.iter().any(|new| new.lin != old.lin && (new.acl != old.acl || new.acl != latest(old)))
        };
        let versions = Versions {
            saved: saved.iter().map(|old| old.acl.clone()).collect(),
            latest: saved.iter().map(latest).collect(),
            replaced: replaced.iter().map(|new| new.acl.clone()).collect(),
            may_narrow: saved.iter().any(|old| has_moved(old) || has_rival(old)),
        };
        let (path, first) = paths.first().zip(saved.first()).context("a restored inode has a name and a source")?;
        if !is_private && versions.all().all(|acl| *acl == first.acl) {
            return Ok(first.acl.clone());
        }
        let shown = self.admin.try_json(&format!("fs acl {path}"))?;
        // A directory may pass the inherited entry on without having it.
        let follows = shown.get("follows_access_list") == Some(&Value::Bool(true))
            && !is_private
            && (first.is_file || shown.get("entries") == shown.get("inheritable"));
        let acl = match versions.all().find(|acl| follows && matches!(acl, Acl::Follows(_))) {
            Some(inherited) => inherited.clone(),
            None => Acl::Only(entries(&shown, "entries")?),
        };
        self.note(format!("  {path} has {acl:?}"));
        world().trace().tally("probe restored-acl".to_owned());
        for user in USERS {
            let (level, bounds) = (self.model.granted(user, &acl), versions.bounds(&self.model, user));
            if !bounds.contains(&level) && !self.deleted.contains(user) && first.owner != Some(user) {
                self.disagree(format!("the ACL of {path} gives {user} {level:?} instead of {bounds:?}"));
            }
        }
        Ok(acl)
    }

    /// Loses the cluster, and recovers any backup into a new one. The newest backup is all that is left of today's files.
    pub(super) fn recover(&mut self) -> Result<()> {
        let newest = self.backups.last().cloned().context("there is a backup")?;
        let chosen = self.choose(&self.backups).cloned().context("there is a backup")?;
        EXPORTS.into_iter().for_each(|export| self.clients.unmount(export));
        sleep(UPLOAD_TIME);
        self.replace_cluster()?;
        let at = if chosen.number == newest.number { String::new() } else { format!(" --at {}", chosen.finished) };
        self.command(&format!("cluster recover --kit DIR/kit{at}"))?;
        world().trace().tally(format!("command recover{at:.5}"));
        self.backups.clear();
        self.links.values_mut().for_each(|link| link.has_ended |= link.step > chosen.step);
        let recovered = common_settings(&chosen.model, &self.model);
        self.model = Model { tree: newest.model.tree.clone(), ..common_settings(&newest.model, &self.model) };
        self.learn_tree(|path, _| Vec::from_iter(chosen.model.tree.get(path).cloned()))?;
        self.model = Model { tree: self.model.tree.clone(), ..recovered };
        self.learn_snapshots();
        self.sweep();
        // An export that was deleted since is back, though closed to all hosts.
        for export in chosen.model.exports.into_keys() {
            if !self.model.exports.contains_key(export) && self.model.tree.contains_key(export) {
                self.command(&format!("export delete {}", export_name(export)))?;
            }
        }
        Ok(())
    }

    fn replace_cluster(&mut self) -> Result<()> {
        let lost = self.cluster.take().context("there is a cluster")?;
        let addresses = Vec::from_iter(lost.nodes().iter().map(|node| node.address().to_string()));
        drop(lost);
        let cluster = Cluster::formed_with(1, &clients::listeners()).map_err(Error::msg)?;
        self.admin = cluster.cli(1).in_dir(world().dir());
        self.clients.move_to(&cluster);
        self.cluster = Some(cluster);
        let server = self.clients.server.to_string();
        for user in USERS {
            let path = world().dir().join(user).join("config.toml");
            let edited = addresses.iter().fold(fs::read_to_string(&path)?, |config, old| config.replace(old, &server));
            fs::write(path, edited)?;
        }
        Ok(())
    }
}

/// Returns the settings of a backup with every later withdrawal, and without any later grant.
fn common_settings(saved: &Model, later: &Model) -> Model {
    let mut model =
        Model { members: &saved.members & &later.members, barred: &saved.barred | &later.barred, ..Model::default() };
    for (path, mut export) in saved.exports.clone() {
        let Some(later) = later.exports.get(path) else { continue };
        export.is_read_only |= later.is_read_only;
        export.hides_snapshots |= later.hides_snapshots;
        model.exports.insert(path, export);
    }
    for (path, new) in &later.lists {
        let old = saved.lists.get(path).unwrap_or(new);
        let given = |who: &str, list: &Entries| match USERS.into_iter().find(|user| who == format!("user:{user}")) {
            Some(user) => model.by_entries(user, list),
            None => list.get(who).copied().unwrap_or_default(),
        };
        let common = old.keys().chain(new.keys()).map(|who| (who.clone(), given(who, old).min(given(who, new))));
        let list = common.filter(|(who, level)| *level > Level::None || who.starts_with("user:")).collect();
        model.lists.insert(*path, list);
    }
    model
}

/// Returns the part of a tree within `top`, moved to `target`.
fn subtree(tree: &Tree, top: &str, target: &str) -> Tree {
    let within = tree.iter().filter(|(path, _)| is_within(path, top));
    within.map(|(path, inode)| (path.replacen(top, target, 1), inode.clone())).collect()
}

/// Parses the entries for users and groups in a field of a command's output.
pub(super) fn entries(row: &Value, field: &str) -> Result<Entries> {
    let parse = |entry: &Value| -> Result<(String, Level)> {
        let level =
            [Level::None, Level::Read, Level::Write].into_iter().find(|level| word(*level) == text(entry, "level"));
        Ok((text(entry, "who").to_owned(), level.with_context(|| format!("unknown level in {entry}"))?))
    };
    let all = row.get(field).and_then(Value::as_array).with_context(|| format!("no {field} in {row}"))?;
    let is_account = |who: &str| who.starts_with("group:") || USERS.iter().any(|user| who == format!("user:{user}"));
    all.iter().filter(|entry| is_account(text(entry, "who"))).map(parse).collect()
}
