//! Deletes a live file at once, and a directory by a job, after showing what is in it.

use axum::Form;
use maud::{Markup, html};
use types::{Change, FileKind, Removal, Snapshot};
use web::format;
use wire::{JobName, v1};

use super::listing;
use super::location::{Location, Source};
use crate::form::{Fields, Frame};
use crate::pages::jobs::general;
use crate::pages::space::Usage;
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

pub const PATH: &str = "/files/delete";
const METHOD: &str = "Trees/Delete";
/// The checkbox that keeps a snapshot.
const SNAPSHOT: &str = "snapshot";

pub fn button(page: &Page, location: &Location, kind: FileKind) -> Markup {
    if kind == FileKind::Directory {
        return html! { a.button.danger href=(location.url(PATH)) { "Delete" } };
    }
    page.button(&location.url(PATH), "Delete", Some(&format!("Delete {}?", web::name::display(&location.path()))))
}

pub async fn show(page: Page) -> PageResult {
    Box::pin(render(&page, &Fields::default().checked(SNAPSHOT, true))).await
}

pub async fn submit(page: Page, Form(fields): Form<Fields>) -> PageResult {
    let location = Location::live(&page)?;
    let client = page.client().await?;
    if fields.is_checked("lin") || listing::existing(&client, &location, None).await?.kind == FileKind::Directory {
        return match Box::pin(start(&page, &location, &fields)).await {
            Err(error) => Box::pin(render(&page, &fields.rejected(error))).await,
            response => response,
        };
    }
    let parent = listing::existing(&client, &location.parent(), None).await?.lin;
    let removal = Change::Remove { parent, name: location.name()?, expect: Removal::NotDirectory };
    listing::commit(&client, "delete it", removal).await?;
    let path = web::name::display(&location.path());
    let notice = format!("Deleted {path}. If a snapshot or backup has it, restore it under Earlier versions.");
    Ok(page.redirect(&location.parent().url("/files"), notice))
}

async fn start(page: &Page, location: &Location, fields: &Fields) -> PageResult {
    fields.require_confirmation()?;
    let lin = fields.text("lin").parse().map_err(|_| PageError::invalid("Look at the folder's contents first."))?;
    let no_snapshot = !fields.is_checked(SNAPSHOT);
    let client = page.client().await?;
    let request = v1::DeleteTreeRequest { path: location.path().into(), lin, no_snapshot, validate_only: false };
    let job = client.delete_tree(request).await?.job.unwrap_or_default();
    Ok(page.redirect(&format!("/jobs/{}", general::wait_briefly(page, &client, &job).await?), ""))
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let location = Location::live(page)?;
    let client = page.client().await?;
    let lin = listing::existing_directory(&client, &location).await?.lin;
    let check =
        v1::DeleteTreeRequest { path: location.path().into(), lin: lin.0, no_snapshot: false, validate_only: true };
    client.delete_tree(check).await?;
    let usage = Box::pin(Usage::of(page, &client, lin)).await?;
    let action = location.url(PATH);
    let controls = html! {
        input type="hidden" name="lin" value=(lin.0);
        p {
            "This removes " strong { (ui::name(&location.path())) } " with "
            @if !usage.is_complete { "at least " }
            (format::plural(usage.inodes, "file or folder", "files and folders")) " of " (format::bytes(usage.bytes))
            ". They do not go to a recycle bin."
        }
        (fields.checkbox(SNAPSHOT, "Keep a snapshot of the folder for a week. It counts towards no quota, but the disks are freed only then."))
        (fields.confirmation(""))
    };
    let body = html! {
        (location.breadcrumbs("/files"))
        (fields.card(page, &Frame::new("Delete the folder", &action, METHOD, "Delete folder"), controls))
        @if usage.inodes > 0 { (ui::card("What is in it", usage.table(&location))) }
    };
    Ok(fields.respond(page.render("Delete a folder", body)))
}

/// Says what a job has deleted, if it has a report.
pub fn verdict(job: &v1::Job) -> Option<Markup> {
    let v1::TreeDeletion { path, left, .. } = job.unpack()?;
    Some(if left == 0 {
        ui::alert(Tone::Good, html! { "Deleted " (ui::name(&path)) "." })
    } else {
        let reason = " still exists, because files in it have changed or been shared since the deletion began.";
        ui::alert(Tone::Warn, html! { (ui::name(&path)) (reason) })
    })
}

/// Says how to get back what a job has deleted. One that was cancelled or has failed has no report that names its snapshot.
pub async fn undo(page: &Page, job: &v1::Job) -> Result<Markup> {
    if job.kind != JobName::DELETE || !job.has_ended() || !page.may("Restores/StartFromSnapshot") {
        return Ok(Markup::default());
    }
    let report = job.unpack::<v1::TreeDeletion>();
    let is_own = |snapshot: &Snapshot| match &report {
        Some(report) => snapshot.name == report.snapshot,
        None => {
            snapshot.name.starts_with("before-delete-") && client::printable(&snapshot.path().absolute()) == job.subject
        }
    };
    let Some(snapshot) = page.client().await?.snapshots().await?.into_iter().rfind(is_own) else {
        return Ok(Markup::default());
    };
    let source = Location { source: Source::Snapshot(snapshot.id), path: snapshot.path() };
    let text = html! {
        "For a week, you can " a href=(source.url("/restores/new")) { "restore it" } " from the snapshot " (snapshot.name) "."
    };
    Ok(ui::alert(Tone::Info, text))
}
