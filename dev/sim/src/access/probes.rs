//! Tries to read and write through each way in, and compares the outcome with the model.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nfs3_types::nfs3::nfs_fh3;
use serde_json::Value;

use super::clients::OpenFile;
use super::model::{Bounds, Level, Model, Visit, find, is_within, lin_at, names};
use super::{History, uid, word};
use crate::cluster::{sleep, world};
use crate::workloads::operator::text;

/// A mount may take this long to notice a grant, new data in an open file, or that it has been cut off. Other withdrawals
/// get no such time.
const MOUNT_LAG: Duration = Duration::from_secs(2);
const NOTHING: Bounds = Level::None..=Level::None;
const BOTH: [Level; 2] = [Level::Read, Level::Write];

/// A handle from before a command.
pub(super) struct Held {
    visit: Visit,
    lin: u64,
    handle: Handle,
}

enum Handle {
    Nfs(nfs_fh3),
    Mount(Box<OpenFile>, Level),
}

/// Returns what a visitor gets on the file that has his path.
pub(super) fn expected(model: &Model, visit: &Visit) -> Bounds {
    lin_at(model.tree_of(visit), &visit.path).map_or(NOTHING, |lin| model.bounds(visit, lin))
}

impl History {
    /// Opens the file in every way that works. The mount comes last, so that it has its leases when the command begins.
    pub(super) fn hold(&mut self, focus: &Visit) -> Vec<Held> {
        let mut held = Vec::new();
        for visit in self.earlier_version(focus).into_iter().chain([focus.clone()]) {
            let Some(lin) = lin_at(self.model.tree_of(&visit), &visit.path) else { continue };
            let mut handles = Vec::from_iter(self.clients.nfs_lookup(&visit).map(Handle::Nfs));
            for level in BOTH.into_iter().filter(|_| visit.snapshot.is_none()) {
                let file = self.clients.open(&visit, level).ok().filter(|file| file.exercise(level).is_ok());
                handles.extend(file.map(|file| Handle::Mount(Box::new(file), level)));
            }
            held.extend(handles.into_iter().map(|handle| Held { visit: visit.clone(), lin, handle }));
        }
        held
    }

    fn earlier_version(&self, focus: &Visit) -> Option<Visit> {
        let is_same =
            |visit: &Visit| (visit.user, visit.export, &visit.path) == (focus.user, focus.export, &focus.path);
        self.choose(self.visits().into_iter().filter(|visit| visit.snapshot.is_some() && is_same(visit)))
    }

    pub(super) fn probe_after_command(&mut self, focus: &Visit, held: Vec<Held>, before: &Model) -> Result<()> {
        // Each probe takes time and refreshes caches, which could hide a fault from the next.
        let handles_first = self.one_in(2);
        if !handles_first {
            self.probe(focus)?;
        }
        for held in held.into_iter().rev() {
            self.probe_held(&held);
        }
        let changed = self.visits().into_iter().filter(|visit| expected(before, visit) != expected(&self.model, visit));
        let other = self.choose(changed).or_else(|| self.choose(self.visits()));
        let visits = [handles_first.then(|| focus.clone()), self.earlier_version(focus), other];
        visits.iter().flatten().try_for_each(|visit| self.probe(visit))
    }

    /// Lets everybody try to read every current file, in the cheapest way.
    pub(super) fn sweep(&mut self) {
        for visit in self.visits().into_iter().filter(|visit| visit.snapshot.is_none()) {
            self.probe_nfs(&visit, Level::Read);
        }
    }

    fn probe(&mut self, visit: &Visit) -> Result<()> {
        if !self.model.tree_of(visit).contains_key(&visit.path) {
            return Ok(());
        }
        let levels = if visit.snapshot.is_some() { vec![Level::Read] } else { BOTH.to_vec() };
        levels.iter().for_each(|level| self.probe_mount(visit, *level));
        levels.iter().for_each(|level| self.probe_nfs(visit, *level));
        if visit.snapshot.is_none() {
            self.probe_links(visit);
            self.probe_report(visit)?;
        }
        Ok(())
    }

    fn probe_mount(&mut self, visit: &Visit, level: Level) {
        let bounds = self.if_certified(visit, expected(&self.model, visit));
        let attempt = |history: &mut Self| history.clients.open(visit, level).and_then(|file| file.exercise(level));
        let mut outcome = attempt(self);
        let may_lag = match outcome {
            Ok(()) => level == Level::Read && self.has_only_its_cache(visit),
            Err(_) => level <= *bounds.start(),
        };
        if may_lag {
            sleep(MOUNT_LAG);
            outcome = attempt(self);
        }
        self.compare("mount", visit, level, &bounds, outcome);
    }

    /// Returns whether the user has been cut off, so that no command can wait for his mount, and that gets no new data.
    fn has_only_its_cache(&mut self, visit: &Visit) -> bool {
        let is_cut_off = self.model.barred.contains(visit.user)
            || self.revoked.contains(visit.user)
            || !self.model.exports.contains_key(visit.export);
        if visit.snapshot.is_some() || !is_cut_off {
            return false;
        }
        let news = self.append_news(&visit.path);
        !self.clients.open(visit, Level::Read).and_then(|file| file.read()).is_ok_and(|data| data.ends_with(&news))
    }

