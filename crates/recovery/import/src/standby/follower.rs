//! Polls the repository, and takes the steps that lead to its newest recovery point.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use backup::Configuration;
use control::job::shared;
use control::{CancelOnDrop, optional};
use namespace::GivenUpSearch;
use parking_lot::Mutex;
use repo::names::Writer;
use repo::sort::SpillDir;
use repo::{Backup, BackupInfo, Interval, JournalCursor, Journals, RepoError, Repository};
use roles::{Event, Role};
use runtime::blocking_future;
use types::{Epoch, ErrorKind, Revision, SnapshotId, Timestamp};

use super::clones::BlockIndex;
use super::difference::{Difference, Earlier};
use super::lagging::{self, Lag, LaggingFiles};
use super::{Base, Damage, Head, Point, Served, Standby, Step, apply, snapshots, withdrawals};
use crate::grant::Grant;
use crate::job::{Job, PromotionStep, Report, Source, Work, Worker};
use crate::prepare::read_configuration;
use crate::{ImportContext, ImportError, Restorer, Result, configure, journal};

/// The pause after a listing of the journal that had nothing new. Each costs two requests.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// That pause grows to the time since the last step divided by this, up to the maximum.
const BACKOFF_DIVISOR: u32 = 10;
const POLL_INTERVAL_MAX: Duration = Duration::from_mins(1);
/// How soon a promotion ends that pause.
const PROMOTION_POLL: Duration = Duration::from_millis(100);
/// How often an idle standby looks for a new backup. For as long after a step it does so with every listing, because a backup ends
/// the journal that it follows.
const COMMIT_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How often an idle standby records that it is still up to date.
const IDLE_REPORT_SECONDS: u64 = 10;

/// The node that follows the repository.
pub struct Follower<'a> {
    context: &'a ImportContext,
    scratch: &'a Path,
    worker: Worker,
    grant: Grant,
    /// The record as this node last wrote or read it.
    job: Job,
    standby: Standby,
    repository: Repository,
    commits_listed: tokio::time::Instant,
    /// When it last applied entries of a journal.
    last_step: tokio::time::Instant,
    /// When it last found a step of any kind to take.
    last_news: tokio::time::Instant,
    /// Whether the newest configuration shows that the policy no longer backs up to this repository.
    is_abandoned: bool,
    index: Arc<Mutex<BlockIndex>>,
    given_up: GivenUpSearch,
    /// The configurations whose withdrawals it has applied, unless it has just started.
    applied: Option<Configurations>,
    configurations_listed: tokio::time::Instant,
}

/// Identifies the configurations in the repository that can be the newest.
#[derive(PartialEq, Eq)]
struct Configurations {
    /// That of the followed policy's newest backup.
    backup: Epoch,
    /// That of the newest backup, if that is of a policy which is not followed.
    other_backup: Option<Epoch>,
    interim: Vec<Writer>,
}

/// The result of applying a difference.
#[derive(Default)]
struct Applied {
    bytes_fetched: u64,
    lagging: LaggingFiles,
}

/// Follows until the job is promoted or ends, or another node has taken over.
pub async fn run(Restorer { context, scratch }: &Restorer, worker: Worker, grant: Grant, job: &Job) -> Result<()> {
    let repository = grant.open(job, context).await?;
    let standby = job.standby().cloned().unwrap_or_default();
    let commits_listed = context.clock.now();
    let mut index = BlockIndex::default();
    // The time of a promotion must not depend on the number of files.
    let state = Arc::clone(&context.state);
    index.may_scan = Some(Box::new(move || {
        state.peek(|view| super::role(&view)).is_ok_and(|role| role.settled() == Role::Following)
    }));
    let is_forced = standby.role().promotion().is_some_and(|promotion| promotion.is_forced);
    let mut follower = Follower {
        context,
        scratch,
        worker,
        grant,
        job: job.clone(),
        standby,
        repository,
        commits_listed,
        last_step: commits_listed,
        last_news: commits_listed,
        is_abandoned: false,
        index: Arc::new(Mutex::new(index)),
        given_up: GivenUpSearch::default(),
        applied: None,
        configurations_listed: commits_listed,
    };
    loop {
        match Box::pin(follower.poll()).await {
            Err(ImportError::Superseded) => return Ok(()),
            // The problem is that of the previous attempt, so one passing failure loses nothing.
            Err(error) if is_forced && follower.job.problem.is_some() => {
                return follower.give_up(error.to_string()).await;
            }
            result => result?,
        }
    }
}

