//! Finds out which alerts are consequences of others, so that people are shown one alert for one cause (docs/alerts.md#causes).
//!
//! A link needs evidence, such as replicas on the disk that has failed. Without any, an alert stands alone.

use std::collections::{BTreeMap, BTreeSet};

use cluster::ClusterError;
use namespace::View;
use types::VolumeId;
use types::problem::{Kind, Remedy, Span, Text};
use wire::{AlertCode as Code, ErrorCode, v1};

use crate::disk_tasks;

/// How long it may take to notice an outage. No run counts as overdue sooner after it was due.
const NOTICE_SECONDS: i64 = 30;

/// Sets the causes of the alerts, which must have their start times, and names the files, disks and sites concerned.
/// Performs blocking I/O. Without the details if the state cannot be read, which other alerts report.
pub fn explain(status: &mut v1::ClusterStatus, view: &View) {
    let detailed = crate::losses::explain(status, view).and_then(|()| replace_ids(status, view));
    if let Err(error) = detailed.and_then(|()| advise_scrubs(status, view)) {
        tracing::debug!(%error, "cannot add details to the alerts");
    }
    link(status);
    inherit_remedies(&mut status.alerts);
}

/// Puts the best remedy of each cause before those of its consequences, for readers who see one alert alone.
fn inherit_remedies(alerts: &mut [v1::Alert]) {
    let best = |alert: &v1::Alert| Some((alert.key(), Remedy::from(alert.remedies.first()?)));
    let best: BTreeMap<_, _> = alerts.iter().filter_map(best).collect();
    for alert in alerts.iter_mut().filter(|alert| !alert.causes.is_empty()) {
        let inherited = Vec::from_iter(alert.causes.iter().filter_map(|cause| best.get(cause)).cloned());
        // Waiting does not help while the cause lasts, unless that is the remedy of the cause.
        let mut own = alert.typed_remedies();
        own.retain(|remedy| *remedy != Remedy::wait_for_repair());
        // A further disk gets no placement group while the disks that have the groups are away.
        if alert.is(Code::PoolUnwritable) {
            own.retain(|remedy| *remedy != Remedy::add_disk());
        }
        *alert = std::mem::take(alert).with_remedies(inherited.into_iter().chain(own));
    }
}

