//! Exposure: what would be lost if the cluster were destroyed now. Reads only the replicated state, never a site.
//!
//! A policy's newest recovery point, a backup or an interval of its journal, is a snapshot that the cluster keeps. The
//! exposure is the difference between that snapshot and the live files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use control::{StateError, Task, optional};
use namespace::{Failure, View};
use parking_lot::Mutex;
use runtime::Clock;
use types::problem::{Remedy, Span, Text};
use types::{FileKind, Lin, PolicyTarget, Revision, TargetId, Timestamp, text};
use wire::v1;

use crate::BackupContext;
use crate::continuous::{Journal, Point, active_policies};
use crate::plan::{Item, Membership, Result, is_within};
use crate::run::worker::diff::{Differ, Difference};
use crate::sites::Verification;
use crate::sites::bandwidth::timetable;

/// Changed inodes that are examined. Beyond them, the counts are lower bounds.
const CHANGES_MAX: usize = 10_000;
/// A journal that is this many seconds behind its period is a problem, even if no request has failed yet.
const LAG_MAX_SECONDS: u64 = 60;
/// Shortest time between two updates of the metrics.
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after an update is this many times its duration, which bounds its share of a core.
const EXPORT_PAUSE_FACTOR: u32 = 50;

/// Returns the exposure of every policy at each site that it uses, at the wall clock time `now`. Blocks.
pub fn exposures(view: &View, now: Timestamp) -> Result<Vec<v1::Exposure>> {
    ExposureCache::default().exposures(view, now, Detail::Counts)
}

/// How much of an exposure is needed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    /// Whether anything has changed, and how far a journal lags. That usually takes one inode instead of thousands.
    Problems,
    /// The changed files and bytes as well, and the age of the oldest change.
    Counts,
}

/// Remembers what has changed in each set, for those who ask periodically.
#[derive(Default)]
pub(crate) struct ExposureCache(Mutex<BTreeMap<TargetId, (Inputs, Changes)>>);

/// What [`Changes`] depend on: the last change of any file, the target, its recovery point and the detail.
type Inputs = (Revision, PolicyTarget, Option<Point>, Detail);

impl ExposureCache {
    /// Like [`exposures`], but reads no file if none has changed since the last call.
    pub fn exposures(&self, view: &View, now: Timestamp, detail: Detail) -> Result<Vec<v1::Exposure>> {
        let mut policies = active_policies(view)?;
        policies.sort_by_key(|policy| (policy.spec.name.clone(), policy.target.site));
        self.0.lock().retain(|target, _| policies.iter().any(|policy| policy.target_id() == *target));
        let changes = |policy: &PolicyTarget, point: Option<&Point>| -> Result<Changes> {
            let inputs = (view.last_change(), policy.clone(), point.cloned(), detail);
            if let Some((_, changes)) = self.0.lock().get(&policy.target_id()).filter(|(before, _)| *before == inputs) {
                return Ok(*changes);
            }
            let changes = Changes::since(view, policy, point, Lin::ROOT, detail)?;
            self.0.lock().insert(policy.target_id(), (inputs, changes));
            Ok(changes)
        };
        policies.iter().map(|policy| describe(view, policy, now, |point| changes(policy, point))).collect()
    }
}

/// Returns the exposure of the part of a set that is at or below `top`. Blocks.
pub(crate) fn exposure(view: &View, policy: &PolicyTarget, top: Lin, now: Timestamp) -> Result<v1::Exposure> {
    describe(view, policy, now, |point| Changes::since(view, policy, point, top, Detail::Counts))
}

/// `changes_since` is called with the newest recovery point.
fn describe(
    view: &View,
    policy: &PolicyTarget,
    now: Timestamp,
    changes_since: impl FnOnce(Option<&Point>) -> Result<Changes>,
) -> Result<v1::Exposure> {
    let journal = Journal::of(view, policy.target_id())?;
    let site = view.site(policy.target.site)?;
    let position = journal.ahead_of_base(view, policy);
    let point = position.map(|position| position.point.clone()).or_else(|| Point::of_base(policy));
    let taken = point.as_ref().map(|point| view.snapshot(point.snapshot)).transpose()?.map(|taken| taken.created);
    let taken = taken.or(policy.target.released.map(|released| released.created));
    let changes = changes_since(point.as_ref())?;
    let now = now.max(view.state_time());

    // A file's ctime is that of its last change, so the first one is known only to be later than these bounds.
    let period = policy.spec.continuous.filter(|_| !site.is_read_only());
    let before = |period: Duration| Timestamp { seconds: now.seconds.saturating_sub_unsigned(period.as_secs()), ..now };
    let bound = period.and_then(|period| journal.unprotected_since.or(Some(before(period))));
    let earliest = |oldest| taken.map_or(oldest, |taken| taken.max(bound.map_or(taken, |bound| bound.min(oldest))));
    let since = changes.oldest.map(earliest);
    let seconds = since.map_or(0, |since| now.seconds_after(since));

    let backup = || Remedy::run_backup(&policy.spec.name);
    let problem = period.and_then(|period| match (&journal.failure, &point) {
        (_, None) => Some(Text::from("continuous protection needs a backup").remedy(backup())),
        (Some(failure), _) => Some(
            failure
                .clone()
                .context(text!("cannot write the journal to site {}", Span::site(&site.name)))
                .or_code(wire::ErrorCode::Site),
        ),
        (_, Some(point)) if position.is_some() && !point.unreadable.is_empty() => Some(
            wire::ErrorCode::Unreadable
                .problem(text!("the journal lacks extents that the cluster cannot read: {}", point.unreadable.len()))
                .remedy(Remedy::list_unreadable_files()),
        ),
        _ => {
            // Time in which the site is paused does not count, unless it never resumes.
            let allowed = period.as_secs().saturating_add(LAG_MAX_SECONDS);
            let with_pauses = timetable(&site.settings).map(|limit| limit.min(1)).seconds_for(allowed, since?);
            let cause = if site.settings.bandwidth_limit.is_some() { ", under the site's bandwidth limit" } else { "" };
            (seconds > with_pauses.unwrap_or(allowed))
                .then(|| wire::ErrorCode::Overdue.problem(text!("the journal is {} s behind{}", seconds, cause)))
        }
    });
    let is_lost = taken.is_none() && Verification::of(view, &site)?.lost_policies.contains(&policy.spec.name);
    let lost = || text!("site {} has lost all its backups", Span::site(&site.name)).remedy(backup());
    let problem = is_lost.then(lost).or(problem).map(|problem| problem.or_code(wire::ErrorCode::Exposure).into());
    let interval = position.and_then(|position| position.last).map(|(interval, _)| interval.time);
    Ok(v1::Exposure {
        policy: policy.spec.name.clone(),
        site: site.name,
        continuous: period.is_some(),
        recovery_point: interval.or(taken).map(Into::into),
        changed: changes.oldest.is_some(),
        age: Some(wire::seconds_message(seconds)),
        files: changes.files,
        bytes: changes.bytes,
        truncated: changes.is_truncated,
        problem,
    })
}

