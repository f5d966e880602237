//! A standby: a recovery that keeps applying what the primary adds to the repository (docs/protocols/protection-standby.md).
//!
//! After the first copy, one node runs the [`follower`]. Each of its steps has these durable parts:
//!
//! 1. It records the step's target in the job, and takes a new lock, which fences all earlier attempts.
//! 2. It [applies](apply) the [`difference`] between the head and the target.
//! 3. It takes a [snapshot](snapshots), and records that clients now read it.
//!
//! After a crash the head is between two recovery points, and clients still read the older one. The next attempt repeats the step.
//! If a promotion cannot wait for that, the job [reverts](revert) the head to what clients read.

mod apply;
mod checks;
pub mod clones;
mod difference;
pub mod follower;
mod lagging;
pub mod local;
mod rehearsal;
mod requests;
pub mod sites;
pub mod snapshots;
mod unsent;
pub mod withdrawals;

use backup::sites::PendingPromotion;
use namespace::{StoreError, View};
use repo::sort::SpillDir;
use repo::{BackupInfo, Interval, JournalCursor, JournalId, Repository};
use roles::Role;
use serde::{Deserialize, Serialize};
use types::problem::{Problem, Remedy, Span};
use types::{Epoch, ErrorKind, SetId, SnapshotId, Timestamp, text};

pub use self::lagging::LaggingFiles;
pub use self::requests::{admit, step_down};
pub use self::unsent::unsent_settings;
use crate::job::{AfterTest, Handover, Job, StandbyStage, Work, running};
use crate::{ImportError, Restorer, Result};

/// Returns the names of the policies that a promotion of this cluster would bring back. Blocks.
pub fn awaiting_policies(view: &View) -> Result<Vec<String>, StoreError> {
    Ok(running(view)?.iter().filter_map(Job::standby).flat_map(|standby| standby.policies.clone()).collect())
}

/// Returns the role of the cluster. Performs blocking I/O.
pub fn role(view: &View) -> Result<Role, StoreError> {
    let role = running(view)?.iter().find_map(Job::role).unwrap_or(view.role()?.into());
    let pending =
        view.sites()?.iter().map(|site| PendingPromotion::of(view, site.id)).collect::<Result<Vec<_>, _>>()?;
    let has_adopted = pending.is_empty() || pending.iter().any(Option::is_none);
    Ok(if role == Role::Primary && !has_adopted { Role::Detached } else { role })
}

/// Does [`Work::Revert`] or [`Work::EndTest`], which make the head equal to what clients read. A [test](rehearsal) starts and ends so.
pub async fn revert(Restorer { context, scratch }: &Restorer, id: u64) -> Result<()> {
    let salt = context.seed.u64();
    let now = policy::schedule::utc(Timestamp { nanoseconds: 0, ..context.jobs().now() });
    let begin = |job: &mut Job| {
        let is_due = matches!(job.work(), Work::Revert | Work::EndTest);
        let standby = job.standby_mut().filter(|_| is_due)?;
        standby.attempt += 1;
        standby.salt = salt;
        if matches!(standby.stage, StandbyStage::EndTest { since: Some(_), then } if then != AfterTest::Follow) {
            standby.test_snapshot.get_or_insert_with(|| format!("test-{now}"));
        }
        Some(standby.clone())
    };
    let (job, Some(standby)) = context.update(id, begin).await? else { return Ok(()) };
    let files = Box::pin(async {
        let Some(served) = standby.served.snapshot().filter(|_| !standby.is_settled) else { return Ok(()) };
        let spill = SpillDir::new(&context.files, &scratch.join(context.seed.uuid().to_string()));
        apply::revert(context, &job, served, &spill).await
    });
    let warnings = match standby.stage.test_start() {
        Some(since) => Box::pin(rehearsal::end(context, &job, since, files)).await?,
        None => files.await.map(|()| Vec::new())?,
    };
    let test_start = if standby.stage == StandbyStage::StartTest {
        Some(Box::pin(rehearsal::start(context, &job)).await?)
    } else {
        None
    };
    let finish = |latest: &mut Job| {
        let is_current = latest.has_same_units(&job);
        let current = latest.standby_mut().filter(|current| is_current && current.attempt == standby.attempt);
        let Some(current) = current else { return };
        // That rejects the delayed steps of this attempt.
        current.attempt += 1;
        let point = current.head.point().filter(|point| Some(point.cursor.time()) == current.served.time());
        current.head = point.map_or(Head::Unknown, Head::At);
        current.is_settled = test_start.is_none();
        if test_start.is_some() {
            current.caught_up = None;
            latest.warnings.retain(|warning| wire::ErrorCode::of(warning) != wire::ErrorCode::AfterTest);
        }
        latest.warn_all(warnings.clone());
        latest.advance_with(test_start.map_or(Handover::Nothing, Handover::TestStart));
    };
    context.update(id, finish).await.map(drop)
}

