//! Lists and creates snapshots.

use axum::Form;
use maud::{Markup, html};
use types::{Name, Snapshot, SnapshotState};

use super::location::{Location, Source, number};
use crate::form::Fields;
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

const SNAPSHOTS_PER_PAGE: usize = 50;

pub async fn list(page: Page) -> PageResult {
    render(page, Fields::default()).await
}

async fn render(page: Page, fields: Fields) -> PageResult {
    let before = number(&page, "before")?;
    let client = page.client().await?;
    let mut snapshots = client.snapshots().await?;
    let space = client.retained_space().await?;
    snapshots.retain(|snapshot| before.is_none_or(|before| snapshot.id.0 < before));
    snapshots.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.id));
    let has_more = snapshots.len() > SNAPSHOTS_PER_PAGE;
    snapshots.truncate(SNAPSHOTS_PER_PAGE);
    let form = html! {
        @if page.may("Snapshots/Create") {
            form.actions method="post" action="/snapshots" {
                (page.csrf())
                input name="name" value=(fields.exact("name")) placeholder="Name" aria-label="Name of the new snapshot" required;
                input name="path" value=(fields.exact("path")) placeholder="Folder (optional)" aria-label="Folder that it covers; all files if empty";
                button.primary { "Create snapshot" }
            }
        }
    };
    let rows = html! { @for snapshot in &snapshots { (row(&page, snapshot, &space)) } };
    let body = html! {
        (fields.error(&page))
        @if snapshots.is_empty() {
            (ui::empty("No snapshots", "A snapshot preserves all files, or one folder, as they are now, and takes space only as they change."))
        } @else {
            (ui::table(&["Name", "Covers", "Created", "State", "#Deleting frees", ""], rows))
            (ui::measurement(&space, page.now()))
        }
        nav.pager aria-label="Pages" {
            @if before.is_some() { a.button href="/snapshots" { "Newest" } }
            @if let Some(last) = snapshots.last().filter(|_| has_more) {
                a.button href={ "/snapshots?before=" (last.id.0) } { "Older" }
            }
        }
    };
    Ok(fields.respond(page.render_with("Snapshots", form, body)))
}

fn row(page: &Page, snapshot: &Snapshot, space: &wire::v1::RetainedSpace) -> Markup {
    let exclusive_bytes = space.exclusive_bytes.get(&snapshot.id.0).copied().unwrap_or_default();
    let is_live = snapshot.state == SnapshotState::Live;
    let root = Location { source: Source::Snapshot(snapshot.id), path: snapshot.path() };
    html! {
        tr {
            td { (ui::name(snapshot.name.as_bytes())) }
            td { (covered(snapshot)) }
            td { (ui::time_and_age(page.now(), snapshot.created.seconds)) }
            td {
                @if !is_live {
                    (ui::badge(Tone::Warn, "deleting"))
                } @else if let Some(end) = snapshot.locked_until {
                    (ui::badge(Tone::Info, "locked")) " until " (ui::time(end.seconds))
                } @else if !snapshot.is_visible() {
                    (ui::badge(Tone::Neutral, "used by backups"))
                } @else if snapshot.pins > 0 {
                    (ui::badge(Tone::Info, "in use"))
                } @else {
                    (ui::badge(Tone::Good, "ok"))
                }
            }
            td.num { (web::format::bytes(exclusive_bytes)) }
            td { div.actions {
                @if is_live && page.may("Namespace/Lookup") { a.button href=(root.url("/files")) { "Browse" } }
                @if is_live && snapshot.is_visible() && page.may("Snapshots/Lock") {
                    a.button href={ "/snapshots/" (snapshot.id.0) } {
                        @if page.may("Restores/StartRollback") { "Lock or roll back" } @else { "Lock" }
                    }
                }
                @if snapshot.is_visible() && snapshot.pins == 0 && snapshot.locked_until.is_none() && page.may("Snapshots/Delete") {
                    a.button.danger href={ "/snapshots/" (snapshot.id.0) "/delete" } { "Delete" }
                }
            } }
        }
    }
}

/// Says what a snapshot covers.
pub fn covered(snapshot: &Snapshot) -> Markup {
    html! { @if let Some(root) = &snapshot.root { (ui::name(&root.path.absolute())) } @else { "All files" } }
}

pub async fn create(page: Page, Form(fields): Form<Fields>) -> PageResult {
    let name = fields.exact("name").to_owned();
    match Box::pin(submit(&page, &name, fields.exact("path"))).await {
        Ok(()) => Ok(page.redirect("/snapshots", format!("Created snapshot {name}."))),
        Err(error) => render(page, fields.rejected(error)).await,
    }
}

async fn submit(page: &Page, name: &str, path: &str) -> Result<()> {
    // The name appears in `.snapshot` directories.
    Name::new(name.to_owned()).map_err(PageError::invalid)?;
    page.client().await?.create_directory_snapshot(name, path.as_bytes()).await?;
    Ok(())
}
