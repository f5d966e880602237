//! The list of backup sites, and the forms that add one.

pub mod add;
mod bucket;
mod edit;
pub mod kit;
mod recover;

use axum::Router;
use axum::routing::{get, post};
use maud::{Markup, html};
use types::problem::{Problem, Remedy};
use types::{Job, Site};
use wire::v1;

use super::inventory::Inventory;
use super::jobs;
use crate::form::Fields;
use crate::ui::{self, Tone};
use crate::{App, Page, PageResult, problem};

pub fn routes() -> Router<App> {
    Router::new()
        .route("/sites", get(list).post(add::add))
        .route("/sites/{id}/edit", get(edit::show).post(edit::update))
        .route("/sites/{id}/kit", get(kit::show).post(kit::unlock))
        .route("/sites/{id}/kit/confirm", post(kit::confirm))
        .route(recover::PATH, get(recover::show).post(recover::submit))
}

async fn list(page: Page) -> PageResult {
    render(&page, &Fields::default()).await
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let inventory = Inventory::fetch(page).await?;
    let jobs = jobs::fetch(page, None).await?;
    let statuses = page.api().verification().status(v1::VerificationStatusRequest {}).await?.into_inner();
    let status = |site: &Site| statuses.sites.iter().find(|status| status.site == site.name).cloned();
    let sites: Vec<_> = inventory.sites.iter().map(|site| (site, status(site).unwrap_or_default())).collect();
    let headings = ["Site", "State", "URL", "Policies", "Latest job", "Presence checked", "Last drill", ""];
    let rows = html! { @for (site, status) in &sites { (row(page, &inventory, site, status, &jobs)) } };
    let body = html! {
        @for (site, status) in &sites {
            @let obstacle = obstacle(site).map(|(_, obstacle)| problem::note(page, obstacle));
            @for line in obstacle.into_iter().chain(status.problems.iter().map(|note| problem::note(page, note))) {
                (ui::alert(Tone::Bad, html! { strong { (inventory.site_name(site.id)) } ": " (line) }))
            }
        }
        (ui::table_or(&headings, rows, ui::empty("No sites yet", "A site is a bucket or directory that stores backups.")))
        @for note in sites.iter().flat_map(|(_, status)| status.notes()) { div.muted { (problem::note(page, note)) } }
    };
    Ok(fields.respond(page.render("Sites", html! { (ui::live("sites", body)) (add::card(page, fields)) })))
}

fn row(page: &Page, inventory: &Inventory, site: &Site, status: &v1::SiteVerification, jobs: &[Job]) -> Markup {
    let latest = jobs.iter().find(|job| job.site == site.id);
    let policies: Vec<_> = inventory.policies.iter().filter(|policy| policy.spec.sites.contains(&site.id)).collect();
    let labels = [site.organization.as_str(), site.location.as_str()];
    html! {
        tr {
            td {
                a href={ "/backups?site=" (site.id.0) } { (inventory.site_name(site.id)) }
                @for label in labels { @if !label.is_empty() { div.muted { (label) } } }
            }
            td { (ui::state(obstacle(site).map_or(status.health(), |(state, _)| state))) }
            td.mono { (ui::name(site.url.as_bytes())) }
            td {
                @for policy in &policies { div { (inventory.policy_link(policy.id)) } }
                @if policies.is_empty() { span.muted { "none" } }
            }
            td.nowrap {
                @if let Some(job) = latest { a href={ "/jobs/" (job.id.0) } { (ui::state(job.phase_name())) } }
            }
            td.nowrap {
                (ui::ago_or(page.now(), status.verified, "never"))
                div.muted { "all data read: " (ui::ago_or(page.now(), status.data_read, "never")) }
                @if let Some(end) = status.locked_until { div.muted { "locked until " (ui::time(end.seconds)) } }
            }
            td.nowrap {
                (ui::ago_or(page.now(), status.drill.as_ref().and_then(|drill| drill.time), "never"))
                @if status.drill.as_ref().is_some_and(|drill| drill.failure.is_some()) { " " (ui::state("failed")) }
            }
            td { div.actions {
                @if page.may("Sites/Update") { a.button href=(edit::path(site)) { "Edit" } }
                @if page.may("Sites/ReadKeyObjects") { a.button href=(kit::path(site)) { "Recovery kit" } }
            } }
        }
    }
}

/// Returns the state of a site that accepts no backups, and what to do about it.
fn obstacle(site: &Site) -> Option<(&'static str, Problem)> {
    if site.awaits_adoption() {
        let problem = Problem::opaque("it accepts no backups until this cluster has taken it over.");
        Some(("not adopted", problem.remedy(Remedy::adopt_own_site(&site.name))))
    } else if site.is_read_only() {
        Some(("read-only", Problem::opaque("it comes from a recovery rehearsal, and accepts no backups.")))
    } else if site.state.kit_exported {
        None
    } else {
        let problem = Problem::opaque("no backup can start until its recovery kit is saved.");
        Some(("no recovery kit", problem.remedy(Remedy::save_kit(&site.name))))
    }
}
