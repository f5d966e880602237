//! The files that clients have open or locked.

use axum::extract::Form;
use maud::{Markup, html};
use wire::v1;

use super::browser::location::unescape;
use super::file_audit::actor;
use crate::form::Fields;
use crate::ui::{self, Tone};
use crate::{Page, PageResult};

pub const PATH: &str = "/open-files";
pub const CLOSE_PATH: &str = "/open-files/close";
const ROWS_MAX: usize = 500;
const QUESTION: &str = "End this client's connection? All of its files are closed, and what it has not saved is lost.";

/// The list does not refresh itself, because asking for a file recalls its leases.
pub async fn list(page: Page) -> PageResult {
    let request = v1::ListOpenFilesRequest { path: unescape(&page.query_text("path")).into(), local: false };
    let found = page.client().await?.open_files(request).await?;
    let locked = ui::badge(Tone::Warn, "locked");
    let table = ui::Table::of(found.files.iter().take(ROWS_MAX))
        .column("Path", |file| ui::name(&file.path))
        .column("User", |file| actor(file.actor.as_ref()))
        .column("Client", |file| ui::name(file.label.as_bytes()))
        .styled("Mode", "nowrap", |file| html! { (file.mode) @if file.locked { " " (locked) } })
        .column("", |file| html! { @if page.may("FileAudit/CloseOpenFile") { (close_button(&page, file)) } });
    let unreachable = format!("The SMB clients of these nodes are missing: {}.", found.unreachable_nodes.join(", "));
    let empty = ui::empty("No open files", "Clients of NFS version 3 do not open files, so they never appear here.");
    let body = html! {
        (page.search("path", "File or folder"))
        @if !found.unreachable_nodes.is_empty() { (ui::alert(Tone::Warn, unreachable)) }
        (table.or(empty))
        @if found.truncated || found.files.len() > ROWS_MAX { p.muted { "There are more. Search for a folder." } }
    };
    Ok(page.render("Open files", body))
}

pub async fn close(page: Page, Form(fields): Form<Fields>) -> PageResult {
    page.client().await?.close_open_file(v1::CloseOpenFileRequest { id: fields.text("id").to_owned() }).await?;
    Ok(page.redirect(PATH, "Ended the connection."))
}

fn close_button(page: &Page, file: &v1::OpenFile) -> Markup {
    let controls = html! { input type="hidden" name="id" value=(file.id); button.danger { "Close" } };
    page.inline_form(CLOSE_PATH, Some(QUESTION), controls)
}
