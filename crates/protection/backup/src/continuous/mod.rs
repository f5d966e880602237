//! Continuous protection: between backups, the leader sends the changes of each set to its site
//! (docs/protocols/protection-backups.md#continuous-backup).
//!
//! A [`writer`] for each policy and site repeats these durable steps:
//!
//! 1. It takes a snapshot, if anything has changed since the previous one.
//! 2. It uploads the difference between the two as ordinary upload objects ([`pack`]).
//! 3. It records an entry that lists them in Raft ([`record`]), uploads it, and confirms it.
//! 4. It deletes the previous snapshot.
//!
//! After a crash, the next leader uploads a recorded entry byte for byte, continues an interval whose progress is
//! recorded, or else starts again at step 1. Unreferenced objects are deleted with the journal. Nothing is queued: after an
//! outage of any length, one new interval covers all changes.
//!
//! A writer takes no lock, because it references only its own objects.

mod pack;
mod record;
mod writer;

pub(crate) use record::{Journal, Point};

use std::cmp::Reverse;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use control::hold::Cause;
use control::{StateError, Supervisor, Task};
use futures::FutureExt as _;
use namespace::{Failure, StoreError, View};
use runtime::Clock;
use types::{Condition, PolicyTarget, RecordUpdate, Snapshot, SnapshotId, SnapshotState, TargetId};

use self::writer::Writer;
use crate::{Activity, BackupContext, Maintainer};

/// Runs the writers while this node is the leader, and removes the state of journals that have been turned off.
pub(crate) struct WriterTask {
    pub maintainer: Maintainer,
    pub writers: Supervisor<TargetId>,
}

impl Task for WriterTask {
    type Error = StateError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, StateError> {
        let Maintainer { context, options, sequence, .. } = &self.maintainer;
        let wanted = wanted_writers(context).await?.into_iter().map(|id| (id, ())).collect();
        self.writers.reconcile(wanted, |&id, ()| {
            let writer =
                Writer::new(context.clone().doing(Activity::Journal(id.policy)), *options, Arc::clone(sequence), id);
            (format!("journal-{id}"), writer.run().map(Ok::<_, Infallible>))
        });
        Ok(options.poll)
    }
}

/// Returns the targets for which this node should run a writer, after cleaning up behind all others.
async fn wanted_writers(context: &BackupContext) -> Result<Vec<TargetId>, StateError> {
    // A writer keeps its site open, so it would not notice that reverted metadata may use none.
    if !context.state.is_leader() || context.state.peek(|view| Cause::MetadataReverted.is_held(&view))? {
        return Ok(Vec::new());
    }
    let read = |view: View| {
        let mut policies = active_policies(&view)?;
        policies.retain(|policy| policy.spec.continuous.is_some());
        let wanted: Vec<TargetId> = policies.iter().map(PolicyTarget::target_id).collect();
        Ok::<_, StoreError>((wanted, view.records::<Journal>()?))
    };
    let (wanted, records) = context.state.read_local(read).await?;
    for record in records {
        let Some(id) = record.name.parse::<TargetId>().ok().filter(|id| !wanted.contains(id)) else { continue };
        // The record goes last: it exists for as long as any snapshot of the journal does.
        delete_snapshots(context, id, &[]).await?;
        let delete = RecordUpdate::default().delete::<Journal>(&record.name, Condition::Unchanged(record.modified));
        context.state.propose(delete).await?;
    }
    Ok(wanted)
}

/// Returns each policy at the sites that it currently uses, which leaves out its spare sites.
pub(crate) fn active_policies(view: &View) -> Result<Vec<PolicyTarget>, StoreError> {
    let mut active = Vec::new();
    for policy in view.policies()? {
        let mut targets: Vec<_> = policy.spec.sites.iter().filter_map(|site| policy.at(*site)).collect();
        targets.sort_by_key(|at| Reverse(at.target.last_snapshot()));
        active.extend(targets.into_iter().take(policy.spec.required_copies()));
    }
    Ok(active)
}

/// Returns the targets whose journal cannot go on without a backup, because their base was released before the journal
/// had a snapshot of its own (docs/protocols/protection-backups.md#base-snapshot). Each comes with the ID of that base.
/// So do those that a recovery or a promotion has left without a base, with the ID 0.
pub(crate) fn stranded_targets(view: &View) -> Result<Vec<(TargetId, SnapshotId)>, Failure> {
    let mut stranded = Vec::new();
    for policy in active_policies(view)? {
        if awaits_first_base(view, &policy)? {
            stranded.push((policy.target_id(), SnapshotId(0)));
        }
        let Some(released) = policy.target.released.filter(|_| policy.spec.continuous.is_some()) else { continue };
        let journal = Journal::of(view, policy.target_id())?;
        let is_prepared = journal.prepared.as_ref().is_some_and(|next| next.position.anchor == released.snapshot);
        if !is_prepared && journal.resumable(view, &policy).is_none() && !view.site(policy.target.site)?.is_read_only()
        {
            stranded.push((policy.target_id(), released.snapshot));
        }
    }
    Ok(stranded)
}

/// Returns whether a continuous policy is due for the first backup at a site, and can make it.
fn awaits_first_base(view: &View, policy: &PolicyTarget) -> Result<bool, Failure> {
    let PolicyTarget { id, spec, target, .. } = policy;
    // A backup that is rejected during the recovery would not be tried again for a while.
    if spec.continuous.is_none() || !target.needs_full || target.base.is_some() || view.is_recovering()? {
        return Ok(false);
    }
    Ok(view.destinations(*id)?.eligible().iter().any(|to| to.site.id == target.site && !to.site.is_read_only()))
}

/// Returns the start of the names of a journal's snapshots.
fn snapshot_prefix(target: TargetId) -> String {
    format!("{}{target}-", Snapshot::JOURNAL_PREFIX)
}

/// Deletes the snapshots of a journal, except `kept`. A writer whose snapshot is gone starts a new journal.
async fn delete_snapshots(context: &BackupContext, target: TargetId, kept: &[SnapshotId]) -> Result<(), StateError> {
    let prefix = snapshot_prefix(target);
    for snapshot in context.state.read(|view| view.snapshots()).await? {
        if snapshot.state == SnapshotState::Live && snapshot.name.starts_with(&prefix) && !kept.contains(&snapshot.id) {
            context.delete_snapshot(snapshot.id).await?;
        }
    }
    Ok(())
}
