//! What only a long job does: it writes checkpoints (docs/protocols/protection-repository.md#checkpoints), and moves to
//! fresh snapshots (docs/protocols/protection-backups.md#fresh-snapshots).

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is committed")]

use std::collections::BTreeSet;
use std::convert::Infallible;

use control::optional;
use namespace::{Failure, View};
use repo::{Checkpoint, CheckpointWriter, EntryRow, InodeRow, ObjectNumber, Row};
use tracing::{info, warn};
use types::{FileKind, Job, JobOperation, Lin, ObjectReport};

use super::{Coordinator, Dispatcher, Result};
use crate::plan::{Item, Membership, PlanError, Unit};
use crate::run::worker::diff::{Differ, Difference};
use crate::run::{is_long, is_of_epoch, uploads};

/// The bytes that an epoch must upload for each of its inodes. The next one sends their rows again, at about 150 bytes with the
/// footer's copy, which is 2.5 % of this.
const EPOCH_BYTES_PER_INODE: u64 = 6000;

/// Opened by the first checkpoint.
type LazyWriter = Option<CheckpointWriter>;

impl Coordinator {
    /// Runs `packing` with checkpoints. A checkpoint that fails does not fail the job.
    pub(super) async fn with_checkpoints<T>(
        &self,
        job: &Job,
        dispatcher: &Dispatcher,
        packing: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut writer = None;
        let packed = tokio::select! {
            biased;
            packed = packing => packed?,
            never = Box::pin(self.keep_checkpoints(job, dispatcher, &mut writer)) => match never {},
        };
        if is_long(&self.context, &self.options, job).await?
            && let Err(error) = Box::pin(self.checkpoint(job, dispatcher, &mut writer)).await
        {
            warn!(job = %job.id, %error, "cannot write the last checkpoint");
        }
        Ok(packed)
    }

    async fn keep_checkpoints(&self, job: &Job, dispatcher: &Dispatcher, writer: &mut LazyWriter) -> Infallible {
        let clock = &self.context.clock;
        let started = clock.now();
        let mut saved = None;
        loop {
            clock.sleep(self.options.checkpoint_pause(clock.now() - started)).await;
            let totals = dispatcher.totals();
            let progress = Some((totals.objects, totals.units_done));
            if progress != saved {
                match Box::pin(self.checkpoint(job, dispatcher, writer)).await {
                    Ok(is_written) => saved = progress.filter(|_| is_written),
                    Err(error) => warn!(job = %job.id, %error, "cannot write a checkpoint"),
                }
            }
            if let Err(error) = Box::pin(self.renew_if_due(job, dispatcher)).await {
                warn!(job = %job.id, %error, "cannot move the job to a fresh snapshot");
            }
        }
    }

    /// Writes a checkpoint. Returns `false` if the plan is incomplete, nothing is uploaded yet, or a footer is unreadable.
    async fn checkpoint(&self, job: &Job, dispatcher: &Dispatcher, writer: &mut LazyWriter) -> Result<bool> {
        // Before the reports, which then have all rows of the units that are done.
        let Some(remaining) = dispatcher.remaining() else { return Ok(false) };
        let mut own = self.reported(job).await?;
        let is_first_epoch = own.iter().all(|object| is_of_epoch(object, job.epoch));
        own.retain(|object| is_of_epoch(object, job.epoch));
        if own.is_empty() {
            return Ok(false);
        }
        let dir = self.scratch_dir(job);
        let resources = self.resources(&dir);
        let writer = match writer {
            Some(writer) => writer,
            None => writer
                .insert(CheckpointWriter::open(resources, self.writer(job), &own, self.resumed(job).await?).await?),
        };
        if !Box::pin(writer.add(resources, &own)).await? {
            // This epoch cannot be merged. The next one sends only those objects again, and copies all its footers at once.
            warn!(job = %job.id, "objects were archived or lost before their footers were copied");
            return if is_first_epoch { self.renew(job, false).await.map(|()| false) } else { Ok(false) };
        }

        let mut checkpoint = Checkpoint { backup: self.outline(job).await?, ..Checkpoint::default() };
        let view = self.context.state.latest().await?;
        let copy = job.clone();
        let touched = writer.touched.clone();
        let survey = runtime::blocking(move || {
            checkpoint.backup.number = view.site(copy.site)?.state.head.map_or(0, |head| head.number);
            checkpoint.backup.unreadable = incomplete(&view.at(copy.snapshot)?, touched, remaining)?;
            add_directories(&mut checkpoint, &view, &copy).map(|()| checkpoint)
        });
        let mut checkpoint = survey.await?;
        writer.touched.clone_from(&checkpoint.backup.unreadable);
        checkpoint.backup.unreadable.extend(own.iter().flat_map(|object| &object.unreadable).map(|(lin, _)| *lin));
        Box::pin(writer.put(resources, self.writer(job), checkpoint)).await?;
        Ok(true)
    }

