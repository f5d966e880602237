//! One snapshot: its lock, its deletion, and rollbacks to it.
//!
//! A rollback starts as a dry run. Only the page of that dry run, which lists the changes, can start the real one.
//! An undo is a rollback with a filter, which stays in the URL of that page.

use axum::extract::{Form, Path};
use axum::http::StatusCode;
use axum::response::Response;
use client::{Client, FilePath};
use maud::{Markup, html};
use types::{Snapshot, SnapshotId};
use web::format;
use wire::JobName;
use wire::v1::{self, InPlaceChanges, RollbackJob};

use super::location::unescape;
use crate::form::{Fields, Frame};
use crate::pages::incident;
use crate::pages::jobs::general::{rollback_notes, wait_briefly};
use crate::presets::Presets;
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result, problem};

const ROLLBACK: &str = "Restores/StartRollback";

/// Whose changes are undone. Everyone's are if both fields are empty.
struct Filter {
    user: String,
    network: String,
}

impl Filter {
    fn of(value: impl Fn(&str) -> String) -> Self {
        Self { user: value("changed_by"), network: value("changed_from") }
    }

    const fn is_empty(&self) -> bool {
        self.user.is_empty() && self.network.is_empty()
    }

    /// Returns whether the job had this filter. The preview of an undo must never start another one, or a full rollback.
    fn fits(&self, report: &RollbackJob) -> bool {
        self.description() == report.changed_by
    }

    /// As in `RollbackJob.changed_by`.
    fn description(&self) -> String {
        let given: Vec<_> =
            [self.user.as_str(), self.network.as_str()].into_iter().filter(|text| !text.is_empty()).collect();
        given.join(" at ")
    }

    /// Returns the query string with its `?`, or the empty string.
    fn query(&self) -> String {
        if self.is_empty() {
            return String::new();
        }
        let [user, network] = [&self.user, &self.network].map(|text| web::name::encode(text.as_bytes()));
        format!("?changed_by={user}&changed_from={network}")
    }

    fn options(&self, dry_run: bool, restore_permissions: bool) -> v1::StartRollbackRequest {
        let (changed_by, changed_from) = (self.user.clone(), self.network.clone());
        v1::StartRollbackRequest { dry_run, changed_by, changed_from, restore_permissions, ..Default::default() }
    }

    fn question(&self, path: &[u8]) -> String {
        let path = web::name::display(path);
        if self.is_empty() {
            return format!("Roll back {path}? What was added since is removed.");
        }
        format!("Undo the changes of {} in {path}?", web::name::display(self.description().as_bytes()))
    }
}

/// The query fills the form of the rollback.
pub async fn show(page: Page, Path(id): Path<u64>, Form(rollback): Form<Fields>) -> PageResult {
    let snapshot = find(&page.client().await?, id).await?;
    Ok(render(&page, &snapshot, &Fields::default(), &rollback))
}

pub async fn lock(page: Page, Path(id): Path<u64>, Form(fields): Form<Fields>) -> PageResult {
    let client = page.client().await?;
    let snapshot = find(&client, id).await?;
    Ok(match Box::pin(submit_lock(&client, snapshot.id, &fields)).await {
        Ok(()) => page.redirect(&format!("/snapshots/{id}"), "Locked the snapshot."),
        Err(error) => render(&page, &snapshot, &fields.rejected(error), &Fields::default()),
    })
}

async fn submit_lock(client: &Client, snapshot: SnapshotId, fields: &Fields) -> Result<()> {
    let period =
        policy::parse_duration(fields.text("period")).map_err(|error| PageError::invalid(error).at("period"))?;
    client.lock_snapshot(snapshot, period).await?;
    Ok(())
}

pub async fn show_deletion(page: Page, Path(id): Path<u64>) -> PageResult {
    let snapshot = find(&page.client().await?, id).await?;
    Ok(render_deletion(&page, &snapshot, &Fields::default()))
}

pub async fn delete(page: Page, Path(id): Path<u64>, Form(fields): Form<Fields>) -> PageResult {
    let client = page.client().await?;
    let snapshot = find(&client, id).await?;
    if let Err(error) = fields.require_confirmation() {
        return Ok(render_deletion(&page, &snapshot, &fields.rejected(error)));
    }
    client.delete_snapshot(snapshot.id).await?;
    Ok(page.redirect("/snapshots", "Deleted the snapshot. Its space is reclaimed in the background."))
}

