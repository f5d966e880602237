//! Keeps the objects that retained backups need under S3 Object Lock
//! (docs/protocols/protection-repository.md#object-lock).
//!
//! The bucket's default retention locks each object when it is written, but backups go on needing it for longer. So
//! a [`LockExtension`] locks all of them for a whole period again. No single object tells when that was last done,
//! because a lock can never be shortened and anyone may have lengthened it. The owner keeps a [`LockState`] instead.
//!
//! The default may also be lowered and raised again unseen. So between two complete extensions, an *inspection* extends only the
//! objects that have been written since the previous one.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use site::{DefaultLock, Lock, LockMode, Site, SiteError};
use types::{Epoch, Generation, Timestamp};

use super::Repository;
use crate::names::{BOOTSTRAP_NAME, Name};
use crate::requests::try_all;
use crate::{Head, Result, Writer};

/// The time between two inspections. The shortest retention is a day.
const INSPECTION_INTERVAL: Duration = Duration::from_hours(8);
/// How many seconds before the previous inspection an object may be dated although that has not seen it. A store dates an upload
/// by its start, and its clock may differ by 15 minutes.
const INSPECTION_OVERLAP_SECONDS: i64 = 3600;
/// For how long the first extension of a generation may fail, other than by a refusal, before the protection has weakened.
const FIRST_EXTENSION_GRACE: Duration = Duration::from_hours(24);

/// What one extension guarantees, for the objects that it has covered and for those that have been written since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Guarantee {
    /// When the extension began, in whole seconds of wall clock time.
    started: Timestamp,
    /// When the last inspection began, or else the extension.
    inspected: Timestamp,
    /// The shortest retention that has been seen since, counted from `started`.
    period: Duration,
    /// The weakest mode that has been seen since.
    mode: LockMode,
}

impl Guarantee {
    fn until(self) -> Timestamp {
        self.started.plus(self.period)
    }

    fn weakened(self, period: Duration, mode: LockMode) -> Self {
        Self { period: self.period.min(period), mode: self.mode.min(mode), ..self }
    }

    /// Returns what is left under the bucket's present default. A time in the future proves that a clock is or was wrong.
    fn under_default(self, check: &LockCheck) -> Option<Self> {
        let default = check.default.filter(|_| self.inspected <= check.time)?;
        Some(self.weakened(default.period, default.mode))
    }

    /// Returns what is left if a needed object has `lock`.
    fn with_object(self, lock: Lock) -> Self {
        self.weakened(Duration::from_secs(lock.until.seconds_after(self.started)), lock.mode)
    }
}

/// How far an extension has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockCursor {
    guarantee: Guarantee,
    /// For an inspection, the date of the oldest objects that it covers, in seconds since 1970.
    since: Option<i64>,
    /// The last name that it has dealt with.
    after: Option<String>,
}

/// What one look at a site's locks has found.
#[derive(Clone, Copy, Debug)]
pub struct LockCheck {
    /// The wall clock time before the repository was listed.
    pub time: Timestamp,
    /// The generation under which the cluster owns the site. A move and an adoption each begin a new one.
    pub generation: Generation,
    /// The bucket's default retention.
    pub default: Option<DefaultLock>,
    /// The result of [`Repository::sample_locks`].
    pub sample: Option<Lock>,
}

/// Why the last check or extension has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockFailure {
    /// The error.
    pub reason: String,
    /// Whether the credentials may not read or extend the locks of objects, so that waiting does not help.
    pub is_refusal: bool,
}

/// How a site's protection has fallen below what was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weakening {
    /// The bucket has no default retention, or the credentials may not read it.
    NoDefault,
    /// The locks are running out.
    NotExtended,
    /// The default retention has this shorter period, or it or some objects have this weaker mode.
    Lowered(DefaultLock),
}

/// What the owner of a repository knows about its locks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockState {
    /// The generation to which the next two fields apply.
    generation: Generation,
    /// The last complete extension.
    complete: Option<Guarantee>,
    /// The complete extension that is in progress.
    running: Option<LockCursor>,
    /// The default retention at the last check.
    default: Option<DefaultLock>,
    /// The strongest protection that the site has had since an administrator has last accepted a weaker one.
    accepted: Option<DefaultLock>,
    failure: Option<LockFailure>,
    /// When the generation was first checked, until an extension is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    first_checked: Option<Timestamp>,
}