    /// Moves the job to a fresh snapshot, if its own is old and that is worth it.
    async fn renew_if_due(&self, job: &Job, dispatcher: &Dispatcher) -> Result<()> {
        let taken = self.context.state.peek(|view| view.snapshot(job.snapshot))?.created;
        if self.context.state.view()?.state_time() < taken.plus(self.options.snapshot_interval) {
            return Ok(());
        }
        let (planned, left) = dispatcher.planned_bytes();
        let done = planned - left;
        let cost = |object: &ObjectReport| object.size.max(object.bytes_plain);
        let own: u64 = self.reported(job).await?.iter().filter(|object| is_of_epoch(object, job.epoch)).map(cost).sum();
        let earlier: u64 = uploads(&self.context, job, Some(job.epoch)).await?.iter().map(cost).sum();
        // If the files change about as fast as they are uploaded, only a job that keeps its snapshot ever ends.
        let is_converging = earlier.saturating_sub(done.saturating_sub(own)) <= done / 4;
        let is_cheap = own >= dispatcher.totals().lins_changed.saturating_mul(EPOCH_BYTES_PER_INODE);
        if is_converging && is_cheap && left > own { self.renew(job, true).await } else { Ok(()) }
    }

    /// Gives the job a new epoch. The runner then replaces this coordinator.
    async fn renew(&self, job: &Job, takes_snapshot: bool) -> Result<()> {
        info!(job = %job.id, takes_snapshot, "planning the job again");
        self.propose(job, JobOperation::Renew { job: job.id, fence: job.fence, takes_snapshot }).await?;
        Ok(())
    }
}

/// Returns those of the `touched` inodes and of their ancestors that are in a remaining unit. Blocks.
fn incomplete(
    snapshot: &View,
    mut touched: BTreeSet<Lin>,
    remaining: impl Iterator<Item = Result<Unit, PlanError>>,
) -> Result<BTreeSet<Lin>> {
    let mut pending = Vec::from_iter(touched.iter().copied());
    while let Some(lin) = pending.pop() {
        let parents = optional(snapshot.links(lin))?.into_iter().flatten().map(|(parent, _)| parent);
        pending.extend(parents.filter(|parent| touched.insert(*parent)));
    }
    let mut incomplete = BTreeSet::new();
    for unit in remaining {
        incomplete.extend(unit?.items.iter().map(|item| item.lin).filter(|lin| touched.contains(lin)));
    }
    Ok(incomplete)
}

/// Adds the rows of the incomplete directories, without which the files below them would have no path. Blocks.
fn add_directories(checkpoint: &mut Checkpoint, view: &View, job: &Job) -> Result<()> {
    let Checkpoint { backup, inodes, entries, .. } = checkpoint;
    let (now, base) = Membership::of_job(view, job, &view.policy_target(job.target())?)?;
    let snapshot = now.view().clone();
    let mut differ = Differ::new(now, base, &[]);
    let Job { set, epoch: from, .. } = *job;
    let seq = ObjectNumber::OWN;
    let mut add = |difference| {
        match difference {
            Difference::Inode { lin, record } => inodes.push(InodeRow { set, lin, from, seq, inode: record }),
            Difference::Entry { parent, name, record } => {
                entries.push(EntryRow { set, parent, name, from, seq, entry: record })
            }
            Difference::Piece { .. } | Difference::PieceRemoved { .. } => {}
        }
        Ok::<_, Failure>(())
    };
    for &lin in &backup.unreadable {
        if optional(snapshot.attributes(lin))?.is_some_and(|inode| inode.kind == FileKind::Directory) {
            differ.diff(Item::whole(lin), &mut add)?;
        }
    }
    entries.sort_by_key(Row::key);
    Ok(())
}
