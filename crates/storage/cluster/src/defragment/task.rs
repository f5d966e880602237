//! The leader's task that flushes tails, and defragments what has been written.
//!
//! A region's record is deleted last, once an examination has found nothing to do. A write that races with that is still in the
//! feed, so only a change of the leader at that moment leaves its region for the next write.

use std::collections::BTreeSet;
use std::time::Duration;

use control::hold::Hold;
use control::{Task, optional};
use namespace::{FragmentedRegion, Region, View, WINDOW_LENGTH, window_of};
use runtime::Clock;
use tokio::time::Instant;
use types::{BlockId, Condition, ErrorKind, FileExtent, Lin, RecordUpdate};

use super::batch::{Batch, in_block};
use super::plan::{Effort, Warmth, plan};
use super::rewriter::Rewriter;
use super::schedule::{DueRegion, Examined, Schedule, TailAmount, Work};
use super::survey::Survey;
use crate::{ClusterError, Result};

const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while files are written.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a batch has found no room.
const FULL_PAUSE: Duration = Duration::from_secs(60);
/// The pause before the records are read again, if the schedule may lack some.
const RELOAD_DELAY: Duration = Duration::from_secs(10);
/// The files or regions of one batch, and the records that are read or deleted at a time.
const PAGE: usize = 256;
/// A step examines no further region once it has read this many extents.
const SURVEYED_MAX: u64 = 65_536;
/// A region with more extents stays in the schedule until it is cold, or each of its next writes would have it read again.
const FORGOTTEN_EXTENTS_MAX: u64 = 1024;
/// The unreadable blocks that are remembered. On overflow they are all tried again.
const UNREADABLE_MAX: usize = 16_384;

/// The task that flushes tails and defragments files. It works only on the leader of a primary.
pub struct Defragmenter {
    rewriter: Rewriter,
    /// The Raft term for which the schedule was built.
    term: Option<u64>,
    schedule: Schedule,
    /// When to add the regions that have records to the schedule.
    reload: Option<Instant>,
    /// Only tails are flushed until then.
    rest_until: Option<Instant>,
    unreadable: BTreeSet<BlockId>,
}

impl Defragmenter {
    /// Creates the task, which keeps to the rate limit of repair.
    pub fn new(rewriter: Rewriter) -> Self {
        let (schedule, unreadable) = (Schedule::default(), BTreeSet::new());
        Self { rewriter, term: None, schedule, reload: None, rest_until: None, unreadable }
    }

    fn cold_period(&self) -> Duration {
        self.rewriter.pace.borrow().defragment_after
    }

    /// Adds the latest writes to the schedule, or empties it if this node must not rewrite. Returns whether there were any.
    fn follow_writes(&mut self, now: Instant) -> Result<bool> {
        let state = &self.rewriter.state;
        let is_leader = state.consensus.is_leader();
        let read = |view: View| {
            let is_primary = is_leader && view.role()?.is_none() && !view.is_recovering()?;
            Ok::<_, ClusterError>((view.take_writes(), is_primary))
        };
        let (writes, is_primary) = state.peek(read)?;
        let term = is_primary.then(|| state.consensus.status().term);
        if std::mem::replace(&mut self.term, term) != term {
            self.schedule = Schedule::default();
            self.reload = term.map(|_| now);
        }
        if !is_primary {
            return Ok(false);
        }
        let mut has_gap = writes.has_gap;
        for window in &writes.windows {
            has_gap |= !self.schedule.add_write(*window, now);
        }
        self.reload = self.reload.or_else(|| has_gap.then(|| now + RELOAD_DELAY));
        Ok(!writes.windows.is_empty())
    }

    async fn load_regions(&mut self, now: Instant) -> Result<()> {
        let mut after = String::new();
        while !self.schedule.is_full() {
            let read = move |view: View| view.records_after::<FragmentedRegion>(&after, PAGE);
            let records = self.rewriter.state.read_local(read).await?;
            let Some(last) = records.last() else { break };
            after = last.name.clone();
            for region in records.iter().filter_map(|record| Region::named(&record.name)) {
                self.schedule.add_found(region, now);
            }
        }
        self.reload = self.schedule.is_full().then(|| now + RELOAD_DELAY);
        Ok(())
    }

