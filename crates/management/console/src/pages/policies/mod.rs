//! Backup policies: the list, the page of one policy, and the actions on it.

mod draft;
mod editor;
mod fields;
mod preview;

use axum::extract::Path;
use axum::routing::{get, post};
use axum::{Form, Router};
use maud::{Markup, html};
use types::{Policy, PolicyId, PolicySpec};
use wire::v1;

use self::fields::{Control, FIELDS};
use super::inventory::Inventory;
use super::jobs;
use crate::form::Fields;
use crate::ui::{self, Tone};
use crate::{App, Page, PageResult, Result};

/// The number of jobs listed on a policy's page.
const RECENT_JOBS: usize = 10;

pub fn routes() -> Router<App> {
    Router::new()
        .route("/policies", get(list))
        .route("/policies/new", get(editor::blank).post(editor::submit))
        .route("/policies/new/preview", post(preview::show))
        .route("/policies/{id}", get(show))
        .route("/policies/{id}/edit", get(editor::edit).post(editor::submit))
        .route("/policies/{id}/preview", post(preview::show))
        .route("/policies/{id}/pause", post(|page: Page, Path(id): Path<u64>| set_paused(page, id, true)))
        .route("/policies/{id}/resume", post(|page: Page, Path(id): Path<u64>| set_paused(page, id, false)))
        .route("/policies/{id}/run", post(run))
        .route("/policies/{id}/delete", post(delete))
}

async fn statuses(page: &Page) -> Result<Vec<v1::ScheduleStatus>> {
    Ok(page.api().schedules().status(v1::ScheduleStatusRequest {}).await?.into_inner().policies)
}

async fn list(page: Page) -> PageResult {
    let inventory = Inventory::fetch(&page).await?;
    let statuses = statuses(&page).await?;
    let policy = |name: &str| inventory.policies.iter().find(|policy| policy.spec.name == name);
    let listed = statuses.iter().filter_map(|status| Some((policy(&status.name)?, status)));
    let table = ui::Table::of(listed)
        .column("Policy", |(policy, _)| inventory.policy_link(policy.id))
        .column("State", |(_, status)| ui::states(status))
        .styled("Paths", "mono", |(policy, _)| lines(&policy.spec.definition.paths.join("\n"), 3))
        .column("Sites", |(policy, _)| inventory.site_names(policy))
        .column("Schedule", |(policy, _)| ui::schedule(&policy.spec.schedule))
        .styled("Last success", "nowrap", |(_, status)| ui::ago_or(page.now(), status.last_success, "never"))
        .styled("Next run", "nowrap", |(_, status)| ui::ago_or(page.now(), status.next_run, "none"))
        .styled("", "nowrap", |(policy, status)| run_button(&page, policy, status));
    let body = html! {
        @for status in &statuses { (problems(&page, status)) }
        @if statuses.is_empty() {
            (ui::empty("No policies yet", html! {
                p { "Nothing is backed up until a policy says what, where to and when." }
                @if page.may("Policies/Create") { a.button href="/guide/backup" { "Back up everything every night" } }
            }))
        } @else {
            (table)
        }
    };
    let actions = html! { @if page.may("Policies/Create") { a.button.primary href="/policies/new" { "New policy" } } };
    Ok(page.render_with("Policies", actions, ui::live("policies", body)))
}

async fn show(page: Page, Path(id): Path<u64>) -> PageResult {
    let inventory = Inventory::fetch(&page).await?;
    let policy = inventory.policy(PolicyId(id))?;
    let statuses = statuses(&page).await?;
    let jobs = jobs::fetch(&page, Some(policy.id)).await?;
    let status = statuses.into_iter().find(|status| status.name == policy.spec.name).unwrap_or_default();
    let exact = |time: Option<v1::Timestamp>| html! { @if let Some(time) = time { (ui::time(time.seconds)) } };
    let live = html! {
        (problems(&page, &status))
        div.stats {
            (ui::stat("State", ui::states(&status), ""))
            (ui::stat("Last success", ui::ago_or(page.now(), status.last_success, "never"), exact(status.last_success)))
            (ui::stat("Next run", ui::ago_or(page.now(), status.next_run, "none"), exact(status.next_run)))
        }
        (jobs::charts(&page, &inventory, &jobs))
        @if !jobs.is_empty() { (jobs::table(&page, &inventory, jobs.get(..RECENT_JOBS).unwrap_or(&jobs))) }
        @if jobs.len() > RECENT_JOBS { p { a href={ "/jobs?policy=" (policy.id.0) } { "All jobs of this policy" } } }
    };
    let body = html! {
        (ui::live("policy", live))
        div.columns {
            (ui::card("Settings", settings(&inventory, &policy.spec)))
            @if page.may("Backups/Run") { (ui::card("Back up with options", run_options(&page, policy))) }
        }
    };
    Ok(page.render_with(&format!("Policy {}", name(policy)), actions(&page, policy), body))
}

