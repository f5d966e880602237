//! Derives alerts from what the nodes report about themselves. Those about replicas are in [`crate::health`].

use std::collections::{BTreeMap, BTreeSet};

use control::secrets::SharedSecret;
use types::problem::{Remedy, Span, Text};
use types::{Divergence, NodeId, Timestamp, text};
use wire::{AlertCode, v1};

use crate::net::node_id;

const NEARLY_FULL_PERCENT: u64 = 85;
/// A volume with less space refuses a block of the largest size.
pub(crate) const VOLUME_FREE_MIN: u64 = (4 << 20) + (64 << 10);
/// Elections and restarts of other nodes make tasks fail for a shorter time.
const TASK_FAILING_SECONDS: u64 = 60;
const SKEW_MAX_SECONDS: u64 = namespace::CLOCK_SKEW_MAX.as_secs();

/// Returns the alerts about the quorum, nodes, disks and clocks. `is_current` says whether a quorum has confirmed the
/// state from which `status` was built.
pub(crate) fn of_nodes(status: &v1::ClusterStatus, is_current: bool) -> Vec<v1::Alert> {
    let mut alerts = Vec::from_iter(quorum(status, is_current));
    if status.pools.is_empty() {
        let joined = status.nodes.len();
        let expected = status.bootstrap_expect;
        let summary = text!("The cluster is forming: {} of {} expected nodes have joined.", joined, expected);
        alerts.push(AlertCode::Forming.alert("", summary));
    }
    for node in &status.nodes {
        alerts.extend(outage(status, node, is_current));
        alerts.extend(out_of_service(node));
        alerts.extend(contents(node, status.nodes.len() == 1));
        alerts.extend(catching_up(node));
        alerts.extend(disk_faults(node));
        alerts.extend(disk_space(node));
        // Without a quorum most tasks fail, which is no problem of their own.
        alerts.extend(failing_tasks(node).filter(|_| is_current));
    }
    alerts.extend(apparent_redundancy(status));
    alerts.extend(clocks(status));
    alerts.extend(releases(&status.nodes));
    alerts.extend(crate::format_level::alert(status));
    alerts
}

/// Returns an alert for each node whose state differs from that of another.
pub(crate) fn of_divergence(
    nodes: &[v1::NodeStatus],
    pools: &[v1::Pool],
    suspects: &BTreeMap<NodeId, Divergence>,
) -> Vec<v1::Alert> {
    let alert = |status: &v1::NodeStatus| {
        let node = name(status);
        if suspects.get(&node_id(status))?.is_outvoted {
            let summary = text!("The metadata of node {} has diverged from that of the majority.", Span::node(node));
            let join = needs_replacement(status, nodes, pools).then(Remedy::join_node);
            return Some(AlertCode::NodeDiverged.alert(node, summary).preferring(join));
        }
        let summary =
            text!("The metadata of node {} differs from that of others, and there is no majority.", Span::node(node));
        let down = nodes.iter().filter(|node| !node.reachable);
        let mut remedies = Vec::from_iter(down.map(name).map(Remedy::start_node));
        if remedies.is_empty() {
            remedies.push(Remedy::choose_metadata());
        }
        Some(AlertCode::NodeDiverged.alert(node, summary).with_remedies(remedies))
    };
    nodes.iter().filter_map(alert).collect()
}

/// Returns whether the removal of a node would be refused, because the others are too few for its replicas.
fn needs_replacement(node: &v1::NodeStatus, nodes: &[v1::NodeStatus], pools: &[v1::Pool]) -> bool {
    !node.unused && pools.iter().any(|pool| pool.replicas as usize >= nodes.len())
}

fn name(status: &v1::NodeStatus) -> &str {
    status.node.as_ref().map_or("", |node| node.name.as_str())
}

fn node_list(names: &[&str]) -> Text {
    Text::join(names.iter().map(Span::node), ", ")
}

