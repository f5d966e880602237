//! Nodes, their disks, pools and the progress of recovery.

use maud::{Markup, Render as _, html};
use types::problem::Remedy;
use web::format;
use wire::v1;

use crate::ui::{self, Tone};
use crate::{Page, PageResult};

pub async fn nodes(page: Page) -> PageResult {
    let cluster = page.api().cluster().status(v1::ClusterStatusRequest {}).await?.into_inner();
    let pools = page.api().pools().list(v1::ListPoolsRequest {}).await?.into_inner().pools;
    let body = html! {
        (super::alerts::banners(&page, &cluster.alerts, &cluster))
        (recovery(&cluster, &pools))
        (survival(&cluster, page.now()))
        (ui::card("Members", members(&page, &cluster)))
        (disks(&cluster.nodes))
        @if !pools.is_empty() { (ui::card("Pools", pool_table(&pools))) }
        div.actions { (super::remedy::button(&page, &Remedy::rotate_authority())) }
    };
    let add = page.button_for("Cluster/CreateTokens", "/nodes/token", "Add a node", None);
    Ok(page.render_with("Nodes", add, ui::live("nodes", body)))
}

/// Says which losses the data survives, or nothing while the cluster is forming.
pub fn survival(cluster: &v1::ClusterStatus, now: i64) -> Markup {
    let Some(survival) = &cluster.survival else { return html! {} };
    let body = html! {
        @for sentence in cluster.survival_sentences() { p { (sentence) } }
        @if let Some(time) = survival.scrub_time { p.muted { "Oldest scrub: " (ui::ago(now, time.seconds)) } }
    };
    ui::card("Redundancy", body)
}

/// Shows the progress of recovery, or nothing if all replicas are in place.
pub fn recovery(cluster: &v1::ClusterStatus, pools: &[v1::PoolStatus]) -> Markup {
    let recovery = cluster.recovery.unwrap_or_default();
    if recovery.under_replicated_bytes == 0 && recovery.misplaced_bytes == 0 {
        return html! {};
    }
    let pace = match recovery.time_left.map(wire::whole_seconds) {
        Some(left) => format!("{}/s, about {} left", format::bytes(recovery.bytes_per_second), format::duration(left)),
        None => "Nothing is being copied".to_owned(),
    };
    let member_bytes = |pool: &v1::PoolStatus| {
        pool.data_bytes / pool.shards.as_ref().map_or(1, |shards| u64::from(shards.data_shards.max(1)))
    };
    let total: u64 = pools.iter().map(|pool| member_bytes(pool).saturating_mul(pool.replicas.into())).sum();
    let placed = total.saturating_sub(recovery.under_replicated_bytes + recovery.misplaced_bytes);
    let progress = html! { (format::bytes(placed)) " of " (format::bytes(total)) (ui::progress(placed, total)) };
    let facts = [
        ("Replicas in place", progress),
        ("Under-replicated", html! { (format::bytes(recovery.under_replicated_bytes)) }),
        ("To move", html! { (format::bytes(recovery.misplaced_bytes)) }),
        ("Rate", html! { (pace) }),
    ];
    ui::card("Recovery", ui::facts(&facts))
}

/// A bar for the used share of some space, which changes color as it fills.
pub fn fill(capacity: u64, free: u64) -> Markup {
    let tone = match free {
        free if free < capacity / 20 => Tone::Bad,
        free if free < capacity / 5 => Tone::Warn,
        _ => Tone::Info,
    };
    html! { div class=(tone) { (ui::progress(capacity.saturating_sub(free), capacity)) } }
}

/// The cell for some space. The capacity is 0 if it is unknown.
fn space(capacity: u64, free: u64) -> Markup {
    html! { td.space { (room(capacity, free)) } }
}

fn room(capacity: u64, free: u64) -> Markup {
    html! {
        @if capacity == 0 {
            span.muted { "unknown" }
        } @else {
            (format::bytes(free)) span.muted { " free of " (format::bytes(capacity)) } (fill(capacity, free))
        }
    }
}

pub(super) fn name(status: &v1::NodeStatus) -> &str {
    status.node.as_ref().map_or("", |node| &node.name)
}