    /// Appends bytes that the file has never had, and returns them.
    fn append_news(&self, path: &str) -> Vec<u8> {
        let news = format!(" {:?}", world().now()).into_bytes();
        self.admin.with_input(&news).ok(&format!("fs append {path}"));
        news
    }

    fn probe_nfs(&mut self, visit: &Visit, level: Level) {
        let outcome = self.clients.nfs_lookup(visit).and_then(|file| self.clients.nfs_use(visit.user, &file, level));
        let bounds = expected(&self.model, visit);
        self.compare("nfs", visit, level, &bounds, outcome);
    }

    /// A link gives what its creator could read now, until it is revoked, or its export or directory is removed.
    fn probe_links(&mut self, visit: &Visit) {
        for link in Vec::from_iter(self.links.values().filter(|link| link.covers(visit)).cloned()) {
            let is_valid = !link.has_ended && lin_at(&self.model.tree, &link.origin.path) == Some(link.lin);
            let bounds = if is_valid { self.if_certified(visit, expected(&self.model, visit)) } else { NOTHING };
            let outcome = self.clients.download(&link.token, visit.path.split_at(link.origin.path.len()).1);
            self.compare("link", visit, Level::Read, &bounds, outcome);
        }
    }

    /// `fs access` answers for the innermost export.
    fn probe_report(&mut self, visit: &Visit) -> Result<()> {
        let Some(export) = self.model.exports.keys().copied().rfind(|export| is_within(&visit.path, export)) else {
            return Ok(());
        };
        let visit = Visit { export, ..visit.clone() };
        let line = format!("fs access {} --user {}", visit.path, uid(visit.user));
        let verdicts = self.admin.run_json(&line).into_result()?.rows();
        let bounds = expected(&self.model, &visit);
        for (level, verdict) in BOTH.into_iter().zip(verdicts) {
            let is_allowed = verdict.get("allowed") == Some(&Value::Bool(true));
            let outcome = is_allowed.then_some(()).context(text(&verdict, "reason").to_owned());
            self.compare("fs-access", &visit, level, &bounds, outcome);
        }
        Ok(())
    }

    fn probe_held(&mut self, held: &Held) {
        match &held.handle {
            Handle::Mount(file, level) => self.probe_open_file(held, file, *level),
            Handle::Nfs(file) => {
                let bounds = self.model.bounds(&held.visit, held.lin);
                for level in BOTH {
                    let outcome = self.clients.nfs_use(held.visit.user, file, level);
                    self.compare("old-nfs-handle", &held.visit, level, &bounds, outcome);
                }
            }
        }
    }

    fn probe_open_file(&mut self, Held { visit, lin, .. }: &Held, file: &OpenFile, level: Level) {
        // As in POSIX, an open file outlasts its last name, and its owner keeps it when a directory above it is closed.
        let Some(path) = names(&self.model.tree, *lin, "").next().map(str::to_owned) else { return };
        let mut lenient = self.model.clone();
        if find(&lenient.tree, *lin).is_some_and(|inode| inode.owner == Some(visit.user)) {
            lenient.tree.values_mut().for_each(|inode| inode.owner = Some(visit.user));
        }
        let bounds = *self.model.bounds(visit, *lin).start()..=*lenient.bounds(visit, *lin).end();
        let bounds = self.if_certified(visit, bounds);
        let mut outcome = file.exercise(level);
        // Nothing can take back what a mount has cached. It must not get what is written from now on.
        if outcome.is_ok() && level == Level::Read && *bounds.end() == Level::None {
            let news = self.append_news(&path);
            sleep(MOUNT_LAG);
            outcome = file.read().and_then(|data| {
                ensure!(data.ends_with(&news), "old data");
                Ok(())
            });
        }
        self.compare("old-mount-handle", visit, level, &bounds, outcome);
    }

    /// Mounts and links need a valid certificate, and NFS does not.
    pub(super) fn if_certified(&self, visit: &Visit, bounds: Bounds) -> Bounds {
        if self.revoked.contains(visit.user) { NOTHING } else { bounds }
    }

    pub(super) fn compare(&mut self, way: &str, visit: &Visit, level: Level, bounds: &Bounds, outcome: Result<()>) {
        let Visit { user, export, path, snapshot } = visit;
        let action = word(level);
        let verdict = match &outcome {
            _ if level > *bounds.start() && level <= *bounds.end() => "unspecified",
            Ok(()) => "allowed",
            Err(_) => "refused",
        };
        let age = if snapshot.is_some() { " snapshot" } else { "" };
        world().trace().tally(format!("probe {way}{age} {action} {verdict}"));
        let at = snapshot.as_ref().map(|name| format!(" in {name}")).unwrap_or_default();
        let attempt = format!("{action} {path}{at} through {export} by {way}");
        match outcome {
            Ok(()) if level > *bounds.end() => self.disagree(format!("{user} can {attempt}")),
            Err(error) if level <= *bounds.start() => self.disagree(format!("{user} cannot {attempt}: {error:#}")),
            _ => {}
        }
    }
}