fn quorum(status: &v1::ClusterStatus, is_current: bool) -> Option<v1::Alert> {
    let voters = || status.nodes.iter().filter(|node| node.role() == v1::NodeRole::Voter);
    let offline: Vec<_> = voters().filter(|node| !node.reachable).map(name).collect();
    let rolled_back: Vec<_> = voters().filter(|node| node.rolled_back).map(name).collect();
    let voters = voters().count();
    let mut remedies = Vec::from_iter(offline.iter().map(Remedy::start_node));
    let summary = if 2 * offline.len() >= voters {
        remedies.push(Remedy::force_new_cluster());
        let needed = voters / 2 + 1;
        text!(
            "No quorum: the cluster needs {} of {} voting nodes, but cannot reach {}.",
            needed,
            voters,
            node_list(&offline)
        )
    } else if !is_current && !rolled_back.is_empty() {
        remedies.extend([Remedy::connect_nodes(), Remedy::put_back_data_directory(), Remedy::force_new_cluster()]);
        text!(
            "No leader: the data directory is an older copy on {}, or a repair has discarded changes there.",
            node_list(&rolled_back)
        )
    } else if status.leader.is_none() {
        text!("No leader: a majority of the voting nodes must be up and connected.")
    } else if !is_current {
        text!("This node cannot confirm with a quorum that its metadata is current.")
    } else {
        return None;
    };
    if let [lone] = status.nodes.as_slice() {
        remedies = vec![Remedy::read_node_log(name(lone)), Remedy::restart_node(name(lone))];
    } else if offline.is_empty() {
        remedies.insert(0, Remedy::connect_nodes());
    }
    Some(AlertCode::NoQuorum.alert("", summary).with_remedies(remedies))
}

/// Returns an alert for a layout that looks redundant but is not. Two nodes have a single voter, and a write needs both replicas.
fn apparent_redundancy(status: &v1::ClusterStatus) -> Option<v1::Alert> {
    match status.nodes.as_slice() {
        joined if status.pools.is_empty() && joined.len() < status.bootstrap_expect as usize => None,
        [lone] if lone.volumes.len() > 1 => {
            let summary = "A second disk in the only node adds capacity, but no redundancy.";
            Some(AlertCode::DisksNotMirrored.alert("", summary))
        }
        [_, _] => Some(AlertCode::TwoNodes.alert("", "The cluster has two nodes, so it stops when either fails.")),
        _ => None,
    }
}

fn outage(cluster: &v1::ClusterStatus, status: &v1::NodeStatus, has_quorum: bool) -> Option<v1::Alert> {
    let node = name(status);
    let is_leaving = matches!(status.mode(), v1::NodeMode::Draining | v1::NodeMode::Removing);
    let is_out = status.health() == v1::NodeHealth::Out;
    if status.reachable || (status.unused && (!is_out || is_leaving)) {
        return None;
    }
    let duration = if is_out { ", and has been for so long that the cluster works without it" } else { "" };
    let mut remedies = vec![Remedy::start_node(node)];
    // A removal needs a quorum, and enough other nodes for the replicas.
    if has_quorum {
        remedies
            .extend(needs_replacement(status, &cluster.nodes, &cluster.pools).then(|| Remedy::join_replacement(node)));
        remedies.push(Remedy::remove_node(node));
    }
    let summary = text!("Node {} is unreachable{}.", Span::node(node), duration);
    let mut alert = AlertCode::NodeDown.alert(node, summary).with_remedies(remedies);
    // Its replicas and its vote have moved, so nothing is degraded; but the alert must not clear.
    if status.unused {
        alert.set_severity(v1::Severity::Warning);
        alert = alert.with_risk("No data depends on the node, but its space is missing.");
    }
    Some(alert)
}

fn out_of_service(status: &v1::NodeStatus) -> Option<v1::Alert> {
    let node = name(status);
    let mode = match status.mode() {
        v1::NodeMode::Unspecified | v1::NodeMode::InService => return None,
        v1::NodeMode::Maintenance => "in maintenance",
        v1::NodeMode::Draining => "draining",
        v1::NodeMode::Removing => "being removed",
    };
    let mut alert = AlertCode::NodeNotInService.alert(node, text!("Node {} is {}.", Span::node(node), mode));
    if status.mode() == v1::NodeMode::Removing {
        alert = alert.with_remedies([Remedy::wait_for_removal(node)]);
    }
    (!status.unused).then_some(alert)
}