impl Follower<'_> {
    async fn poll(&mut self) -> Result<()> {
        // This also reads what others have changed.
        self.record(|_, _| {}).await?;
        let now = self.context.state.view()?.state_time();
        let journals = Box::pin(self.list()).await?;
        let backup = self.standby.newest_backup(&self.repository)?.clone();
        Box::pin(self.follow_withdrawals(withdrawals::POLL_MAX)).await?;
        let is_applicable = backup.unreadable.len() <= lagging::FILES_MAX;
        let listed = journals.as_ref().map_or(&[][..], Journals::intervals);
        // The obstacle of a step may be gone in a later backup, such as a file that did not fit.
        let is_overtaken = |pending: Interval| {
            backup.epoch > pending.journal.anchor && backup.snapshot_time >= pending.time && is_applicable
        };
        let step = match self.standby.head.pending() {
            Some(pending) if self.job.problem.is_some() && is_overtaken(pending) => Some(Step::Backup),
            Some(pending) => Some(Step::Journal(pending)),
            None => self.standby.choose(&backup, listed),
        };
        match (step, journals) {
            (Some(Step::Journal(last)), Some(journals)) => Box::pin(self.follow_journal(&journals, last, now)).await,
            (Some(_), _) if is_applicable => Box::pin(self.follow_backup(&backup)).await,
            _ => Box::pin(self.rest((!is_applicable).then(|| format!("backup {}", backup.epoch)), now)).await,
        }
    }

    /// Mirrors the newest configuration, unless it has looked within `interval`. That does not wait for a step to the newest
    /// backup, which an idle primary never causes if the old journal has overtaken that backup.
    async fn follow_withdrawals(&mut self, interval: Duration) -> Result<()> {
        let now = self.context.clock.now();
        let is_due = self.applied.is_none() || now - self.configurations_listed >= interval;
        if !is_due || self.standby.served.time().is_none() {
            return Ok(());
        }
        self.configurations_listed = now;
        let backup = &self.standby.newest_backup(&self.repository)?.clone();
        let other_backup =
            self.repository.backups().first().map(|newest| newest.epoch).filter(|epoch| *epoch != backup.epoch);
        let interim = self.repository.interim_states().await?;
        // The last step to a backup has mirrored that backup's configuration.
        let is_after_step = self.job.sources.iter().all(|source| source.epoch < backup.epoch);
        let may_be_newer = is_after_step || other_backup.is_some() || !interim.is_empty();
        let found = Configurations { backup: backup.epoch, other_backup, interim };
        if may_be_newer && self.applied.as_ref() != Some(&found) {
            let mut configuration = read_configuration(&self.repository, &[Source::of(backup)]).await?;
            if is_after_step {
                Box::pin(configure::UserCredentials::of(&configuration).withdraw(self.context)).await?;
            }
            Box::pin(self.mirror(&mut configuration)).await?;
        }
        self.applied = Some(found);
        Ok(())
    }

    /// Takes over the settings of a backup, with the later policies, and less what has been withdrawn since. The job's warnings
    /// name the withdrawals.
    async fn mirror(&mut self, saved: &mut Configuration) -> Result<()> {
        let configure::CaughtUp { newest, warnings } = configure::catch_up(&self.repository, saved).await?;
        self.is_abandoned = !configure::policies_at(&newest, self.repository.id()).contains(&self.standby.policy);
        configure::spare_own_admins(self.context, saved).await?;
        configure::kept::save(self.context, configure::kept::PRIMARY, saved).await?;
        Box::pin(configure::mirror(self.context, &self.job, saved, Some(&self.grant))).await?;
        let policies = Vec::from_iter(saved.policies.iter().map(|policy| policy.spec.name.clone()));
        self.record(|job, standby| {
            standby.policies.clone_from(&policies);
            configure::report_withdrawals(job, &warnings);
        })
        .await
    }

    /// Brings the repository up to date, and lists the intervals after the head's.
    async fn list(&mut self) -> Result<Option<Journals>> {
        let now = self.context.clock.now();
        if now - self.commits_listed >= COMMIT_POLL_INTERVAL || self.applied.is_none() {
            self.repository.check_not_moved().await.map_err(ImportError::Open)?;
        }
        if now - self.commits_listed >= COMMIT_POLL_INTERVAL || now - self.last_step < COMMIT_POLL_INTERVAL {
            self.commits_listed = now;
            if self.repository.may_be_outdated().await? {
                self.repository = self.grant.open(&self.job, self.context).await?;
            }
        }
        let Some(Point { cursor, .. }) = self.standby.head.point() else { return Ok(None) };
        Ok(Some(self.repository.journals_after(&cursor).await?))
    }

    /// Changes the job, unless another attempt has begun. Also ends this run if the site or its credentials have changed.
    async fn record(&mut self, change: impl Fn(&mut Job, &mut Standby) + Send + Sync) -> Result<()> {
        let known = &self.standby;
        let worker = self.worker;
        let update = |job: &mut Job| {
            let mut standby = job.standby().cloned().filter(|standby| standby.attempt == known.attempt)?;
            if job.work() != Work::Follow || job.site != self.job.site || job.queue.claim(worker, |_| true).is_none() {
                return None;
            }
            change(job, &mut standby);
            // A transition has changed the stage in the job, and not in the copy.
            standby.stage = job.standby()?.stage.clone();
            let has_arrived =
                matches!(standby.role(), Role::Copying | Role::Returning) && standby.served.time().is_some();
            *job.standby_mut()? = standby;
            if has_arrived {
                job.apply(&Event::Done).ok()?;
            }
            job.standby().cloned()
        };
        let (job, standby) = self.context.update(self.job.id, update).await?;
        let standby = standby.filter(|standby| standby.role().promotion() == known.role().promotion());
        self.standby = standby.ok_or(ImportError::Superseded)?;
        self.job = job;
        Ok(())
    }

    /// Lets the promotion go on with the files that clients read.
    async fn give_up(&mut self, reason: String) -> Result<()> {
        self.record(|job, standby| {
            standby.obstacle = Some(reason.clone());
            job.continue_promotion_at(PromotionStep::Revert);
        })
        .await
    }

    /// Fences all earlier attempts. Without `pending`, nothing is known about the head from now on.
    async fn begin(&mut self, pending: Option<Interval>) -> Result<()> {
        self.last_news = self.context.clock.now();
        if self.standby.is_settled {
            snapshots::extend_history(self.context, &self.job).await?;
        }
        let salt = self.context.seed.u64();
        self.record(|_, standby| {
            standby.attempt += 1;
            standby.is_settled = false;
            // A repeated step must find the temporary names of the first attempt.
            if pending.is_none() || standby.head.pending() != pending {
                standby.salt = salt;
            }
            standby.head =
                standby.head.point().zip(pending).map_or(Head::Unknown, |(from, to)| Head::Stepping { from, to });
        })
        .await
    }

    async fn follow_backup(&mut self, info: &BackupInfo) -> Result<()> {
        let source = Source::of(info);
        let is_copy = |copied: &Source| copied.is_exact && copied.epoch == info.epoch;
        let is_copied = self.standby.attempt == 0 && self.job.sources.iter().any(is_copy);
        let mut configuration = read_configuration(&self.repository, std::slice::from_ref(&source)).await?;
        Box::pin(configure::UserCredentials::of(&configuration).withdraw(self.context)).await?;
        self.begin(None).await?;
        let mut applied = Applied::default();
        if !is_copied {
            let backup = self.repository.at(info.set, info.epoch)?;
            let comparison = Box::pin(self.compare(&backup, self.spill()));
            let difference = withdrawals::during(self.context, &self.job, comparison).await?;
            applied = self.apply(&backup, &difference, configuration.revision).await?;
        }
        Box::pin(self.mirror(&mut configuration)).await?;
        let snapshot = snapshots::take(self.context, &self.job).await?;
        let others = self.repository.backups().iter().filter(|other| other.policy != info.policy);
        let warnings: Vec<_> =
            others.map(|other| format!("the files of policy {:?} are not followed", other.policy)).collect();
        self.record(|job, standby| {
            standby.head = Head::At(Point { set: info.set, cursor: JournalCursor::at(info) });
            standby.lagging.clone_from(&applied.lagging);
            if applied.lagging.is_empty() {
                standby.base = Some(Base { set: info.set, epoch: info.epoch, snapshot });
            }
            standby.damage.take_if(|damage| damage.journal.anchor != info.epoch);
            if standby.served == Served::Nothing {
                standby.served = Served::RecoveryPoint { snapshot, time: info.snapshot_time };
            }
            // Whatever the first copy had to leave out is here now.
            let Report { restored, bytes_fetched, .. } = job.report;
            job.report = Report { restored, bytes_fetched: bytes_fetched + applied.bytes_fetched, ..Report::default() };
            job.sources = vec![source.clone()];
            job.warn_all(warnings.clone());
        })
        .await
    }

    async fn compare(&self, backup: &Backup, spill: Arc<SpillDir>) -> Result<Difference> {
        let view = self.context.view().await?;
        let base = self.standby.base.filter(|base| base.set == backup.info().set && base.epoch <= backup.info().epoch);
        let is_retained = base.is_some_and(|base| self.repository.at(base.set, base.epoch).is_ok());
        // The first copy may have left files out, but the extents that it has written equal those of its backup.
        let is_first = |copied: &&Source| self.standby.attempt == 1 && copied.epoch == backup.info().epoch;
        let copied = self.job.sources.iter().find(is_first).map(|&Source { set, epoch, .. }| Earlier {
            view: view.clone(),
            base: Base { set, epoch, snapshot: SnapshotId(0) },
            is_retained: false,
        });
        let lag = self.lag(backup, LaggingFiles::new()).await?;
        let backup = backup.clone();
        let given_up = self.given_up.clone();
        let stop = CancelOnDrop::default();
        let stopped = stop.0.clone();
        // Mostly CPU-bound, with blocking reads of the state in between.
        blocking_future(move || async move {
            let open = |base: Base| optional(view.at(base.snapshot).map(|view| Earlier { view, base, is_retained }));
            let earlier = base.map(open).transpose()?.flatten().or(copied);
            let comparison = Box::pin(Difference::of_backup(&backup, &view, earlier.as_ref(), lag, &given_up, &spill));
            stopped.unless_cancelled(comparison).await.unwrap_or(Err(ImportError::Superseded))
        })
        .await
    }

    /// Prepares a step to `target` for the files that it lacks. The head has the served versions of those that are `known`.
    async fn lag(&self, target: &Backup, known: LaggingFiles) -> Result<Lag> {
        let (files, served) = (target.info().unreadable.clone(), self.standby.served.snapshot());
        let read =
            move |view: namespace::View| Lag::new(files, served.map(|served| view.at(served)).transpose()?, &known);
        Ok(self.context.state.read_local(read).await?)
    }

    /// Brings the files up to date that lag, but are readable at `last`. The new `rows` have only their latest changes.
    async fn catch_up(&self, rows: &Backup, last: Interval, spill: &Arc<SpillDir>) -> Result<()> {
        let lins =
            Vec::from_iter(self.standby.lagging.keys().copied().filter(|lin| !rows.info().unreadable.contains(lin)));
        if lins.is_empty() {
            return Ok(());
        }
        let journals = self.repository.journals().await?;
        let options = journal::options(self.context, self.scratch);
        let (replayed, _) = Box::pin(journals.replay(&self.repository, last, &options)).await?;
        let backup = replayed.at(rows.info().set, last.journal.anchor)?;
        let (all, view, dir) = (backup.clone(), self.context.view().await?, Arc::clone(spill));
        let compare = move || async move { Box::pin(Difference::of_files(&all, &view, &lins, &dir)).await };
        let difference = blocking_future(compare).await?;
        self.apply(&backup, &difference, Revision(0)).await.map(drop)
    }

    async fn follow_journal(&mut self, journals: &Journals, last: Interval, listed: Timestamp) -> Result<()> {
        let Err(error) = Box::pin(self.apply_entries(journals, last, listed)).await else { return Ok(()) };
        let first = self.standby.head.point().map_or(0, |head| head.cursor.interval.number) + 1;
        let number = match &error {
            ImportError::Repository(RepoError::JournalGap { number, .. }) => *number,
            ImportError::Rejected { kind: ErrorKind::Corrupt, .. } => first,
            error if error.is_damage() => first,
            _ => return Err(error),
        };
        tracing::warn!(job = self.job.id, %error, "the standby cannot apply the journal");
        let damage = Damage { journal: last.journal, number, through: last.journal, reason: error.to_string() };
        self.record(|_, standby| {
            standby.damage =
                Some(standby.damage.take().map_or_else(|| damage.clone(), |known| known.and(damage.clone())));
            // A step that has begun cannot be undone, except by starting over at the backup.
            if standby.head.pending().is_some() {
                standby.head = Head::Unknown;
            }
        })
        .await
    }

    async fn apply_entries(&mut self, journals: &Journals, last: Interval, listed: Timestamp) -> Result<()> {
        let Some(Point { set, cursor: from }) = self.standby.head.point() else { return Ok(()) };
        let (chain, cursor) = journals.read_after(&from, last).await?;
        if chain.last.unreadable.len() > lagging::FILES_MAX {
            return Box::pin(self.rest(Some("the journal".to_owned()), listed)).await;
        }
        let options = journal::options(self.context, self.scratch);
        let rows = Box::pin(journals.changes(set, cursor.interval, &chain, &options)).await?;
        let spill = self.spill();
        let lag = self.lag(&rows, self.standby.lagging.clone()).await?;
        let (changes, dir) = (rows.clone(), Arc::clone(&spill));
        let difference =
            blocking_future(move || async move { Box::pin(Difference::of_journal(&changes, lag, &dir)).await }).await?;
        self.begin(Some(cursor.interval)).await?;
        let Applied { bytes_fetched, lagging } = self.apply(&rows, &difference, chain.last.revision).await?;
        Box::pin(self.catch_up(&rows, last, &spill)).await?;
        self.last_step = self.context.clock.now();
        let point = Point { set, cursor };
        if self.standby.damage.as_ref().is_some_and(|damage| damage.through >= last.journal) && self.is_behind(point) {
            return self
                .record(|_, standby| (standby.head, standby.lagging) = (Head::At(point), lagging.clone()))
                .await;
        }
        let is_abandoned = self.is_abandoned;
        Box::pin(self.publish(point, |job, standby| {
            standby.damage.take_if(|damage| damage.through < last.journal);
            if standby.damage.is_none() && !is_abandoned {
                (standby.caught_up, standby.obstacle) = (Some(listed), lagging::describe(&lagging));
            }
            standby.lagging.clone_from(&lagging);
            job.report.bytes_fetched += bytes_fetched;
        }))
        .await
    }

    /// `revision` is at least every LIN of the target.
    async fn apply(&self, source: &Backup, difference: &Difference, revision: Revision) -> Result<Applied> {
        if let Some(missing) = revision.0.checked_sub(self.context.view().await?.revision().0) {
            self.context.reserve_lins(&self.job, missing).await?;
        }
        let step = Box::pin(apply::run(self.context, &self.job, source, difference, &self.index));
        let bytes_fetched = withdrawals::during(self.context, &self.job, step).await?;
        let (lag, lins, before) =
            (difference.lag.clone(), source.info().unreadable.clone(), self.standby.lagging.clone());
        let lagging = self.context.state.read(move |head| lag.list(&head, &lins, &before)).await?;
        Ok(Applied { bytes_fetched, lagging })
    }

    /// Returns whether clients read something newer. The head may go back to a backup, and then find the way forward damaged.
    fn is_behind(&self, point: Point) -> bool {
        self.standby.served.time().is_some_and(|served| point.cursor.time() < served)
    }

    /// Lets clients read the head, which equals `point`.
    async fn publish(&mut self, point: Point, also: impl Fn(&mut Job, &mut Standby) + Send + Sync) -> Result<()> {
        snapshots::extend_history(self.context, &self.job).await?;
        let snapshot = snapshots::take(self.context, &self.job).await?;
        self.record(|job, standby| {
            (standby.head, standby.is_settled) = (Head::At(point), true);
            standby.served = Served::RecoveryPoint { snapshot, time: point.cursor.time() };
            job.problem = None;
            also(job, standby);
        })
        .await?;
        // Later snapshots may be those of a node that has taken over.
        let base = self.standby.base.map(|base| base.snapshot);
        snapshots::delete_working(self.context, |id| id < snapshot && Some(id) != base).await
    }

    /// Handles a listing without a step to take. `partial` names a newer recovery point that lacks too much data.
    async fn rest(&mut self, partial: Option<String>, listed: Timestamp) -> Result<()> {
        let is_promoted = self.standby.role().promotion().is_some();
        // Without a known obstacle, an earlier time means that the primary's clock was set back.
        let is_blocked = self.standby.damage.is_some() || partial.is_some();
        let may_publish = |head: &Point| !(self.standby.is_settled || is_blocked && self.is_behind(*head));
        if let Some(head) = self.standby.head.point().filter(may_publish) {
            Box::pin(self.publish(head, |_, _| {})).await?;
        }
        let obstacle = partial.map(|what| format!("{what} lacks data that the primary cannot read"));
        let policy = &self.standby.policy;
        let abandoned = || {
            format!(
                "the primary has deleted policy {policy:?}, or has moved it to another site: undo that, or follow its backups \
                 with a new cluster"
            )
        };
        let obstacle = obstacle.or_else(|| self.is_abandoned.then(abandoned));
        self.record(|job, standby| {
            standby.obstacle = obstacle.clone().or_else(|| lagging::describe(&standby.lagging));
            let is_due = standby.caught_up.is_none_or(|last| listed.seconds_after(last) >= IDLE_REPORT_SECONDS);
            if is_due && standby.damage.is_none() && obstacle.is_none() {
                standby.caught_up = Some(listed);
            }
            job.problem = None;
            match (is_promoted, standby.is_settled) {
                (true, true) => job.advance(),
                (true, false) => job.continue_promotion_at(PromotionStep::Revert),
                (false, _) => {}
            }
        })
        .await?;
        if self.job.work() == Work::Follow { self.pause().await } else { Ok(()) }
    }

    async fn pause(&mut self) -> Result<()> {
        let now = self.context.clock.now();
        let end = now + ((now - self.last_news) / BACKOFF_DIVISOR).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX);
        while self.context.clock.now() < end {
            self.context.clock.sleep(PROMOTION_POLL).await;
            let job = self.context.state.peek(|view| shared::value::<Job>(&view, self.job.id))?;
            if job.is_none_or(|job| !job.has_same_units(&self.job)) {
                break;
            }
            Box::pin(self.follow_withdrawals((end - now).min(withdrawals::POLL_MAX))).await?;
        }
        Ok(())
    }

    /// Each attempt has a directory of its own, because the comparison of a dropped one may still be running.
    fn spill(&self) -> Arc<SpillDir> {
        SpillDir::new(&self.context.files, &self.scratch.join(self.context.seed.uuid().to_string()))
    }
}
