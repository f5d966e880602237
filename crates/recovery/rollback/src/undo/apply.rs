//! Applies the plan of an undo, one batch of steps at a time.
//!
//! New inodes and hard links are first created under temporary names, through the job's client session. Renames,
//! removals and changes of attributes are proposed as [`Guarded`] changes, which the state machine rejects if a client
//! has changed the file meanwhile. Both are exempt from quotas. A crash leaves temporary entries, which the next plan
//! removes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use client::{FilePath, Session, temporary_name};
use cluster::{ClusterError, ReplicatedState};
use control::job::JobError;
use import::{Provenance, RestoredTree};
use namespace::View;
use types::{
    Author, Change, Create, ErrorKind, FileKind, Guarded, Lin, Name, NewInode, Operation, OperationError, Origin,
    Principal, Protocol, Request, Revision, SnapshotId,
};
use wire::Failure;

use super::events::{Copied, Entry, Slot};
use super::goal::{Content, Metadata};
use super::guard::{Guard, Next};
use super::plan::{Action, Edit, Phase, Plan, Step, Target};
use super::reason::Reason;
use super::{Listing, Undo};
use crate::copy::{RestoreEntry, TreeCopy};
use crate::restore::job_error;
use crate::settings::attach_lists;

/// A result whose error is a [`JobError`], unless it names another.
type Result<T, E = JobError> = std::result::Result<T, E>;

/// How many steps are applied together.
const BATCH: usize = 128;
/// The most rounds of proposals for one batch. A round makes one change to each inode, and an inode may need one for
/// every extended attribute that it loses or gains.
const ROUNDS_MAX: usize = 2 * types::XATTRS_MAX + 8;
/// After this many consecutive rounds in which every proposal was rejected, the remaining edits are skipped as
/// conflicting with clients.
const STALLS_MAX: usize = 3;
/// How many snapshots stay pinned for the whole job. A session can pin only 64, so any further one is pinned just while
/// a batch copies from it.
const PINNED_MAX: usize = 32;

/// An edit to make, with the file and the path of the step that it comes from.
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

/// The tasks of one batch. All preparations run before the edits.
#[derive(Default)]
struct Tasks {
    /// Set the attributes of new inodes while those still have their temporary names.
    preparations: Vec<Task>,
    edits: Vec<Task>,
    /// The files that this batch replaces or recreates, each with its new inode.
    created: Vec<(Lin, Lin)>,
}

/// The state of a plan that is being applied.
pub struct Applier<'a> {
    session: &'a Session,
    state: &'a ReplicatedState,
    /// The suffix of this attempt's temporary names. It is unique and partly random, so that no user can take such a
    /// name beforehand.
    attempt: String,
    guard: Guard,
    /// Maps each file that has been replaced or recreated so far to its new inode.
    created: BTreeMap<Lin, Lin>,
    /// The files whose remaining steps are skipped, because an earlier one has failed or met a conflict.
    abandoned: BTreeSet<Lin>,
    pinned: BTreeSet<SnapshotId>,
    /// The paths that are not restored in full: those that the plan lists, and those that clients have changed since.
    pub left: Listing,
    /// The paths whose data cannot be read, and those at which a step was rejected, each with the error.
    pub failed: Listing,
    /// A message for each access list that is back.
    pub attached: Vec<String>,
}

impl<'a> Applier<'a> {
    pub async fn run(undo: &Undo<'a>, Plan { revision, phases, inodes, left, failed, .. }: Plan) -> Result<Self> {
        let Undo { session, state, job, .. } = *undo;
        let mut this = Self {
            session,
            state,
            attempt: format!("{}-{}", session.id(), job.undo_snapshot),
            guard: Guard::new(revision, inodes),
            created: BTreeMap::new(),
            abandoned: BTreeSet::new(),
            pinned: BTreeSet::from([job.restore.snapshot]),
            left,
            failed,
            attached: Vec::new(),
        };
        for (phase, steps) in phases {
            for batch in steps.chunks(BATCH) {
                Box::pin(this.run_batch(batch)).await?;
            }
            if matches!(phase, Phase::Directories(_)) {
                let tree =
                    RestoredTree { path: Vec::new(), provenance: Provenance::Copies(Arc::new(this.created.clone())) };
                this.attached.extend(attach_lists(state, &tree).await.map_err(Failure::from)?);
            }
        }
        Ok(this)
    }