fn problems(page: &Page, status: &v1::ScheduleStatus) -> Markup {
    let line = |note: &v1::Problem| html! { strong { (ui::name(status.name.as_bytes())) } ": " (crate::problem::note(page, note)) };
    html! {
        @if let Some(problem) = &status.problem { (ui::alert(Tone::Bad, line(problem))) }
        @for warning in &status.warnings { (ui::alert(Tone::Warn, line(warning))) }
    }
}

fn run_button(page: &Page, policy: &Policy, status: &v1::ScheduleStatus) -> Markup {
    html! {
        @if let Some(job) = status.running_job {
            a href={ "/jobs/" (job) } { "Job " (job) }
        } @else if page.may("Backups/Run") {
            (page.button(&url(policy, "/run"), "Back up now", None))
        }
    }
}

fn actions(page: &Page, policy: &Policy) -> Markup {
    let question = format!("Delete policy {}? Its backups are kept, but no new ones will be made.", name(policy));
    html! {
        (page.button_for("Backups/Run", &url(policy, "/run"), "Back up now", None))
        @if page.may("Policies/Update") {
            a.button href=(url(policy, "/edit")) { "Edit" }
            @if policy.spec.schedule.paused {
                (page.button(&url(policy, "/resume"), "Resume", None))
            } @else if policy.spec.schedule.expression.is_some() {
                (page.button(&url(policy, "/pause"), "Pause", None))
            }
        }
        (page.button_for("Policies/Delete", &url(policy, "/delete"), "Delete", Some(&question)))
    }
}

fn run_options(page: &Page, policy: &Policy) -> Markup {
    let fields = html! {
        p { label.check { input type="checkbox" name="full" value="true"; "Upload everything again" } }
        p {
            label.check {
                input type="checkbox" name="accept_shrunk" value="true";
                "Proceed even if most files of the previous backup are gone"
            }
        }
        button { "Start backup" }
    };
    page.form(&url(policy, "/run"), fields)
}

/// Lists the settings that differ from their defaults.
fn settings(inventory: &Inventory, spec: &PolicySpec) -> Markup {
    let set = FIELDS.iter().map(|field| (field, field.get(spec))).filter(|(_, text)| !text.is_empty());
    let facts = set.map(|(field, text)| {
        let value = match field.control {
            Control::Sites => html! {
                @for &site in &spec.sites {
                    @let query = format!("site={site}&policy={}", web::name::encode(spec.name.as_bytes()));
                    div { (inventory.site_name(site)) " (" a href={ "/backups?" (query) } { "backups" } ")" }
                }
            },
            _ if field.key == "schedule" => ui::schedule(&spec.schedule),
            Control::Checkbox => html! { (text) },
            Control::Text(_) | Control::Lines(_) | Control::Presets(_) | Control::Count => {
                html! { div.mono { (lines(&text, 20)) } }
            }
        };
        (field.label, value)
    });
    let mut facts: Vec<_> = facts.collect();
    facts.extend((!spec.has_retention_rules()).then(|| ("Retention", html! { "all backups are kept" })));
    ui::facts(&facts)
}

/// Shows the first `limit` lines of a text.
fn lines(text: &str, limit: usize) -> Markup {
    let omitted = text.lines().count().saturating_sub(limit);
    html! {
        @for line in text.lines().take(limit) { div { (ui::name(line.as_bytes())) } }
        @if omitted > 0 { div.muted { "and " (omitted) " more" } }
    }
}

fn name(policy: &Policy) -> String {
    web::name::display(policy.spec.name.as_bytes())
}

fn url(policy: &Policy, suffix: &str) -> String {
    format!("/policies/{}{suffix}", policy.id)
}

async fn set_paused(page: Page, id: u64, paused: bool) -> PageResult {
    let inventory = Inventory::fetch(&page).await?;
    let policy = page.client().await?.pause_policy(&inventory.policy(PolicyId(id))?.spec.name, paused).await?;
    let notice = format!("{} policy {}.", if paused { "Paused" } else { "Resumed" }, name(&policy));
    Ok(page.redirect(&url(&policy, ""), &notice))
}

async fn run(page: Page, Path(id): Path<u64>, Form(fields): Form<Fields>) -> PageResult {
    let policy = Inventory::fetch(&page).await?.policy(PolicyId(id))?.clone();
    let [full, accept_shrunk] = ["full", "accept_shrunk"].map(|name| fields.text(name) == "true");
    let request = v1::RunBackupRequest { policy: policy.id.0, full, accept_shrunk, ..Default::default() };
    let job = page.api().backups().run(request).await?.into_inner();
    // With several sites there is a job for each. No notice: it would still look like success after a failure.
    let target = if policy.targets.len() == 1 { format!("/jobs/{}", job.id) } else { url(&policy, "") };
    Ok(page.redirect(&target, ""))
}

async fn delete(page: Page, Path(id): Path<u64>) -> PageResult {
    let policy = Inventory::fetch(&page).await?.policy(PolicyId(id))?.clone();
    page.api().policies().delete(v1::DeletePolicyRequest { policy: policy.id.0 }).await?;
    Ok(page.redirect("/policies", format!("Deleted policy {}. Its backups are kept.", name(&policy))))
}
