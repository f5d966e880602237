//! The overview: whether the data is safe, as `holdfast status` judges it.

use maud::{Markup, Render as _, html};
use web::format;
use wire::{AlertCode, v1};

use super::{alerts, guide, nodes};
use crate::ui::{self, Tone};
use crate::{Page, PageResult, Result};

const BACKED_UP_WITH_WARNINGS: &str = "Backed up, with warnings";
const CHECK_ICON: &str = "M12 2.5l8 3v6q0 7-8 10-8-3-8-10v-6zM8.5 12l2.5 2.5 4.5-5";
const WARNING_ICON: &str = "M12 3l10 17H2zM12 10v4M12 17h.1";

/// The answers of the status methods. Schedules, sites and space are empty unless the cluster has a quorum, because without a
/// leader the requests would only time out.
#[derive(Default)]
struct SystemStatus {
    cluster: v1::ClusterStatus,
    alerts: Vec<v1::Alert>,
    schedules: v1::ScheduleStatusResponse,
    sites: Vec<v1::SiteVerification>,
    retained: Option<v1::RetainedSpace>,
}

impl SystemStatus {
    fn is_standby(&self) -> bool {
        self.alerts.iter().any(|alert| alert.is(AlertCode::ClusterStandby) || alert.is(AlertCode::StandbyTesting))
    }
}

pub async fn overview(page: Page) -> PageResult {
    let status = fetch(&page).await?;
    let pools = page.api().pools().list(v1::ListPoolsRequest {}).await?.into_inner().pools;
    let is_primary = status.cluster.ready && !status.is_standby();
    let first_steps = if is_primary { guide::invitation(&page, &status.schedules).await? } else { Markup::default() };
    let body = html! {
        (verdict(&status))
        (alerts::banners(&page, &status.alerts, &status.cluster))
        (first_steps)
        (figures(&status, &pools, page.now()))
        (nodes::recovery(&status.cluster, &pools))
        (nodes::survival(&status.cluster, page.now()))
        @if is_primary {
            (ui::card("Protection", protection(&page, &status.schedules)))
            div.columns {
                (ui::card("Sites", sites(&status.sites, page.now())))
                (ui::card("Snapshot schedules", snapshot_schedules(&status.schedules.snapshot_schedules, page.now())))
            }
        }
    };
    Ok(page.render("Overview", ui::live("overview", body)))
}

/// Returns whether the metadata can be read. That needs a quorum but no disk, so the backups stay visible when one has died.
fn knows_backups(cluster: &v1::ClusterStatus) -> bool {
    !cluster.pools.is_empty() && !cluster.alerts.iter().any(|alert| alert.is(AlertCode::NoQuorum))
}

async fn fetch(page: &Page) -> Result<SystemStatus> {
    let cluster = page.api().cluster().status(v1::ClusterStatusRequest {}).await?.into_inner();
    let alerts = page.api().alerts().list(v1::ListAlertsRequest {}).await?.into_inner().alerts;
    if !knows_backups(&cluster) {
        return Ok(SystemStatus { cluster, alerts, ..SystemStatus::default() });
    }
    let schedules = page.api().schedules().status(v1::ScheduleStatusRequest {}).await?.into_inner();
    let sites = page.api().verification().status(v1::VerificationStatusRequest {}).await?.into_inner().sites;
    let retained = Some(page.api().snapshots().get_space(v1::GetSpaceRequest {}).await?.into_inner());
    Ok(SystemStatus { cluster, alerts, schedules, sites, retained })
}

/// Sums up the alerts.
fn verdict(status: &SystemStatus) -> Markup {
    let has = |code| status.alerts.iter().any(|alert| alert.is(code));
    let has_severity = |severity| status.alerts.iter().any(|alert| alert.severity() == severity);
    let verdicts = [
        (has(AlertCode::Forming) && !has(AlertCode::NoQuorum), Tone::Warn, "The cluster is waiting for its nodes"),
        (has(AlertCode::NoQuorum), Tone::Bad, "The cluster is unavailable"),
        (has(AlertCode::RansomwareSuspected), Tone::Bad, "Ransomware is suspected"),
        (has(AlertCode::PoolUnwritable), Tone::Bad, "Files cannot be written"),
        (
            [AlertCode::DataUnreadable, AlertCode::BlocksLost, AlertCode::FilesRestorable].into_iter().any(has),
            Tone::Bad,
            "Some files cannot be read",
        ),
        (status.alerts.iter().any(v1::Alert::is_failure), Tone::Bad, "Attention is needed"),
        (has(AlertCode::StandbyTesting), Tone::Warn, "A test is running: its changes will be discarded"),
        (status.is_standby(), Tone::Info, "This cluster is a standby"),
        (status.schedules.policies.is_empty(), Tone::Warn, "Nothing is backed up"),
        (has(AlertCode::BackupWaiting), Tone::Warn, "Changes are not backed up"),
        (has(AlertCode::NoPolicy), Tone::Warn, "Some files are in no policy"),
        (has_severity(v1::Severity::Warning), Tone::Warn, BACKED_UP_WITH_WARNINGS),
    ];
    let first = verdicts.into_iter().find_map(|(applies, tone, title)| applies.then_some((tone, title)));
    let (tone, title) = first.unwrap_or((Tone::Good, "Healthy and backed up"));
    html! {
        section #verdict class={ "alert verdict " (tone) } {
            (ui::icon(if matches!(tone, Tone::Good | Tone::Info) { CHECK_ICON } else { WARNING_ICON }))
            div {
                h2 { (title) }
                @if tone == Tone::Good || title == BACKED_UP_WITH_WARNINGS { "Every policy has a backup, and none is overdue." }
            }
        }
    }
}

