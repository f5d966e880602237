//! What only a long job does: it writes checkpoints (docs/protocols/protection-repository.md#checkpoints), and moves to
//! fresh snapshots (docs/protocols/protection-backups.md#fresh-snapshots).

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::atomic::Ordering;

use control::optional;
use namespace::{Failure, View};
use repo::{CheckpointWriter, EntryRow, Frontier, InodeRow, ObjectNumber, Row};
use tracing::{info, warn};
use types::encoding::Feature;
use types::{FileKind, Job, JobOperation, Lin, ObjectReport, PolicyTarget};

use super::dispatcher::Remaining;
use super::{Coordinator, CoordinatorError, Dispatcher};
use crate::plan::{Item, Membership};
use crate::run::worker::diff::{Differ, Difference};
use crate::run::{earlier_uploads, is_of_epoch, resumable};

/// The bytes that an epoch must upload for each of its inodes. The next one sends their rows again, at about 150 bytes with the
/// checkpoint's copy, which is 2.5 % of this.
const EPOCH_BYTES_PER_INODE: u64 = 6000;

impl Coordinator {
    /// Runs `packing` with checkpoints. A checkpoint that fails does not fail the job.
    pub(super) async fn with_checkpoints<T>(
        &self,
        job: &Job,
        dispatcher: &Dispatcher,
        packing: impl Future<Output = Result<T, CoordinatorError>>,
    ) -> Result<T, CoordinatorError> {
        let mut writer = None;
        let packed = tokio::select! {
            biased;
            packed = packing => packed?,
            never = Box::pin(self.keep_checkpoints(job, dispatcher, &mut writer)) => match never {},
        };
        if writer.is_some()
            && let Err(error) = Box::pin(self.checkpoint(job, dispatcher, &mut writer)).await
        {
            warn!(job = %job.id, %error, "cannot write the last checkpoint");
        }
        Ok(packed)
    }

    async fn keep_checkpoints(
        &self,
        job: &Job,
        dispatcher: &Dispatcher,
        writer: &mut Option<CheckpointWriter>,
    ) -> Infallible {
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

    /// Writes a checkpoint. Returns `false` if the plan is incomplete, or nothing is uploaded yet.
    async fn checkpoint(
        &self,
        job: &Job,
        dispatcher: &Dispatcher,
        writer: &mut Option<CheckpointWriter>,
    ) -> Result<bool, CoordinatorError> {
        // Before the reports, which then have all rows of the units that are done.
        let Some(remaining) = dispatcher.remaining() else { return Ok(false) };
        let mut own = self.reported(job).await?;
        own.retain(|object| is_of_epoch(object, job.epoch));
        if own.is_empty() {
            return Ok(false);
        }
        self.is_short.store(false, Ordering::Relaxed);
        let dir = self.scratch_dir(job);
        let resources = self.resources(&dir);
        let writer = match writer {
            Some(writer) => writer,
            None => {
                let resumed =
                    Box::pin(resumable::<CoordinatorError>(&self.context, job, &self.site, &self.keys)).await?;
                writer.insert(
                    CheckpointWriter::open(resources, self.writer(job), &own, resumed.unwrap_or_default()).await?,
                )
            }
        };
        let has_all_rows = Box::pin(writer.add(resources, &own, &|| self.writer(job))).await?;

        let mut frontier = Frontier { backup: self.outline(job).await?, ..Frontier::default() };
        let view = self.context.state.latest().await?;
        let (copy, policy, touched) = (job.clone(), self.policy.clone(), writer.touched.clone());
        let survey = runtime::blocking(move || {
            (frontier.bytes_done, frontier.bytes_left) = (remaining.bytes_done, remaining.bytes_left);
            frontier.backup.number = view.site(copy.site)?.state.head.map_or(0, |head| head.number);
            frontier.backup.unreadable = incomplete(&view.at(copy.snapshot)?, touched, &remaining)?;
            add_directories(&mut frontier, &view, &copy, &policy).map(|()| frontier)
        });
        let mut frontier = survey.await?;
        writer.touched.clone_from(&frontier.backup.unreadable);
        let unread = own.iter().flat_map(|object| &object.unreadable).chain(&self.policy.target.base_unreadable);
        frontier.backup.unreadable.extend(unread.map(|(lin, _)| *lin));
        Box::pin(writer.put(resources, self.writer(job), has_all_rows.then_some(frontier))).await?;
        Ok(true)
    }

    /// Moves the job to a fresh snapshot, if its own is old and that is worth it. The runner then replaces this coordinator.
    async fn renew_if_due(&self, job: &Job, dispatcher: &Dispatcher) -> Result<(), CoordinatorError> {
        let (snapshot, interval) = (job.snapshot, self.options.snapshot_interval);
        let is_old = self.context.state.read_local(move |view| {
            let is_old = view.snapshot(snapshot)?.created.plus(interval) <= view.state_time();
            Ok::<_, Failure>(is_old && view.has_feature(Feature::LongBackups)?)
        });
        let Some(remaining) = is_old.await?.then(|| dispatcher.remaining()).flatten() else { return Ok(()) };
        let cost = |object: &ObjectReport| object.size.max(object.bytes_plain);
        let own: u64 = self.reported(job).await?.iter().filter(|object| is_of_epoch(object, job.epoch)).map(cost).sum();
        let earlier: u64 = earlier_uploads(&self.context, job).await?.iter().map(cost).sum();
        // If the files change about as fast as they are uploaded, only a job that keeps its snapshot ever ends.
        let is_converging =
            earlier.saturating_sub(remaining.bytes_done.saturating_sub(own)) <= remaining.bytes_done / 4;
        let is_cheap = own >= dispatcher.totals().lins_changed.saturating_mul(EPOCH_BYTES_PER_INODE);
        if is_converging && is_cheap && remaining.bytes_left > own {
            info!(job = %job.id, "moving to a fresh snapshot");
            self.propose(job, JobOperation::Renew { job: job.id, fence: job.fence, takes_snapshot: true }).await?;
        }
        Ok(())
    }
}

/// Returns those of the `touched` inodes and of their ancestors that are in a remaining unit. Blocks.
fn incomplete(
    snapshot: &View,
    mut touched: BTreeSet<Lin>,
    remaining: &Remaining,
) -> Result<BTreeSet<Lin>, CoordinatorError> {
    let mut pending = Vec::from_iter(touched.iter().copied());
    while let Some(lin) = pending.pop() {
        let parents = optional(snapshot.links(lin))?.into_iter().flatten().map(|(parent, _)| parent);
        pending.extend(parents.filter(|parent| touched.insert(*parent)));
    }
    let mut incomplete = BTreeSet::new();
    for unit in remaining.units() {
        incomplete.extend(unit?.items.iter().map(|item| item.lin).filter(|lin| touched.contains(lin)));
    }
    Ok(incomplete)
}

/// Adds the rows of the incomplete directories, without which the files below them would have no path. Blocks.
fn add_directories(
    frontier: &mut Frontier,
    view: &View,
    job: &Job,
    policy: &PolicyTarget,
) -> Result<(), CoordinatorError> {
    let Frontier { backup, inodes, entries, .. } = frontier;
    let (now, base) = Membership::of_job(view, job, policy)?;
    let snapshot = now.view().clone();
    let mut differ = Differ::new(now, base, &[]);
    let (set, from, seq) = (job.set, job.epoch, ObjectNumber::OWN);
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
