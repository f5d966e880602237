//! Chooses the site that a cluster is recovered from, by the newest intact recovery point of each policy.

use std::collections::BTreeMap;
use std::time::Duration;

use repo::{BackupInfo, RepoError};
use types::Timestamp;

use crate::commands::repo::kits::{Opened, label, open_all};
use crate::commands::repo::open::{RepositoryOptions, is_before, replay_newest};
use crate::error::CliError;
use crate::ui::output::{Output, warn};
use crate::ui::text;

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
struct Candidate {
    index: usize,
    kit: String,
    points: BTreeMap<String, Point>,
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

/// Returns the index of the first kit whose site has the newest state of every policy. Fails if there is none.
pub async fn newest_site(
    kits: &[RepositoryOptions],
    until: Option<Timestamp>,
    output: &Output,
) -> Result<usize, CliError> {
    let mut sites = Vec::new();
    for site in open_all(kits, output).await? {
        let kit = label(&site.options);
        match Box::pin(points(&site, until, output)).await {
            Ok(points) => sites.push(Candidate { index: site.index, kit, points }),
            Err(error) => warn(output.format(), &format!("{kit}: {error}; it may have newer recovery points")),
        }
    }
    let mut newest = BTreeMap::<&str, (Timestamp, &str)>::new();
    for site in &sites {
        for (policy, point) in &site.points {
            if newest.get(policy.as_str()).is_none_or(|(time, _)| *time < point.time) {
                newest.insert(policy.as_str(), (point.time, site.kit.as_str()));
            }
        }
    }
    let rank = |site: &&Candidate| {
        let stale = newest.iter().filter(|(policy, (time, _))| site.is_stale(policy, *time)).count();
        let behind = newest.iter().filter(|(policy, (time, _))| site.is_behind(policy, *time)).count();
        (stale, behind, site.points.values().any(|point| point.has_gap))
    };
    let Some(best) = sites.iter().min_by_key(rank) else { return Ok(0) };
    let describe = |policy: &str, (time, kit): (Timestamp, &str)| {
        format!("policy {policy} is newest at {kit} ({})", text::exact_time(time))
    };
    if rank(&best).0 > 0 {
        let states: Vec<_> = newest.iter().map(|(policy, state)| describe(policy, *state)).collect();
        let message = format!(
            "no site has the newest state of every policy: {}. Run `holdfast cluster recover --kit {}`, then for \
             the other policies `holdfast restore --kit KIT --policy NAME --to-cluster PATH` and `holdfast site adopt`",
            states.join("; "),
            best.kit
        );
        return Err(CliError::Usage { message });
    }
    for (policy, state) in newest.iter().filter(|(policy, (time, _))| best.is_behind(policy, *time)) {
        let state = describe(policy, *state);
        warn(output.format(), &format!("{state}: {} may lack the changes of its last interval", best.kit));
    }
    Ok(best.index)
}

/// Returns the newest intact recovery point of each policy, and warns about gaps.
async fn points(
    site: &Opened,
    until: Option<Timestamp>,
    output: &Output,
) -> Result<BTreeMap<String, Point>, RepoError> {
    let mut backups: Vec<&BackupInfo> = site.repository.backups().iter().collect();
    backups.retain(|backup| until.is_none_or(|until| is_before(backup.snapshot_time, until)));
    backups.sort_by_key(|backup| (backup.snapshot_time, backup.epoch));
    let newest: BTreeMap<_, _> = backups.into_iter().map(|backup| (&backup.policy, backup)).collect();
    let journals = Box::pin(site.repository.journals()).await?;
    let mut points = BTreeMap::new();
    for (policy, backup) in newest {
        let mut until = until;
        let mut has_gap = false;
        let replayed = loop {
            match Box::pin(replay_newest(&site.repository, &journals, backup, until)).await {
                Err(RepoError::JournalGap { name, reason, intact, .. }) if until != Some(intact) => {
                    let kit = label(&site.options);
                    let gap = format!("{kit}: the journal of policy {policy} has a gap at {name}: {reason}");
                    warn(output.format(), &gap);
                    (until, has_gap) = (Some(intact), true);
                }
                result => break result?,
            }
        };
        let (time, period) = replayed.unwrap_or((backup.snapshot_time, Duration::ZERO));
        points.insert(policy.clone(), Point { time, period, has_gap });
    }
    Ok(points)
}
