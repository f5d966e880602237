//! A suspected ransomware attack: leads from the alert through blocking and a preview to the undo.
//!
//! The preview and the undo are rollbacks with a filter, so they continue on the pages of the snapshot.

use axum::extract::Form;
use client::Client;
use maud::{Markup, html};
use types::{Network, Snapshot, SnapshotId};
use web::format;
use wire::{AlertCode, v1};

use super::browser::location::escape;
use super::file_audit;
use crate::form::{self, Fields};
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

pub const PATH: &str = "/incident";
/// The method that a user needs to see the page.
pub const METHOD: &str = "FileAudit/GetIncident";
pub const DISMISS_PATH: &str = "/incident/dismiss";
const BLOCK_USER: &str = "block";
const UNBLOCK_USER: &str = "unblock";
const BLOCK_ADDRESS: &str = "block_address";

pub async fn show(page: Page) -> PageResult {
    let client = page.client().await?;
    let Some(incident) = client.incident().await? else {
        let hint =
            html! { "A user's changes can be undone at any time, under " a href="/snapshots" { "Snapshots" } "." };
        return Ok(page.render("Incident", ui::empty("No attack is suspected", hint)));
    };
    let snapshots = client.snapshots().await?;
    let snapshot_of = |part: &v1::Incident| snapshots.iter().find(|snapshot| snapshot.name == part.snapshot);
    let undo_all = html! {
        (undo(&page, &incident, snapshot_of(&incident)))
        @for part in &incident.elsewhere {
            h3 { "Also in " (ui::name(&part.path)) ": " (format::plural(part.files, "file", "files")) }
            (undo(&page, part, snapshot_of(part)))
        }
    };
    let body = html! {
        (summary(&page, &incident, snapshot_of(&incident).map(|snapshot| snapshot.id)))
        (ui::card("1. Stop the writer", suspects(&page, &incident)))
        (ui::card("2. Undo the changes", undo_all))
        (ui::card("3. End the incident", end(&page)))
    };
    Ok(page.render("Incident", body))
}

pub async fn block(page: Page, Form(fields): Form<Fields>) -> PageResult {
    let client = page.client().await?;
    let target = fields.text("target");
    let notice = match fields.text(form::SECTION) {
        BLOCK_USER => Box::pin(block_user(&client, target, true)).await?,
        UNBLOCK_USER => Box::pin(block_user(&client, target, false)).await?,
        BLOCK_ADDRESS => Box::pin(block_address(&client, target)).await?,
        _ => return Err(form::unknown_section()),
    };
    Ok(page.redirect(PATH, notice))
}

/// Blocks or unblocks a user, and returns the notice.
pub async fn block_user(client: &Client, name: &str, is_blocked: bool) -> Result<String> {
    let warnings = client.block_user(name, is_blocked).await?;
    let verb = if is_blocked { "Blocked" } else { "Unblocked" };
    let notes: Vec<_> = warnings.iter().map(|warning| crate::problem::sentences(" Note: ", &warning.into())).collect();
    Ok(format!("{verb} user {name}.{}", notes.concat()))
}

/// Blocks the address on every export, because an infected host would turn to the others.
async fn block_address(client: &Client, address: &str) -> Result<String> {
    let network = String::from(address.parse::<Network>().map_err(PageError::invalid)?);
    for mut export in client.exports().await? {
        if !export.blocked.contains(&network) {
            export.blocked.push(network.clone());
            let update_mask = Some(wire::mask(&["blocked"]));
            let request = v1::UpdateExportRequest { export: Some(export), update_mask, validate_only: false };
            client.update_export(request).await?;
        }
    }
    Ok(format!("Blocked {address} on every share. The page of a share unblocks it."))
}

pub async fn dismiss(page: Page, Form(fields): Form<Fields>) -> PageResult {
    let lines = fields.text("accept").lines().filter(|line| !line.is_empty());
    let accepted_paths = lines.map(|line| line.to_owned().into()).collect();
    let code = AlertCode::RansomwareSuspected.name().to_owned();
    page.client().await?.dismiss_alert(v1::DismissAlertRequest { code, accepted_paths }).await?;
    Ok(page.redirect("/", "Dismissed the alert."))
}

fn summary(page: &Page, incident: &v1::Incident, snapshot: Option<SnapshotId>) -> Markup {
    let name = ui::name(incident.snapshot.as_bytes());
    let snapshot = html! {
        @if let Some(id) = snapshot { a href={ "/snapshots/" (id.0) } { (name) } } @else { (name) " (deleted)" }
        @if !incident.snapshot_clean { " " (ui::badge(Tone::Warn, "already has encrypted files")) }
    };
    let activity = file_audit::url("path", &escape(&incident.path));
    let facts = [
        ("Detected", ui::ago_or(page.now(), incident.detected, "unknown")),
        ("Folder", html! { (ui::name(&incident.path)) " " a href=(activity) { "(file activity)" } }),
        ("Snapshot", snapshot),
    ];
    let text = html! {
        "At least " (format::plural(incident.files, "file looks", "files look")) " encrypted. "
        a href="/help/runbooks#ransomware" { "Open the runbook" }
    };
    html! { (ui::alert(Tone::Bad, html! { div { (text) } })) section.card { (ui::facts(&facts)) } }
}

