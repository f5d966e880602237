//! Carries out a plan, a batch at a time.
//!
//! New inodes and links are made under temporary names, through the job's session, which is exempt from quotas. Everything else is a
//! [`Guarded`] change, which is exempt too. A crash leaves temporary entries, which the next plan removes.

use std::collections::{BTreeMap, BTreeSet};

use client::{FilePath, Session, TEMPORARY_PREFIX};
use cluster::{ClusterError, ReplicatedState};
use control::job::JobError;
use namespace::View;
use types::{
    Author, Change, Create, ErrorKind, FileKind, Guarded, Lin, NewInode, Operation, OperationError, Origin, Principal,
    Protocol, Request, Revision, SnapshotId,
};
use wire::Failure;

use super::Listing;
use super::events::{Copied, Entry, Slot};
use super::goal::{CHANGED, Content, Metadata};
use super::guard::{Edit, Guard, Next};
use super::plan::{Action, Plan, Step, Target};
use crate::Rollback;
use crate::copy::{RestoreEntry, TreeCopy};
use crate::restore::job_error;

const BATCH: usize = 128;
/// An inode takes a round for each extended attribute that it loses or gains.
const ROUNDS_MAX: usize = 2 * types::XATTRS_MAX + 8;
/// Rounds in a row in which every change meets a concurrent one.
const STALLS_MAX: usize = 3;
/// A session can pin only 64 snapshots. Those beyond this number are pinned for one batch at a time.
const PINNED_MAX: usize = 32;

/// An edit, and the step that it belongs to.
struct Task {
    file: Lin,
    path: FilePath,
    edit: Edit,
}

impl Task {
    fn new(step: &Step, edit: Edit) -> Self {
        Self { file: step.file, path: step.path.clone(), edit }
    }
}

/// The tasks of a batch, in the order in which they run.
#[derive(Default)]
struct Tasks {
    preparations: Vec<Task>,
    edits: Vec<Task>,
    /// The new inode of each file.
    created: Vec<(Lin, Lin)>,
}

pub struct Applier<'a> {
    session: &'a Session,
    state: &'a ReplicatedState,
    /// Makes temporary names unique and unpredictable.
    attempt: String,
    guard: Guard,
    /// The new inode of each file that has got one.
    created: BTreeMap<Lin, Lin>,
    abandoned: BTreeSet<Lin>,
    pinned: BTreeSet<SnapshotId>,
    pub left: Listing,
    pub failed: Listing,
}

impl<'a> Applier<'a> {
    pub async fn run(
        session: &'a Session,
        state: &'a ReplicatedState,
        job: &Rollback,
        Plan { revision, phases, inodes, left, .. }: Plan,
    ) -> Result<Self, JobError> {
        let mut this = Self {
            session,
            state,
            attempt: format!("{}-{}", session.id(), job.undo_snapshot),
            guard: Guard::new(revision, inodes),
            created: BTreeMap::new(),
            abandoned: BTreeSet::new(),
            pinned: BTreeSet::from([job.restore.snapshot]),
            left,
            failed: Listing::default(),
        };
        for steps in phases.into_values() {
            for batch in steps.chunks(BATCH) {
                Box::pin(this.run_batch(batch)).await?;
            }
        }
        Ok(this)
    }

