//! The form that recovers a lost cluster from a site. The recovery kit is parsed in memory, and never stored, logged or shown.

use axum::extract::Multipart;
use axum::response::Response;
use maud::html;
use types::SiteCredentials;
use wire::v1::{self, start_restore_request};

use crate::form::Fields;
use crate::{Page, PageError, PageResult, Result, ui};

pub const PATH: &str = "/recover";
/// The controls of the form. Other fields are ignored.
const CONTROLS: [&str; 6] = ["kit", "key_id", "secret", "instant", "rehearse", "new_authority"];

pub async fn show(page: Page) -> PageResult {
    require_admin(&page)?;
    Ok(render(&page, &Fields::default()))
}

pub async fn submit(page: Page, upload: Multipart) -> PageResult {
    require_admin(&page)?;
    page.require_confidential()?;
    let fields = Fields::read_upload(upload, &CONTROLS).await?;
    Ok(match Box::pin(start(&page, &fields)).await {
        Ok(job) => page.redirect(&format!("/jobs/{}", job.name), "The recovery has started."),
        Err(error) => render(&page, &fields.rejected(error)),
    })
}

fn require_admin(page: &Page) -> Result<()> {
    page.require("Restores/Start", "Only an admin can recover a cluster.")
}

async fn start(page: &Page, fields: &Fields) -> Result<v1::Job> {
    let kit = super::kit::uploaded(fields)?;
    let (location, settings) = site::settings::from_kit_url(&kit.url).map_err(PageError::invalid)?;
    site::settings::validate(&location, &settings).map_err(|error| PageError::refused(error.explain()))?;
    let identity = super::add::identity(location.provider(), fields)?;
    let cluster = v1::RecoverCluster {
        adopt: !fields.is_checked("rehearse"),
        instant: fields.is_checked("instant"),
        has_kit: true,
        new_authority: fields.is_checked("new_authority"),
        ..Default::default()
    };
    let request = v1::StartRestoreRequest {
        url: location.to_string(),
        settings: Some(settings.into()),
        repository: kit.repository.to_string(),
        private_key: kit.private.expose().to_vec().into(),
        credentials: Some(SiteCredentials { identity, proxy_login: None }.into()),
        scope: Some(start_restore_request::Scope::Cluster(cluster)),
        ..Default::default()
    };
    Ok(page.client().await?.start_restore(request).await?)
}

fn render(page: &Page, fields: &Fields) -> Response {
    let question = "Start the recovery? Unless it is a rehearsal, the old cluster can no longer back up to the site.";
    let kit_hint = "It is never stored or logged, and the nodes keep its key only until the recovery ends.";
    let body = html! {
        form.card method="post" enctype="multipart/form-data" action=(PATH) data-confirm=(question) {
            (page.csrf())
            (fields.error(page))
            p { "This restores the newest backups and the configuration into an empty cluster. Add the nodes that the data needs first." }
            (fields.file("kit", "Recovery kit", kit_hint, true))
            (super::add::identity_controls(fields))
            (fields.checkbox("instant", "Serve at once, and download the file data in the background"))
            (fields.checkbox("rehearse", "Only rehearse: never write to the site, and leave it with its owner"))
            (fields.checkbox("new_authority", "The lost cluster was compromised: reject its certificates, passwords and share links"))
            p.muted { a href="/help/disaster-recovery" { "Open the guide" } }
            (ui::shell_command("This also recovers to an earlier time, from several kits, or from a site that has moved:", "holdfast cluster recover --kit FILE"))
            button.primary { "Start recovery" }
        }
    };
    fields.respond(page.render("Recover from a backup", page.if_confidential(body)))
}
