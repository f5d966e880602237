//! Gives restored directories the exports, access lists, quotas and placement rules that they had when they were removed.
//!
//! A restored directory has a new LIN, so its predecessor is found by path, unless the job knows it. Exports come last, so
//! that none serves a directory without its other settings. Each step is skipped once it is done, so a job may repeat all of them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use control::{State, StateError, optional};
use namespace::{Failure, View};
use types::{
    AccessList, AccessLists, Account, Acl, Action, Attributes, Condition, Export, FileKind, Lin, Name, Operation,
    PlacementCheck, PlacementRule, QuotaOperation, RecordUpdate, RemovedDirectory, Revision, Stored, path_components,
};

/// Where restored directories have come from. It keeps a directory that a client has made from inheriting anything.
#[derive(Clone)]
pub enum Provenance {
    /// A snapshot.
    Snapshot(View),
    /// A job that has created inodes with these LINs.
    Created(RangeInclusive<u64>),
    /// A job that knows the copy of each removed directory, by its LIN.
    Copies(Arc<BTreeMap<Lin, Lin>>),
}

/// A tree that has been restored to its own path.
#[derive(Clone)]
pub struct RestoredTree {
    /// The absolute path.
    pub path: Vec<u8>,
    /// Its source.
    pub provenance: Provenance,
}

/// A restored directory that has taken the place of a removed one.
struct Successor {
    lin: Lin,
    /// For messages.
    path: String,
}

/// What brings back one quota and rule, or one export.
#[derive(Default)]
struct Step {
    operations: Vec<Operation>,
    messages: Vec<String>,
}

type NextStep = fn(&RestoredTree, &View) -> Result<Option<Step>, Failure>;

