//! The form that adds a site. The private key and the passphrase are in memory until the response has been sent.

use axum::extract::Form;
use maud::{Markup, html};
use repo::{NewSite, RecoveryKit};
use runtime::{Seed, blocking};
use site::Provider;
use types::{ClusterId, Site, SiteCredentials, SiteIdentity, SiteSettings};
use wire::v1;

use super::{bucket, kit};
use crate::form::{Fields, Frame};
use crate::{Page, PageError, PageResult, Result, ui};

const ADD_SITE: Frame<'static> = Frame::new("Add a site", "/sites", "Sites/Add", "Add site");

/// A site that has just been added, and its kit.
pub struct Added {
    pub site: Site,
    pub kit: RecoveryKit,
}

pub async fn add(page: Page, Form(fields): Form<Fields>) -> PageResult {
    match Box::pin(submit(&page, &fields)).await {
        Ok(added) => Ok(kit::offer(&page, &added.site, &added.kit)),
        Err(error) => super::render(&page, &fields.rejected(error)).await,
    }
}

/// Adds the site that `name` and the values of [`controls`] describe.
pub async fn submit(page: &Page, fields: &Fields) -> Result<Added> {
    // The API would refuse too, but only after the costly derivation of a key.
    page.require(ADD_SITE.method, "Only an admin can add a site.")?;
    page.require_confidential()?;
    let (location, settings) = bucket::parse(fields)?;
    let settings = SiteSettings {
        bandwidth_limit: fields.optional("bandwidth_limit"),
        bandwidth_timezone: fields.optional("bandwidth_timezone"),
        ..settings
    };
    site::settings::validate(&location, &settings).map_err(|error| PageError::refused(error.explain()))?;
    let credentials = SiteCredentials { identity: identity(location.provider(), fields)?, proxy_login: None };
    let passphrase = fields.new_secret("passphrase")?.to_owned();

    let client = page.client().await?;
    let cluster: ClusterId = client.status().await?.cluster.parse().map_err(PageError::invalid)?;
    let name = fields.text("name").to_owned();
    let generate = move || NewSite::generate(name, location.to_string(), cluster, &passphrase, &Seed::from_os());
    let NewSite { mut record, keys, objects } =
        blocking(generate).await.map_err(|error| PageError::invalid(error).at("passphrase"))?;
    *record.settings = settings;
    let request = v1::AddSiteRequest {
        request_id: String::new(),
        site: Some(record.into()),
        objects: objects.into_iter().map(|(name, bytes)| v1::NewObject { name, bytes }).collect(),
        metadata_key: keys.writer.metadata.expose().to_vec().into(),
        digest_key: keys.writer.digest.expose().to_vec().into(),
        credentials: Some(credentials.into()),
    };
    let site = client.add_site(request).await?;
    Ok(Added { kit: RecoveryKit::of_site(&site, keys.private.clone()), site })
}

pub fn identity_controls(fields: &Fields) -> Markup {
    let hint = "The S3 secret key, the Azure account key or Google's JSON key. If empty, each node uses its own role.";
    let key_id = fields.input("key_id", "Access key ID", "Only for S3.");
    html! { div.fields { (key_id) (fields.secret("secret", "Secret", hint)) } }
}

pub fn bandwidth_controls(fields: &Fields) -> Markup {
    let hint = "For the whole cluster: `2MiB/s`, or a timetable such as `08:00,1MiB/s 19:00,off Sat-08:00,pause`.";
    let zone = fields.input("bandwidth_timezone", "Time zone", "Of the timetable. If empty, UTC.");
    html! { div.fields { (fields.input("bandwidth_limit", "Bandwidth limit", hint)) (zone) } }
}

/// Parses the values of [`identity_controls`].
pub fn identity(provider: Option<Provider>, fields: &Fields) -> Result<Option<SiteIdentity>> {
    let identity = match (provider, fields.optional("key_id"), fields.optional("secret")) {
        (None, None, None) => return Ok(None),
        (None, ..) => {
            return Err(PageError::invalid("A `file://` site needs no credentials: leave them empty.").at("secret"));
        }
        (Some(_), None, None) => SiteIdentity::Ambient,
        (Some(Provider::S3), Some(id), Some(secret)) => SiteIdentity::AwsKey { id, secret, token: None },
        (Some(Provider::S3), ..) => {
            return Err(PageError::invalid("Enter both the access key ID and its secret.").at("secret"));
        }
        (Some(Provider::Azure), None, Some(key)) => SiteIdentity::AzureKey(key),
        (Some(Provider::Google), None, Some(key)) => SiteIdentity::GoogleKey(key),
        (Some(_), Some(_), _) => {
            return Err(PageError::invalid("Only S3 has an access key ID: leave it empty.").at("key_id"));
        }
    };
    Ok(Some(identity))
}

pub fn card(page: &Page, fields: &Fields) -> Markup {
    let controls = html! { div.fields { (fields.required("name", "Name", "")) } (controls(fields)) };
    fields.confidential_card(page, &ADD_SITE, controls)
}

/// Returns the controls for everything about a new site but its name.
pub fn controls(fields: &Fields) -> Markup {
    let passphrase_hint =
        format!("At least {} characters. It opens the backups, as the kit does.", repo::PASSPHRASE_LENGTH_MIN);
    html! {
        (bucket::controls(fields))
        div.fields { (fields.secret_twice("passphrase", "Passphrase", &passphrase_hint)) }
        details.more open[fields.is_rejected()] {
            summary { "More options: bandwidth" }
            (bandwidth_controls(fields))
            p.muted {
                "This node generates the key that decrypts the backups. It sees that key and the passphrase while it handles \
                 the request, and neither stores nor logs them."
            }
            (ui::shell_command("If no node may ever see them, run this on another machine instead:", "holdfast site add NAME URL"))
        }
    }
}