fn figures(status: &SystemStatus, pools: &[v1::PoolStatus], now: i64) -> Markup {
    let nodes = &status.cluster.nodes;
    let exposures = &status.schedules.exposures;
    let online = nodes.iter().filter(|node| node.reachable).count();
    let data = format::bytes(pools.iter().map(|pool| pool.data_bytes).sum());
    let replicas = pools.first().map(|pool| format::plural(pool.replicas.into(), "replica", "replicas"));
    // `None` sorts first, so a policy without a backup counts as the oldest.
    let oldest = exposures.iter().map(|exposure| exposure.recovery_point.map(|time| time.seconds)).min().flatten();
    let oldest = oldest.map(|time| ui::ago(now, time));
    let unknown = if knows_backups(&status.cluster) { "None" } else { "Unknown" };
    html! {
        div.stats {
            (ui::stat("Nodes up", format!("{online} of {}", nodes.len()), html! {
                a href="/nodes" { "Cluster " (status.cluster.health_name()) }
            }))
            (ui::stat("Data stored", data, replicas.map_or_else(String::new, |count| format!("in blocks, with {count}"))))
            @if let Some(space) = &status.retained {
                (ui::stat("Held by snapshots", format::bytes(space.snapshot_bytes), html! {
                    (format::bytes(space.base_bytes)) " by backup bases; " (format::bytes(space.freeing_bytes)) " being freed "
                    (ui::measurement(space, now))
                }))
            }
            (usable_space(pools))
            @if !status.is_standby() {
                (ui::stat("Oldest recovery point", oldest.unwrap_or_else(|| html! { (unknown) }), "of all policies and sites"))
            }
        }
    }
}

/// Shows how much more data fits, after replication, as `holdfast fs df` does.
fn usable_space(pools: &[v1::PoolStatus]) -> Markup {
    let Some(pool) = pools.iter().find(|pool| pool.id == types::PoolId::DEFAULT.0) else {
        return ui::stat("Available", "Unknown", "");
    };
    let detail = html! {
        "of " a href="/space/capacity" { (format::bytes(pool.capacity_bytes)) " usable" }
        (nodes::fill(pool.capacity_bytes, pool.available_bytes))
    };
    ui::stat("Available", format::bytes(pool.available_bytes), detail)
}

fn protection(page: &Page, schedules: &v1::ScheduleStatusResponse) -> Markup {
    if schedules.policies.is_empty() {
        let hint = html! {
            "A policy says what is backed up, to which site, and when. "
            @if page.may("Policies/Create") { a href="/policies" { "Create one" } }
        };
        return ui::empty("No backup policies", hint);
    }
    let status = |exposure: &v1::Exposure| schedules.policies.iter().find(|status| status.name == exposure.policy);
    let next_run = |exposure| status(exposure)?.next_run;
    let continuous = ui::badge(Tone::Info, "continuous");
    ui::Table::of(&schedules.exposures)
        .column("Policy", |exposure| html! { a href="/policies" { (exposure.policy) } })
        .column("Site", |exposure| html! { (exposure.site) @if exposure.continuous { " " (continuous) } })
        .column("Status", |exposure| status(exposure).map(ui::states).unwrap_or_default())
        .column("Recovery point", |exposure| ui::ago_or(page.now(), exposure.recovery_point, "none"))
        .styled("Unprotected changes", "nowrap", unprotected)
        .column("Next run", |exposure| ui::ago_or(page.now(), next_run(exposure), "not scheduled"))
        .render()
}

fn unprotected(exposure: &v1::Exposure) -> Markup {
    html! {
        @if exposure.changed {
            @if exposure.truncated { "at least " }
            (format::plural(exposure.files, "file", "files")) ", " (format::bytes(exposure.bytes))
            span.muted { ", for up to " (format::duration(exposure.age.map_or(0, wire::whole_seconds))) }
        } @else {
            span.muted { "none" }
        }
    }
}

fn sites(sites: &[v1::SiteVerification], now: i64) -> Markup {
    ui::Table::of(sites)
        .column("Site", |site| html! { a href="/sites" { (site.site) } })
        .column("Status", |site| ui::state(site.health()))
        .column("Presence checked", |site| ui::ago_or(now, site.verified, "never"))
        .column("All data read", |site| ui::ago_or(now, site.data_read, "never"))
        .column("Last drill", |site| ui::ago_or(now, site.drill.as_ref().and_then(|drill| drill.time), "never"))
        .or(ui::empty("No sites", html! { "Add a bucket or directory under " a href="/sites" { "Sites" } "." }))
}

fn snapshot_schedules(schedules: &[v1::ScheduleStatus], now: i64) -> Markup {
    ui::Table::of(schedules)
        .column("Schedule", |status| &status.name)
        .column("Status", ui::states)
        .column("Last snapshot", |status| ui::ago_or(now, status.last_success, "never"))
        .column("Next run", |status| ui::ago_or(now, status.next_run, "not scheduled"))
        .or(ui::empty("No snapshot schedules", html! { "Create one under " a href="/schedules" { "Schedules" } "." }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lost_quorum_makes_the_cluster_unavailable() {
        for code in AlertCode::ALL {
            let status = SystemStatus { alerts: vec![code.alert("", "")], ..SystemStatus::default() };
            let shown = verdict(&status).into_string();
            assert_eq!(shown.contains("unavailable"), *code == AlertCode::NoQuorum, "{shown}");
            assert_eq!(shown.contains("standby"), *code == AlertCode::ClusterStandby, "{shown}");
            assert_eq!(shown.contains("Ransomware"), *code == AlertCode::RansomwareSuspected, "{shown}");
        }
    }
}