impl RestoredTree {
    /// Brings back the settings of the tree's directories, and returns a message for each. The caller must then flush the lease
    /// holders, so that they learn of new quotas.
    pub async fn reattach(&self, state: &(dyn State + 'static)) -> Result<Vec<String>, StateError> {
        self.run(state, Self::next_step).await
    }

    /// Like [`Self::reattach`], for the access lists alone. A job calls it before it fills a directory that it has created.
    pub async fn attach_lists(&self, state: &(dyn State + 'static)) -> Result<Vec<String>, StateError> {
        self.run(state, Self::next_access_list).await
    }

    async fn run(&self, state: &(dyn State + 'static), next: NextStep) -> Result<Vec<String>, StateError> {
        let mut all = Vec::new();
        loop {
            let tree = self.clone();
            let Some(Step { operations, messages }) = state.read(move |view| next(&tree, &view)).await? else {
                return Ok(all);
            };
            for operation in operations {
                state.propose(operation).await?;
            }
            all.extend(messages);
        }
    }

    /// Each step deletes a [`RemovedDirectory`] or gives an access list or an export a directory, so the steps end.
    fn next_step(&self, view: &View) -> Result<Option<Step>, Failure> {
        if let Some(step) = self.next_access_list(view)? {
            return Ok(Some(step));
        }
        let mut removed = view.records::<RemovedDirectory>()?;
        removed.sort_by_key(|record| Reverse(record.modified));
        for record in removed {
            let lin = record.name.parse().unwrap_or_default();
            if let Some(successor) = self.successor(view, lin, &record.value.path)? {
                return successor.inherit(view, &record).map(Some);
            }
        }
        for export in orphaned_exports(view)? {
            if let Some(successor) = self.successor(view, export.value.root, export.value.path.as_bytes())? {
                return Ok(Some(successor.export(export)));
            }
        }
        Ok(None)
    }

    /// Moves the list of a removed directory to its successor, unless that has one by now.
    fn next_access_list(&self, view: &View) -> Result<Option<Step>, Failure> {
        let Some(Stored { value: mut lists, modified, .. }) = view.record::<AccessLists>(AccessLists::NAME)? else {
            return Ok(None);
        };
        for (alias, mut list) in orphaned_lists(view)? {
            if let Some(successor) = self.list_successor(view, alias, &list)?
                && lists.of(successor.lin).is_none()
            {
                let message = list.is_enforced.then(|| format!("the access list of {} is back", successor.path));
                list.add_predecessor(list.directory);
                list.directory = successor.lin;
                lists.by_alias.insert(alias, list);
                let update = RecordUpdate::default().put(AccessLists::NAME, &lists, Condition::Unchanged(modified));
                return Ok(Some(Step { operations: vec![update.into()], messages: Vec::from_iter(message) }));
            }
        }
        Ok(None)
    }

    /// Returns the directories of the snapshot whose copies will take over a list, each with the directory that has it now.
    /// Performs blocking I/O.
    pub fn awaited_lists(&self, live: &View) -> Result<BTreeMap<Lin, Lin>, Failure> {
        let mut awaited = BTreeMap::new();
        let Provenance::Snapshot(saved) = &self.provenance else { return Ok(awaited) };
        for (_, list) in orphaned_lists(live)? {
            if let Some(path) = self.path_of(live, list.directory, list.path.as_bytes())?
                && let Some(source) = directory_at(saved, &path)?.filter(|source| source.lin <= list.directory)
            {
                awaited.entry(source.lin).or_insert(list.directory);
            }
        }
        Ok(awaited)
    }

    /// Unlike other settings, a list also goes to a directory above the tree, or to one that a client has made, because it must
    /// protect the files that are restored there.
    fn list_successor(&self, live: &View, alias: u32, list: &AccessList) -> Result<Option<Successor>, Failure> {
        let removed = list.directory;
        let is_related = |path: &Vec<u8>| path_components(path).zip(path_components(&self.path)).all(|(a, b)| a == b);
        let Some(path) = self.path_of(live, removed, list.path.as_bytes())?.filter(is_related) else { return Ok(None) };
        let Some(Attributes { lin, .. }) = directory_at(live, &path)? else { return Ok(None) };
        let is_restored = match &self.provenance {
            Provenance::Created(lins) => {
                let default = optional(live.xattr(lin, &Acl::DEFAULT.into()))?.and_then(|value| Acl::decode(&value));
                lins.contains(&lin.0)
                    || default.is_some_and(|acl| acl.alias() == Some(alias))
                    || orphaned_exports(live)?.iter().any(|export| export.value.root == removed)
            }
            Provenance::Copies(copies) => copies.get(&removed) == Some(&lin),
            Provenance::Snapshot(saved) => {
                directory_at(saved, &path)?.is_some_and(|source| source.lin <= removed && source.lin != lin)
            }
        };
        Ok(is_restored.then(|| Successor { lin, path: String::from_utf8_lossy(&path).into_owned() }))
    }

    /// Returns where a removed directory is restored: at the path of its copy, at its path in the snapshot, or else at the `recorded` path.
    fn path_of(&self, live: &View, removed: Lin, recorded: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        let known_path = match &self.provenance {
            Provenance::Snapshot(saved) => optional(saved.directory_path(removed))?.flatten(),
            Provenance::Created(_) => None,
            Provenance::Copies(copies) => match copies.get(&removed) {
                Some(copy) => optional(live.directory_path(*copy))?.flatten(),
                None => return Ok(None),
            },
        };
        Ok(Some(known_path.as_deref().unwrap_or(recorded).to_vec()))
    }

    fn successor(&self, live: &View, removed: Lin, recorded: &[u8]) -> Result<Option<Successor>, Failure> {
        let Some(path) = &self.path_of(live, removed, recorded)? else { return Ok(None) };
        if !types::path_is_within(path, &self.path) {
            return Ok(None);
        }
        let Some(found) = directory_at(live, path)? else { return Ok(None) };
        let is_restored = match &self.provenance {
            Provenance::Created(lins) => lins.contains(&found.lin.0),
            Provenance::Copies(copies) => copies.get(&removed) == Some(&found.lin),
            // A higher LIN than the source's is an earlier copy of it. A lower one was removed before the source was made.
            Provenance::Snapshot(saved) => directory_at(saved, path)?
                .is_some_and(|source| source.lin <= removed && source.lin != found.lin && source.uid == found.uid),
        };
        Ok(is_restored.then(|| Successor { lin: found.lin, path: String::from_utf8_lossy(path).into_owned() }))
    }
}

impl Successor {
    /// A quota or rule that the directory has by now stays.
    fn inherit(&self, view: &View, removed: &Stored<RemovedDirectory>) -> Result<Step, Failure> {
        let Self { lin, path } = self;
        let mut step = Step::default();
        let account = Account::Directory(*lin);
        if let Some(limits) = removed.value.limits
            && optional(view.quota(account))?.is_none()
        {
            step.operations.push(Operation::Quota(QuotaOperation::Set { account, limits }));
            step.messages.push(format!("the quota of {path} is back: {limits}"));
        }
        let mut update = RecordUpdate::default().delete::<RemovedDirectory>(&removed.name, Condition::Any);
        let name = lin.to_string();
        if let Some(rule) = removed.value.rule
            && view.record::<PlacementRule>(&name)?.is_none()
        {
            if let Some(pool) = optional(view.pool(rule.pool))? {
                update = update
                    .put(&name, &PlacementRule { is_suspended: false, ..rule }, Condition::Any)
                    .put(&name, &PlacementCheck::default(), Condition::Any)
                    .audited(Action::SetPlacement, format!("{path}: {}", pool.constraint));
                step.messages.push(format!("the placement rule of {path} is back: {}", pool.constraint));
            } else {
                step.messages
                    .push(format!("the pool of the former placement rule of {path} is gone: set the rule again"));
            }
        }
        step.operations.push(update.into());
        Ok(step)
    }

    fn export(&self, Stored { name, modified, value, .. }: Stored<Export>) -> Step {
        let update = RecordUpdate::default()
            .put(&name, &Export { root: self.lin, ..value }, Condition::Unchanged(modified))
            .audited(Action::UpdateExport, format!("{name}: {} restored", self.path));
        Step { operations: vec![update.into()], messages: vec![format!("export {name:?} serves {} again", self.path)] }
    }
}

/// Returns the exports whose directories have been removed. Blocks.
pub fn orphaned_exports(view: &View) -> Result<Vec<Stored<Export>>, Failure> {
    let mut orphaned = Vec::new();
    for export in view.records::<Export>()? {
        orphaned.extend(is_removed(view, export.value.root)?.then_some(export));
    }
    Ok(orphaned)
}

/// Returns the lists whose directories have been removed, with their aliases, newest first. One that an unfinished restore has
/// moved ahead of its export counts too, so that the export never comes back without it.
fn orphaned_lists(view: &View) -> Result<Vec<(u32, AccessList)>, Failure> {
    let exports = orphaned_exports(view)?;
    let mut orphaned = Vec::new();
    for (alias, list) in &view.access_lists()?.by_alias {
        let is_ahead =
            exports.iter().any(|export| export.value.path == list.path && export.value.root < list.directory);
        if is_ahead || is_removed(view, list.directory)? {
            orphaned.push((*alias, list.clone()));
        }
    }
    orphaned.sort_by_key(|(_, list)| Reverse(list.directory));
    Ok(orphaned)
}

/// Returns the saved access lists. One that was set after the backup, on a directory which has replaced one of the backup, binds
/// that one too. Performs blocking I/O.
pub fn recovered_lists(view: &View, mut lists: AccessLists, backed_up: Revision) -> Result<AccessLists, Failure> {
    for list in lists.by_alias.values_mut().filter(|list| list.is_enforced && list.directory.0 > backed_up.0) {
        if is_removed(view, list.directory)?
            && let Some(earlier) = directory_at(view, list.path.as_bytes())?
        {
            list.add_predecessor(earlier.lin);
        }
    }
    Ok(lists)
}

fn is_removed(view: &View, directory: Lin) -> Result<bool, Failure> {
    Ok(optional(view.attributes(directory))?.is_none_or(|inode| inode.nlink == 0))
}

/// Follows no symbolic link.
fn directory_at(view: &View, path: &[u8]) -> Result<Option<Attributes>, Failure> {
    let mut directory = Lin::ROOT;
    for component in path_components(path) {
        let Ok(name) = Name::new(component.to_vec()) else { return Ok(None) };
        let found = match view.lookup(directory, &name) {
            Err(Failure::Rejected(types::OperationError::NotCovered { .. })) => None,
            found => optional(found)?,
        };
        match found {
            Some(entry) if entry.kind == FileKind::Directory => directory = entry.lin,
            _ => return Ok(None),
        }
    }
    view.attributes(directory).map(Some)
}
