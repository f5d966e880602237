//! Jobs: the list, and the page of one job. Backups have their own table, charts and page.

mod detail;
pub mod general;

use axum::Router;
use axum::extract::Path;
use axum::routing::{get, post};
use maud::{Markup, Render, html};
use types::{Job, JobId, JobPhase, Policy, PolicyId, SiteId, Timestamp};
use web::format;
use wire::{JobName, v1};

use super::browser::location::number;
use super::inventory::Inventory;
use crate::chart::{Series, Unit};
use crate::{App, Page, PageError, PageResult, ui};
use crate::{Result, chart};

/// The most jobs in a list or chart. The cluster keeps as many for each policy and site.
const JOBS_MAX: u32 = 100;

pub fn routes() -> Router<App> {
    Router::new()
        .route("/jobs", get(list))
        .route("/jobs/{id}", get(show))
        .route("/jobs/{id}/cancel", post(cancel))
        .route("/jobs/{id}/dismiss", post(dismiss))
}

async fn list(page: Page) -> PageResult {
    let wanted = number(&page, "policy")?;
    let inventory = Inventory::fetch(&page).await?;
    let selected = wanted.map(|id| inventory.policy(PolicyId(id))).transpose()?.map(|policy| policy.id);
    let jobs = fetch(&page, selected).await?;
    let others = if selected.is_none() { general::fetch(&page).await? } else { Vec::new() };
    let current = |id: Option<PolicyId>| (id == selected).then_some("page");
    let body = html! {
        @if jobs.is_empty() && others.is_empty() {
            (ui::empty("No jobs yet", html! { "Each run of a " a href="/policies" { "policy" } " appears here, as do restores, prunes and all other jobs." }))
        } @else if !jobs.is_empty() {
            (charts(&page, &inventory, &jobs))
            (table(&page, &inventory, &jobs))
            @if jobs.len() == JOBS_MAX as usize { p.muted { "Only the newest " (JOBS_MAX) " jobs are shown." } }
        }
        @if !others.is_empty() { (ui::card("Other jobs", general::table(&page, &others))) }
    };
    let tabs = html! {
        nav.tabs {
            a href="/jobs" aria-current=[current(None)] { "All jobs" }
            @for policy in &inventory.policies {
                a href={ "/jobs?policy=" (policy.id.0) } aria-current=[current(Some(policy.id))] {
                    (ui::name(policy.spec.name.as_bytes()))
                }
            }
        }
    };
    Ok(page.render("Jobs", html! { @if !inventory.policies.is_empty() { (tabs) } (ui::live("jobs", body)) }))
}

/// Parses the name of a job. A number alone is that of a backup job.
fn job_name(text: &str) -> Result<JobName> {
    text.parse().map(JobId).map(JobName::backup).or_else(|_| text.parse()).map_err(PageError::invalid)
}

async fn show(page: Page, Path(job): Path<String>) -> PageResult {
    let name = job_name(&job)?;
    if name.kind == JobName::BACKUP { detail::show(page, name.number).await } else { general::show(page, &name).await }
}

async fn cancel(page: Page, Path(job): Path<String>) -> PageResult {
    let name = job_name(&job)?.to_string();
    page.api().jobs().cancel(v1::CancelJobRequest { name }).await?;
    Ok(page.redirect(&format!("/jobs/{job}"), format!("Cancelled job {job}.")))
}

async fn dismiss(page: Page, Path(job): Path<String>) -> PageResult {
    let name = job_name(&job)?;
    page.client().await?.dismiss_job(v1::DismissJobRequest { name: name.to_string() }).await?;
    Ok(page.redirect(&format!("/jobs/{name}"), format!("Job {name} no longer needs attention.")))
}

/// Returns the newest jobs, newest first, optionally of one policy only.
pub async fn fetch(page: &Page, policy: Option<PolicyId>) -> Result<Vec<Job>> {
    let request =
        v1::ListBackupsRequest { policy: policy.map(PolicyId::get), page_size: JOBS_MAX, ..Default::default() };
    Ok(wire::each(page.api().backups().list(request).await?.into_inner().jobs)?)
}

