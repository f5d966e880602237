//! The form for a person who leaves: it blocks the account, and hands over or deletes the homes and the recycle bins.
//!
//! Each step can be repeated, and the form lists only what the person still has. So after a failure it is simply submitted again.

use axum::extract::{Form, Path};
use client::Client;
use maud::{Markup, html};
use types::RelativePath;
use wire::v1::personal_directory::Kind;
use wire::{JobName, v1};

use super::account;
use crate::form::{Fields, Frame};
use crate::pages::{incident, names};
use crate::{Page, PageError, PageResult, Result};

const METHOD: &str = "Trees/HandOver";
const HAND_OVER: &str = "hand_over";
const DELETE: &str = "delete";
const FATES: [(&str, &str); 3] = [
    (HAND_OVER, "Hand over to the user below"),
    (DELETE, "Delete, and keep a snapshot for a week"),
    ("keep", "Leave as it is"),
];

pub async fn show(page: Page, Path(name): Path<String>) -> PageResult {
    Box::pin(render(&page, &name, &Fields::default())).await
}

pub async fn submit(page: Page, Path(name): Path<String>, Form(fields): Form<Fields>) -> PageResult {
    // Closing the page must not leave a handover half done.
    let app = page.app.clone();
    let leaving = async move {
        match Box::pin(leave(&page, &name, &fields)).await {
            Ok(notice) => Ok(page.redirect(&account::url(&name), notice)),
            Err(error) => Box::pin(render(&page, &name, &fields.rejected(error))).await,
        }
    };
    app.detached("leaver", leaving).await?
}

/// Returns the person's homes, and the bins outside them. A bin in a home shares its fate.
async fn belongings(client: &Client, name: &str) -> Result<Vec<v1::PersonalDirectory>> {
    let account = client.get_account(v1::AccountName { name: name.to_owned() }).await?;
    let Some(uid) = account.uid else { return Ok(Vec::new()) };
    let all = client.personal_directories(v1::ListPersonalRequest { user: uid.to_string() }).await?.directories;
    let names = |directory: &v1::PersonalDirectory| RelativePath::parse(&directory.path).unwrap_or_default().names();
    let homes: Vec<_> = all.iter().filter(|directory| directory.kind() == Kind::Home).map(names).collect();
    let is_in_home = |bin: &v1::PersonalDirectory| homes.iter().any(|home| names(bin).starts_with(home));
    Ok(all.into_iter().filter(|directory| directory.kind() == Kind::Home || !is_in_home(directory)).collect())
}

/// The control of a directory is named by its inode, so that one which has appeared since the form was shown is left alone.
fn control_name(directory: &v1::PersonalDirectory) -> String {
    format!("fate.{}", directory.lin)
}

async fn leave(page: &Page, name: &str, fields: &Fields) -> Result<String> {
    let client = page.client().await?;
    let directories = belongings(&client, name).await?;
    let fate = |directory| fields.text(&control_name(directory));
    if directories.iter().any(|directory| fate(directory) == DELETE) {
        fields.require_confirmation()?;
    }
    let recipient = fields.text("user");
    if directories.iter().any(|directory| fate(directory) == HAND_OVER) {
        let found = if recipient.is_empty() { None } else { Box::pin(names::look_up(page, recipient)).await?.uid };
        let is_other =
            |uid: &u32| directories.iter().flat_map(|directory| &directory.owner).all(|owner| owner.id != *uid);
        found
            .filter(is_other)
            .ok_or_else(|| PageError::invalid("Enter the name of another user, who gets the files.").at("user"))?;
    }
    let mut notice = Box::pin(incident::block_user(&client, name, true)).await?;
    for directory in &directories {
        let v1::PersonalDirectory { path, lin, .. } = directory.clone();
        let shown = web::name::display(&path);
        match fate(directory) {
            HAND_OVER => {
                let handed =
                    client.hand_over(v1::HandOverRequest { path, lin, recipient: recipient.to_owned() }).await?;
                let job = handed.job.map(|job| format!(" (job {})", JobName::acl(job))).unwrap_or_default();
                notice += &format!(" {recipient} gets {}{job}.", web::name::display(&handed.path));
            }
            DELETE => {
                let started = client.delete_tree(v1::DeleteTreeRequest { path, lin, ..Default::default() }).await?;
                notice += &format!(" Job {} deletes {shown}.", started.job.unwrap_or_default().name);
            }
            _ => {}
        }
    }
    Ok(notice)
}

async fn render(page: &Page, name: &str, fields: &Fields) -> PageResult {
    let directories = belongings(&page.client().await?, name).await?;
    let recipient = names::user_control(page, fields).await?;
    let controls = html! {
        p {
            "This blocks the account at once: its connections end, and its links stop working. Its files in shared folders stay as \
             they are."
        }
        @for directory in &directories { (fate_control(fields, directory)) }
        @if directories.is_empty() {
            p.muted { "The person has no home folder and no recycle bin." }
        } @else {
            div.fields { (recipient) }
            p.muted {
                "A home folder moves into that user's own. A recycle bin stays where it is, and its files still expire. The user \
                 becomes the owner of the person's files in them, except for those with a hard link elsewhere."
            }
            div.leaver { (fields.confirmation("A deletion is final after a week.")) }
        }
    };
    let action = format!("{}/leave", account::url(name));
    let form =
        fields.card(page, &Frame::new("Account and files", &action, METHOD, "Block the account and go on"), controls);
    let body = html! { nav.crumbs { a href="/users" { "All users" } " / " (account::link(page, name)) } (form) };
    Ok(fields.respond(page.render(&format!("{} leaves", web::name::display(name.as_bytes())), body)))
}

fn fate_control(fields: &Fields, directory: &v1::PersonalDirectory) -> Markup {
    let kind = if directory.kind() == Kind::Home { "Home folder" } else { "Recycle bin" };
    let label = format!("{kind} in {}", web::name::display(directory.export.as_bytes()));
    html! { div.fields { (fields.select(&control_name(directory), &label, &web::name::display(&directory.path), &FATES)) } }
}
