//! Chooses among the sites that have copies of the same backups
//! (docs/protocols/protection-backups.md#independent-copies).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use policy::schedule::Timing;
use repo::{BackupInfo, Journals, RepoError, Repository};
use thiserror::Error;
use types::problem::{Problem, Remedy, Span};
use types::{Epoch, ScheduleState, Timestamp, text};

use crate::Spool;

/// The newest intact recovery point of a policy at one site.
#[derive(Clone, Copy)]
struct Point {
    time: Timestamp,
    /// The period of its journal; zero for a backup. Journals of one change at two sites can be this far apart.
    period: Duration,
    /// Whether a gap hides later points.
    has_gap: bool,
}

/// What one site can restore.
pub struct Candidate {
    kit: String,
    points: BTreeMap<String, Point>,
}

/// The site that has the newest state of a policy.
#[derive(Clone, Debug)]
pub struct Newest {
    /// The policy.
    pub policy: String,
    /// The name of the site's kit.
    pub kit: String,
    /// The time of that state.
    pub time: Timestamp,
}

/// The site to recover a cluster from.
#[derive(Debug)]
pub struct Choice {
    /// Its position among the candidates.
    pub index: usize,
    /// The policies of which it may lack the changes of the last journal interval.
    pub behind: Vec<Newest>,
}

/// No site has the newest state of every policy.
#[derive(Debug, Error)]
#[error("no site has the newest state of every policy")]
pub struct Scattered {
    /// The kit of the site that comes closest.
    pub best: String,
    /// Where each policy is newest.
    pub newest: Vec<Newest>,
}

impl Candidate {
    /// Returns whether the site is older than `newest` by more than the timing of its journal explains.
    fn is_stale(&self, policy: &str, newest: Timestamp) -> bool {
        self.points.get(policy).is_none_or(|point| point.time.plus(point.period) < newest)
    }

    fn is_behind(&self, policy: &str, newest: Timestamp) -> bool {
        self.points.get(policy).is_none_or(|point| point.time < newest)
    }
}

/// Chooses the first site that has the newest state of every policy. Returns `None` if there are no candidates.
pub fn newest_site(sites: &[Candidate]) -> Result<Option<Choice>, Scattered> {
    let mut newest = BTreeMap::<&str, Newest>::new();
    for site in sites {
        for (policy, point) in &site.points {
            if newest.get(policy.as_str()).is_none_or(|known| known.time < point.time) {
                newest.insert(policy, Newest { policy: policy.clone(), kit: site.kit.clone(), time: point.time });
            }
        }
    }
    let mut newest: Vec<_> = newest.into_values().collect();
    let rank = |site: &Candidate| {
        let stale = newest.iter().filter(|state| site.is_stale(&state.policy, state.time)).count();
        let behind = newest.iter().filter(|state| site.is_behind(&state.policy, state.time)).count();
        (stale, behind, site.points.values().any(|point| point.has_gap))
    };
    let Some((index, best)) = sites.iter().enumerate().min_by_key(|(_, site)| rank(site)) else { return Ok(None) };
    if rank(best).0 > 0 {
        return Err(Scattered { best: best.kit.clone(), newest });
    }
    newest.retain(|state| best.is_behind(&state.policy, state.time));
    Ok(Some(Choice { index, behind: newest }))
}

/// Returns the position of the newest backup, and of equally new ones the first that lacks the fewest files.
pub fn newest_backup(backups: &[BackupInfo]) -> Option<usize> {
    let rank = |(_, info): &(usize, &BackupInfo)| (Reverse(info.snapshot_time), info.unreadable.len());
    backups.iter().enumerate().min_by_key(rank).map(|(index, _)| index)
}

/// Returns the number of a repository's copy of a backup, if it has one.
pub fn copy_of(backup: &BackupInfo, repository: &Repository) -> Option<Epoch> {
    let is_copy = |info: &&BackupInfo| info.has_same_origin(backup) && info.snapshot_time == backup.snapshot_time;
    repository.backups().iter().find(is_copy).map(|copy| copy.epoch)
}