fn render_deletion(page: &Page, snapshot: &Snapshot, fields: &Fields) -> Response {
    let action = format!("/snapshots/{}/delete", snapshot.id.0);
    let frame = Frame::new("Delete", &action, "Snapshots/Delete", "Delete snapshot");
    let controls = fields.confirmation("Files that only this snapshot contains will be lost.");
    let body = html! {
        nav.crumbs { a href="/snapshots" { "All snapshots" } }
        (fields.card(page, &frame, controls))
    };
    let title = format!("Snapshot {}", web::name::display(snapshot.name.as_bytes()));
    fields.respond(page.render(&title, body))
}

pub async fn preview(page: Page, Path(id): Path<u64>, Form(fields): Form<Fields>) -> PageResult {
    let client = page.client().await?;
    let snapshot = find(&client, id).await?;
    let filter = Filter::of(|name| fields.text(name).to_owned());
    let options = filter.options(true, fields.is_checked("restore_permissions"));
    let started = Box::pin(start(&page, &client, snapshot.id, unescape(fields.exact("path")), &filter, options)).await;
    Ok(started.unwrap_or_else(|error| render(&page, &snapshot, &Fields::default(), &fields.rejected(error))))
}

pub async fn confirm(page: Page, Path((id, job)): Path<(u64, String)>, Form(fields): Form<Fields>) -> PageResult {
    let client = page.client().await?;
    let snapshot = find(&client, id).await?;
    let job = client.job(&job.parse::<JobName>().map_err(PageError::invalid)?).await?;
    let filter = Filter::of(|name| page.query_text(name));
    let previewed = report(&job, &snapshot).filter(|report| filter.fits(report));
    let options = filter.options(false, previewed.as_ref().is_some_and(|report| report.restore_permissions));
    let Some(changes) = previewed.and_then(|report| report.changes).filter(|changes| changes.dry_run) else {
        return Err(PageError::new(StatusCode::CONFLICT, "Preview the rollback before you start it."));
    };
    if let Err(error) = fields.require_confirmation() {
        return Box::pin(render_rollback(&page, &snapshot, &job, &fields.rejected(error))).await;
    }
    Box::pin(start(&page, &client, snapshot.id, changes.path.to_vec(), &filter, options)).await
}

/// Starts a job, and redirects to its page.
async fn start(
    page: &Page,
    client: &Client,
    snapshot: SnapshotId,
    path: Vec<u8>,
    filter: &Filter,
    options: v1::StartRollbackRequest,
) -> PageResult {
    let path = FilePath::new(path).map_err(PageError::invalid)?;
    let started = Box::pin(client.start_rollback(snapshot, &path, options)).await?;
    let name = wait_briefly(page, client, &started).await?;
    Ok(page.redirect(&format!("/snapshots/{}/rollbacks/{name}{}", snapshot.0, filter.query()), ""))
}

pub async fn show_rollback(page: Page, Path((id, job)): Path<(u64, String)>) -> PageResult {
    let client = page.client().await?;
    let snapshot = find(&client, id).await?;
    let job = client.job(&job.parse::<JobName>().map_err(PageError::invalid)?).await?;
    Box::pin(render_rollback(&page, &snapshot, &job, &Fields::default())).await
}

async fn render_rollback(page: &Page, snapshot: &Snapshot, job: &v1::Job, fields: &Fields) -> PageResult {
    let client = page.client().await?;
    let has_incident = page.may(incident::METHOD) && client.incident().await.is_ok_and(|found| found.is_some());
    let link = html! { "Job " a href={ "/jobs/" (job.name) } { (job.name) } ": " (ui::state(job.state_name())) };
    let body = html! {
        nav.crumbs { a href={ "/snapshots/" (snapshot.id.0) } { "Snapshot " (ui::name(snapshot.name.as_bytes())) } }
        p { (link) }
        @if let Some(error) = &job.error { (ui::alert(Tone::Bad, problem::note(page, error))) }
        @if let Some(found) = report(job, snapshot) { (rollback_notes(page, &found)) (outcome(page, &found, fields)) }
        @if has_incident { p { a.button href=(incident::PATH) { "Back to the incident" } } }
    };
    Ok(fields.respond(page.render("Rollback", if job.has_ended() { body } else { ui::live("rollback", body) })))
}

async fn find(client: &Client, id: u64) -> Result<Snapshot> {
    let found = client.snapshots().await?.into_iter().find(|snapshot| snapshot.id == SnapshotId(id));
    found.ok_or_else(|| PageError::not_found(format!("There is no snapshot {id}. It may have been deleted.")))
}

/// Returns the report of a job, if it is a rollback to `snapshot` that has ended.
fn report(job: &v1::Job, snapshot: &Snapshot) -> Option<RollbackJob> {
    job.unpack::<RollbackJob>().filter(|report| job.has_ended() && report.snapshot == snapshot.name)
}