    /// Flushes one batch of tails, and returns whether it had any file.
    async fn flush_tails(&mut self, now: Instant) -> Result<bool> {
        let unmeasured = self.schedule.unmeasured();
        if !unmeasured.is_empty() {
            let read = move |view: View| -> Result<Vec<_>> {
                unmeasured.into_iter().map(|lin| measure_tails(&view, lin).map(|amount| (lin, amount))).collect()
            };
            for (lin, amount) in self.rewriter.state.read_local(read).await? {
                self.schedule.set_amount(lin, amount);
            }
        }
        let due = self.schedule.due_tails(now, self.cold_period(), PAGE);
        if due.is_empty() {
            return Ok(false);
        }
        let read = move |view: View| {
            let mut batch = Batch::default();
            let mut left = due;
            for (lin, windows) in &mut left {
                collect_tails(&view, *lin, windows, &mut batch)?;
            }
            Ok::<_, ClusterError>((batch, left))
        };
        let (batch, left) = self.rewriter.state.read_local(read).await?;
        let failures = Box::pin(self.rewriter.rewrite(batch)).await?.failures;
        for (lin, windows) in left {
            if let Some(error) = failures.get(&lin) {
                tracing::debug!(%lin, %error, "failed to flush tails; retrying later");
                self.schedule.postpone_flush(lin, now);
            } else {
                self.schedule.flushed(lin, windows);
            }
        }
        Ok(true)
    }

    /// Examines regions and makes one batch of their moves. Returns whether any region was due.
    async fn defragment(&mut self, clock: &Clock) -> Result<bool> {
        let (now, cold) = (clock.now(), self.cold_period());
        let due = self.schedule.due_regions(now, cold, PAGE);
        // A hold would keep the old blocks beside the new ones.
        if due.is_empty() || self.rewriter.state.read_local(|view| Hold::widest(&view)).await?.is_some() {
            return Ok(false);
        }
        let unreadable = self.unreadable.clone();
        let (batch, examined) = self.rewriter.state.read_local(move |view| examine(&view, due, &unreadable)).await?;
        let least = self.rewriter.least_time(&batch);
        let omissions = Box::pin(self.rewriter.rewrite(batch)).await?;
        // It works for at most half of the time, because its reads of single pages do not yield to clients.
        self.rest_until = Some(now + least.max(2 * (clock.now() - now)));
        if self.unreadable.len() >= UNREADABLE_MAX {
            self.unreadable.clear();
        }
        self.unreadable.extend(omissions.unreadable);
        let mut finished = Vec::new();
        for examined in examined {
            if let Some(error) = omissions.failures.get(&examined.region.lin) {
                tracing::info!(region = %examined.region, %error, "failed to defragment; retrying later");
                self.schedule.postpone_survey(examined.region, now);
                continue;
            }
            finished.extend((examined.work == Work::Finished).then_some(examined.region));
            self.schedule.examined(examined, now, cold);
        }
        if omissions.failures.values().any(|error| error.kind() == ErrorKind::NoSpace) {
            // Coding and tiering make room, so they must not wait for these regions.
            finished.extend(self.schedule.take_recorded());
            self.rest_until = Some(clock.now() + FULL_PAUSE);
        }
        self.delete_records(&finished).await.inspect_err(|_| self.reload = Some(now + RELOAD_DELAY))?;
        Ok(true)
    }

    async fn delete_records(&self, regions: &[Region]) -> Result<()> {
        for page in regions.chunks(PAGE) {
            let mut update = RecordUpdate::default();
            for region in page {
                update = update.delete::<FragmentedRegion>(&region.to_string(), Condition::Any);
            }
            self.rewriter.state.propose(update).await?;
        }
        Ok(())
    }
}

