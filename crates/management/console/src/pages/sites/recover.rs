//! The form that recovers a lost cluster from a site. The recovery kit and the passphrase are only in memory, and never stored, logged or shown.

use axum::extract::Multipart;
use axum::response::Response;
use maud::html;
use types::SiteCredentials;
use wire::v1::{self, start_restore_request};

use super::bucket;
use crate::form::Fields;
use crate::{Page, PageError, PageResult, Result, ui};

pub const PATH: &str = "/recover";
/// The controls of the form. Other fields are ignored.
const CONTROLS: [&str; 7] = ["unlock", "kit", "passphrase", "at", "instant", "rehearse", "new_authority"];
/// The value of `unlock` for a recovery without the kit.
const WITH_PASSPHRASE: &str = "passphrase";

pub async fn show(page: Page) -> PageResult {
    require_admin(&page)?;
    Ok(render(&page, &Fields::default()))
}

pub async fn submit(page: Page, upload: Multipart) -> PageResult {
    require_admin(&page)?;
    page.require_confidential()?;
    let fields = Fields::read_upload(upload, &[&CONTROLS[..], &bucket::CONTROLS].concat()).await?;
    Ok(match Box::pin(start(&page, &fields)).await {
        Ok(job) => page.redirect(&format!("/jobs/{}", job.name), "The recovery has started."),
        Err(error) => render(&page, &fields.rejected(error)),
    })
}

fn require_admin(page: &Page) -> Result<()> {
    page.require("Restores/Start", "Only an admin can recover a cluster.")
}

async fn start(page: &Page, fields: &Fields) -> Result<v1::Job> {
    let has_kit = fields.text("unlock") != WITH_PASSPHRASE;
    let mut request = v1::StartRestoreRequest::default();
    let (location, settings) = if has_kit {
        let kit = super::kit::uploaded(fields)?;
        request.repository = kit.repository.to_string();
        request.private_key = kit.private.expose().to_vec().into();
        site::settings::from_kit_url(&kit.url).map_err(PageError::invalid)?
    } else {
        let missing = || PageError::invalid("Enter the passphrase of the backups.").at("passphrase");
        request.passphrase =
            fields.optional("passphrase").map(|_| fields.exact("passphrase").to_owned()).ok_or_else(missing)?;
        bucket::parse(fields)?
    };
    site::settings::validate(&location, &settings).map_err(|error| PageError::refused(error.explain()))?;
    let identity = super::add::identity(location.provider(), fields)?;
    let local = |text: &str| text.parse::<jiff::civil::DateTime>()?.to_zoned_datetime(page.zone.clone());
    let at = fields.parse("at", "As of", local)?;
    let cluster = v1::RecoverCluster {
        adopt: !fields.is_checked("rehearse"),
        instant: fields.is_checked("instant"),
        at: at.map(|time| v1::Timestamp { seconds: time.timestamp().as_second(), nanos: 0 }),
        has_kit,
        new_authority: fields.is_checked("new_authority"),
        deleted: false,
    };
    request.url = location.to_string();
    request.settings = Some(settings.into());
    request.credentials = Some(SiteCredentials { identity, proxy_login: None }.into());
    request.scope = Some(start_restore_request::Scope::Cluster(cluster));
    Ok(page.client().await?.start_restore(request).await?)
}

fn render(page: &Page, fields: &Fields) -> Response {
    let question = "Start the recovery? Unless it is a rehearsal, the old cluster can no longer back up to the site.";
    let kit_hint = "It is never stored or logged, and the nodes keep its key only until the recovery ends.";
    let has_kit = fields.text("unlock") != WITH_PASSPHRASE && page.query_text("unlock") != WITH_PASSPHRASE;
    let at_hint = "If empty, the newest backups. After ransomware, choose a time before the attack.";
    let body = html! {
        form.card method="post" enctype="multipart/form-data" action=(PATH) data-confirm=(question) {
            (page.csrf())
            (fields.error(page))
            p { "This restores the backups and the configuration into an empty cluster. Add the nodes that the data needs first." }
            @if has_kit {
                (fields.file("kit", "Recovery kit", kit_hint, true))
                p { a href={ (PATH) "?unlock=" (WITH_PASSPHRASE) } { "I have the passphrase, but no kit" } }
                (super::add::identity_controls(fields))
            } @else {
                input type="hidden" name="unlock" value=(WITH_PASSPHRASE);
                (bucket::controls(fields))
                div.fields { (fields.secret("passphrase", "Passphrase of the backups", "It is never stored or logged.")) }
                p { a href=(PATH) { "I have the recovery kit" } }
            }
            div.fields { (fields.local_time("at", "As of", at_hint)) }
            (fields.checkbox("instant", "Serve at once, and download the file data in the background"))
            (fields.checkbox("rehearse", "Only rehearse: never write to the site, and leave it with its owner"))
            (fields.checkbox("new_authority", "The lost cluster was compromised: reject its certificates, passwords and links"))
            p.muted { a href="/help/disaster-recovery" { "Open the guide" } }
            (ui::shell_command("This also recovers from several kits, or from a site that has moved:", "holdfast cluster recover --kit FILE"))
            button.primary { "Start recovery" }
        }
    };
    fields.respond(page.render("Recover from a backup", page.if_confidential(body)))
}
