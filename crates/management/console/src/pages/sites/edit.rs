//! The form that changes the labels, bandwidth limit and credentials of a site.

use axum::extract::{Form, Path};
use axum::response::Response;
use maud::html;
use site::Location;
use types::{Site, SiteCredentials, SiteId};
use wire::v1;

use crate::form::{Fields, Frame};
use crate::{Page, PageError, PageResult, Result};

pub fn path(site: &Site) -> String {
    format!("/sites/{}/edit", site.id.0)
}

pub async fn show(page: Page, Path(id): Path<u64>) -> PageResult {
    let site = find(&page, id).await?;
    let values = [
        ("organization", site.organization.as_str()),
        ("location", site.location.as_str()),
        ("bandwidth_limit", site.settings.bandwidth_limit.as_deref().unwrap_or_default()),
        ("bandwidth_timezone", site.settings.bandwidth_timezone.as_deref().unwrap_or_default()),
    ];
    Ok(render(&page, &site, &Fields::of(&values)))
}

pub async fn update(page: Page, Path(id): Path<u64>, Form(fields): Form<Fields>) -> PageResult {
    if has_key(&fields) {
        page.require_confidential()?;
    }
    let site = find(&page, id).await?;
    Ok(match Box::pin(submit(&page, site.clone(), &fields)).await {
        Ok(()) => page.redirect("/sites", format!("Updated site {}.", site.name)),
        Err(error) => render(&page, &site, &fields.rejected(error)),
    })
}

fn has_key(fields: &Fields) -> bool {
    fields.optional("key_id").or_else(|| fields.optional("secret")).is_some()
}

pub async fn find(page: &Page, id: u64) -> Result<Site> {
    let found = page.client().await?.sites().await?.into_iter().find(|site| site.id == SiteId(id));
    found.ok_or_else(|| PageError::not_found(format!("There is no site {id}. It may have been removed.")))
}

async fn submit(page: &Page, mut site: Site, fields: &Fields) -> Result<()> {
    let url: Location = site.url.parse().map_err(PageError::invalid)?;
    let identity = if has_key(fields) { super::add::identity(url.provider(), fields)? } else { None };
    site.organization = fields.text("organization").to_owned();
    site.location = fields.text("location").to_owned();
    site.settings.bandwidth_limit = fields.optional("bandwidth_limit");
    site.settings.bandwidth_timezone = fields.optional("bandwidth_timezone");
    let request = v1::UpdateSiteRequest {
        site: Some(site.into()),
        update_mask: Some(wire::mask(&["organization", "location", "settings"])),
        credentials: Some(SiteCredentials { identity, proxy_login: None }.into()),
    };
    page.client().await?.update_site(request).await?;
    Ok(())
}

fn render(page: &Page, site: &Site, fields: &Fields) -> Response {
    let action = path(site);
    let frame = Frame::new(&site.name, &action, "Sites/Update", "Save site");
    let credentials = html! {
        (fields.input("key_id", "New access key ID", "Only for S3."))
        (fields.secret("secret", "New secret", "If empty, the credentials stay as they are."))
    };
    let controls = html! {
        div.fields {
            (fields.input("organization", "Organization", "Who runs the storage."))
            (fields.input("location", "Location", "Where it is."))
        }
        (super::add::bandwidth_controls(fields))
        div.fields { (page.if_confidential(credentials)) }
    };
    fields.respond(page.render("Edit site", fields.card(page, &frame, controls)))
}
