//! Finds out which alerts are consequences of others, so that people are shown one alert for one cause (docs/alerts.md#causes).
//!
//! A link needs evidence, such as replicas on the disk that has failed. Without any, an alert stands alone.

use std::collections::BTreeSet;

use cluster::ClusterError;
use cluster::repair::unreadable;
use namespace::{Losses, LostSample, View};
use types::{PgId, PlacementGroup, plural};
use wire::{AlertCode as Code, v1};

/// The extents among which an alert looks for the affected files. Beyond them, its count is a lower bound.
const EXTENTS_MAX: usize = 20_000;
/// The repairs of each replica that are checked for a lost block.
const REPAIRS_MAX: usize = 100;
const RESTART: &str = "A disk that was unmounted is not used again until you restart the server, or run \
                       `systemctl restart holdfastd` on it.";

/// Sets the causes of the alerts, which must have their start times, and names the files, disks and sites concerned.
/// Performs blocking I/O. Without the details if the state cannot be read, which other alerts report.
pub fn explain(status: &mut v1::ClusterStatus, view: &View) {
    if let Err(error) = explain_losses(status, view).and_then(|()| replace_ids(status, view)) {
        tracing::debug!(%error, "cannot add details to the alerts");
    }
    link(status);
    // The error of such a volume promises an attempt to reopen it, which only a restart makes.
    let is_unmounted = |alert: &&mut v1::Alert| alert.is(Code::DiskFailed) && alert.remedy.contains("or unmounted");
    for alert in status.alerts.iter_mut().filter(is_unmounted) {
        alert.remedy = format!("{}{RESTART}", alert.remedy.split("The node reports").next().unwrap_or_default());
    }
}

/// Completes the `causes` of each alert, and drops those that its check has suggested but that are not listed.
fn link(status: &mut v1::ClusterStatus) {
    let code = |alert: &v1::Alert| Code::ALL.iter().copied().find(|code| alert.is(*code));
    let coded: Vec<_> = status.alerts.iter().filter_map(|alert| Some(Coded { code: code(alert)?, alert })).collect();
    let linked = |effect: &Coded<'_>| {
        let is_suggested = |cause: &Coded<'_>| effect.alert.causes.contains(&cause.alert.key());
        let causes = coded.iter().filter(|cause| is_suggested(cause) || explains(status, cause, effect));
        v1::Alert { causes: causes.map(|cause| cause.alert.key()).collect(), ..effect.alert.clone() }
    };
    let alerts: Vec<_> = coded.iter().map(linked).collect();
    // A site may be a disk that is meant to be away at times. Its absence is only as severe as the consequences.
    let weighed = |alert: &v1::Alert| {
        let consequences = alerts.iter().filter(|other| other.causes.contains(&alert.key()));
        let is_site = alert.is(Code::SiteUnreachable);
        let severity = if is_site { consequences.map(|other| other.severity).max()? } else { alert.severity };
        Some(v1::Alert { severity, ..alert.clone() })
    };
    status.alerts = alerts.iter().filter_map(weighed).collect();
}

struct Coded<'a> {
    code: Code,
    alert: &'a v1::Alert,
}