impl Task for Defragmenter {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let now = clock.now();
        let is_written = self.follow_writes(now)?;
        if self.reload.is_some_and(|reload| reload <= now) {
            self.load_regions(now).await?;
        }
        if self.schedule.is_empty() {
            self.unreadable.clear();
            return Ok(IDLE_INTERVAL);
        }
        // Another alert reports that.
        if self.rewriter.check_metadata_space().is_err() {
            return Ok(IDLE_INTERVAL);
        }
        let mut has_worked = Box::pin(self.flush_tails(now)).await?;
        if self.rest_until.is_none_or(|until| until <= now) {
            has_worked |= Box::pin(self.defragment(clock)).await?;
        }
        let interval = if is_written { BUSY_INTERVAL } else { IDLE_INTERVAL };
        let rest =
            self.rest_until.map(|until| until.saturating_duration_since(clock.now())).filter(|rest| !rest.is_zero());
        Ok(if has_worked { Duration::ZERO } else { rest.map_or(interval, |rest| rest.min(interval)) })
    }
}

fn measure_tails(view: &View, lin: Lin) -> Result<TailAmount> {
    let Some(bytes) = optional(view.tail_length(lin))? else { return Ok(TailAmount::default()) };
    let size = view.attributes(lin)?.size;
    let last = view.extents_in(lin, size.saturating_sub(1)..size)?.extents.pop();
    Ok(TailAmount { bytes, is_at_end: matches!(last, Some(FileExtent::Tail(_))) })
}

/// Adds the tails in some windows of a file to a batch, and removes the windows that are complete.
fn collect_tails(view: &View, lin: Lin, windows: &mut BTreeSet<u64>, batch: &mut Batch) -> Result<()> {
    let mut tails: Vec<FileExtent> = Vec::new();
    while batch.has_room_beside(tails.len())
        && let Some(window) = windows.pop_first()
    {
        let listed = optional(view.extents_in(lin, window..window + WINDOW_LENGTH))?.unwrap_or_default();
        // A tail may reach into two windows.
        let from = tails.last().map_or(0, FileExtent::end);
        tails.extend(listed.extents.into_iter().filter(|extent| in_block(extent).is_none() && extent.offset() >= from));
    }
    let mut tails = tails.into_iter();
    batch.fill(lin, view.revision(), &mut tails);
    windows.extend(tails.map(|tail| window_of(tail.offset())));
    Ok(())
}

/// Examines regions until their moves fill a batch.
fn examine(view: &View, due: Vec<DueRegion>, unreadable: &BTreeSet<BlockId>) -> Result<(Batch, Vec<Examined>)> {
    let mut batch = Batch::default();
    let mut examined = Vec::new();
    let mut surveyed = 0;
    for DueRegion { region, warmth, is_quiet } in due {
        if batch.is_full() || surveyed >= SURVEYED_MAX {
            break;
        }
        // Two plans for one file would both count on its budget.
        if batch.files.iter().any(|file| file.lin == region.lin) {
            continue;
        }
        let survey = Survey::read(view, region.lin, region.range().start, unreadable)?.unwrap_or_default();
        let extents = survey.extents.len() as u64;
        surveyed += extents;
        let tails = survey.own_extents().filter(|extent| in_block(extent).is_none());
        let tail_windows: BTreeSet<u64> = tails.map(|tail| window_of(tail.offset())).collect();
        let mut moves = plan(&survey, Effort::Background(&warmth)).into_iter();
        let is_cold = !warmth.is_unknown && warmth.windows.is_empty();
        let stays = || {
            is_quiet
                && extents <= FORGOTTEN_EXTENTS_MAX
                && plan(&survey, Effort::Background(&Warmth::default())).is_empty()
        };
        let is_finished = moves.len() == 0 && tail_windows.is_empty() && (is_cold || stays());
        batch.fill(region.lin, view.revision(), &mut moves);
        let work = match moves.len() {
            0 if is_finished => Work::Finished,
            0 => Work::Planned,
            _ => Work::Truncated,
        };
        examined.push(Examined { region, extents, tail_windows, work });
    }
    Ok((batch, examined))
}