/// Returns the alert about a node whose metadata is damaged. Only a node that has others can get an intact copy.
pub fn metadata_damage(node: &str, damage: &str, is_alone: bool) -> v1::Alert {
    let summary = text!("The metadata of node {} is damaged: {}.", Span::node(node), Span::detail(damage));
    AlertCode::MetadataDamaged.alert(node, summary).preferring((!is_alone).then(Remedy::connect_nodes))
}

fn contents(status: &v1::NodeStatus, is_alone: bool) -> Vec<v1::Alert> {
    let node = name(status);
    let mut alerts = Vec::new();
    if !status.metadata_damage.is_empty() {
        alerts.push(metadata_damage(node, &status.metadata_damage, is_alone));
    }
    if !status.missing_secrets.is_empty() {
        let secrets = Span::value(status.missing_secrets.join(", "));
        let summary = text!("Node {} is missing secrets: {}.", Span::node(node), secrets);
        let remedies = (!is_alone).then(Remedy::connect_nodes).into_iter().chain([Remedy::restore_keystore(node)]);
        let risks: BTreeSet<_> = status.missing_secrets.iter().map(String::as_str).map(risk_without_secret).collect();
        let alert = AlertCode::SecretsMissing.alert(node, summary).with_risk(Text::join(risks, " "));
        alerts.push(alert.with_remedies(remedies));
    }
    if status.damaged_blocks > 0 {
        let disks = disk_list(status.volumes.iter().filter(|volume| !volume.corrupt_blocks.is_empty()));
        let place = if disks.is_empty() { disks } else { text!(" on {}", disks) };
        let summary =
            text!("Node {} has {}{}.", Span::node(node), Span::count(status.damaged_blocks, "corrupt block"), place);
        let mut alert = AlertCode::BlocksCorrupt.alert(node, summary);
        if is_alone {
            alert = alert
                .with_risk("No other node has a replica from which to repair that data.")
                .with_remedies([Remedy::list_damaged_files(), Remedy::check_disks(node)]);
        }
        alerts.push(alert);
    }
    if !status.suspect_volumes.is_empty() {
        let disks = disk_list(status.volumes.iter().filter(|volume| status.suspect_volumes.contains(&volume.volume)));
        let summary =
            text!("Node {} has probably lost replicas, and is checking its disks: {}.", Span::node(node), disks);
        alerts.push(AlertCode::VolumeUnreconciled.alert(node, summary));
    }
    alerts
}

/// Says what a secret is, and what a node cannot do without it.
fn risk_without_secret(name: &str) -> &'static str {
    match name.parse::<SharedSecret>().ok() {
        Some(SharedSecret::Authority | SharedSecret::NextAuthority) => {
            "Without the key of the certificate authority, the node cannot issue or renew certificates."
        }
        Some(SharedSecret::Repository(_) | SharedSecret::Credentials(_)) => {
            "Without the keys or credentials of a site, the node cannot back up to it."
        }
        Some(SharedSecret::ReadKey(_) | SharedSecret::TieringKey(_)) => {
            "Without the read key of a site, the node cannot read files whose data is only there."
        }
        Some(SharedSecret::Grant(_)) => "Without the key of a restore job, the node cannot work on it.",
        Some(SharedSecret::Notification(_)) => "Without the URL and login of a notification, the node cannot send it.",
        Some(SharedSecret::Smb(_)) => "Without an SMB password, the node cannot accept the logins that need it.",
        Some(SharedSecret::Login(_)) => "Without a console password, the node cannot sign that user in.",
        Some(SharedSecret::Server(_)) => {
            "Without the certificate of a former cluster, the node cannot serve its clients."
        }
        None => "The node cannot do the work that needs them.",
    }
}

fn disk_list<'a>(volumes: impl Iterator<Item = &'a v1::VolumeStatus>) -> Text {
    Text::join(volumes.map(|volume| Span::disk(&volume.dir)), ", ")
}