/// What has changed in a set.
#[derive(Clone, Copy, Default)]
struct Changes {
    /// Created, modified and deleted inodes, other than directories.
    files: u64,
    /// The length of new extents.
    bytes: u64,
    /// The earliest ctime of a changed inode; `None` if nothing has changed.
    oldest: Option<Timestamp>,
    is_truncated: bool,
}

impl Changes {
    fn since(view: &View, policy: &PolicyTarget, point: Option<&Point>, top: Lin, detail: Detail) -> Result<Self> {
        let base = point.map(|point| view.at(point.snapshot)).transpose()?;
        let before = base.clone().zip(point).map(|(base, point)| Membership::new(base, &point.definition));
        let mut differ = Differ::new(Membership::new(view.clone(), &policy.spec.definition)?, before.transpose()?, &[]);
        // A new definition can add files that have not changed.
        let (lins, is_truncated) = match point.filter(|point| point.definition == policy.spec.definition) {
            Some(point) => {
                let page = view.changed_after(point.snapshot, None, CHANGES_MAX)?;
                (page.changes.iter().map(|change| change.lin).collect(), page.next.is_some())
            }
            None => {
                let lins: Vec<Lin> = view.lins(None, CHANGES_MAX)?;
                let is_full = lins.len() == CHANGES_MAX;
                (lins, is_full)
            }
        };
        // Without the base snapshot, an inode that has changed since counts in full.
        let is_redefined = policy.target.base_definition.as_ref() != Some(&policy.spec.definition);
        let released = policy.target.released.filter(|_| point.is_none() && !is_redefined);
        let mut changes = Self { is_truncated, ..Self::default() };
        // The lag of a journal depends on the oldest change.
        let is_first_enough = detail == Detail::Problems && policy.spec.continuous.is_none();
        for lin in lins {
            if is_first_enough && changes.oldest.is_some() {
                break;
            }
            if let Some(released) = released
                && view.attributes(lin)?.revision.0 <= released.snapshot.0
            {
                continue;
            }
            let was_within = || base.as_ref().map_or(Ok(false), |base| is_within(base, lin, top));
            if top == Lin::ROOT || is_within(view, lin, top)? || was_within()? {
                changes.add(&mut differ, lin, view, base.as_ref())?;
            }
        }
        if is_truncated {
            // The inodes that were not examined may well be in the set.
            changes.oldest.get_or_insert(view.state_time());
        }
        Ok(changes)
    }

    fn add(&mut self, differ: &mut Differ, lin: Lin, view: &View, base: Option<&View>) -> Result<(), Failure> {
        let mut differs = false;
        let mut bytes = 0;
        differ.diff(Item::whole(lin), &mut |difference| {
            differs = true;
            if let Difference::Piece { piece, .. } = difference {
                bytes += piece.end() - piece.offset();
            }
            Ok::<_, Failure>(())
        })?;
        if !differs {
            return Ok(());
        }
        let (kind, time) = match (optional(view.attributes(lin))?, base) {
            // The root has no ctime until it first changes.
            (Some(attributes), _) if attributes.ctime == Timestamp::default() => (attributes.kind, view.state_time()),
            (Some(attributes), _) => (attributes.kind, attributes.ctime),
            (None, Some(base)) => (base.attributes(lin)?.kind, view.state_time()),
            (None, None) => return Ok(()),
        };
        self.files += u64::from(kind != FileKind::Directory);
        self.bytes += bytes;
        self.oldest = Some(self.oldest.map_or(time, |oldest| oldest.min(time)));
        Ok(())
    }
}

/// Exports the exposures as metrics.
pub(crate) struct Exporter {
    pub context: BackupContext,
    pub cache: Arc<ExposureCache>,
}

impl Task for Exporter {
    type Error = StateError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, StateError> {
        let started = clock.now();
        let now = control::wall_time(clock);
        let view = self.context.state.view()?;
        let cache = Arc::clone(&self.cache);
        if let Ok(current) = runtime::blocking(move || cache.exposures(&view, now, Detail::Counts)).await {
            let labels = |of: &v1::Exposure| vec![("policy", of.policy.clone()), ("site", of.site.clone())];
            self.context.metrics.exposure.set(&current.iter().map(|of| (labels(of), of)).collect());
        }
        Ok(EXPORT_INTERVAL.max((clock.now() - started) * EXPORT_PAUSE_FACTOR))
    }
}
