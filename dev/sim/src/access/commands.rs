//! The commands of a history, and what each does to the model. Those that bring back earlier files are in `restores`.

use anyhow::{Result, ensure};

use super::model::{Acl, Entries, Export, Level, Name, Tree, Visit, is_within, lin_at};
use super::{GROUPS, History, Link, NFS_OPTIONS, USERS, export_name, probes, split, word};
use crate::cluster::world;
use crate::run::pick;
use crate::workloads::operator::text;

/// Runs a command that concerns the focus, or returns `false` if it is not possible now.
type Command = fn(&mut History, &Visit) -> Result<bool>;

/// With their names and weights. Those that give access back are rarely possible, and then likely, so that some always remains.
const COMMANDS: [(&str, usize, Command); 21] = [
    ("export-allow", 8, History::allow),
    ("export-disallow", 4, History::disallow),
    ("export-settings", 2, History::change_settings),
    ("export-delete", 2, History::delete_export),
    ("export-create", 30, History::create_export),
    ("group", 6, History::change_membership),
    ("user-block", 2, History::block),
    ("user-unblock", 30, History::unblock),
    ("user-revoke-or-delete", 1, History::dismiss),
    ("link-revoke", 2, History::revoke_link),
    ("acl-only", 9, History::close),
    ("hard-link", 4, History::hard_link),
    ("remove", 3, History::remove),
    ("remove-as-user", 3, History::remove_as_user),
    ("snapshot", 3, History::snapshot),
    ("backup", 2, History::back_up),
    ("rollback", 6, History::roll_back),
    ("undo", 5, History::undo),
    ("restore-removed", 10, History::restore_removed),
    ("restore-copy", 2, History::restore_copy),
    ("restore-backup", 4, History::restore_backup),
];

impl History {
    pub(super) fn run_any_command(&mut self, focus: &Visit) -> Result<()> {
        let weighted = Vec::from_iter(COMMANDS.into_iter().flat_map(|(name, weight, run)| vec![(name, run); weight]));
        loop {
            let (name, run) = pick(&self.seed, &weighted);
            if run(self, focus)? {
                world().trace().tally(format!("command {name}"));
                return Ok(());
            }
        }
    }

    /// Chooses an export that contains the file. It may be above or below that of the focus.
    fn any_export(&self, focus: &Visit) -> Option<Name> {
        let exports = self.model.exports.keys().copied();
        self.choose(exports.filter(|export| is_within(&focus.path, export) && self.model.tree.contains_key(*export)))
    }

    /// Chooses the file or a directory above it.
    pub(super) fn on_path(&self, tree: &Tree, focus: &Visit, suits: impl Fn(&str) -> bool) -> Option<String> {
        self.choose(tree.keys().filter(|path| is_within(&focus.path, path) && suits(path)).cloned())
    }

    /// Chooses an unused path in any directory.
    pub(super) fn new_path(&self, prefix: &str) -> Option<String> {
        let directories = self.model.tree.iter().filter(|(_, inode)| !inode.is_file);
        self.choose(directories.map(|(path, _)| format!("{path}/{prefix}{}", self.step)))
    }

    fn any_entries(&self, focus: &Visit, count: usize) -> Entries {
        let users = [focus.user, pick(&self.seed, &USERS)].into_iter().filter(|user| !self.deleted.contains(user));
        let trustees = Vec::from_iter(
            users.map(|user| format!("user:{user}")).chain(GROUPS.map(|group| format!("group:{group}"))),
        );
        let levels = [Level::None, Level::Read, Level::Read, Level::Write, Level::Write, Level::Write];
        (0..count).map(|_| (pick(&self.seed, &trustees), pick(&self.seed, &levels))).collect()
    }

    /// Without entries, the directory keeps the list that it has, if any.
    pub(super) fn export(&mut self, export: Name, list: Entries) -> Result<()> {
        self.clients.unmount(export);
        self.command(&format!(
            "export create {} {export} {NFS_OPTIONS}{}",
            export_name(export),
            options("allow", &list)
        ))?;
        self.model.exports.insert(export, Export::default());
        if !list.is_empty() {
            self.model.lists.insert(export, list);
        }
        Ok(())
    }

    fn create_export(&mut self, focus: &Visit) -> Result<bool> {
        if self.model.exports.contains_key(focus.export) || !self.model.tree.contains_key(focus.export) {
            return Ok(false);
        }
        let list = self.any_entries(focus, pick(&self.seed, &[0, 3]));
        self.export(focus.export, list).map(|()| true)
    }