impl LockState {
    /// Lowers what is known to what `check` has found. Only an extension raises it again, because the objects that
    /// were written under a lower default keep their short locks when the default goes back up.
    pub fn observe(&mut self, check: &LockCheck) {
        if self.generation != check.generation {
            self.generation = check.generation;
            self.first_checked = Some(check.time);
            self.forget_extensions();
        }
        self.default = check.default;
        let remaining = self.complete.and_then(|known| Some(known.under_default(check)?.with_object(check.sample?)));
        self.complete = remaining.filter(|known| known.until() > check.time);
        // The running extension may not have reached the sampled objects yet.
        let weaken =
            |cursor: LockCursor| Some(LockCursor { guarantee: cursor.guarantee.under_default(check)?, ..cursor });
        self.running = self.running.take().and_then(weaken);
        if self.complete.is_some() && self.failure.is_none() && self.weakening(check.time).is_none() {
            self.accepted = self.protection(check.time).ok();
        }
    }

    /// Withdraws the claim, as when another cluster has adopted the repository.
    pub fn forget_extensions(&mut self) {
        self.complete = None;
        self.running = None;
    }

    /// Records how a check, and any extension that followed it, have ended. Only a success ends a refusal.
    pub fn set_failure(&mut self, failure: Option<LockFailure>) {
        let was_refused = self.failure.as_ref().is_some_and(|earlier| earlier.is_refusal);
        self.failure = failure.map(|failure| LockFailure { is_refusal: failure.is_refusal || was_refused, ..failure });
    }

    /// Returns why the last check or extension has failed, if it has.
    pub const fn failure(&self) -> Option<&LockFailure> {
        self.failure.as_ref()
    }

    /// Returns the protection that the site is expected to have, if any.
    pub const fn accepted(&self) -> Option<DefaultLock> {
        self.accepted
    }

    /// Returns whether the site needs checks even if it seems to have no default retention.
    pub const fn needs_checks(&self) -> bool {
        self.accepted.is_some() || self.complete.is_some() || self.failure.is_some()
    }

    /// Returns the weakest lock on anything that the retained backups need, or `None` if some of it may have none. What was
    /// known under another `generation` does not count.
    pub fn weakest(&self, generation: Generation) -> Option<Lock> {
        let known = self.complete.filter(|_| self.generation == generation)?;
        Some(Lock { mode: known.mode, until: known.until() })
    }

    /// Returns the protection that extensions keep up, or why they keep up none.
    fn protection(&self, now: Timestamp) -> Result<DefaultLock, Weakening> {
        let default = self.default.ok_or(Weakening::NoDefault)?;
        let is_refused = self.failure.as_ref().is_some_and(|failure| failure.is_refusal);
        let is_half_over = |known: Guarantee| known.until() < now.plus(known.period / 2);
        let is_failing =
            self.failure.is_some() && self.first_checked.is_none_or(|time| time.plus(FIRST_EXTENSION_GRACE) <= now);
        if is_refused || self.complete.map_or(is_failing, is_half_over) {
            return Err(Weakening::NotExtended);
        }
        Ok(DefaultLock { mode: self.complete.map_or(default.mode, |known| known.mode), ..default })
    }

    /// Returns how the protection is weaker than the [accepted](Self::accepted) one, if it is.
    pub fn weakening(&self, now: Timestamp) -> Option<Weakening> {
        let accepted = self.accepted?;
        self.protection(now)
            .map_or_else(Some, |present| (!present.covers(accepted)).then_some(Weakening::Lowered(present)))
    }

    /// Accepts the present protection, if it has weakened.
    pub fn accept(&mut self, now: Timestamp) {
        if self.weakening(now).is_some() {
            self.accepted = self.protection(now).ok();
        }
    }