fn catching_up(status: &v1::NodeStatus) -> Option<v1::Alert> {
    let mut work = Vec::new();
    if status.missing_replicas > 0 {
        work.push(text!("is missing {}", Span::count(status.missing_replicas, "replica")));
    }
    if status.backfilling_groups > 0 {
        work.push(text!("does not yet have all the data that belongs on its disks"));
    }
    if status.suspect_volumes.is_empty() && !status.unreconciled_volumes.is_empty() {
        work.push(text!("is checking its disks after a start, before they count as redundancy"));
    }
    if work.is_empty() {
        return None;
    }
    let obstacle = if status.reachable { "" } else { ", and cannot catch up while it is unreachable" };
    let summary = text!("Node {} {}{}.", Span::node(name(status)), Text::join(work, " and "), obstacle);
    Some(AlertCode::NodeCatchingUp.alert(name(status), summary).since(status.missing_since))
}

/// Returns one alert for all tasks of a node that keep failing, because they often have one cause.
fn failing_tasks(status: &v1::NodeStatus) -> Option<v1::Alert> {
    let node = name(status);
    let failing: Vec<_> = status.tasks.iter().filter(|task| task.failing_seconds >= TASK_FAILING_SECONDS).collect();
    let v1::TaskStatus { name: longest, last_error, .. } = failing.iter().max_by_key(|task| task.failing_seconds)?;
    let summary = text!(
        "Background tasks keep failing on node {}: {}. The last error of {} is: {}.",
        Span::node(node),
        Text::join(failing.iter().map(|task| Span::value(&task.name)), ", "),
        Span::value(longest),
        Span::detail(last_error),
    );
    Some(AlertCode::TaskFailing.alert(node, summary))
}

fn disk_faults(status: &v1::NodeStatus) -> Vec<v1::Alert> {
    let node = name(status);
    let mut alerts = Vec::from_iter(status.failed_volumes.iter().map(|failed| failed_disk(status, failed)));
    for v1::VolumeStatus { dir, disk_class, .. } in
        status.volumes.iter().filter(|volume| volume.slow && status.reachable)
    {
        let summary = text!("{} is much slower than the others of its class.", disk_name(status, dir));
        let mut remedies = vec![Remedy::check_disk(node, dir), Remedy::replace_disk(node, dir)];
        remedies.extend((disk_class.as_deref() != Some("hdd")).then(|| Remedy::mark_hard_disk(node, dir)));
        alerts.push(AlertCode::DiskSlow.alert(&format!("{node}:{dir}"), summary).with_remedies(remedies));
    }
    alerts
}

fn failed_disk(status: &v1::NodeStatus, failed: &v1::FailedVolume) -> v1::Alert {
    let v1::FailedVolume { volume, dir, reason, transient } = failed;
    let node = name(status);
    let subject = format!("{node}:{dir}");
    // A new disk has taken its directory, or an import has lacked it, so only its UUID is left to name it in a command.
    if dir.is_empty() {
        let summary = text!(
            "A former disk of node {} is gone: a new one has its directory, or an import has gone on without it.",
            Span::node(node)
        );
        let remedies =
            [Remedy::check_disks(node), Remedy::add_former_disk(node), Remedy::remove_former_disk(node, volume)];
        return AlertCode::DiskFailed.alert(&subject, summary).with_remedies(remedies);
    }
    let (code, problem, remedy) = if *transient {
        (AlertCode::DiskStalled, "does not respond", Remedy::check_disk(node, dir))
    } else {
        (AlertCode::DiskFailed, "has failed, or is not mounted", Remedy::remount_disk(node, dir))
    };
    let reason = Span::detail(reason.replace(&format!("{volume} at {dir}"), dir).replace(volume.as_str(), dir));
    let summary = text!("{} {}. The node reports: {}.", disk_name(status, dir), problem, reason);
    let wait = transient.then(|| Remedy::wait_for_disk(dir));
    let remedies = std::iter::once(remedy).chain(wait).chain([Remedy::replace_disk(node, dir)]);
    code.alert(&subject, summary).with_remedies(remedies)
}