    fn delete_export(&mut self, focus: &Visit) -> Result<bool> {
        let Some(export) = self.any_export(focus) else { return Ok(false) };
        self.command(&format!("export delete {}", export_name(export)))?;
        self.model.exports.remove(export);
        self.links.values_mut().for_each(|link| link.has_ended |= link.origin.export == export);
        Ok(true)
    }

    /// A first list starts from what `export show` prints.
    fn allow(&mut self, focus: &Visit) -> Result<bool> {
        let Some(export) = self.any_export(focus) else { return Ok(false) };
        let name = export_name(export);
        let mut list = match self.model.lists.get(export) {
            Some(list) => list.clone(),
            None => super::restores::entries(&self.admin.try_json(&format!("export show {name}"))?, "allow")?,
        };
        let entries = self.any_entries(focus, 1);
        self.command(&format!("export update {name}{}", options("allow", &entries)))?;
        list.extend(entries);
        self.model.lists.insert(export, list);
        Ok(true)
    }

    /// The command must refuse to remove an entry that keeps a user from what his groups give.
    fn disallow(&mut self, focus: &Visit) -> Result<bool> {
        let Some(export) = self.any_export(focus) else { return Ok(false) };
        let listed = self.model.lists.get(export).into_iter().flat_map(|list| list.keys().cloned());
        let exists = |who: &String| !self.deleted.iter().any(|user| who.ends_with(*user));
        let Some(who) = self.choose(listed.filter(exists)) else { return Ok(false) };
        let mut after = self.model.clone();
        after.lists.entry(export).or_default().remove(&who);
        let list = Acl::Follows(export);
        let widens = USERS.into_iter().any(|user| after.granted(user, &list) > self.model.granted(user, &list));
        let outcome = self.command(&format!("export update {} --disallow {who}", export_name(export)));
        if widens {
            ensure!(outcome.is_err(), "the withdrawal has given {who} more");
        } else {
            outcome?;
            self.model = after;
        }
        Ok(true)
    }

    fn change_settings(&mut self, focus: &Visit) -> Result<bool> {
        let Some(export) = self.any_export(focus) else { return Ok(false) };
        let settings = Export { is_read_only: self.one_in(2), hides_snapshots: self.one_in(2) };
        let mode = if settings.is_read_only { "--read-only" } else { "--read-write" };
        let snapshots = if settings.hides_snapshots { "--no-snapshots" } else { "--snapshots" };
        self.command(&format!("export update {} {mode} {snapshots}", export_name(export)))?;
        self.model.exports.insert(export, settings);
        Ok(true)
    }

    fn change_membership(&mut self, &Visit { user, .. }: &Visit) -> Result<bool> {
        if self.deleted.contains(user) {
            return Ok(false);
        }
        let group = pick(&self.seed, &GROUPS);
        let was_member = self.model.members.remove(&(user, group));
        if !was_member {
            self.model.members.insert((user, group));
        }
        self.command(&format!("group {} {group} {user}", if was_member { "remove" } else { "add" })).map(|_| true)
    }

    fn block(&mut self, &Visit { user, .. }: &Visit) -> Result<bool> {
        if !self.model.barred.insert(user) {
            return Ok(false);
        }
        self.command(&format!("user block {user}")).map(|_| true)
    }

    fn unblock(&mut self, &Visit { user, .. }: &Visit) -> Result<bool> {
        if self.deleted.contains(user) || !self.model.barred.remove(user) {
            return Ok(false);
        }
        self.command(&format!("user unblock {user}")).map(|_| true)
    }

    /// Revokes or deletes a user. That is final, so a history does it only once.
    fn dismiss(&mut self, &Visit { user, .. }: &Visit) -> Result<bool> {
        if !self.revoked.is_empty() {
            return Ok(false);
        }
        self.revoked.insert(user);
        if self.one_in(2) {
            return self.command(&format!("user revoke {user}")).map(|_| true);
        }
        self.deleted.insert(user);
        self.model.barred.insert(user);
        self.command(&format!("user delete {user}")).map(|_| true)
    }