    /// Returns where to continue or begin an extension, given the `check` that was last observed. A complete one is due when
    /// less than nine tenths of the default period are guaranteed. None is possible without a default retention.
    ///
    /// A wrong time cannot lock objects for too long, because S3 rejects requests that are signed with one.
    pub fn due(&self, check: &LockCheck) -> Option<LockCursor> {
        let DefaultLock { mode, period } = check.default?;
        let now = Timestamp { nanoseconds: 0, ..check.time };
        let lasts = |known: Guarantee, tenths: u32| known.until() >= check.time.plus(period / 10 * tenths);
        if let Some(known) = self.complete.filter(|known| lasts(*known, 9)) {
            let since = Some(known.inspected.seconds.saturating_sub(INSPECTION_OVERLAP_SECONDS));
            let inspection = LockCursor { guarantee: Guarantee { inspected: now, ..known }, since, after: None };
            return (known.inspected.plus(INSPECTION_INTERVAL) <= now).then_some(inspection);
        }
        let guarantee = Guarantee { started: now, inspected: now, period, mode };
        let resumed = self.running.clone().filter(|cursor| lasts(cursor.guarantee, 5));
        Some(resumed.unwrap_or(LockCursor { guarantee, since: None, after: None }))
    }

    /// Records a result of [`LockExtension::advance`], unless it belongs to another generation. An inspection that is
    /// interrupted starts again.
    pub fn record(&mut self, generation: Generation, cursor: &LockCursor) {
        if self.generation != generation {
            return;
        }
        if cursor.is_at_end() {
            self.complete = Some(cursor.guarantee);
            self.running = None;
            self.failure = None;
            self.first_checked = None;
        } else if cursor.since.is_none() {
            self.running = Some(cursor.clone());
        }
    }
}

impl LockCursor {
    /// Returns whether a result of [`LockExtension::advance`] is the last.
    pub const fn is_at_end(&self) -> bool {
        self.after.is_none()
    }
}

/// An extension of the locks, which follows a listing of the whole site.
pub struct LockExtension {
    site: Site,
    cursor: LockCursor,
    /// The mode for the objects that have no lock yet.
    mode: LockMode,
    referenced: BTreeSet<Name>,
    /// The backups whose journals are retained.
    anchors: BTreeSet<Epoch>,
    /// See [`Manifest::oldest_needed_interim`](crate::Manifest::oldest_needed_interim).
    interim_from: Option<Epoch>,
    /// The writer of the last prune commit. A later backup or prune may commit the objects that sort after it.
    pruned: Option<Writer>,
}

impl LockExtension {
    /// Prepares the extension that [`LockState::due`] has returned. Objects without a lock get one in `mode`.
    pub async fn open(repository: &Repository, cursor: LockCursor, mode: LockMode) -> Result<Self> {
        let referenced = Box::pin(repository.referenced()).await?;
        let anchors = repository.manifest().anchors();
        let interim_from = repository.manifest().oldest_needed_interim();
        let pruned = repository.head_state().and_then(Head::last_prune).map(|prune| prune.writer);
        Ok(Self { site: repository.site().clone(), cursor, mode, referenced, anchors, interim_from, pruned })
    }

    /// Extends the locks of one page of objects, at two requests each. The bootstrap object comes last, so that
    /// [`Repository::sample_locks`] shows the new time only once it holds for all.
    pub async fn advance(&mut self) -> Result<LockCursor> {
        let limit = self.site.page_max();
        let page = self.site.list("", self.cursor.after.as_deref(), limit).await?;
        let after = page.get(limit - 1).map(|last| last.name.clone());
        let lock = Lock { mode: self.mode, until: self.cursor.guarantee.until() };
        let weakest = Mutex::new(self.cursor.guarantee.mode);
        let mut extensions = Vec::new();
        for object in page {
            let is_new = object.modified.is_none_or(|date| Some(date) >= self.cursor.since);
            if is_new
                && object.name != BOOTSTRAP_NAME
                && Name::of_copy(&object.name).is_some_and(|name| self.is_needed(name))
            {
                extensions.push(extend(&self.site, object.name, lock, &weakest));
            }
        }
        try_all(extensions).await?;
        if after.is_none() {
            extend(&self.site, BOOTSTRAP_NAME.to_owned(), lock, &weakest).await?;
        }
        self.cursor.guarantee.mode = weakest.into_inner();
        self.cursor.after = after;
        Ok(self.cursor.clone())
    }