fn render(page: &Page, snapshot: &Snapshot, lock: &Fields, rollback: &Fields) -> Response {
    let locked = snapshot.locked_until.map_or_else(|| html! { "no" }, |end| html! { "until " (ui::time(end.seconds)) });
    let facts = ui::facts(&[
        ("Covers", super::snapshots::covered(snapshot)),
        ("Created", ui::time(snapshot.created.seconds)),
        ("Locked", locked),
    ]);
    let body = html! {
        nav.crumbs { a href="/snapshots" { "All snapshots" } }
        section.card { (facts) }
        div.columns { div { (lock_card(page, snapshot.id, lock)) } div { (rollback_card(page, snapshot.id, rollback)) } }
    };
    let title = format!("Snapshot {}", web::name::display(snapshot.name.as_bytes()));
    lock.respond(rollback.respond(page.render(&title, body)))
}

fn lock_card(page: &Page, snapshot: SnapshotId, fields: &Fields) -> Markup {
    let action = format!("/snapshots/{}/lock", snapshot.0);
    let confirm = Some("Lock this snapshot? Nobody can shorten or remove the lock.");
    let frame = Frame { title: "Lock", action: &action, method: "Snapshots/Lock", button: "Lock snapshot", confirm };
    let controls = html! {
        p { "Nobody can delete a locked snapshot, not even an admin. It keeps its space even if the cluster fills up." }
        (fields.preset("period", "Lock for", "At most a year, and 31 days for an operator.", &Presets::periods("Choose a period")))
    };
    fields.card(page, &frame, controls)
}

fn rollback_card(page: &Page, snapshot: SnapshotId, fields: &Fields) -> Markup {
    let action = format!("/snapshots/{}/rollbacks", snapshot.0);
    let frame = Frame::new("Roll back", &action, ROLLBACK, "Preview rollback");
    let controls = html! {
        p { "A rollback makes a file or folder equal to its version in this snapshot, and removes what was added since." }
        (fields.required("path", "Path", "Such as `/projects/film`. The preview changes nothing."))
        (fields.input("changed_by", "Only the changes of", "A user. The changes of everyone else are kept."))
        (fields.input("changed_from", "Only the changes from", "An IP address or a network."))
        (fields.checkbox("restore_permissions", "Restore permissions: also give back access that has been withdrawn since"))
    };
    fields.card(page, &frame, controls)
}

fn outcome(page: &Page, report: &RollbackJob, fields: &Fields) -> Markup {
    let changes = report.changes.clone().unwrap_or_default();
    let total = changes.added.saturating_add(changes.modified).saturating_add(changes.removed);
    let unlisted = total.saturating_sub(changes.listed.len() as u64);
    let body = html! {
        @if !report.changed_by.is_empty() { p { "Only the changes of " (ui::name(report.changed_by.as_bytes())) "." } }
        @if !report.common_path.is_empty() && report.common_path != changes.path {
            p { "Because of moved or linked files, the changes extend to " (ui::name(&report.common_path)) "." }
        }
        @if report.failed > 0 {
            (ui::alert(Tone::Bad, format!("{} could not be rolled back.", format::plural(report.failed, "path", "paths"))))
            @for failure in &report.failures { div { (problem::note(page, failure)) } }
        }
        p { (ui::name(&changes.path)) ": " (changes.added) " added, " (changes.modified) " modified, " (changes.removed) " removed." }
        @if !changes.listed.is_empty() {
            pre.scroll {
                @for change in &changes.listed { (web::name::display(change.as_bytes())) "\n" }
                @if unlisted > 0 { "and " (format::count(unlisted)) " more" }
            }
        }
        @if total > 0 { (next_step(page, report, &changes, fields)) }
    };
    ui::card(if changes.dry_run { "What the rollback would change" } else { "What the rollback has changed" }, body)
}

fn next_step(page: &Page, report: &RollbackJob, changes: &InPlaceChanges, fields: &Fields) -> Markup {
    let filter = Filter::of(|name| page.query_text(name));
    let question = filter.question(&changes.path);
    let action = format!("{}{}", page.uri.path(), filter.query());
    let label = if filter.is_empty() { "Roll back" } else { "Undo the changes" };
    html! {
        @if changes.dry_run && page.may(ROLLBACK) && filter.fits(report) {
            @if filter.is_empty() { p { "Stop the programs that write there first." } }
            p { "A snapshot is taken beforehand, so that you can return to the present state." }
            (page.form(&action, html! { div.fields { (fields.confirmation(&question)) } button.danger { (label) } }))
        } @else if !changes.undo_snapshot.is_empty() {
            p { "The state before the rollback is in snapshot " a href="/snapshots" { (changes.undo_snapshot) } "." }
        }
    }
}