/// Completes the `causes` of each alert, and drops those that its check has suggested but that are not listed.
fn link(status: &mut v1::ClusterStatus) {
    let code = |alert: &v1::Alert| Code::from_name(&alert.code);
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
    let names = |kind| effect.alert.names(kind).any(|name| name == subject);
    let reports = |code| effect.alert.reports(&code);
    let node = |name: &str| status.nodes.iter().find(|node| node_name(node) == name);
    match (cause.code, effect.code) {
        (Code::NodeDown, Code::NodeCatchingUp | Code::NodeNotInService)
        | (Code::DiskFailed | Code::DiskStalled, Code::DiskSlow | Code::ScrubOverdue)
        | (Code::VolumeFull, Code::VolumeNearlyFull)
        | (Code::DataDirFull, Code::DataDirNearlyFull)
        | (Code::SiteFull, Code::SiteNearlyFull | Code::WithdrawalNotSaved)
        | (Code::SiteUnreachable, Code::SiteOwnerUnknown | Code::WithdrawalNotSaved | Code::LocksNotExtended)
        | (Code::ExportMissing, Code::SmbUnavailable) => effect.alert.subject == *subject,
        (Code::NodeDown | Code::NoQuorum, Code::TwoNodes)
        | (Code::DiskFailed | Code::DiskStalled, Code::DisksNotMirrored)
        | (Code::VolumeFull, Code::NoSpaceForReplicas | Code::ConversionWaiting)
        | (Code::BlocksLost | Code::BlocksCorrupt | Code::VolumeUnreconciled, Code::UnderReplicated)
        | (Code::TooFewNodes | Code::NoSpaceForReplicas, Code::UnderReplicated)
        | (Code::UnderReplicated, Code::NodeCatchingUp) => true,
        // Such an alert dates from when its run was due, which may be just before the loss of the quorum was noticed.
        (Code::NoQuorum, Code::BackupOverdue | Code::SnapshotsFailing) => {
            began(effect).map(|seconds| seconds + NOTICE_SECONDS) > began(cause)
        }
        (Code::NoQuorum, Code::AddressUnassigned) | (Code::DataUnreadable | Code::BlocksLost, Code::BackupPartial) => {
            is_later
        }
        (Code::NoQuorum, Code::NodeDown) => {
            node(&effect.alert.subject).is_some_and(|it| it.role() == v1::NodeRole::Voter)
        }
        (Code::BackupPartial, Code::BackupWarning) => {
            effect.alert.subject == *subject && effect.alert.error_codes == [ErrorCode::Unreadable.as_str()]
        }
        (Code::BlocksLost, Code::BlocksCorrupt) => status.nodes.len() == 1,
        (Code::DataUnreadable | Code::BlocksLost, Code::BackupFailing | Code::ProtectionLagging) => {
            reports(ErrorCode::Unreadable)
        }
        (Code::DataDirFull, Code::BackupFailing | Code::SnapshotsFailing | Code::JobFailed) => {
            reports(ErrorCode::DataDirFull)
        }
        (Code::NodeDown, Code::AddressUnassigned) => is_later && names(Kind::Node),
        (Code::NodeDown, Code::SmbUnavailable) => names(Kind::Node),
        (Code::AddressUnassigned, Code::SmbUnavailable) => names(Kind::Address),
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
        Code::PoolUnwritable => has_replicas && !effect.alert.reports(&ErrorCode::RuleNotMet),
        Code::BlocksCorrupt => {
            let is_offline = |dir: &str| volumes.iter().any(|volume| volume.dir == dir);
            outage.names(Kind::Node).any(|node| node == effect.alert.subject)
                && effect.alert.names(Kind::Disk).all(is_offline)
        }
        Code::TooFewNodes | Code::PlacementUnmet => has_replicas && is_later,
        Code::TaskFailing => status.nodes.iter().any(|node| {
            node_name(node) == effect.alert.subject
                && node.failed_volumes.iter().any(|failed| volumes.iter().any(|it| it.volume == failed.volume))
                && disks_explain_tasks(node)
        }),
        _ => false,
    }
}

/// Returns whether every task that keeps failing on a node works on a failed disk.
fn disks_explain_tasks(node: &v1::NodeStatus) -> bool {
    let mut failing = node.tasks.iter().filter(|task| task.failing_seconds > 0);
    failing.all(|task| node.failed_volumes.iter().any(|failed| disk_tasks::works_on(&task.name, &failed.volume)))
}

fn node_name(status: &v1::NodeStatus) -> &str {
    status.node.as_ref().map_or("", |node| &node.name)
}

/// Returns the volumes that an alert reports as unusable; none unless it is about a node that is down or a disk that fails.
pub fn offline_volumes<'a>(status: &'a v1::ClusterStatus, alert: &v1::Alert) -> Vec<&'a v1::VolumeStatus> {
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

/// Replaces the UUIDs of volumes and repositories, which the errors in summaries quote, with directories and names of sites.
/// Also suggests sites as causes.
fn replace_ids(status: &mut v1::ClusterStatus, view: &View) -> Result<(), ClusterError> {
    let sites = view.sites()?;
    let volumes = status.nodes.iter().flat_map(|node| &node.volumes).filter(|volume| !volume.dir.is_empty());
    let names = volumes.map(|volume| (volume.volume.clone(), &volume.dir));
    let names = Vec::from_iter(names.chain(sites.iter().map(|site| (site.repository.to_string(), &site.name))));
    let rename = |span: &Span| match span.kind {
        Kind::Detail | Kind::Value => Span::new(
            span.kind,
            names.iter().fold(span.text.clone(), |text, (id, name)| text.replace(id.as_str(), name)),
        ),
        _ => span.clone(),
    };
    for alert in &mut status.alerts {
        let summary: Text = alert.summary_text().spans().iter().map(rename).collect();
        sites.iter().for_each(|site| suggest_site(alert, &site.name, &site.url));
        *alert = std::mem::take(alert).with_summary(summary);
    }
    Ok(())
}