    /// Abandons the files that a batch would link into a directory although a client has written to them since the plan
    /// was made.
    async fn withhold_links(&mut self, batch: &[Step]) -> Result<()> {
        if !batch.iter().any(|step| matches!(step.action, Action::Link { .. })) {
            return Ok(());
        }
        self.next_requests(Vec::new()).await?;
        for step in batch {
            if let Action::Link { lin, .. } = step.action
                && !self.created.contains_key(&lin)
                && !self.guard.may_link(lin)
                && self.abandoned.insert(step.file)
            {
                self.left.add(&step.path, Reason::NotMoved);
            }
        }
        Ok(())
    }

    async fn run_batch(&mut self, batch: &[Step]) -> Result<()> {
        Box::pin(self.withhold_links(batch)).await?;
        let steps: Vec<Step> = batch.iter().filter(|step| !self.abandoned.contains(&step.file)).cloned().collect();
        let has_failed = Box::pin(self.stage(&steps)).await?;
        let mut tasks = Tasks::default();
        for (index, step) in steps.iter().enumerate() {
            if self.add_tasks(&mut tasks, step, index).is_none() && self.abandoned.insert(step.file) && !has_failed {
                self.failed.add(&step.path, "its temporary copy was removed");
            }
        }
        Box::pin(self.apply_edits(tasks.preparations)).await?;
        tasks.edits.retain(|task| !self.abandoned.contains(&task.file));
        Box::pin(self.apply_edits(tasks.edits)).await?;
        tasks.created.retain(|(file, _)| !self.abandoned.contains(file));
        self.created.extend(tasks.created);

        let mut discards = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            let unused = self.staged(step, index).filter(|_| self.abandoned.contains(&step.file));
            discards.extend(unused.map(|entry| Task::new(step, Edit::Discard(entry))));
        }
        Box::pin(self.apply_edits(discards)).await
    }

    /// Returns the inode that has replaced `lin` in this attempt, or else `lin`.
    fn resolve(&self, lin: Lin) -> Lin {
        self.created.get(&lin).copied().unwrap_or(lin)
    }

    fn target(&self, to: &Target) -> Target {
        Target { slot: Slot { parent: self.resolve(to.slot.parent), name: to.slot.name.clone() }, ..*to }
    }

    /// Returns the directory and temporary name under which a step creates its inode or link, or `None` if it creates
    /// neither. `index` is the step's position in its batch.
    fn temporary_slot(&self, step: &Step, index: usize) -> Option<Slot> {
        let copy = |version: Revision| Copied { file: step.file, version }.temporary_name(&self.attempt);
        let (to, name) = match &step.action {
            Action::Create { content: Content::Copy(version), to, .. } => (to, copy(version.revision)),
            Action::Create { content: Content::Directory { .. }, to, .. } => (to, copy(Revision::default())),
            Action::Link { to, .. } => (to, temporary_name(format!("link-{index}-{}", self.attempt))),
            _ => return None,
        };
        Some(Slot { parent: self.resolve(to.slot.parent), name })
    }

    /// Returns the temporary entry of a step, if it has been created and still exists.
    fn staged(&self, step: &Step, index: usize) -> Option<Entry> {
        self.guard.temporaries.0.get(&self.temporary_slot(step, index)?).cloned()
    }

    /// Creates the new inodes and links of a batch under their temporary names. Returns whether any could not be
    /// created; those are added to `failed`.
    async fn stage(&mut self, steps: &[Step]) -> Result<bool> {
        let failed = self.failed.count;
        let mut copies = BTreeMap::<SnapshotId, Vec<RestoreEntry>>::new();
        let mut paths = Vec::new();
        let mut private = BTreeSet::new();
        let mut changes = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            let Some(Slot { parent, name }) = self.temporary_slot(step, index) else { continue };
            let path = step.path.clone();
            changes.push(match step.action {
                Action::Create { content: Content::Copy(version), ref metadata, .. } => {
                    private.extend(metadata.as_ref().map(|_| name.clone()));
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
            Box::pin(self.copy(snapshot, &entries, &private)).await?;
        }
        let results = self.session.execute(changes).await.map_err(job_error)?;
        for (path, result) in paths.iter().zip(results) {
            if let Err(failure) = result {
                self.failed.add(path, failure);
            }
        }
        self.next_requests(Vec::new()).await?;
        Ok(self.failed.count > failed)
    }

    /// Pins a snapshot and copies entries from it. The `private` ones get their permissions later.
    async fn copy(&mut self, snapshot: SnapshotId, entries: &[RestoreEntry], private: &BTreeSet<Name>) -> Result<()> {
        if self.pinned.insert(snapshot) {
            match self.session.pin_snapshot(snapshot, "rollback").await {
                // The snapshot has been deleted since the plan was made. The next attempt plans with the remaining
                // ones.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    return Err(JobError::Interrupted(error.to_string()));
                }
                result => result.map_err(job_error)?,
            }
        }
        // A directory is copied without its entries, since `TreeCopy::step` is never called. The plan has separate
        // steps for them.
        let mut restore = TreeCopy::empty(self.session, snapshot, BTreeMap::new());
        restore.private.clone_from(private);
        Box::pin(restore.add(entries)).await.map_err(job_error)?;
        let restored = restore.restored();
        self.failed.count += restored.failed;
        restored.failures.iter().for_each(|line| self.failed.list(line.into()));
        if self.pinned.len() > PINNED_MAX {
            self.pinned.remove(&snapshot);
            self.session.unpin_snapshot(snapshot).await.map_err(job_error)?;
        }
        Ok(())
    }

    /// Adds the tasks of a step to `tasks`. Returns `None`, and adds none, if the step needs a temporary entry that
    /// does not exist.
    fn add_tasks(&self, tasks: &mut Tasks, step: &Step, index: usize) -> Option<()> {
        let set = |lin: Lin, metadata: &Metadata| Edit::SetMetadata { lin, metadata: metadata.clone() };
        let edit = match &step.action {
            Action::Create { metadata, to, .. } => {
                let from = self.staged(step, index)?;
                tasks.preparations.extend(metadata.iter().map(|metadata| Task::new(step, set(from.lin, metadata))));
                tasks.created.push((step.file, from.lin));
                Edit::Move { from, to: self.target(to) }
            }
            Action::Link { to, .. } => Edit::Move { from: self.staged(step, index)?, to: self.target(to) },
            Action::Edit(Edit::Move { from, to }) => Edit::Move { from: from.clone(), to: self.target(to) },
            Action::Edit(Edit::SetMetadata { lin, metadata }) => set(self.resolve(*lin), metadata),
            Action::Edit(removal) => removal.clone(),
        };
        tasks.edits.push(Task::new(step, edit));
        Some(())
    }

    /// Makes the edits in rounds, each of which proposes the next change of every unfinished task. A task that
    /// conflicts with a client or is rejected is reported, and its file is abandoned.
    async fn apply_edits(&mut self, mut tasks: Vec<Task>) -> Result<()> {
        let mut stalls = 0;
        for _ in 0..ROUNDS_MAX {
            if tasks.is_empty() || stalls == STALLS_MAX {
                break;
            }
            let (proposed, requests) = self.next_requests(std::mem::take(&mut tasks)).await?;
            if requests.is_empty() {
                break;
            }
            let results = self.state.propose_all(requests).await.map_err(Failure::from)?;
            stalls = if results.iter().any(Result::is_ok) { 0 } else { stalls + 1 };
            for (task, result) in proposed.into_iter().zip(results) {
                match result {
                    Ok(_) if !matches!(task.edit, Edit::SetMetadata { .. }) => {}
                    // Check these again in the next round. Attributes may need further changes. A failed condition may
                    // only mean that a retried proposal had already been applied.
                    Ok(_) | Err(OperationError::RangeChanged { .. }) => tasks.push(task),
                    Err(OperationError::NotEmpty { .. }) => self.skip_conflicting(&task),
                    Err(error) => {
                        self.abandoned.insert(task.file);
                        self.failed.add(&task.path, error);
                    }
                }
            }
        }
        tasks.iter().for_each(|task| self.skip_conflicting(task));
        Ok(())
    }

    /// Reads the new events of the file audit, and checks each task against the live files. Returns the tasks that
    /// still need a change, and in the same order the request for each. Conflicting tasks are reported and dropped.
    async fn next_requests(&mut self, tasks: Vec<Task>) -> Result<(Vec<Task>, Vec<Request>)> {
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
                Next::Conflict => self.skip_conflicting(&task),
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

    /// Skips the remaining steps of a file that a client has changed since the plan was made, and reports it.
    fn skip_conflicting(&mut self, task: &Task) {
        if self.abandoned.insert(task.file) {
            self.left.add(&task.path, Reason::Changed);
        }
    }
}