fn disk_space(status: &v1::NodeStatus) -> Vec<v1::Alert> {
    let node = name(status);
    let mut alerts = Vec::new();
    // A full disk is also nearly full, so that the warning does not clear when things get worse.
    for volume in status.volumes.iter().filter(|volume| volume.capacity_bytes > 0 && !volume.retiring) {
        let subject = format!("{node}:{}", volume.dir);
        let what = || text!("Disk {} of node {}", Span::disk(&volume.dir), Span::node(node));
        if volume.free_bytes < VOLUME_FREE_MIN {
            alerts.push(AlertCode::VolumeFull.alert(&subject, text!("{} is full.", what())));
        }
        let summary = nearly_full(what(), volume.capacity_bytes, volume.free_bytes);
        alerts.extend(summary.map(|summary| AlertCode::VolumeNearlyFull.alert(&subject, summary)));
        if volume.scrub_overdue && volume.block_bytes > 0 {
            let summary = text!("{} is overdue for a scrub, which checks all its data.", what());
            alerts.push(AlertCode::ScrubOverdue.alert(&subject, summary));
        }
    }
    if let Some(space) = status.data_dir {
        let what = || text!("The disk of the data directory of node {}", Span::node(node));
        if space.full {
            alerts.push(AlertCode::DataDirFull.alert(node, text!("{} is full.", what())));
        }
        let summary = nearly_full(what(), space.capacity_bytes, space.free_bytes);
        alerts.extend(summary.map(|summary| AlertCode::DataDirNearlyFull.alert(node, summary)));
    }
    alerts
}

/// Names a disk so that it can be found in the server, such as `Disk /srv/b of node n1 (serial number Z1Z2)`.
fn disk_name(status: &v1::NodeStatus, dir: &str) -> Text {
    let known = status.volumes.iter().find(|volume| volume.dir == dir && !volume.serial_number.is_empty());
    let serial = known.map(|volume| text!(" (serial number {})", Span::value(&volume.serial_number)));
    text!("Disk {} of node {}{}", Span::disk(dir), Span::node(name(status)), serial.unwrap_or_default())
}

fn nearly_full(what: Text, capacity_bytes: u64, free_bytes: u64) -> Option<Text> {
    let percent = 100 - used_percent(capacity_bytes, free_bytes);
    is_nearly_full(capacity_bytes, free_bytes).then(|| text!("{} has only {}% of its space available.", what, percent))
}

/// Returns whether a disk deserves a warning. One of unknown capacity does not.
pub(crate) fn is_nearly_full(capacity_bytes: u64, free_bytes: u64) -> bool {
    used_percent(capacity_bytes, free_bytes) >= NEARLY_FULL_PERCENT
}

fn used_percent(capacity_bytes: u64, free_bytes: u64) -> u64 {
    capacity_bytes.saturating_sub(free_bytes).saturating_mul(100).checked_div(capacity_bytes).unwrap_or(0)
}

fn clocks(status: &v1::ClusterStatus) -> Vec<v1::Alert> {
    let state_time = status.state_time.unwrap_or_default().seconds;
    let mut alerts = Vec::new();
    if let Some(shown) = status.time_jump.and_then(|jump| jump.shown) {
        let ahead = time_span(shown.seconds.abs_diff(state_time));
        let summary = text!(
            "The leader's clock has jumped to {}, which is {} ahead of the cluster's time.",
            instant(shown.seconds),
            ahead
        );
        let remedies = [Remedy::synchronize_clocks(), Remedy::accept_time(instant(shown.seconds).text)];
        alerts.push(AlertCode::ClockJumped.alert("", summary).with_remedies(remedies));
    }
    let reading = |node: &v1::NodeStatus| Some(node.clock.as_ref()?.now?.seconds);
    let mut readings: Vec<_> = status.nodes.iter().filter_map(reading).collect();
    readings.sort_unstable();
    let Some(&median) = readings.get(readings.len() / 2) else { return alerts };
    for (node, now) in status.nodes.iter().filter_map(|node| Some((name(node), reading(node)?))) {
        if now.abs_diff(median) > SKEW_MAX_SECONDS {
            let difference = time_span(now.abs_diff(median));
            let summary =
                text!("The clock of node {} differs from that of the others by {}.", Span::node(node), difference);
            alerts.push(AlertCode::ClockSkewed.alert(node, summary));
        }
    }
    if median < state_time && median.abs_diff(state_time) > SKEW_MAX_SECONDS {
        let summary =
            text!("The cluster's time is {} ahead of the nodes' clocks.", time_span(median.abs_diff(state_time)));
        let remedies = [Remedy::synchronize_clocks(), Remedy::rewind_time(instant(median).text)];
        alerts.push(AlertCode::ClusterTimeAhead.alert("", summary).with_remedies(remedies));
    }
    alerts
}