/// The part of a job's value that only a standby has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// Only the transitions of [`Job`] change it.
    pub stage: StandbyStage,
    pub origin: Origin,
    /// The policy whose backups it follows.
    pub policy: String,
    /// The policies that a promotion brings back.
    pub policies: Vec<String>,
    pub head: Head,
    /// Counts the attempts at steps. Each has a lock of its own.
    pub attempt: u64,
    /// Makes the temporary names of the current step unique.
    pub salt: u64,
    /// Whether the head equals what clients read.
    pub is_settled: bool,
    pub served: Served,
    pub base: Option<Base>,
    pub damage: Option<Damage>,
    /// The files in which the head differs from its recovery point, because that lacks their data.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub lagging: LaggingFiles,
    /// Why the newest recovery point is not applied, or not to all files, although it is intact.
    pub obstacle: Option<String>,
    /// When the repository last had nothing that is not applied by now, in this cluster's time.
    pub caught_up: Option<Timestamp>,
    /// The name of the snapshot with the files of a test that a promotion has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test_snapshot: Option<String>,
}

/// What the cluster was before it began to follow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    #[default]
    NewCluster,
    /// It was the primary, and keeps the files that it had in the snapshot with the name `unsent`.
    FormerPrimary { unsent: String },
}

/// What the head of the namespace holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Head {
    /// Anything, so the next step compares it with a backup.
    #[default]
    Unknown,
    At(Point),
    /// A step along the journal has begun to change it.
    Stepping {
        from: Point,
        to: Interval,
    },
}

impl Head {
    /// Returns the last recovery point that it has reached.
    pub const fn point(self) -> Option<Point> {
        if let Self::At(point) | Self::Stepping { from: point, .. } = self { Some(point) } else { None }
    }

    /// Returns the target of an incomplete step along the journal.
    pub const fn pending(self) -> Option<Interval> {
        if let Self::Stepping { to, .. } = self { Some(to) } else { None }
    }
}

/// A recovery point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    pub set: SetId,
    pub cursor: JournalCursor,
}

/// What clients read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Served {
    /// No snapshot is served yet.
    #[default]
    Nothing,
    /// The snapshot with the files that a former primary had.
    OwnFiles(SnapshotId),
    /// A snapshot that equals the recovery point of this time.
    RecoveryPoint { snapshot: SnapshotId, time: Timestamp },
}

impl Served {
    pub const fn snapshot(self) -> Option<SnapshotId> {
        if let Self::OwnFiles(snapshot) | Self::RecoveryPoint { snapshot, .. } = self { Some(snapshot) } else { None }
    }

    /// Returns the time of the recovery point, if clients read one.
    pub const fn time(self) -> Option<Timestamp> {
        if let Self::RecoveryPoint { time, .. } = self { Some(time) } else { None }
    }
}

/// A snapshot that equals a backup, so that the first backup after a promotion may build on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    pub set: SetId,
    pub epoch: Epoch,
    pub snapshot: SnapshotId,
}

/// The entries that cannot be applied: the rest of one journal, and all later journals up to `through`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    pub journal: JournalId,
    pub number: u64,
    pub through: JournalId,
    pub reason: String,
}

impl Damage {
    fn includes(&self, interval: Interval) -> bool {
        (interval.journal, interval.number) >= (self.journal, self.number) && interval.journal <= self.through
    }

    /// Combines this with later damage, so that the follower never returns to a journal that it has given up.
    fn and(self, later: Self) -> Self {
        if later.journal <= self.through {
            Self { through: self.through, ..later }
        } else if later.number == 1 {
            Self { through: later.through, ..self }
        } else {
            later
        }
    }
}

/// What brings the head closer to the newest recovery point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Make it equal to the newest backup.
    Backup,
    /// Apply the entries of a journal up to this one.
    Journal(Interval),
}

impl Standby {
    /// Returns the role of the cluster.
    pub fn role(&self) -> Role {
        self.stage.role()
    }

    pub const fn was_primary(&self) -> bool {
        matches!(self.origin, Origin::FormerPrimary { .. })
    }

    /// Returns the name of the snapshot with the files that a former primary had.
    pub fn unsent(&self) -> Option<&str> {
        if let Origin::FormerPrimary { unsent } = &self.origin { Some(unsent) } else { None }
    }

    /// Returns why the standby cannot reach the newest recovery point.
    pub fn problem(&self) -> Option<Problem> {
        let Some(Damage { reason, .. }) = &self.damage else {
            let damaged = (!self.lagging.is_empty()).then(Remedy::list_primary_damage);
            return self.obstacle.as_ref().map(|obstacle| Problem::opaque(obstacle).with_remedies(damaged));
        };
        let text = text!(
            "{}: the standby continues with the primary's next backup, or tries again if you \
             have it follow again",
            Span::detail(reason)
        );
        Some(text.remedy(Remedy::follow_with_kit()))
    }