    /// Lets the user try to share a directory above the file, unless he has done so.
    pub(super) fn publish(&mut self, focus: &Visit) {
        if self.links.values().any(|link| link.covers(focus) && !link.has_ended) {
            return;
        }
        let suits = |path: &str| path != focus.path && is_within(path, focus.export);
        let Some(path) = self.on_path(&self.model.tree, focus, suits) else { return };
        let inner = path.strip_prefix(focus.export).filter(|inner| !inner.is_empty()).unwrap_or("/");
        let line = format!(
            "--config DIR/{}/config.toml link create {inner} --export {}",
            focus.user,
            export_name(focus.export)
        );
        let created = self.users.try_json(&line);
        let origin = Visit { path, ..focus.clone() };
        if let Some((row, lin)) = created.as_ref().ok().zip(lin_at(&self.model.tree, &origin.path)) {
            self.note(format!("holdfast {line}"));
            let token = split(text(row, "url")).1.to_owned();
            let link = Link { origin: origin.clone(), lin, token, step: self.step, has_ended: false };
            self.links.insert(text(row, "id").to_owned(), link);
        }
        let bounds = self.if_certified(&origin, probes::expected(&self.model, &origin));
        self.compare("link-create", &origin, Level::Read, &bounds, created.map(drop).map_err(Into::into));
    }

    fn revoke_link(&mut self, focus: &Visit) -> Result<bool> {
        let found = self.links.iter_mut().find(|(_, link)| link.covers(focus) && !link.has_ended);
        let Some((id, link)) = found else { return Ok(false) };
        link.has_ended = true;
        let line = format!("link revoke {id}");
        self.command(&line).map(|_| true)
    }

    fn close(&mut self, focus: &Visit) -> Result<bool> {
        let Some(top) = self.on_path(&self.model.tree, focus, |path| path != "/a") else { return Ok(false) };
        let entries = self.any_entries(focus, 2);
        let is_recursive = top != focus.path && self.one_in(3);
        let recursion = if is_recursive { " --recursive --force" } else { "" };
        self.command(&format!("fs acl {top}{}{recursion}", options("only", &entries)))?;
        let changed =
            self.model.tree.iter().filter(|(path, _)| **path == top || (is_recursive && is_within(path, &top)));
        let lins = Vec::from_iter(changed.map(|(_, inode)| inode.lin));
        for inode in self.model.tree.values_mut().filter(|inode| lins.contains(&inode.lin)) {
            inode.acl = Acl::Only(entries.clone());
        }
        Ok(true)
    }

    fn hard_link(&mut self, focus: &Visit) -> Result<bool> {
        let file = self.model.tree.get(&focus.path).cloned();
        let Some((file, path)) = file.zip(self.new_path("link")) else { return Ok(false) };
        self.command(&format!("fs ln {} {path}", focus.path))?;
        self.model.tree.insert(path, file);
        Ok(true)
    }

    fn remove(&mut self, focus: &Visit) -> Result<bool> {
        let Some(top) = self.on_path(&self.model.tree, focus, |path| path != "/a") else { return Ok(false) };
        self.command(&format!("fs rm -r --yes {top}"))?;
        self.model.tree.retain(|path, _| !is_within(path, &top));
        Ok(true)
    }

    /// Gives an undo something to bring back. It leaves out the hard links, which may be in no snapshot.
    fn remove_as_user(&mut self, focus: &Visit) -> Result<bool> {
        let (parent, name) = split(&focus.path);
        if name != "file" || !self.model.tree.contains_key(&focus.path) {
            return Ok(false);
        }
        let directory = Visit { path: parent.to_owned(), ..focus.clone() };
        let outcome = self.clients.nfs_remove(&directory, name);
        if outcome.is_ok() {
            self.note(format!("{} removes {}", focus.user, focus.path));
            self.model.tree.remove(&focus.path);
        }
        let bounds = probes::expected(&self.model, &directory);
        self.compare("nfs-remove", &directory, Level::Write, &bounds, outcome);
        Ok(true)
    }
}

impl Link {
    /// Returns whether the visitor has made this link, and it leads to his file.
    pub(super) fn covers(&self, visit: &Visit) -> bool {
        let Visit { user, export, path, .. } = &self.origin;
        *user == visit.user && *export == visit.export && is_within(&visit.path, path)
    }
}

/// Returns one option for each entry, each after a space.
fn options(option: &str, entries: &Entries) -> String {
    Vec::from_iter(entries.iter().map(|(who, level)| format!(" --{option} {who}={}", word(*level)))).concat()
}