fn explains(status: &v1::ClusterStatus, cause: &Coded<'_>, effect: &Coded<'_>) -> bool {
    let subject = &cause.alert.subject;
    let began = |coded: &Coded<'_>| coded.alert.start_time.map(|time| time.seconds);
    let is_later = began(effect) > began(cause);
    let quotes = |text: &str| effect.alert.summary.contains(text);
    let node = |name: &str| status.nodes.iter().find(|node| node_name(node) == name);
    match (cause.code, effect.code) {
        (Code::NodeDown, Code::NodeCatchingUp | Code::NodeNotInService)
        | (Code::DiskFailed | Code::DiskStalled, Code::DiskSlow | Code::ScrubOverdue)
        | (Code::VolumeFull, Code::VolumeNearlyFull)
        | (Code::DataDirFull, Code::DataDirNearlyFull)
        | (Code::SiteFull, Code::SiteNearlyFull | Code::WithdrawalNotSaved)
        | (Code::SiteUnreachable, Code::SiteOwnerUnknown | Code::WithdrawalNotSaved)
        | (Code::ExportMissing, Code::SmbUnavailable) => effect.alert.subject == *subject,
        (Code::NodeDown | Code::NoQuorum, Code::TwoNodes)
        | (Code::DiskFailed | Code::DiskStalled, Code::DisksNotMirrored)
        | (Code::VolumeFull, Code::NoSpaceForReplicas | Code::ConversionWaiting)
        | (Code::BlocksLost | Code::BlocksCorrupt | Code::VolumeUnreconciled, Code::UnderReplicated)
        | (Code::TooFewNodes | Code::NoSpaceForReplicas, Code::UnderReplicated)
        | (Code::UnderReplicated, Code::NodeCatchingUp) => true,
        (Code::NoQuorum, Code::AddressUnassigned | Code::BackupOverdue | Code::SnapshotsFailing)
        | (Code::DataUnreadable | Code::BlocksLost, Code::BackupPartial) => is_later,
        (Code::NoQuorum, Code::NodeDown) => {
            node(&effect.alert.subject).is_some_and(|it| it.role() == v1::NodeRole::Voter)
        }
        (Code::BackupPartial, Code::BackupWarning) => {
            let mut warnings = effect.alert.summary.split("; ");
            effect.alert.subject == *subject && warnings.all(|warning| warning.contains("no intact replica"))
        }
        (Code::BlocksLost, Code::BlocksCorrupt) => status.nodes.len() == 1,
        (Code::DataUnreadable | Code::BlocksLost, Code::BackupFailing) => quotes("no reachable intact replica"),
        (Code::DataUnreadable | Code::BlocksLost, Code::ProtectionLagging) => quotes("that the cluster cannot read"),
        (Code::DataDirFull, Code::BackupFailing | Code::SnapshotsFailing | Code::JobFailed) => {
            quotes("below its reserve")
        }
        (Code::NodeDown, Code::AddressUnassigned) => is_later && quotes(&format!("node {subject} is down")),
        (Code::NodeDown, Code::SmbUnavailable) => quotes(&format!("node {subject}, which serves it")),
        (Code::AddressUnassigned, Code::SmbUnavailable) => quotes(&format!("no node has the address {subject}:")),
        (Code::NodeDown | Code::DiskFailed | Code::DiskStalled, _) => {
            outage_explains(status, cause.alert, effect, is_later)
        }
        _ => false,
    }
}

/// Returns whether the absence of the volumes that `outage` reports explains an alert.
fn outage_explains(status: &v1::ClusterStatus, outage: &v1::Alert, effect: &Coded<'_>, is_later: bool) -> bool {
    let volumes = offline_volumes(status, outage);
    let has_replicas = volumes.iter().any(|volume| volume.placement_groups > 0);
    let is_rebuilding = status.nodes.iter().any(|node| node.backfilling_groups > 0);
    match effect.code {
        Code::UnderReplicated => has_replicas || is_rebuilding,
        Code::NoSpaceForReplicas => has_replicas,
        Code::PoolUnwritable => has_replicas && !effect.alert.summary.contains("placement rule"),
        Code::TooFewNodes | Code::PlacementUnmet => has_replicas && is_later,
        Code::TaskFailing => status.nodes.iter().any(|node| {
            node_name(node) == effect.alert.subject
                && node.failed_volumes.iter().any(|failed| volumes.iter().any(|it| it.volume == failed.volume))
                && disks_explain_tasks(node)
        }),
        _ => false,
    }
}

/// Returns whether every task that keeps failing on a node works on a failed disk, or has its error.
fn disks_explain_tasks(node: &v1::NodeStatus) -> bool {
    let names_disk =
        |text: &str| node.failed_volumes.iter().any(|it| text.contains(&it.volume) || text.contains(&it.dir));
    let mut failing = node.tasks.iter().filter(|task| task.failing_seconds > 0);
    failing.all(|task| names_disk(&task.name) || names_disk(&task.last_error))
}

fn node_name(status: &v1::NodeStatus) -> &str {
    status.node.as_ref().map_or("", |node| &node.name)
}