    fn is_needed(&self, name: Name) -> bool {
        let Some(writer) = name.writer().filter(|_| !self.referenced.contains(&name)) else { return true };
        match name {
            _ if name.is_interim_from(self.interim_from) => true,
            _ if writer.is_journal() => self.anchors.contains(&writer.epoch),
            Name::Run { .. } | Name::Commit { .. } | Name::Manifest(_) | Name::State(_) => false,
            // The uploads and checkpoints of unfinished backups and prunes.
            _ => Some(writer) > self.pruned,
        }
    }
}

/// Extends one lock, and lowers `weakest` to its mode. Skips a missing object, which verification reports.
async fn extend(site: &Site, name: String, lock: Lock, weakest: &Mutex<LockMode>) -> Result<(), SiteError> {
    let mode = match site.extend_lock(&name, lock).await {
        Err(SiteError::NotFound { .. }) => return Ok(()),
        result => result?,
    };
    let mut weakest = weakest.lock();
    *weakest = mode.min(*weakest);
    Ok(())
}

impl Repository {
    /// Returns the weaker of the locks of the bootstrap object and of the newest commit, or `None` if either has no lock.
    /// Other objects may expire earlier, if the default retention has been lowered or one of these two was locked by hand.
    pub async fn sample_locks(&self) -> Result<Option<Lock>> {
        let site = self.site();
        let newest = self.head().map_or_else(|| BOOTSTRAP_NAME.to_owned(), |head| head.name().to_string());
        let (oldest, newest) = futures::try_join!(site.lock_of(BOOTSTRAP_NAME), site.lock_of(&newest))?;
        Ok(oldest.zip(newest).map(|(a, b)| Lock { mode: a.mode.min(b.mode), until: a.until.min(b.until) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn days(count: u64) -> Duration {
        Duration::from_hours(24 * count)
    }

    fn day(number: u64) -> Timestamp {
        Timestamp::default().plus(days(number))
    }

    /// Returns a check that finds a default of `period` days, and the sampled objects locked for years.
    fn check(today: u64, period: u64) -> LockCheck {
        let mode = LockMode::Compliance;
        let default = Some(DefaultLock { mode, period: days(period) });
        LockCheck {
            time: day(today),
            generation: Generation(1),
            default,
            sample: Some(Lock { mode, until: day(9999) }),
        }
    }

    /// Returns the state after a complete extension by 90 days on day 100, and the given later checks.
    fn after(checks: &[LockCheck]) -> LockState {
        let first = check(100, 90);
        let mut state = LockState::default();
        state.observe(&first);
        let cursor = state.due(&first).unwrap();
        state.record(first.generation, &cursor);
        state.observe(&first);
        checks.iter().for_each(|check| state.observe(check));
        state
    }

    /// Returns the expiry that is claimed after the checks, and whether a complete extension is due at the last.
    fn outcome(checks: &[LockCheck]) -> (Option<Timestamp>, bool) {
        let state = after(checks);
        let last = checks.last().unwrap();
        (
            state.weakest(last.generation).map(|lock| lock.until),
            state.due(last).is_some_and(|cursor| cursor.since.is_none()),
        )
    }

    #[test]
    fn claim_ends_with_its_generation_and_with_its_locks() {
        assert_eq!(after(&[]).weakest(Generation(2)), None);
        assert_eq!(outcome(&[check(190, 90)]), (None, true));
    }

    #[test]
    fn inspection_keeps_the_claim_and_an_inspection_in_the_future_voids_it() {
        let later = check(101, 90);
        let mut state = after(&[later]);
        let inspection = state.due(&later).unwrap();
        assert!(inspection.since.is_some_and(|since| since < day(100).seconds));
        state.record(later.generation, &inspection);
        assert_eq!((state.weakest(later.generation).unwrap().until, state.due(&later)), (day(190), None));
        state.observe(&check(100, 90));
        assert_eq!(state.weakest(later.generation), None);
    }

    #[test]
    fn protection_is_weakened_until_it_is_accepted_or_restored() {
        let usual = check(101, 90);
        let governance = DefaultLock { mode: LockMode::Governance, period: days(90) };
        let lowered = LockCheck { default: Some(governance), ..usual };
        let moved = LockCheck { generation: Generation(2), ..check(101, 14) };
        for (checks, today, expected) in [
            (&[usual][..], 145, None),
            (&[usual], 146, Some(Weakening::NotExtended)),
            (&[LockCheck { default: None, ..usual }], 101, Some(Weakening::NoDefault)),
            (&[check(101, 14)], 101, check(101, 14).default.map(Weakening::Lowered)),
            (&[moved], 101, moved.default.map(Weakening::Lowered)),
            (&[check(101, 14), usual], 101, None),
            (&[check(101, 100), usual], 101, usual.default.map(Weakening::Lowered)),
            // The objects that were written meanwhile keep their mode.
            (&[lowered, usual], 101, Some(Weakening::Lowered(governance))),
        ] {
            let mut state = after(checks);
            assert_eq!(state.weakening(day(today)), expected, "{checks:?}");
            state.accept(day(today));
            state.observe(&LockCheck { time: day(today), ..*checks.last().unwrap() });
            assert_eq!(state.weakening(day(today)), None, "{checks:?}");
        }
    }

    #[test]
    fn refusal_weakens_the_protection_at_once_and_outlasts_other_failures() {
        let mut state = after(&[check(110, 90)]);
        for (is_refusal, expected) in
            [(false, None), (true, Some(Weakening::NotExtended)), (false, Some(Weakening::NotExtended))]
        {
            state.set_failure(Some(LockFailure { reason: String::new(), is_refusal }));
            assert_eq!(state.weakening(day(110)), expected);
        }
    }

    #[test]
    fn outage_after_a_move_weakens_the_protection_only_after_a_day() {
        let mut state = after(&[LockCheck { generation: Generation(2), ..check(101, 90) }]);
        state.set_failure(Some(LockFailure { reason: String::new(), is_refusal: false }));
        assert_eq!([101, 102].map(|today| state.weakening(day(today))), [None, Some(Weakening::NotExtended)]);
        state.set_failure(Some(LockFailure { reason: String::new(), is_refusal: true }));
        assert_eq!(state.weakening(day(101)), Some(Weakening::NotExtended));
    }

    #[test]
    fn extension_is_due_after_a_tenth_of_the_shortest_period_since_the_last() {
        assert_eq!(outcome(&[check(109, 90)]), (Some(day(190)), false));
        assert_eq!(outcome(&[check(110, 90)]), (Some(day(190)), true));
        assert_eq!(outcome(&[check(101, 14)]), (Some(day(114)), false));
        assert_eq!(outcome(&[check(102, 14)]), (Some(day(114)), true));
        assert_eq!(outcome(&[check(100, 1), check(100, 90)]), (Some(day(101)), true));
        assert_eq!(outcome(&[check(100, 365)]), (Some(day(190)), true));
    }

    #[test]
    fn newest_commit_weakens_the_claim_for_good() {
        let lock = Lock { mode: LockMode::Governance, until: day(103) };
        let checks = [LockCheck { sample: Some(lock), ..check(102, 90) }, check(102, 90)];
        assert_eq!(after(&checks).weakest(Generation(1)), Some(lock));
        assert!(outcome(&checks).1);
    }

    #[test]
    fn another_generation_a_future_start_and_a_gap_in_the_locks_need_a_complete_extension() {
        let usual = check(101, 90);
        let moved = LockCheck { generation: Generation(2), ..usual };
        let unlocked = LockCheck { default: None, ..usual };
        for checks in [&[moved][..], &[check(99, 90)], &[unlocked, usual], &[LockCheck { sample: None, ..usual }]] {
            assert_eq!(outcome(checks), (None, true), "{checks:?}");
        }
        assert_eq!(outcome(&[unlocked]), (None, false));
    }

    #[test]
    fn interrupted_extension_continues_only_at_the_same_place_and_with_enough_time_left() {
        let resumes = |later: LockCheck| {
            let first = check(110, 90);
            let mut state = after(&[first]);
            let cursor = LockCursor { after: Some("objects/".to_owned()), ..state.due(&first).unwrap() };
            state.record(first.generation, &cursor);
            state.observe(&later);
            state.due(&later).unwrap().after.is_some()
        };
        let moved = LockCheck { generation: Generation(2), ..check(111, 90) };
        assert_eq!([check(111, 90), check(111, 1), check(160, 90), moved].map(resumes), [true, false, false, false]);
    }
}