fn suspects(page: &Page, incident: &v1::Incident) -> Markup {
    if incident.suspects.is_empty() {
        return html! { p { "The file audit does not name a writer. See the alert on the " a href="/" { "overview" } "." } };
    }
    let table = ui::Table::of(&incident.suspects)
        .column("Suspect", |suspect| file_audit::actor(suspect.actor.as_ref()))
        .number("Files", |suspect| format::count(suspect.files))
        .column("", |suspect| html! { @if suspect.blocked { (ui::badge(Tone::Good, "blocked")) } })
        .column("", |suspect| html! { div.actions { (block_buttons(page, suspect)) } });
    let is_asserted = |actor: &v1::Actor| !actor.verified && actor.principal.is_none() && actor.uid.is_some();
    html! {
        (table)
        @if incident.suspects.iter().filter_map(|suspect| suspect.actor.as_ref()).any(is_asserted) {
            p.muted { "An NFS client can claim to be any user, so block its address." }
        }
    }
}

fn address(suspect: &v1::Suspect) -> &str {
    suspect.actor.as_ref().map_or("", |actor| actor.address.as_str())
}

fn block_buttons(page: &Page, suspect: &v1::Suspect) -> Markup {
    let button = |section: &str, target: &str, label: &str, question: String| {
        let target = html! { input type="hidden" name="target" value=(target); };
        page.inline_form(PATH, Some(&question), html! { (form::section(section)) (target) button { (label) } })
    };
    let user = web::name::display(suspect.user.as_bytes());
    let address = address(suspect);
    html! {
        @if !suspect.user.is_empty() && page.may("FileAudit/BlockUser") {
            // A suspect also counts as blocked if only its host is.
            (button(BLOCK_USER, &suspect.user, "Block user", format!("Block {user}, and end their connections?")))
            @if suspect.blocked { (button(UNBLOCK_USER, &suspect.user, "Unblock user", format!("Unblock {user}?"))) }
        }
        @if !address.is_empty() && page.may("Exports/Update") {
            (button(BLOCK_ADDRESS, address, "Block address", format!("Block everyone at {address} on every share?")))
        }
    }
}

fn undo(page: &Page, incident: &v1::Incident, snapshot: Option<&Snapshot>) -> Markup {
    let Some(snapshot) = snapshot else {
        return html! { p { "The snapshot is gone. Restore the files from one of the " a href="/backups" { "backups" } "." } };
    };
    let is_known = |suspect: &&v1::Suspect| !suspect.user.is_empty() || !address(suspect).is_empty();
    html! {
        p { "An undo returns what one suspect has changed since the snapshot, and keeps the work of everyone else." }
        @if page.may("Restores/StartRollback") {
            @for suspect in incident.suspects.iter().filter(is_known) { (undo_form(page, incident, snapshot, suspect)) }
        }
        p.muted { "The " a href={ "/snapshots/" (snapshot.id.0) } { "page of the snapshot" } " rolls back everyone's changes." }
    }
}

fn undo_form(page: &Page, incident: &v1::Incident, snapshot: &Snapshot, suspect: &v1::Suspect) -> Markup {
    // An account may have been used from several hosts.
    let user = suspect.user.as_str();
    let (filter, value) = if user.is_empty() { ("changed_from", address(suspect)) } else { ("changed_by", user) };
    let path = escape(&incident.path);
    let fields = Fields::of(&[("path", path.as_str()), (filter, value)]);
    let hint = if snapshot.root.is_none() {
        "Enter `/` to include the changes elsewhere. The preview changes nothing."
    } else {
        "The preview changes nothing."
    };
    let controls = html! {
        h3 { (file_audit::actor(suspect.actor.as_ref())) }
        (fields.hidden(filter))
        (fields.required("path", "Folder", hint))
        p { button.primary { "Preview undo" } }
    };
    page.form(&format!("/snapshots/{}/rollbacks", snapshot.id.0), controls)
}

fn end(page: &Page) -> Markup {
    let question = "Dismiss the alert? The files count as sound from now on.";
    let hint = "The alert stays while any other file looks encrypted. One file or folder on each line.";
    let paths = html! { textarea.mono name="accept" rows="2" spellcheck="false" {} };
    html! {
        p {
            "Check the files first. Suspects stay blocked, and the last clean backups stay held until you release them under "
            a href="/backups" { "Backups" } "."
        }
        @if page.may("Alerts/Dismiss") {
            form method="post" action=(DISMISS_PATH) data-confirm=(question) {
                (page.csrf())
                (ui::field("Files that may stay encrypted", hint, paths))
                p { button.danger { "Dismiss the alert" } }
            }
        }
    }
}