/// Returns the volumes that an alert reports as unusable; none unless it is about a node that is down or a disk that fails.
fn offline_volumes<'a>(status: &'a v1::ClusterStatus, alert: &v1::Alert) -> Vec<&'a v1::VolumeStatus> {
    let mut offline = Vec::new();
    for node in &status.nodes {
        let name = node_name(node);
        let is_down = alert.is(Code::NodeDown) && alert.subject == name;
        let is_disk = alert.is(Code::DiskFailed) || alert.is(Code::DiskStalled);
        let failed = node.failed_volumes.iter().filter(|it| is_disk && alert.subject == format!("{name}:{}", it.dir));
        let failed: BTreeSet<_> = failed.map(|failed| &failed.volume).collect();
        offline.extend(node.volumes.iter().filter(|volume| is_down || failed.contains(&volume.volume)));
    }
    offline
}

/// Names the files that cannot be read, and suggests as causes the nodes and disks that have their data.
fn explain_losses(status: &mut v1::ClusterStatus, view: &View) -> Result<(), ClusterError> {
    let mut lost = None;
    for code in [Code::BlocksLost, Code::DataUnreadable] {
        let Some(index) = status.alerts.iter().position(|alert| alert.is(code)) else { continue };
        let losses =
            if code == Code::BlocksLost { cluster::repair::losses(view)? } else { unreadable(view, &status.nodes)? };
        let mut causes = outages_behind(status, &losses, view)?;
        let blocks = losses.count(|_| true, REPAIRS_MAX)?.blocks;
        if lost.replace(blocks).is_some_and(|lost| lost >= blocks) {
            causes.push(Code::BlocksLost.name().to_owned());
        }
        let Some(alert) = status.alerts.get_mut(index) else { continue };
        alert.causes = causes;
        if let Some(risk) = affected_files(&losses.sample(EXTENTS_MAX)?) {
            alert.risk = risk;
        }
    }
    Ok(())
}

/// Returns the keys of the alerts about the nodes and disks that have lost blocks; none if those do not explain every loss.
fn outages_behind(status: &v1::ClusterStatus, losses: &Losses, view: &View) -> Result<Vec<String>, ClusterError> {
    let groups = view.placement_groups()?;
    let mut causes = Vec::new();
    let mut explained = BTreeSet::new();
    for alert in &status.alerts {
        let volumes: Vec<types::VolumeId> =
            offline_volumes(status, alert).iter().filter_map(|it| it.volume.parse().ok()).collect();
        let is_hit = |group: &&PlacementGroup| group.replicas.iter().any(|replica| volumes.contains(&replica.volume));
        let hit: BTreeSet<PgId> = groups.iter().filter(is_hit).map(|group| group.id).collect();
        if losses.count(|pg| hit.contains(&pg), REPAIRS_MAX)?.blocks > 0 {
            causes.push(alert.key());
            explained.extend(hit);
        }
    }
    let is_complete = losses.count(|pg| !explained.contains(&pg), REPAIRS_MAX)?.blocks == 0;
    Ok(if is_complete { causes } else { Vec::new() })
}

/// Says which files cannot be read. Their names follow the first colon.
fn affected_files(LostSample { files, examples, has_more }: &LostSample) -> Option<String> {
    let bound = if *has_more { "At least " } else { "" };
    let paths = Vec::from_iter(examples.iter().map(|path| String::from_utf8_lossy(path))).join(", ");
    let others = if *files > examples.len() { " and others" } else { "" };
    (*files > 0).then(|| format!("{bound}{} cannot be read: {paths}{others}.", plural(*files as u64, "file")))
}