/// Finds the newest intact recovery point of each policy at the site of `kit`, and passes gaps to `warn`.
pub async fn survey(
    kit: String,
    repository: &Repository,
    until: Option<Timestamp>,
    warn: impl Fn(String),
) -> Result<Candidate, RepoError> {
    let mut backups: Vec<&BackupInfo> = repository.backups().iter().rev().collect();
    backups.retain(|backup| until.is_none_or(|until| is_before(backup.snapshot_time, until)));
    let newest: BTreeMap<_, _> = backups.into_iter().map(|backup| (&backup.policy, backup)).collect();
    let journals = Box::pin(repository.journals()).await?;
    let mut points = BTreeMap::new();
    for (policy, backup) in newest {
        let mut until = until;
        let mut has_gap = false;
        let replayed = loop {
            match Box::pin(replay_newest(repository, &journals, backup, until)).await {
                Err(RepoError::JournalGap { name, reason, intact, .. }) if until != Some(intact) => {
                    warn(format!("{kit}: the journal of policy {policy} has a gap at {name}: {reason}"));
                    until = Some(intact);
                    has_gap = true;
                }
                result => break result?,
            }
        };
        let (time, period) = replayed.unwrap_or((backup.snapshot_time, Duration::ZERO));
        points.insert(policy.clone(), Point { time, period, has_gap });
    }
    Ok(Candidate { kit, points })
}

/// Returns a warning if the policy's schedule should have made a backup between `time` and `now`, and the site has none.
/// `time` is that of `backup`, or of an interval of its journal.
#[runtime::boxed]
pub async fn age_warning(
    repository: &Repository,
    backup: &BackupInfo,
    time: Timestamp,
    now: Timestamp,
) -> Option<Problem> {
    // Then an earlier one was asked for.
    if repository.backups().iter().any(|other| other.policy == backup.policy && other.snapshot_time > time) {
        return None;
    }
    let state = ScheduleState { satisfied: time, ..ScheduleState::default() };
    let due = Timing::of(&repository.schedule(backup).await?, &state, now).ok()?.overdue_since?;
    let text = text!(
        "the files of policy {} are as of {}, which is older than its schedule allows: a \
             backup was due at {}; unless backups had stopped by then, look for newer ones at \
             another site",
        Span::policy(&backup.policy),
        Span::time(time),
        Span::time(due)
    );
    Some(text.into())
}

/// A time in whole seconds includes that second, so that it selects the backup that `repo list` shows with it.
pub fn is_before(time: Timestamp, at: Timestamp) -> bool {
    time <= at || (at.nanoseconds, at.seconds) == (0, time.seconds)
}

/// Checks that the newest interval after a backup can be replayed. Returns its time and its journal's period.
async fn replay_newest(
    repository: &Repository,
    journals: &Journals,
    backup: &BackupInfo,
    until: Option<Timestamp>,
) -> Result<Option<(Timestamp, Duration)>, RepoError> {
    let Some(interval) = journals.newest(backup, until)? else { return Ok(None) };
    let (_, chain) = Box::pin(journals.replay(repository, interval, &Spool::for_replay())).await?;
    Ok(Some((interval.time, chain.last.period)))
}

/// Says how to restore each unfinished backup that `opened` does not include. A failure to find them is ignored.
pub async fn unfinished_warnings(repository: &Repository, opened: Option<&BackupInfo>) -> Vec<Problem> {
    let mut backups = repository.unfinished_backups().await.unwrap_or_default();
    let mut sets = BTreeSet::from_iter(opened.filter(|own| own.is_unfinished()).map(|own| own.set));
    backups.retain(|backup| sets.insert(backup.set));
    let warning = |BackupInfo { epoch, policy, .. }| {
        text!("policy {} has an unfinished backup", Span::policy(policy)).remedy(Remedy::restore_unfinished(epoch))
    };
    backups.into_iter().map(warning).collect()
}
