//! The recovery kit of a site: its download, and the upload that proves that it was saved.
//!
//! Only that upload marks the kit as exported, and no backup starts before. If a download is lost, the passphrase yields
//! the kit again. The key is in memory only during a request, and is never stored or logged.

use std::sync::Arc;

use axum::extract::{Form, Multipart, Path};
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Markup, html};
use repo::{RecoveryKit, Repository, Unlock};
use types::Site;

use crate::form::{Fields, Frame};
use crate::{Page, PageError, PageResult, Result, ui};

const TITLE: &str = "Recovery kit";
const READ_KEYS: &str = "Sites/ReadKeyObjects";

/// Returns the path of a site's kit page.
pub fn path(site: &Site) -> String {
    format!("/sites/{}/kit", site.id.0)
}

pub async fn show(page: Page, Path(id): Path<u64>) -> PageResult {
    let site = find(&page, id).await?;
    Ok(render(&page, &site, &Fields::default(), &Fields::default()))
}

pub async fn unlock(page: Page, Path(id): Path<u64>, Form(fields): Form<Fields>) -> PageResult {
    page.require_confidential()?;
    let site = find(&page, id).await?;
    let unlocked = Box::pin(from_passphrase(&page, &site, fields.exact("passphrase").to_owned())).await;
    Ok(match unlocked {
        Ok(kit) => offer(&page, &site, &kit),
        Err(error) => render(&page, &site, &fields.rejected(error), &Fields::default()),
    })
}

pub async fn confirm(page: Page, Path(id): Path<u64>, upload: Multipart) -> PageResult {
    page.require_confidential()?;
    let site = find(&page, id).await?;
    let fields = Fields::read_upload(upload, &["kit"]).await?;
    if let Err(error) = confirm_saved(&page, &site, &fields).await {
        return Ok(render(&page, &site, &Fields::default(), &fields.rejected(error)));
    }
    Ok(page.redirect("/sites", format!("The kit opens site {}. Keep it outside the cluster.", site.name)))
}

async fn find(page: &Page, id: u64) -> Result<Site> {
    page.require(READ_KEYS, "Only an admin can handle a recovery kit.")?;
    super::edit::find(page, id).await
}

async fn from_passphrase(page: &Page, record: &Site, passphrase: String) -> Result<RecoveryKit> {
    let memory = site::Memory::default();
    for (name, bytes) in page.client().await?.key_objects(record.id).await?.objects {
        memory.replace(&name, Some(bytes));
    }
    let store = site::Site::over(&record.url, Arc::new(memory));
    let repository = Repository::open(&store, Unlock::Passphrase(passphrase.into()))
        .await
        .map_err(|error| PageError::invalid(error).at("passphrase"))?;
    let kit = repository.private_key().map(|private| RecoveryKit::of_site(record, private.clone()));
    let replaced = || PageError::new(StatusCode::CONFLICT, format!("{} now holds another repository.", record.url));
    kit.filter(|kit| kit.opens(record)).ok_or_else(replaced)
}

/// Marks a site's kit as exported, if the value of [`upload_control`] opens the site.
pub async fn confirm_saved(page: &Page, site: &Site, fields: &Fields) -> Result<()> {
    page.require_confidential()?;
    if !fields.is_checked("kit") {
        return Err(PageError::invalid("Choose the file of the recovery kit.").at("kit"));
    }
    let kit = uploaded(fields)?;
    if !kit.opens(site) {
        return Err(PageError::invalid(format!("This kit belongs to another site, at {}.", kit.url)).at("kit"));
    }
    page.client().await?.kit_exported(site.id).await?;
    Ok(())
}

/// Parses the value of the control `kit`.
pub fn uploaded(fields: &Fields) -> Result<RecoveryKit> {
    fields.exact("kit").parse().map_err(|error| PageError::invalid(error).at("kit"))
}

pub fn offer(page: &Page, site: &Site, kit: &RecoveryKit) -> Response {
    let body = html! { (ui::card("Save the kit", download(site, kit))) (confirmation(page, site, &Fields::default())) };
    page.render(TITLE, body)
}

/// Returns the button that saves the kit. The kit is part of the page, so that the node need not keep it for a second request.
pub fn download(site: &Site, kit: &RecoveryKit) -> Markup {
    html! {
        p {
            "The kit restores every backup at " strong { (ui::name(site.name.as_bytes())) } ", even without this cluster. \
             Anyone who has it and can read the site can read your files. Keep it outside the cluster."
        }
        p { (ui::download(&format!("{}.kit", site.name), &kit.to_text(), "Download recovery kit")) }
    }
}

fn render(page: &Page, site: &Site, passphrase: &Fields, upload: &Fields) -> Response {
    let action = path(site);
    let frame = Frame::new("Get the kit", &action, READ_KEYS, "Unlock kit");
    let hint =
        "This node sees the passphrase and the key while it handles the request, and neither stores nor logs them.";
    let controls = html! { div.fields { (passphrase.secret("passphrase", "Passphrase of the site", hint)) } };
    let body = html! {
        nav.crumbs { a href="/sites" { "All sites" } " / " (ui::name(site.name.as_bytes())) }
        (passphrase.confidential_card(page, &frame, controls))
        (confirmation(page, site, upload))
    };
    upload.respond(passphrase.respond(page.render(TITLE, body)))
}

pub fn upload_control(site: &Site, fields: &Fields) -> Markup {
    let hint = "This node compares its key with the site's, and neither stores nor logs it.";
    html! {
        @if !site.state.kit_exported { p { "No backup to this site starts until you have shown that the kit is saved." } }
        (fields.file("kit", "The saved file", hint, true))
    }
}

fn confirmation(page: &Page, site: &Site, upload: &Fields) -> Markup {
    let controls = html! { (upload.error(page)) (upload_control(site, upload)) button.primary { "Check kit" } };
    let form = page.upload_form(&format!("{}/confirm", path(site)), controls);
    ui::card("Check the saved kit", page.if_confidential(form))
}
