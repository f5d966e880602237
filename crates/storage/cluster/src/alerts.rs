//! Derives alerts from what the nodes report about themselves. Those about replicas are in [`crate::health`].

use std::collections::BTreeMap;
use std::time::Duration;

use types::{Divergence, NodeId, plural};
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
        let summary = format!("The cluster is forming: {joined} of {expected} expected nodes have joined.");
        alerts.push(AlertCode::Forming.alert("", summary));
    }
    for node in &status.nodes {
        alerts.extend(membership(node));
        alerts.extend(contents(node));
        alerts.extend(disks(node));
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
pub(crate) fn of_divergence(nodes: &[v1::NodeStatus], suspects: &BTreeMap<NodeId, Divergence>) -> Vec<v1::Alert> {
    let alert = |status: &v1::NodeStatus| {
        let node = name(status);
        if suspects.get(&node_id(status))?.is_outvoted {
            let summary = format!("The state of node {node} has diverged from the majority.");
            return Some(AlertCode::NodeDiverged.alert(node, summary));
        }
        let summary = format!("The state of node {node} differs from that of others, and there is no majority.");
        let remedy = if nodes.iter().all(|node| node.reachable) {
            "If metadata is damaged, this ends after its repair. Otherwise choose the node to continue from: see \
             \"Diverged metadata\" in docs/runbooks.md."
        } else {
            "Start the nodes that are down to resolve this."
        };
        Some(v1::Alert { remedy: remedy.to_owned(), ..AlertCode::NodeDiverged.alert(node, summary) })
    };
    nodes.iter().filter_map(alert).collect()
}

fn name(status: &v1::NodeStatus) -> &str {
    status.node.as_ref().map_or("", |node| node.name.as_str())
}

fn quorum(status: &v1::ClusterStatus, is_current: bool) -> Option<v1::Alert> {
    let voters = || status.nodes.iter().filter(|node| node.role() == v1::NodeRole::Voter);
    let offline: Vec<_> = voters().filter(|node| !node.reachable).map(name).collect();
    let rolled_back: Vec<_> = voters().filter(|node| node.rolled_back).map(name).collect();
    let voters = voters().count();
    let summary = if 2 * offline.len() >= voters {
        let needed = voters / 2 + 1;
        format!("No quorum: the cluster needs {needed} of {voters} voters, but cannot reach {}.", offline.join(", "))
    } else if !is_current && !rolled_back.is_empty() {
        let summary = format!(
            "No leader: the data directory is an older copy on {}, or a repair has discarded changes there.",
            rolled_back.join(", ")
        );
        let remedy = "Start and connect every voter: such a node votes only for one that has every change. If there is \
                      still no leader, put back any newer data directories, or stop all nodes and start the one with the \
                      newest intact metadata with `holdfastd --force-new-cluster`: see docs/runbooks.md.";
        return Some(v1::Alert { remedy: remedy.to_owned(), ..AlertCode::NoQuorum.alert("", summary) });
    } else if status.leader.is_none() {
        "No leader: a majority of the voters must be up and connected.".to_owned()
    } else if !is_current {
        "This node cannot confirm with a quorum that its state is current.".to_owned()
    } else {
        return None;
    };
    Some(AlertCode::NoQuorum.alert("", summary))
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

fn membership(status: &v1::NodeStatus) -> Vec<v1::Alert> {
    let node = name(status);
    let is_leaving = matches!(status.mode(), v1::NodeMode::Draining | v1::NodeMode::Removing);
    let is_out = status.health() == v1::NodeHealth::Out;
    let mut alerts = Vec::new();
    if !status.reachable && (!status.unused || (is_out && !is_leaving)) {
        let duration = if is_out { ", and has been for so long that the cluster works without it" } else { "" };
        let summary = format!("Node {node} is unreachable{duration}.");
        let mut alert = AlertCode::NodeDown.alert(node, summary);
        // Its replicas and its vote have moved, so nothing is degraded; but the alert must not clear.
        if status.unused {
            alert.set_severity(v1::Severity::Warning);
        }
        alerts.push(alert);
    }
    let mode = match status.mode() {
        v1::NodeMode::Unspecified | v1::NodeMode::InService => None,
        v1::NodeMode::Maintenance => Some("in maintenance"),
        v1::NodeMode::Draining => Some("draining"),
        v1::NodeMode::Removing => Some("being removed"),
    };
    if let Some(mode) = mode.filter(|_| !status.unused) {
        alerts.push(AlertCode::NodeNotInService.alert(node, format!("Node {node} is {mode}.")));
    }
    alerts
}

fn contents(status: &v1::NodeStatus) -> Vec<v1::Alert> {
    let node = name(status);
    let mut alerts = Vec::new();
    if !status.metadata_damage.is_empty() {
        let summary = format!("The metadata of node {node} is damaged: {}.", status.metadata_damage);
        alerts.push(AlertCode::MetadataDamaged.alert(node, summary));
    }
    if !status.missing_secrets.is_empty() {
        let summary = format!("Node {node} is missing secrets: {}.", status.missing_secrets.join(", "));
        alerts.push(AlertCode::SecretsMissing.alert(node, summary));
    }
    if status.damaged_blocks > 0 {
        let summary = format!("Node {node} has {}.", plural(status.damaged_blocks, "corrupt block"));
        alerts.push(AlertCode::BlocksCorrupt.alert(node, summary));
    }
    let mut work = Vec::new();
    if status.missing_replicas > 0 {
        work.push(format!("is missing {}", plural(status.missing_replicas, "replica")));
    }
    if status.backfilling_groups > 0 {
        work.push("is copying data from other disks".to_owned());
    }
    if !status.suspect_volumes.is_empty() {
        let suspects = status.volumes.iter().filter(|volume| status.suspect_volumes.contains(&volume.volume));
        let dirs = suspects.map(|volume| volume.dir.as_str()).collect::<Vec<_>>().join(", ");
        let summary = format!("Node {node} has probably lost replicas, and is checking its disks: {dirs}.");
        alerts.push(AlertCode::VolumeUnreconciled.alert(node, summary));
    } else if !status.unreconciled_volumes.is_empty() {
        work.push("is checking its disks after a start, before they count as redundancy".to_owned());
    }
    if !work.is_empty() {
        let summary = format!("Node {node} {}.", work.join(" and "));
        alerts.push(AlertCode::NodeCatchingUp.alert(node, summary).since(status.missing_since));
    }
    alerts
}

/// Returns one alert for all tasks of a node that keep failing, because they often have one cause.
fn failing_tasks(status: &v1::NodeStatus) -> Option<v1::Alert> {
    let node = name(status);
    let failing: Vec<_> = status.tasks.iter().filter(|task| task.failing_seconds >= TASK_FAILING_SECONDS).collect();
    let v1::TaskStatus { name: longest, last_error, .. } = failing.iter().max_by_key(|task| task.failing_seconds)?;
    let names = failing.iter().map(|task| task.name.as_str()).collect::<Vec<_>>().join(", ");
    let summary =
        format!("Background tasks keep failing on node {node}: {names}. The last error of {longest} is: {last_error}.");
    Some(AlertCode::TaskFailing.alert(node, summary))
}

fn disks(status: &v1::NodeStatus) -> Vec<v1::Alert> {
    let node = name(status);
    let mut alerts = Vec::new();
    for failed in &status.failed_volumes {
        let code = if failed.transient { AlertCode::DiskStalled } else { AlertCode::DiskFailed };
        let problem = if failed.transient { "does not respond" } else { "has failed, or is not mounted" };
        let summary = format!("{} {problem}.", disk_name(status, &failed.dir));
        let alert = code.alert(&format!("{node}:{}", failed.dir), summary);
        let reason = failed.reason.replace(&format!("volume {}", failed.volume), "its volume");
        alerts.push(v1::Alert { remedy: format!("{} The node reports: {reason}.", alert.remedy), ..alert });
    }
    for v1::VolumeStatus { dir, .. } in status.volumes.iter().filter(|volume| volume.slow && status.reachable) {
        let summary = format!("{} is much slower than the others of its class.", disk_name(status, dir));
        alerts.push(AlertCode::DiskSlow.alert(&format!("{node}:{dir}"), summary));
    }
    // A full disk is also nearly full, so that the warning does not clear when things get worse.
    for volume in status.volumes.iter().filter(|volume| volume.capacity_bytes > 0 && !volume.retiring) {
        let subject = format!("{node}:{}", volume.dir);
        let what = format!("Disk {} of node {node}", volume.dir);
        if volume.free_bytes < VOLUME_FREE_MIN {
            alerts.push(AlertCode::VolumeFull.alert(&subject, format!("{what} is full.")));
        }
        let summary = nearly_full(&what, volume.capacity_bytes, volume.free_bytes);
        alerts.extend(summary.map(|summary| AlertCode::VolumeNearlyFull.alert(&subject, summary)));
        if volume.scrub_overdue && volume.block_bytes > 0 {
            let summary = format!("{what} is overdue for a scrub, which checks all its data.");
            alerts.push(AlertCode::ScrubOverdue.alert(&subject, summary));
        }
    }
    if let Some(space) = status.data_dir {
        let what = format!("The disk of the data directory of node {node}");
        if space.full {
            alerts.push(AlertCode::DataDirFull.alert(node, format!("{what} is full.")));
        }
        let summary = nearly_full(&what, space.capacity_bytes, space.free_bytes);
        alerts.extend(summary.map(|summary| AlertCode::DataDirNearlyFull.alert(node, summary)));
    }
    alerts
}

/// Names a disk so that it can be found in the server, such as `Disk /srv/b of node n1 (serial number Z1Z2)`.
fn disk_name(status: &v1::NodeStatus, dir: &str) -> String {
    let known = status.volumes.iter().find(|volume| volume.dir == dir && !volume.serial_number.is_empty());
    let serial = known.map(|volume| format!(" (serial number {})", volume.serial_number)).unwrap_or_default();
    format!("Disk {dir} of node {}{serial}", name(status))
}

fn nearly_full(what: &str, capacity_bytes: u64, free_bytes: u64) -> Option<String> {
    let percent = 100 - used_percent(capacity_bytes, free_bytes);
    is_nearly_full(capacity_bytes, free_bytes).then(|| format!("{what} has only {percent}% of its space available."))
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
        let ahead = Duration::from_secs(shown.seconds.abs_diff(state_time));
        let summary = format!("The leader's clock is {ahead:?} ahead of cluster time.");
        alerts.push(AlertCode::ClockJumped.alert("", summary));
    }
    let reading = |node: &v1::NodeStatus| Some(node.clock.as_ref()?.now?.seconds);
    let mut readings: Vec<_> = status.nodes.iter().filter_map(reading).collect();
    readings.sort_unstable();
    let Some(&median) = readings.get(readings.len() / 2) else { return alerts };
    for (node, now) in status.nodes.iter().filter_map(|node| Some((name(node), reading(node)?))) {
        if now.abs_diff(median) > SKEW_MAX_SECONDS {
            let summary =
                format!("The clock of node {node} differs from that of the others by {} s.", now.abs_diff(median));
            alerts.push(AlertCode::ClockSkewed.alert(node, summary));
        }
    }
    if median < state_time && median.abs_diff(state_time) > SKEW_MAX_SECONDS {
        let summary = format!("Cluster time is {} s ahead of the nodes' clocks.", median.abs_diff(state_time));
        alerts.push(AlertCode::ClusterTimeAhead.alert("", summary));
    }
    alerts
}

/// Describes an unfinished upgrade.
fn releases(nodes: &[v1::NodeStatus]) -> Option<v1::Alert> {
    let mut releases = BTreeMap::<_, Vec<&str>>::new();
    for status in nodes.iter().filter(|status| status.reachable) {
        releases.entry((status.format_level, &status.version)).or_default().push(name(status));
    }
    let described: Vec<_> = releases
        .iter()
        .map(|((level, version), names)| format!("{version} (format level {level}) on {}", names.join(", ")))
        .collect();
    let summary = format!("Nodes run different releases: {}.", described.join("; "));
    (described.len() > 1).then(|| AlertCode::MixedReleases.alert("", summary))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_000_000;

    fn at(seconds: i64) -> Option<v1::Timestamp> {
        Some(types::Timestamp { seconds, nanoseconds: 0 }.into())
    }

    #[test]
    fn divergence_asks_to_start_nodes_only_if_some_are_down() {
        let mut nodes = healthy().nodes;
        let suspects = BTreeMap::from([(NodeId(0), Divergence { is_outvoted: false, passes: 0 })]);
        assert!(of_divergence(&nodes, &suspects)[0].remedy.contains("Diverged metadata"));
        nodes[2].reachable = false;
        assert!(of_divergence(&nodes, &suspects)[0].remedy.contains("Start the nodes"));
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
        assert_eq!(of_nodes(&status, true)[0].summary, "Cluster time is 3600 s ahead of the nodes' clocks.");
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
