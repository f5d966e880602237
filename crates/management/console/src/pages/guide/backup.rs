//! The step that adds a site, has its kit saved, and has the node protect all files there.

use std::time::Duration;

use axum::Form;
use axum::extract::Multipart;
use maud::{Markup, html};
use types::{Policy, Site};

use super::BACKUP;
use crate::form::Fields;
use crate::pages::sites::{add, kit};
use crate::{Page, PageError, PageResult, Result, ui};

pub const START_PATH: &str = "/guide/backup/start";
/// The interval of the continuous protection that the step offers.
const CONTINUOUS: Duration = Duration::from_secs(60);
const SITE_NAME: &str = "cloud";

pub async fn show(page: Page) -> PageResult {
    render(&page, &Fields::of(&[("name", SITE_NAME)])).await
}

pub async fn add_site(page: Page, Form(fields): Form<Fields>) -> PageResult {
    match Box::pin(add::submit(&page, &fields)).await {
        Ok(added) => {
            let body =
                html! { (kit::download(&added.site, &added.kit)) (start_form(&page, &added.site, &Fields::default())) };
            Ok(BACKUP.render(&page, &Fields::default(), body))
        }
        Err(error) => render(&page, &fields.rejected(error)).await,
    }
}

pub async fn start(page: Page, upload: Multipart) -> PageResult {
    let fields = Fields::read_upload(upload, &["kit", "continuous"]).await?;
    match Box::pin(protect(&page, &fields)).await {
        Ok(notice) => Ok(page.redirect(BACKUP.next(), notice)),
        Err(error) => render(&page, &fields.rejected(error)).await,
    }
}

async fn protect(page: &Page, fields: &Fields) -> Result<&'static str> {
    let client = page.client().await?;
    let site =
        client.sites().await?.into_iter().next().ok_or_else(|| PageError::not_found("The site has been removed."))?;
    if !site.state.kit_exported {
        kit::confirm_saved(page, &site, fields).await?;
    }
    let protection = client.protect("/", site.id, page.zone_name()).await?;
    let Policy { mut spec, modified, .. } = protection.policy;
    let is_continuous = fields.is_checked("continuous");
    if is_continuous && spec.continuous.is_none() {
        spec.continuous = Some(CONTINUOUS);
        client.update_policy(spec, modified).await?;
    }
    Ok(if is_continuous {
        "A backup has started. After it, changes are sent every minute."
    } else if protection.is_new_policy {
        "The first backup has started. All files will be backed up every night."
    } else {
        "A backup has started. A policy for all files existed already, and is unchanged."
    })
}

async fn render(page: &Page, fields: &Fields) -> PageResult {
    let body = if let Some(site) = page.client().await?.sites().await?.first() {
        html! {
            p { "Backups go to " (ui::name(site.url.as_bytes())) "." }
            @if !site.state.kit_exported {
                p { "If you have not saved its recovery kit, " a href=(kit::path(site)) { "download it again" } "." }
            }
            (start_form(page, site, fields))
        }
    } else {
        let controls = html! {
            p { "Create an empty bucket at your cloud provider, and a key for it. The backups are encrypted before they leave." }
            (fields.hidden("name"))
            (add::controls(fields))
        };
        page.if_confidential(BACKUP.form(page, fields, "Add bucket", controls))
    };
    Ok(BACKUP.render(page, fields, body))
}

fn start_form(page: &Page, site: &Site, fields: &Fields) -> Markup {
    let kit = html! { @if !site.state.kit_exported { (kit::upload_control(site, fields)) } };
    let controls = html! {
        (fields.error(page))
        (kit)
        (fields.checkbox("continuous", "Also send changes every minute"))
        p.muted { "A failed data disk then costs about a minute of work instead of a day's. Your provider charges for more requests." }
        button.primary { "Back up every night" }
    };
    page.upload_form(START_PATH, controls)
}