    /// Returns the newest backup of the policy.
    pub fn newest_backup<'a>(&self, repository: &'a Repository) -> Result<&'a BackupInfo> {
        repository.backups().iter().find(|backup| backup.policy == self.policy).ok_or_else(|| {
            let message = format!("the repository has no backup of policy {:?}", self.policy);
            ImportError::rejected(ErrorKind::NotFound, message)
        })
    }

    /// Chooses the next step. `listed` are the intervals after the head's position, in order.
    fn choose(&self, backup: &BackupInfo, listed: &[Interval]) -> Option<Step> {
        let Some(Point { cursor, .. }) = self.head.point() else { return Some(Step::Backup) };
        let is_usable = |interval: &&Interval| self.damage.as_ref().is_none_or(|damage| !damage.includes(**interval));
        let usable = || listed.iter().filter(is_usable).copied();
        if let Some(newest) = usable().rfind(|interval| interval.journal.anchor == backup.epoch) {
            return Some(if cursor.leads_to(newest) { Step::Journal(newest) } else { Step::Backup });
        }
        let continued = usable().rfind(|interval| cursor.leads_to(*interval));
        let reached = continued.unwrap_or(cursor.interval);
        // The old journal goes on while a backup runs, so it can be the newer one until the backup has a journal too.
        let is_comparable = !backup.circumstances.is_time_uncertain
            && JournalCursor::at(backup).interval.journal.generation == reached.journal.generation;
        let is_ahead = reached.journal.anchor >= backup.epoch || (is_comparable && reached.time > backup.snapshot_time);
        if is_ahead { continued.map(Step::Journal) } else { Some(Step::Backup) }
    }
}

#[cfg(test)]
mod tests {
    use types::Generation;

    use super::*;

    fn time(seconds: i64) -> Timestamp {
        Timestamp { seconds, nanoseconds: 0 }
    }

    fn backup(epoch: u64, seconds: i64) -> BackupInfo {
        BackupInfo { epoch: Epoch(epoch), snapshot_time: time(seconds), ..BackupInfo::default() }
    }

    fn interval(anchor: u64, revision: u64, number: u64, seconds: i64) -> Interval {
        let journal = JournalId { generation: Generation::default(), anchor: Epoch(anchor), revision };
        Interval { journal, number, time: time(seconds) }
    }

    fn at(interval: Interval) -> Standby {
        let mut cursor = JournalCursor::at(&backup(1, 0));
        cursor.interval = interval;
        Standby { head: Head::At(Point { set: SetId(1), cursor }), ..Standby::default() }
    }

    #[test]
    fn journal_is_followed_until_a_newer_recovery_point_exists() {
        let standby = at(interval(1, 7, 3, 30));
        let next = interval(1, 7, 4, 40);
        assert_eq!(standby.choose(&backup(1, 0), &[]), None);
        assert_eq!(standby.choose(&backup(1, 0), &[next]), Some(Step::Journal(next)));
        assert_eq!(
            standby.choose(&backup(1, 0), &[next, interval(1, 9, 1, 50)]),
            Some(Step::Backup),
            "it has restarted"
        );

        assert_eq!(standby.choose(&backup(2, 45), &[next]), Some(Step::Backup));
        assert_eq!(standby.choose(&backup(2, 35), &[next]), Some(Step::Journal(next)), "the backup is older");
        assert_eq!(standby.choose(&backup(2, 25), &[]), None);
        assert_eq!(standby.choose(&backup(2, 25), &[interval(2, 9, 1, 50)]), Some(Step::Backup));
        assert_eq!(at(interval(2, 9, 1, 50)).choose(&backup(1, 60), &[]), None, "the newest backup was deleted");
    }

    #[test]
    fn damaged_journals_stay_given_up() {
        let listed = [interval(1, 7, 4, 40), interval(1, 8, 1, 50), interval(1, 9, 1, 60)];
        let damage =
            |Interval { journal, number, .. }| Damage { journal, number, through: journal, reason: String::new() };
        for [first, second] in [[1, 2], [2, 1]] {
            let damage = Some(damage(listed[first]).and(damage(listed[second])));
            let standby = Standby { damage, ..at(interval(1, 7, 3, 30)) };
            assert_eq!(standby.choose(&backup(1, 0), &listed), Some(Step::Journal(listed[0])));
        }
    }

    #[test]
    fn damaged_entries_are_left_out() {
        let [fourth, fifth] = [interval(1, 7, 4, 40), interval(1, 7, 5, 50)];
        let damage = Some(Damage { journal: fifth.journal, number: 5, through: fifth.journal, reason: String::new() });
        let standby = Standby { damage, ..at(interval(1, 7, 3, 30)) };
        assert_eq!(standby.choose(&backup(1, 0), &[fourth, fifth]), Some(Step::Journal(fourth)));
    }
}