/// Has each overdue scrub advise a pool that is stored on its disk, because the scrub of a pool reads only those disks.
fn advise_scrubs(status: &mut v1::ClusterStatus, view: &View) -> Result<(), ClusterError> {
    if !status.alerts.iter().any(|alert| alert.is(Code::ScrubOverdue)) {
        return Ok(());
    }
    let (pools, groups) = (view.pools()?, view.placement_groups()?);
    let pool_on = |volume: &str| {
        let volume: VolumeId = volume.parse().ok()?;
        let group = groups.iter().find(|group| group.replicas.iter().any(|replica| replica.volume == volume))?;
        Some(pools.iter().find(|pool| pool.id == group.pool)?.owner().name())
    };
    advise_pools(status, pool_on);
    Ok(())
}

/// `pool_on` returns the name of a pool with replicas on the volume that has a UUID.
fn advise_pools(status: &mut v1::ClusterStatus, pool_on: impl Fn(&str) -> Option<String>) {
    for alert in status.alerts.iter_mut().filter(|alert| alert.is(Code::ScrubOverdue)) {
        let mut volumes = status.nodes.iter().flat_map(|node| node.volumes.iter().map(move |volume| (node, volume)));
        let found = volumes.find(|(node, volume)| alert.subject == format!("{}:{}", node_name(node), volume.dir));
        let pool = found.and_then(|(_, volume)| pool_on(&volume.volume));
        // A disk without replicas has only blocks that are about to be collected.
        *alert = std::mem::take(alert).with_remedies([pool.map_or_else(Remedy::wait_for_repair, Remedy::scrub_pool)]);
    }
}

/// Suggests that a site is unreachable as the cause of a failure that has the site's URL among its subjects.
fn suggest_site(alert: &mut v1::Alert, name: &str, url: &str) {
    let is_site = |address: &str| address.trim_end_matches('/') == url.trim_end_matches('/');
    if (alert.is(Code::JobFailed) || alert.is(Code::TieringFailing)) && alert.names(Kind::Address).any(is_site) {
        alert.causes.push(Code::SiteUnreachable.key(name));
    }
}

#[cfg(test)]
mod tests {
    use wire::AlertGroup;

    use super::*;

    fn at(seconds: i64, code: Code, subject: &str, summary: impl Into<Text>) -> v1::Alert {
        code.alert(subject, summary).since(Some(types::Timestamp { seconds, nanoseconds: 0 }.into()))
    }

    fn reporting(alert: v1::Alert, codes: &[ErrorCode]) -> v1::Alert {
        alert.reporting(&Vec::from_iter(codes.iter().map(|code| code.problem(""))))
    }

    #[test]
    fn failure_belongs_to_a_cause_by_its_code_and_never_by_its_wording() {
        let cause = || at(1, Code::DataUnreadable, "", "");
        let failing = |summary: &'static str| at(2, Code::BackupFailing, "p", summary);
        assert_eq!(groups(vec![cause(), reporting(failing(""), &[ErrorCode::Unreadable])]).len(), 1);
        assert_eq!(groups(vec![cause(), failing("no reachable intact replica")]).len(), 2);
    }

    #[test]
    fn consequence_advises_the_remedy_of_its_cause_instead_of_waiting() {
        let down = at(1, Code::NodeDown, "a", "");
        let mut alerts = [v1::Alert { causes: vec![down.key()], ..at(2, Code::UnderReplicated, "", "") }, down];
        inherit_remedies(&mut alerts);
        assert_eq!(alerts[0].typed_remedies(), [Remedy::start_node("a")]);
    }

    #[test]
    fn pool_that_an_outage_makes_unwritable_advises_no_further_disk() {
        let down = at(1, Code::NodeDown, "a", "");
        let unwritable = at(2, Code::PoolUnwritable, "default", "");
        let mut alerts = [v1::Alert { causes: vec![down.key()], ..unwritable.clone() }, unwritable, down];
        inherit_remedies(&mut alerts);
        assert_eq!(alerts[0].typed_remedies(), [Remedy::start_node("a")]);
        assert_eq!(alerts[1].typed_remedies(), [Remedy::add_disk()]);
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
        let share = |node: &str| at(2, Code::SmbUnavailable, "home", Span::node(node));
        let count = |node: &str| groups(vec![at(1, Code::NodeDown, "a", ""), share(node)]).len();
        assert_eq!(["a", "b"].map(count), [1, 2]);
    }

