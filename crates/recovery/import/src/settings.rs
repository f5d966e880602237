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
    AccessLists, Account, Action, Attributes, Condition, Export, FileKind, Lin, Name, Operation, PlacementCheck,
    PlacementRule, QuotaOperation, RecordUpdate, RemovedDirectory, Stored, path_components,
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

impl RestoredTree {
    /// Brings back the settings of the tree's directories, and returns a message for each. The caller must then flush the lease
    /// holders, so that they learn of new quotas.
    pub async fn reattach(&self, state: &(dyn State + 'static)) -> Result<Vec<String>, StateError> {
        let mut all = Vec::new();
        loop {
            let tree = self.clone();
            let Some(Step { operations, messages }) = state.read(move |view| tree.next_step(&view)).await? else {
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
            if let Some(successor) =
                self.successor(view, record.name.parse().unwrap_or_default(), &record.value.path)?
            {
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
        // Of several directories that have had the same path, the newest counts.
        let mut candidates = Vec::from_iter(lists.by_alias.clone());
        candidates.sort_by_key(|(_, list)| Reverse(list.directory));
        for (alias, mut list) in candidates {
            if is_removed(view, list.directory)?
                && let Some(successor) = self.successor(view, list.directory, list.path.as_bytes())?
                && lists.of(successor.lin).is_none()
            {
                let message = list.is_enforced.then(|| format!("the access list of {} is back", successor.path));
                list.directory = successor.lin;
                lists.by_alias.insert(alias, list);
                let update = RecordUpdate::default().put(AccessLists::NAME, &lists, Condition::Unchanged(modified));
                return Ok(Some(Step { operations: vec![update.into()], messages: Vec::from_iter(message) }));
            }
        }
        Ok(None)
    }

    /// Finds the successor of a removed directory at the path of its copy, at its path in the snapshot, or else at the `recorded` path.
    fn successor(&self, live: &View, removed: Lin, recorded: &[u8]) -> Result<Option<Successor>, Failure> {
        let known_path = match &self.provenance {
            Provenance::Snapshot(saved) => optional(saved.directory_path(removed))?.flatten(),
            Provenance::Created(_) => None,
            Provenance::Copies(copies) => match copies.get(&removed) {
                Some(copy) => optional(live.directory_path(*copy))?.flatten(),
                None => return Ok(None),
            },
        };
        let path = known_path.as_deref().unwrap_or(recorded);
        let mut names = path_components(path);
        if !path_components(&self.path).all(|name| names.next() == Some(name)) {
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
                step.messages.push(format!(
                    "the pool of the former placement rule of {path} is gone: see `holdfast placement set`"
                ));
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
        if is_removed(view, export.value.root)? {
            orphaned.push(export);
        }
    }
    Ok(orphaned)
}

fn is_removed(view: &View, directory: Lin) -> Result<bool, Failure> {
    Ok(optional(view.attributes(directory))?.is_none_or(|inode| inode.nlink == 0))
}

/// Follows no symbolic link.
fn directory_at(view: &View, path: &[u8]) -> Result<Option<Attributes>, Failure> {
    let mut directory = Lin::ROOT;
    for component in path_components(path) {
        let Ok(name) = Name::new(component.to_vec()) else { return Ok(None) };
        match optional(view.lookup(directory, &name))? {
            Some(entry) if entry.kind == FileKind::Directory => directory = entry.lin,
            _ => return Ok(None),
        }
    }
    view.attributes(directory).map(Some)
}
