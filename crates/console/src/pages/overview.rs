//! The overview: whether the data is safe, as `holdfast status` judges it.

use axum::Router;
use axum::routing::get;
use client::{Alert, SystemStatus};
use maud::{Markup, html};
use web::format;
use wire::v1;
use wire::v1::cluster_client::ClusterClient;
use wire::v1::jobs_client::JobsClient;
use wire::v1::pools_client::PoolsClient;
use wire::v1::schedules_client::SchedulesClient;
use wire::v1::tiering_client::TieringClient;
use wire::v1::verification_client::VerificationClient;

use super::nodes;
use crate::ui::{self, Tone};
use crate::{App, Page, PageError, PageResult};

const CHECK_ICON: &str = "M12 2.5l8 3v6q0 7-8 10-8-3-8-10v-6zM8.5 12l2.5 2.5 4.5-5";
const WARNING_ICON: &str = "M12 3l10 17H2zM12 10v4M12 17h.1";

pub fn routes() -> Router<App> {
    Router::new().route("/", get(overview))
}

async fn overview(page: Page) -> PageResult {
    let status = fetch(&page).await?;
    let pools = PoolsClient::new(page.api()).list(v1::ListPoolsRequest {}).await?.into_inner().pools;
    let body = html! {
        (verdict(&status))
        @for warning in warnings(&status) { (ui::alert(Tone::Warn, ui::message(&warning))) }
        (figures(&status, &pools, page.now()))
        (nodes::recovery(&status.cluster, &pools))
        @if status.cluster.ready {
            (ui::card("Protection", protection(&page, &status.schedules)))
            div.columns {
                (ui::card("Sites", sites(&status.sites, page.now())))
                (ui::card("Snapshot schedules", snapshot_schedules(&status.schedules.snapshot_schedules, page.now())))
            }
        }
    };
    Ok(page.render("Overview", ui::live("overview", body)))
}

async fn fetch(page: &Page) -> Result<SystemStatus, PageError> {
    let cluster = ClusterClient::new(page.api()).status(v1::ClusterStatusRequest {}).await?.into_inner();
    if !cluster.ready {
        return Ok(SystemStatus { cluster, ..SystemStatus::default() });
    }
    let schedules = SchedulesClient::new(page.api()).status(v1::ScheduleStatusRequest {}).await?.into_inner();
    let sites = VerificationClient::new(page.api()).status(v1::VerificationStatusRequest {}).await?.into_inner().sites;
    let unresolved = v1::ListJobsRequest { unresolved: true, page_size: u32::MAX, ..v1::ListJobsRequest::default() };
    let jobs = JobsClient::new(page.api()).list(unresolved).await?.into_inner().jobs;
    let tiering = TieringClient::new(page.api()).status(v1::TieringStatusRequest {}).await?.into_inner();
    Ok(SystemStatus { cluster, schedules, sites, jobs, tiering })
}

/// Green requires more than the absence of alerts: every policy must be active and have a recovery point at each site.
fn verdict(status: &SystemStatus) -> Markup {
    let alerts = status.alerts();
    let exposures = &status.schedules.exposures;
    let (tone, title, detail) = if status.cluster.pools.is_empty() && status.cluster.leader.is_some() {
        (Tone::Warn, "The cluster is waiting for its nodes", "")
    } else if status.cluster.health_name() == "unavailable" {
        (Tone::Bad, "The cluster is unavailable", "")
    } else if !alerts.is_empty() {
        (Tone::Bad, "Attention is needed", "")
    } else if exposures.is_empty() {
        (Tone::Warn, "Nothing is backed up", "The cluster is healthy, but no policy copies its files to a site.")
    } else if exposures.iter().any(|exposure| exposure.recovery_point.is_none()) {
        (Tone::Warn, "Waiting for the first backup", "The cluster is healthy, but a policy has no backup yet.")
    } else if status.schedules.policies.iter().any(|policy| policy.states().contains(&"paused")) {
        (Tone::Warn, "A policy is paused", "The cluster is healthy, but not all scheduled backups run.")
    } else if exposures.iter().any(|exposure| needs_manual_backup(exposure, &status.schedules.policies)) {
        (Tone::Warn, "Changes are not backed up", "The cluster is healthy, but a policy with changes has no schedule.")
    } else {
        (Tone::Good, "Healthy and backed up", "Every policy has a backup, and none is overdue.")
    };
    html! {
        section #verdict class={ "alert verdict " (tone.class()) } {
            (ui::icon(if tone == Tone::Good { CHECK_ICON } else { WARNING_ICON }))
            div {
                h2 { (title) }
                (detail)
                @if !alerts.is_empty() { ul { @for alert in &alerts { (alert_item(alert)) } } }
            }
        }
    }
}