    async fn run_batch(&mut self, batch: &[Step]) -> Result<(), JobError> {
        let steps: Vec<Step> = batch.iter().filter(|step| !self.abandoned.contains(&step.file)).cloned().collect();
        let has_failed = Box::pin(self.stage(&steps)).await?;
        let mut tasks = Tasks::default();
        for (index, step) in steps.iter().enumerate() {
            if self.add_tasks(&mut tasks, step, index).is_none() && self.abandoned.insert(step.file) && !has_failed {
                self.failed.add(&step.path, "its temporary copy was removed");
            }
        }
        Box::pin(self.converge(tasks.preparations)).await?;
        tasks.edits.retain(|task| !self.abandoned.contains(&task.file));
        Box::pin(self.converge(tasks.edits)).await?;
        tasks.created.retain(|(file, _)| !self.abandoned.contains(file));
        self.created.extend(tasks.created);

        let mut discards = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            let unused = self.staged(step, index).filter(|_| self.abandoned.contains(&step.file));
            discards.extend(unused.map(|entry| Task::new(step, Edit::Discard(entry))));
        }
        Box::pin(self.converge(discards)).await
    }

    fn resolve(&self, lin: Lin) -> Lin {
        self.created.get(&lin).copied().unwrap_or(lin)
    }

    fn target(&self, to: &Target) -> Target {
        Target {
            slot: Slot { parent: self.resolve(to.slot.parent), name: to.slot.name.clone() },
            replaced: to.replaced,
        }
    }

    /// Returns the temporary name that a step needs, if any. `index` is its position in the batch.
    fn temporary_slot(&self, step: &Step, index: usize) -> Option<Slot> {
        let copy = |version: Revision| Copied { file: step.file, version }.temporary_name(&self.attempt);
        let (to, name) = match &step.action {
            Action::Create { content: Content::Copy(version), to, .. } => (to, copy(version.revision)),
            Action::Create { content: Content::Directory { .. }, to, .. } => (to, copy(Revision::default())),
            Action::Link { to, .. } => (to, format!("{TEMPORARY_PREFIX}link-{index}-{}", self.attempt)),
            _ => return None,
        };
        Some(self.target(to).slot.beside(name))
    }

    fn staged(&self, step: &Step, index: usize) -> Option<Entry> {
        self.guard.temporaries.0.get(&self.temporary_slot(step, index)?).cloned()
    }

    /// Makes the temporary entries of a batch. Returns whether any has failed, which is then listed.
    async fn stage(&mut self, steps: &[Step]) -> Result<bool, JobError> {
        let failed = self.failed.count;
        let mut copies = BTreeMap::<SnapshotId, Vec<RestoreEntry>>::new();
        let mut paths = Vec::new();
        let mut changes = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            let Some(Slot { parent, name }) = self.temporary_slot(step, index) else { continue };
            let path = step.path.clone();
            changes.push(match step.action {
                Action::Create { content: Content::Copy(version), .. } => {
                    let entry = RestoreEntry { source: version.lin, parent, name, replace: false, path };
                    copies.entry(version.snapshot).or_default().push(entry);
                    continue;
                }
                Action::Create { content: Content::Directory { owner }, .. } => {
                    let inode = NewInode { uid: owner, ..NewInode::new(FileKind::Directory, 0o700) };
                    Change::Create(Create::new(parent, name, inode))
                }
                Action::Link { lin, .. } => Change::Link { lin: self.resolve(lin), parent, name },
                _ => continue,
            });
            paths.push(path);
        }
        for (snapshot, entries) in copies {
            Box::pin(self.copy(snapshot, &entries)).await?;
        }
        let results = self.session.execute(changes).await.map_err(job_error)?;
        for (path, result) in paths.iter().zip(results) {
            if let Err(failure) = result {
                self.failed.add(path, failure);
            }
        }
        self.examine(Vec::new()).await?;
        Ok(self.failed.count > failed)
    }

    async fn copy(&mut self, snapshot: SnapshotId, entries: &[RestoreEntry]) -> Result<(), JobError> {
        if self.pinned.insert(snapshot) {
            match self.session.pin_snapshot(snapshot, "rollback").await {
                // The next plan chooses another one.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    return Err(JobError::Interrupted(error.to_string()));
                }
                result => result.map_err(job_error)?,
            }
        }
        // Directories stay empty, because the restore is never stepped.
        let mut restore = TreeCopy::empty(self.session, snapshot, BTreeMap::new());
        Box::pin(restore.add(entries)).await.map_err(job_error)?;
        let restored = restore.restored();
        self.failed.count += restored.failed;
        restored.failures.iter().for_each(|line| self.failed.list(line.clone()));
        if self.pinned.len() > PINNED_MAX {
            self.pinned.remove(&snapshot);
            self.session.unpin_snapshot(snapshot).await.map_err(job_error)?;
        }
        Ok(())
    }

    /// Returns `None` if the step's temporary entry is missing.
    fn add_tasks(&self, tasks: &mut Tasks, step: &Step, index: usize) -> Option<()> {
        let set = |lin: Lin, metadata: Metadata| Edit::SetMetadata { lin, metadata };
        let edit = match &step.action {
            Action::Create { metadata, to, .. } => {
                let from = self.staged(step, index)?;
                tasks.preparations.extend(metadata.map(|metadata| Task::new(step, set(from.lin, metadata))));
                tasks.created.push((step.file, from.lin));
                Edit::Move { from, to: self.target(to) }
            }
            Action::Link { to, .. } => Edit::Move { from: self.staged(step, index)?, to: self.target(to) },
            Action::Move { from, to } => Edit::Move { from: from.clone(), to: self.target(to) },
            Action::Remove(entry) => Edit::Remove(entry.clone()),
            Action::Discard(entry) => Edit::Discard(entry.clone()),
            Action::SetMetadata { lin, metadata } => set(self.resolve(*lin), *metadata),
        };
        tasks.edits.push(Task::new(step, edit));
        Some(())
    }

    /// Proposes the next change of each task until all are done or abandoned.
    async fn converge(&mut self, mut tasks: Vec<Task>) -> Result<(), JobError> {
        let mut stalls = 0;
        for _ in 0..ROUNDS_MAX {
            if tasks.is_empty() || stalls == STALLS_MAX {
                break;
            }
            let (proposed, requests) = self.examine(std::mem::take(&mut tasks)).await?;
            if requests.is_empty() {
                break;
            }
            let results = self.state.propose_all(requests).await.map_err(Failure::from)?;
            stalls = if results.iter().any(Result::is_ok) { 0 } else { stalls + 1 };
            for (task, result) in proposed.into_iter().zip(results) {
                match result {
                    Ok(_) if !matches!(task.edit, Edit::SetMetadata { .. }) => {}
                    // A change that was proposed twice fails its own conditions. The next view tells.
                    Ok(_) | Err(OperationError::RangeChanged { .. }) => tasks.push(task),
                    Err(OperationError::NotEmpty { .. }) => self.leave(&task),
                    Err(error) => {
                        self.abandoned.insert(task.file);
                        self.failed.add(&task.path, error);
                    }
                }
            }
        }
        tasks.iter().for_each(|task| self.leave(task));
        Ok(())
    }

    /// Reads the newest events and files. Returns the tasks that need a change, and the request of each.
    async fn examine(&mut self, tasks: Vec<Task>) -> Result<(Vec<Task>, Vec<Request>), JobError> {
        let mut guard = std::mem::take(&mut self.guard);
        let read = move |head: View| {
            guard.catch_up(&head)?;
            let next = tasks.iter().map(|task| guard.next(&head, &task.edit)).collect::<Result<Vec<_>, _>>()?;
            Ok::<_, ClusterError>((guard, tasks, next))
        };
        let (guard, tasks, next) = self.state.read(read).await.map_err(Failure::from)?;
        self.guard = guard;
        let mut proposed = Vec::new();
        let mut requests = Vec::new();
        for (task, next) in tasks.into_iter().zip(next) {
            match next {
                Next::Done => {}
                Next::Conflict => self.leave(&task),
                Next::Propose(guarded) => {
                    proposed.push(task);
                    requests.push(self.request(guarded));
                }
            }
        }
        Ok((proposed, requests))
    }

    fn request(&self, guarded: Box<Guarded>) -> Request {
        let node = self.state.node;
        let origin = Some(Origin { protocol: Protocol::Undo, ..Origin::INTERNAL });
        let author = Author { principal: Principal::Node(node), node, request_id: None, origin };
        Request { key: None, author: Some(author), operation: Operation::Guarded(guarded) }
    }

    fn leave(&mut self, task: &Task) {
        if self.abandoned.insert(task.file) {
            self.left.add(&task.path, CHANGED);
        }
    }
}