/// Roles, ranks and locations are shown only once they tell nodes apart.
fn members(page: &Page, cluster: &v1::ClusterStatus) -> Markup {
    let labels = |status: &v1::NodeStatus| status.labels.clone().unwrap_or_default();
    let has_learners = cluster.nodes.iter().any(|status| status.role() == v1::NodeRole::Learner);
    let has_ranks = cluster
        .nodes
        .iter()
        .any(|status| labels(status).rank() != v1::NodeLabels::from(types::Labels::default()).rank());
    let has_locations = cluster
        .nodes
        .iter()
        .map(labels)
        .any(|labels| !labels.location().is_empty() || !labels.organization().is_empty());
    let role = |status: &v1::NodeStatus| match status.role() {
        _ if cluster.leader == status.node.as_ref().map(|node| node.id) => "leader",
        v1::NodeRole::Voter => "voter",
        v1::NodeRole::Learner | v1::NodeRole::Unspecified => "learner",
    };
    let node = |status: &v1::NodeStatus| status.node.clone().unwrap_or_default();
    ui::Table::of(&cluster.nodes)
        .column("Node", |status| html! { strong { (name(status)) } div.muted { (node(status).address) } })
        .column("Status", |status| html! { @for (tone, state) in node_states(status) { (ui::badge(tone, state)) " " } })
        .column("Release", |status| &status.version)
        .only_if(has_learners, |table| table.column("Role", role))
        .only_if(has_ranks, |table| table.column("Rank", |status| labels(status).rank().as_str_name().trim_start_matches("RANK_")))
        .only_if(has_locations, |table| {
            table.column("Location", |status| html! { (labels(status).location()) div.muted { (labels(status).organization()) } })
        })
        .number("Missing replicas", missing_replicas)
        .number("Stored", |status| html! { @if status.reachable { (format::bytes(status.block_bytes)) } })
        .styled("Space", "space", |status| room(status.capacity_bytes, status.free_bytes))
        .column("", |status| html! { @if page.may("Nodes/SetMode") { a.button href={ "/nodes/" (node(status).id) } { "Manage" } } })
        .render()
}

fn missing_replicas(status: &v1::NodeStatus) -> Markup {
    let rate = status.repair_bytes_per_second;
    html! { (format::count(status.missing_replicas)) @if rate > 0 { div.muted { "copying " (format::bytes(rate)) "/s" } } }
}

pub(super) fn node_states(status: &v1::NodeStatus) -> impl Iterator<Item = (Tone, &'static str)> {
    let name = status.health_name();
    let health = (if name == "up" { Tone::Good } else { Tone::Bad }, name);
    let others = [
        (status.mode() == v1::NodeMode::Maintenance).then_some((Tone::Warn, "maintenance")),
        (status.mode() == v1::NodeMode::Draining).then_some((Tone::Warn, "draining")),
        (status.mode() == v1::NodeMode::Removing).then_some((Tone::Warn, "removing")),
        (status.backfilling_groups > 0).then_some((Tone::Info, "backfilling")),
        (status.damaged_blocks > 0).then_some((Tone::Bad, "damaged blocks")),
        (!status.failed_volumes.is_empty()).then_some((Tone::Bad, "failed disk")),
        status.diverged.then_some((Tone::Bad, "diverged")),
    ];
    std::iter::once(health).chain(others.into_iter().flatten())
}

pub(super) fn disks(nodes: &[v1::NodeStatus]) -> Markup {
    let rows = html! { @for node in nodes { @for volume in &node.volumes { (disk_row(node, volume)) } } };
    let headings = ["Node", "Directory", "Status", "Class", "#Latency", "#Stored", "Space"];
    ui::card("Disks", ui::table(&headings, rows))
}

pub(super) fn disk_state(node: &v1::NodeStatus, volume: &v1::VolumeStatus) -> (Tone, &'static str) {
    match node.failed_volumes.iter().find(|failed| failed.volume == volume.volume) {
        _ if volume.out => (Tone::Bad, "out"),
        Some(_) => (Tone::Bad, "failed"),
        None if !node.reachable => (Tone::Neutral, "unknown"),
        None if volume.retiring => (Tone::Warn, "retiring"),
        None if volume.slow => (Tone::Warn, "slow"),
        None => (Tone::Good, "ok"),
    }
}

fn disk_row(node: &v1::NodeStatus, volume: &v1::VolumeStatus) -> Markup {
    let failure = node.failed_volumes.iter().find(|failed| failed.volume == volume.volume);
    let (tone, state) = disk_state(node, volume);
    let latency = volume.latency.and_then(|latency| std::time::Duration::try_from(latency).ok());
    let label = if volume.dir.is_empty() { &volume.volume } else { &volume.dir };
    html! {
        tr {
            td.nowrap { (name(node)) }
            td.mono { (ui::name(label.as_bytes())) div.muted { (volume.device) " " (volume.serial_number) } }
            td { (ui::badge(tone, state)) @if let Some(failure) = failure { div.muted { (ui::message(&failure.reason)) } } }
            td { (volume.disk_class()) }
            td.num { @if let Some(latency) = latency { (format!("{:.1} ms", latency.as_secs_f64() * 1000.0)) } }
            td.num { @if node.reachable { (format::bytes(volume.block_bytes)) } }
            (space(volume.capacity_bytes, volume.free_bytes))
        }
    }
}

fn pool_table(pools: &[v1::PoolStatus]) -> Markup {
    let rows = html! {
        @for pool in pools {
            tr {
                td { strong { (pool.name) } @if !pool.problem.is_empty() { div.muted { (ui::message(&pool.problem)) } } }
                td { (pool.constraint) }
                td.num { (pool.replicas) @if pool.shards.is_some() { " shards" } }
                td.num { (format::bytes(pool.under_replicated_bytes)) }
                td.num { (format::bytes(pool.data_bytes)) }
                (space(pool.capacity_bytes, pool.available_bytes))
            }
        }
    };
    ui::table(&["Pool", "Nodes", "#Replicas", "#Under-replicated", "#Data", "Space"], rows)
}