/// Lists jobs.
pub fn table(page: &Page, inventory: &Inventory, jobs: &[Job]) -> impl Render {
    ui::Table::of(jobs)
        .styled("Job", "nowrap", |job| html! { a href={ "/jobs/" (job.id.0) } { "Job " (job.id.0) } })
        .column("Policy", |job| inventory.policy_link(job.policy))
        .column("Site", |job| inventory.site_name(job.site))
        .column("State", |job| {
            html! {
                (ui::state(job.phase_name()))
                @let warnings = job.totals.warnings.len() as u64;
                @if warnings > 0 { " " span.muted.nowrap { (format::plural(warnings, "warning", "warnings")) } }
                @if !job.is_finished() { " " (ui::progress(job.totals.units_done, job.totals.units)) }
            }
        })
        .styled("Started", "nowrap", |job| ui::ago(page.now(), job.started.seconds))
        .number("Duration", |job| duration(elapsed(job, page.now())))
        .number("Changed", |job| format::count(job.totals.lins_changed))
        .number("Read", |job| format::bytes(job.totals.bytes_plain))
        .number("Uploaded", |job| format::bytes(job.totals.bytes_uploaded))
}

/// Returns how long a job has run by the Unix time `now`, in seconds.
fn elapsed(job: &Job, now: i64) -> f64 {
    let end = job.finished.unwrap_or(Timestamp { seconds: now, ..job.started });
    let seconds = |time: Timestamp| time.seconds as f64 + f64::from(time.nanoseconds) / 1e9;
    (seconds(end) - seconds(job.started)).max(0.0)
}

/// Returns bytes per second, or zero if no time has passed.
fn rate(bytes: u64, seconds: f64) -> f64 {
    if seconds > 0.0 { bytes as f64 / seconds } else { 0.0 }
}

fn duration(seconds: f64) -> String {
    if seconds < 10.0 { format!("{seconds:.1} s") } else { format::duration(seconds as u64) }
}

/// Draws duration, upload size and throughput, with a line for each policy and site. `jobs` are newest first.
pub fn charts(page: &Page, inventory: &Inventory, jobs: &[Job]) -> Markup {
    if !jobs.iter().any(has_succeeded) {
        return html! {};
    }
    let chart = |title: &str, unit: Unit, measure: &dyn Fn(&Job) -> f64| {
        let targets =
            inventory.policies.iter().flat_map(|policy| policy.spec.sites.iter().map(move |site| (policy, *site)));
        let series = targets.map(|(policy, site)| {
            let jobs =
                jobs.iter().rev().filter(|job| job.policy == policy.id && job.site == site && has_succeeded(job));
            let points = jobs.map(|job| (job.started.seconds, measure(job))).collect();
            Series { name: series_name(inventory, policy, site), points }
        });
        let series: Vec<_> = series.filter(|series| !series.points.is_empty()).collect();
        chart::render(title, unit, &series, &page.zone)
    };
    let seconds = |finished: &Job| elapsed(finished, finished.started.seconds);
    let charts = [
        chart("Duration", Unit::Seconds, &seconds),
        chart("Uploaded", Unit::Bytes, &|job| job.totals.bytes_uploaded as f64),
        chart("Read throughput", Unit::BytesPerSecond, &|job| rate(job.totals.bytes_plain, seconds(job))),
    ];
    html! { div.charts { @for chart in &charts { (chart) } } }
}

fn has_succeeded(job: &Job) -> bool {
    matches!(job.phase, JobPhase::Succeeded(_))
}

fn series_name(inventory: &Inventory, policy: &Policy, site: SiteId) -> String {
    match inventory.site(site).filter(|_| policy.targets.len() > 1) {
        Some(site) => format!("{} at {}", policy.spec.name, site.name),
        None => policy.spec.name.clone(),
    }
}