/// A policy without a schedule is never overdue, however old its backup is.
fn needs_manual_backup(exposure: &v1::Exposure, policies: &[v1::ScheduleStatus]) -> bool {
    let status = policies.iter().find(|status| status.name == exposure.policy);
    let expression = status.and_then(|status| status.schedule.as_ref()?.expression.as_ref());
    exposure.changed && !exposure.continuous && expression.is_none()
}

fn alert_item(Alert { subject, reasons }: &Alert) -> Markup {
    html! { li { strong { (subject) } @for reason in reasons { div { (ui::message(reason)) } } } }
}

/// Returns the findings that do not affect the health.
fn warnings(SystemStatus { cluster, schedules, .. }: &SystemStatus) -> Vec<String> {
    let of_cluster = cluster.warnings.iter().filter(|warning| !cluster.reasons.contains(warning)).cloned();
    let statuses = schedules.policies.iter().chain(&schedules.snapshot_schedules);
    let of_schedules = statuses.flat_map(|of| of.warnings.iter().map(move |warning| format!("{}: {warning}", of.name)));
    of_cluster.chain(of_schedules).collect()
}

fn figures(status: &SystemStatus, pools: &[v1::PoolStatus], now: i64) -> Markup {
    let nodes = &status.cluster.nodes;
    let exposures = &status.schedules.exposures;
    let online = nodes.iter().filter(|node| node.reachable).count();
    let capacity: u64 = nodes.iter().map(|node| node.capacity_bytes).sum();
    let free: u64 = nodes.iter().map(|node| node.free_bytes).sum();
    let data = format::bytes(pools.iter().map(|pool| pool.data_bytes).sum());
    let replicas = pools.first().map(|pool| format::plural(pool.replicas.into(), "replica", "replicas"));
    // `None` sorts first, so a policy without a backup counts as the oldest.
    let oldest = exposures.iter().map(|exposure| exposure.recovery_point.map(|time| time.seconds)).min().flatten();
    let oldest = oldest.map(|time| ui::ago(now, time));
    let unknown = if status.cluster.ready { "None" } else { "Unknown" };
    html! {
        div.stats {
            (ui::stat("Nodes up", format!("{online} of {}", nodes.len()), html! {
                a href="/nodes" { "Cluster " (status.cluster.health_name()) }
            }))
            (ui::stat("Data stored", data, replicas.map_or_else(String::new, |count| format!("in blocks, with {count}"))))
            (ui::stat("Free disk space", format::bytes(free), html! {
                "of " (format::bytes(capacity)) (nodes::fill(capacity, free))
            }))
            (ui::stat("Oldest recovery point", oldest.unwrap_or_else(|| html! { (unknown) }), "of all policies and sites"))
        }
    }
}

fn protection(page: &Page, schedules: &v1::ScheduleStatusResponse) -> Markup {
    if schedules.policies.is_empty() {
        let hint = html! {
            "A policy says what is backed up, to which site, and when. "
            @if page.may("Policies/Create") { a href="/policies" { "Create one" } }
        };
        return ui::empty("No backup policies", hint);
    }
    let row = |exposure: &v1::Exposure| {
        let status = schedules.policies.iter().find(|status| status.name == exposure.policy);
        html! {
            tr {
                td { a href="/policies" { (exposure.policy) } }
                td { (exposure.site) @if exposure.continuous { " " (ui::badge(Tone::Info, "continuous")) } }
                td { @if let Some(status) = status { (ui::states(status)) } }
                td { (ui::ago_or(page.now(), exposure.recovery_point, "none")) }
                td.nowrap { (unprotected(exposure)) }
                td { (ui::ago_or(page.now(), status.and_then(|status| status.next_run), "not scheduled")) }
            }
        }
    };
    let rows = html! { @for exposure in &schedules.exposures { (row(exposure)) } };
    ui::table(&["Policy", "Site", "Status", "Recovery point", "Unprotected changes", "Next run"], rows)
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
    if sites.is_empty() {
        return ui::empty("No sites", ui::message("Add a bucket or directory with `holdfast site add`."));
    }
    let rows = html! {
        @for site in sites {
            tr {
                td { a href="/sites" { (site.site) } }
                td { (ui::state(site.health())) }
                td { (ui::ago_or(now, site.verified, "never")) }
                td { (ui::ago_or(now, site.drill.as_ref().and_then(|drill| drill.time), "never")) }
            }
        }
    };
    ui::table(&["Site", "Status", "Last verified", "Last drill"], rows)
}

fn snapshot_schedules(schedules: &[v1::ScheduleStatus], now: i64) -> Markup {
    if schedules.is_empty() {
        return ui::empty("No snapshot schedules", ui::message("Create one with `holdfast snapshot schedule create`."));
    }
    let rows = html! {
        @for status in schedules {
            tr {
                td { (status.name) }
                td { (ui::states(status)) }
                td { (ui::ago_or(now, status.last_success, "never")) }
                td { (ui::ago_or(now, status.next_run, "not scheduled")) }
            }
        }
    };
    ui::table(&["Schedule", "Status", "Last snapshot", "Next run"], rows)
}