fn instant(seconds: i64) -> Span {
    Span::time(Timestamp { seconds, nanoseconds: 0 })
}

/// Words a difference between clocks in the largest unit of which it has at least two.
fn time_span(seconds: u64) -> Span {
    let units = [(86_400_u64, "day"), (3600, "hour"), (60, "minute")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "second"));
    Span::count((seconds + length / 2) / length, unit)
}

/// Describes an unfinished upgrade.
fn releases(nodes: &[v1::NodeStatus]) -> Option<v1::Alert> {
    let mut releases = BTreeMap::<_, Vec<&str>>::new();
    for status in nodes.iter().filter(|status| status.reachable) {
        releases.entry((status.format_level, &status.version)).or_default().push(name(status));
    }
    let described = releases.iter().map(|((level, version), names)| {
        text!("{} (format level {}) on {}", Span::value(version), *level, node_list(names))
    });
    let summary = text!("Nodes run different releases: {}.", Text::join(described, "; "));
    (releases.len() > 1).then(|| AlertCode::MixedReleases.alert("", summary))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_000_000;

    fn at(seconds: i64) -> Option<v1::Timestamp> {
        Some(Timestamp { seconds, nanoseconds: 0 }.into())
    }

    #[test]
    fn divergence_asks_to_start_nodes_only_if_some_are_down() {
        let mut nodes = healthy().nodes;
        let suspects = BTreeMap::from([(NodeId(0), Divergence { is_outvoted: false, passes: 0 })]);
        assert_eq!(of_divergence(&nodes, &[], &suspects)[0].typed_remedies(), [Remedy::choose_metadata()]);
        nodes[2].reachable = false;
        assert_eq!(of_divergence(&nodes, &[], &suspects)[0].typed_remedies(), [Remedy::start_node("c")]);
    }

    #[test]
    fn removal_is_advised_only_when_it_can_succeed() {
        let mut status = healthy();
        status.nodes[0].reachable = false;
        let remedies = |status: &v1::ClusterStatus, has_quorum| {
            outage(status, &status.nodes[0], has_quorum).unwrap().typed_remedies()
        };
        assert_eq!(remedies(&status, false), [Remedy::start_node("a")]);
        assert_eq!(remedies(&status, true), [Remedy::start_node("a"), Remedy::remove_node("a")]);
        status.pools[0].replicas = 3;
        assert_eq!(remedies(&status, true)[1..], [Remedy::join_replacement("a"), Remedy::remove_node("a")]);
    }

    #[test]
    fn lone_node_is_not_told_to_rely_on_others() {
        let mut status = healthy();
        status.nodes.truncate(1);
        status.nodes[0].metadata_damage = "bad checksum".to_owned();
        status.nodes[0].missing_secrets = vec!["authority".to_owned()];
        status.nodes[0].damaged_blocks = 1;
        let alerts = of_nodes(&status, false);
        assert_eq!(alerts.len(), 4, "{alerts:?}");
        let of_several = [Remedy::connect_nodes(), Remedy::force_new_cluster(), Remedy::wait_for_repair()];
        assert!(!alerts.iter().flat_map(v1::Alert::typed_remedies).any(|it| of_several.contains(&it)), "{alerts:?}");
    }

    #[test]
    fn backfill_does_not_claim_to_have_a_source() {
        let node = v1::NodeStatus { backfilling_groups: 1, ..healthy().nodes.remove(0) };
        let summary = catching_up(&node).unwrap().summary;
        assert_eq!(summary, "Node a does not yet have all the data that belongs on its disks.");
    }

    fn healthy() -> v1::ClusterStatus {
        let node = |name: &str| v1::NodeStatus {
            node: Some(v1::Node { name: name.to_owned(), ..Default::default() }),
            role: v1::NodeRole::Voter.into(),
            reachable: true,
            clock: Some(v1::ClockReport { now: at(NOW), ..Default::default() }),
            ..Default::default()
        };
        v1::ClusterStatus {
            leader: Some(1),
            nodes: ["a", "b", "c"].map(node).into(),
            pools: vec![v1::Pool::default()],
            state_time: at(NOW),
            ..Default::default()
        }
    }

    /// Returns the keys of the alerts after node `a` has changed.
    fn after(change: impl FnOnce(&mut v1::NodeStatus)) -> Vec<String> {
        let mut status = healthy();
        change(&mut status.nodes[0]);
        of_nodes(&status, true).iter().map(v1::Alert::key).collect()
    }

    #[test]
    fn unconfirmed_state_is_not_healthy() {
        assert_eq!(of_nodes(&healthy(), true), []);
        assert!(of_nodes(&healthy(), false)[0].is(AlertCode::NoQuorum));
    }

    #[test]
    fn space_warns_at_85_percent_and_fails_when_writes_are_refused() {
        let volume = |free_mib: u64| {
            let dir = "/v".to_owned();
            let volume =
                v1::VolumeStatus { dir, capacity_bytes: 100 << 20, free_bytes: free_mib << 20, ..Default::default() };
            after(|node| node.volumes = vec![volume])
        };
        assert!(volume(16).is_empty());
        assert_eq!(volume(15), ["volume_nearly_full a:/v"]);
        assert_eq!(volume(4), ["volume_full a:/v", "volume_nearly_full a:/v"]);
        let data_dir = |free_bytes, full| {
            after(|node| node.data_dir = Some(v1::DataDirSpace { capacity_bytes: 100, free_bytes, full }))
        };
        assert_eq!(data_dir(15, false), ["data_dir_nearly_full a"]);
        assert_eq!(data_dir(50, true), ["data_dir_full a"]);
    }

    #[test]
    fn stalled_and_failed_disks_differ() {
        for (transient, key) in [(true, "disk_stalled a:/v"), (false, "disk_failed a:/v")] {
            let failed = v1::FailedVolume { dir: "/v".to_owned(), transient, ..Default::default() };
            assert_eq!(after(|node| node.failed_volumes = vec![failed]), [key]);
        }
    }

    #[test]
    fn wrong_clocks_are_named() {
        let clock = Some(v1::ClockReport { now: at(NOW + 61), ..Default::default() });
        assert_eq!(after(|node| node.clock = clock), ["clock_skewed a"]);
        let status = v1::ClusterStatus { state_time: at(NOW + 3600), ..healthy() };
        let alert = of_nodes(&status, true).remove(0);
        assert_eq!(alert.summary, "The cluster's time is 60 minutes ahead of the nodes' clocks.");
        assert_eq!(alert.remedies[1].command, "holdfast cluster accept-time 1970-01-12T13:46:40Z --rewind");
    }

    #[test]
    fn dead_node_stays_reported_after_its_replicas_have_moved() {
        let mut status = healthy();
        status.nodes[0].reachable = false;
        status.nodes[0].unused = true;
        status.nodes[0].set_health(v1::NodeHealth::Out);
        let alerts = of_nodes(&status, true);
        assert!(alerts[0].is(AlertCode::NodeDown) && !alerts[0].is_failure(), "{alerts:?}");
    }

    #[test]
    fn different_releases_are_reported_only_among_online_nodes() {
        assert_eq!(after(|node| node.version = "0.2.0".to_owned()), ["mixed_releases"]);
        let offline = |node: &mut v1::NodeStatus| {
            node.version = "0.2.0".to_owned();
            node.reachable = false;
        };
        assert_eq!(after(offline), ["node_down a"]);
    }
}