    #[test]
    fn consequences_of_consequences_belong_to_the_first_cause() {
        let alerts = vec![
            at(2, Code::SmbUnavailable, "home", Span::address("10.0.0.1")),
            at(2, Code::AddressUnassigned, "10.0.0.1", Span::node("a")),
            at(1, Code::NodeDown, "a", ""),
            at(2, Code::SmbUnavailable, "other", Span::address("10.0.0.10")),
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
            [at(1 + NOTICE_SECONDS, Code::NoQuorum, "", ""), at(1, Code::BackupOverdue, "p", "")],
            [at(2, Code::NodeDown, "a", ""), at(1, Code::TooFewNodes, "default", "")],
            [reporting(at(2, Code::PoolUnwritable, "p", ""), &[ErrorCode::RuleNotMet]), at(1, Code::NodeDown, "a", "")],
            [at(1, Code::DataUnreadable, "", ""), reporting(at(2, Code::BackupFailing, "p", ""), &[ErrorCode::Site])],
            [
                at(1, Code::BackupPartial, "p", ""),
                reporting(at(1, Code::BackupWarning, "p", ""), &[ErrorCode::Backup, ErrorCode::Unreadable]),
            ],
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

    #[test]
    fn failure_belongs_to_a_site_by_its_subject_and_never_by_its_wording() {
        let count = |reason: Span| {
            let mut failed = at(2, Code::JobFailed, "prune-1", reason);
            suggest_site(&mut failed, "usb", "file:///usb");
            failed.causes.len()
        };
        let reasons = [Span::address("file:///usb"), Span::address("file:///usb2"), Span::detail("file:///usb")];
        assert_eq!(reasons.map(count), [1, 0, 0]);
        let locks = vec![at(1, Code::SiteUnreachable, "usb", ""), at(2, Code::LocksNotExtended, "usb", "")];
        assert_eq!(groups(locks), ["site_unreachable usb, locks_not_extended usb"]);
    }

    #[test]
    fn task_belongs_to_the_disk_that_it_works_on_whatever_its_error_says() {
        let is_explained = |name: &str, error: &str| {
            let (name, last_error) = (name.to_owned(), error.to_owned());
            let tasks = vec![v1::TaskStatus { name, last_error, failing_seconds: 60, ..Default::default() }];
            let failed = v1::FailedVolume { volume: "v1".to_owned(), dir: "/d".to_owned(), ..Default::default() };
            disks_explain_tasks(&v1::NodeStatus { tasks, failed_volumes: vec![failed], ..Default::default() })
        };
        assert!(is_explained(&disk_tasks::of_volume("scrub", "v1"), "") && is_explained(disk_tasks::ORPHAN_SCAN, ""));
        assert!(!is_explained(&disk_tasks::of_volume("scrub", "v2"), ""));
        assert!(!is_explained("syslog", "cannot open /dev/log for v1"));
    }

    #[test]
    fn overdue_scrub_advises_the_pool_on_its_disk() {
        let volume = |id: &str| v1::VolumeStatus { volume: id.to_owned(), dir: format!("/{id}"), ..Default::default() };
        let node = Some(v1::Node { name: "a".to_owned(), ..Default::default() });
        let nodes = vec![v1::NodeStatus { node, volumes: vec![volume("1"), volume("2")], ..Default::default() }];
        let alerts = vec![at(1, Code::ScrubOverdue, "a:/2", "")];
        let mut status = v1::ClusterStatus { nodes, alerts, ..Default::default() };
        advise_pools(&mut status, |volume| Some(format!("rule-{volume}")));
        assert_eq!(status.alerts[0].typed_remedies(), [Remedy::scrub_pool("rule-2")]);
    }
}