/// Replaces the UUIDs of volumes and repositories, which the errors in summaries quote, with directories and names of sites.
/// Suggests an unreachable site as the cause of the errors that quote its URL.
fn replace_ids(status: &mut v1::ClusterStatus, view: &View) -> Result<(), ClusterError> {
    let sites = view.sites()?;
    for alert in &mut status.alerts {
        for volume in status.nodes.iter().flat_map(|node| &node.volumes).filter(|volume| !volume.dir.is_empty()) {
            alert.summary = alert.summary.replace(&volume.volume, &volume.dir);
        }
        for site in &sites {
            let id = site.repository.to_string();
            alert.summary = alert.summary.replace(&format!(" (repository {id})"), "").replace(&id, &site.name);
            let uses_site = [Code::JobFailed, Code::TieringFailing, Code::LocksNotExtended].map(|code| alert.is(code));
            if uses_site.contains(&true) && alert.summary.contains(&site.url) {
                alert.causes.push(Code::SiteUnreachable.alert(&site.name, "").key());
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use wire::AlertGroup;

    use super::*;

    fn at(seconds: i64, code: Code, subject: &str, summary: &str) -> v1::Alert {
        code.alert(subject, summary).since(Some(types::Timestamp { seconds, nanoseconds: 0 }.into()))
    }

    /// Returns the keys in each group. The voter `a` has replicas, and the learner `b` has none.
    fn groups(alerts: Vec<v1::Alert>) -> Vec<String> {
        let node = |name: &str, role: v1::NodeRole, placement_groups| v1::NodeStatus {
            node: Some(v1::Node { name: name.to_owned(), ..Default::default() }),
            role: role.into(),
            volumes: vec![v1::VolumeStatus { placement_groups, ..Default::default() }],
            ..Default::default()
        };
        let nodes = vec![node("a", v1::NodeRole::Voter, 1), node("b", v1::NodeRole::Learner, 0)];
        let mut status = v1::ClusterStatus { nodes, alerts, ..Default::default() };
        link(&mut status);
        let keys = |group: &AlertGroup<'_>| Vec::from_iter(group.members().map(v1::Alert::key)).join(", ");
        AlertGroup::all(&status.alerts).iter().map(keys).collect()
    }

    #[test]
    fn share_on_the_addresses_of_a_node_belongs_to_its_outage() {
        let share = |node| at(2, Code::SmbUnavailable, "home", &format!("node {node}, which serves it on its own"));
        let count = |node| groups(vec![at(1, Code::NodeDown, "a", ""), share(node)]).len();
        assert_eq!(["a", "b"].map(count), [1, 2]);
    }

    #[test]
    fn consequences_of_consequences_belong_to_the_first_cause() {
        let alerts = vec![
            at(2, Code::SmbUnavailable, "home", "no node has the address 10.0.0.1: see"),
            at(2, Code::AddressUnassigned, "10.0.0.1", "node a is down"),
            at(1, Code::NodeDown, "a", ""),
            at(2, Code::SmbUnavailable, "other", "no node has the address 10.0.0.10: see"),
        ];
        assert_eq!(
            groups(alerts),
            ["node_down a, address_unassigned 10.0.0.1, smb_unavailable home", "smb_unavailable other"]
        );
    }

    #[test]
    fn problems_without_evidence_of_a_cause_stand_alone() {
        let independent = [
            [at(1, Code::NodeDown, "b", ""), at(2, Code::UnderReplicated, "", "")],
            [at(1, Code::NoQuorum, "", ""), at(1, Code::NodeDown, "b", "")],
            [at(2, Code::NoQuorum, "", ""), at(1, Code::BackupOverdue, "p", "")],
            [at(2, Code::NodeDown, "a", ""), at(1, Code::TooFewNodes, "default", "")],
            [at(2, Code::PoolUnwritable, "p", "its placement rule excludes"), at(1, Code::NodeDown, "a", "")],
            [at(1, Code::DataUnreadable, "", ""), at(2, Code::BackupFailing, "p", "403 Forbidden")],
            [at(1, Code::BackupPartial, "p", ""), at(1, Code::BackupWarning, "p", "/l is a link; no intact replica")],
            [at(1, Code::VolumeFull, "a:/1", ""), at(1, Code::VolumeNearlyFull, "a:/2", "")],
        ];
        for alerts in independent {
            assert_eq!(groups(alerts.to_vec()), alerts.map(|alert| alert.key()));
        }
    }

    #[test]
    fn alerts_that_only_explain_each_other_stay_visible() {
        let caused =
            |subject, cause: &str| v1::Alert { causes: vec![cause.to_owned()], ..at(1, Code::JobFailed, subject, "") };
        assert_eq!(
            groups(vec![caused("x", "job_failed y"), caused("y", "job_failed x")]),
            ["job_failed x", "job_failed y"]
        );
    }

    #[test]
    fn absent_site_is_listed_only_with_its_consequences_and_their_severity() {
        let site = at(1, Code::SiteUnreachable, "usb", "");
        assert_eq!(groups(vec![site.clone(), at(1, Code::NoPolicy, "", "")]), ["no_policy"]);
        let alerts = vec![site, at(1, Code::WithdrawalNotSaved, "usb", "")];
        let mut status = v1::ClusterStatus { alerts, ..Default::default() };
        link(&mut status);
        assert!(status.alerts.len() == 2 && !status.alerts.iter().any(v1::Alert::is_failure), "{:?}", status.alerts);
    }
}
