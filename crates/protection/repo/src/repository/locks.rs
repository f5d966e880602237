//! Keeps the objects that retained backups need under S3 Object Lock
//! (docs/protocols/protection-repository.md#object-lock).
//!
//! The bucket's default retention locks each object when it is written, but backups go on needing it for longer. So
//! a [`LockExtension`] locks all of them for a whole period again. No single object tells when that was last done,
//! because a lock can never be shortened and anyone may have lengthened it. The owner keeps a [`LockState`] instead.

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

/// What one extension guarantees, for the objects that it has covered and for those that have been written since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Guarantee {
    /// When the extension began, in whole seconds of wall clock time.
    started: Timestamp,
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

    /// Returns what is left under the bucket's present default. A start in the future proves that a clock is or was wrong.
    fn under_default(self, check: &LockCheck) -> Option<Self> {
        let default = check.default.filter(|_| self.started <= check.time)?;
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

/// What the owner of a repository knows about its locks. Losing it only repeats an extension.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockState {
    /// The generation to which the other fields apply.
    generation: Generation,
    /// The last complete extension.
    complete: Option<Guarantee>,
    /// The extension that is in progress.
    running: Option<LockCursor>,
}

impl LockState {
    /// Lowers what is known to what `check` has found. Only an extension raises it again, because the objects that
    /// were written under a lower default keep their short locks when the default goes back up.
    pub fn observe(&mut self, check: &LockCheck) {
        if self.generation != check.generation {
            *self = Self { generation: check.generation, ..Self::default() };
        }
        self.complete = self.complete.and_then(|known| Some(known.under_default(check)?.with_object(check.sample?)));
        // The running extension may not have reached the sampled objects yet.
        let weaken =
            |cursor: LockCursor| Some(LockCursor { guarantee: cursor.guarantee.under_default(check)?, ..cursor });
        self.running = self.running.take().and_then(weaken);
    }

    /// Returns the weakest lock on anything that the retained backups need, or `None` if some of it may have none.
    pub fn weakest(&self) -> Option<Lock> {
        self.complete.map(|known| Lock { mode: known.mode, until: known.until() })
    }

    /// Returns where to continue or begin an extension, given the `check` that was last observed. One is due when less
    /// than nine tenths of the default period are guaranteed. None is possible without a default retention.
    ///
    /// A wrong time cannot lock objects for too long, because S3 rejects requests that are signed with one.
    pub fn due(&self, check: &LockCheck) -> Option<LockCursor> {
        let DefaultLock { mode, period } = check.default?;
        let lasts = |known: Guarantee, tenths: u32| known.until() >= check.time.plus(period / 10 * tenths);
        if self.complete.is_some_and(|known| lasts(known, 9)) {
            return None;
        }
        let guarantee = Guarantee { started: Timestamp { nanoseconds: 0, ..check.time }, period, mode };
        let resumed = self.running.clone().filter(|cursor| lasts(cursor.guarantee, 5));
        Some(resumed.unwrap_or(LockCursor { guarantee, after: None }))
    }

    /// Records a result of [`LockExtension::advance`], unless it belongs to another generation.
    pub fn record(&mut self, generation: Generation, cursor: &LockCursor) {
        if self.generation != generation {
            return;
        }
        if cursor.is_at_end() {
            (self.complete, self.running) = (Some(cursor.guarantee), None);
        } else {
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
    /// The writer of the last prune commit. A later backup or prune may commit the objects that sort after it.
    pruned: Option<Writer>,
}

impl LockExtension {
    /// Prepares the extension that [`LockState::due`] has returned. Objects without a lock get one in `mode`.
    pub async fn open(repository: &Repository, cursor: LockCursor, mode: LockMode) -> Result<Self> {
        let referenced = Box::pin(repository.referenced()).await?;
        let anchors = repository.manifest().anchors();
        let pruned = repository.head_state().and_then(Head::last_prune).map(|prune| prune.writer);
        Ok(Self { site: repository.site().clone(), cursor, mode, referenced, anchors, pruned })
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
            if object.name != BOOTSTRAP_NAME && Name::of_copy(&object.name).is_some_and(|name| self.is_needed(name)) {
                extensions.push(extend(&self.site, object.name, lock, &weakest));
            }
        }
        try_all(extensions).await?;
        if after.is_none() {
            extend(&self.site, BOOTSTRAP_NAME.to_owned(), lock, &weakest).await?;
        }
        self.cursor =
            LockCursor { guarantee: Guarantee { mode: weakest.into_inner(), ..self.cursor.guarantee }, after };
        Ok(self.cursor.clone())
    }

    fn is_needed(&self, name: Name) -> bool {
        let Some(writer) = name.writer().filter(|_| !self.referenced.contains(&name)) else { return true };
        match name {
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
        checks.iter().for_each(|check| state.observe(check));
        state
    }

    /// Returns the expiry that is claimed after the checks, and whether an extension is due at the last.
    fn outcome(checks: &[LockCheck]) -> (Option<Timestamp>, bool) {
        let state = after(checks);
        (state.weakest().map(|lock| lock.until), state.due(checks.last().unwrap()).is_some())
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
        assert_eq!(after(&checks).weakest(), Some(lock));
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
