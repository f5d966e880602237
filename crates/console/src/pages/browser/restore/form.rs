//! The form that starts a restore. The recovery kit in it is parsed in memory, and never stored, logged or shown.

use std::sync::Arc;

use axum::Extension;
use axum::extract::Multipart;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use client::Client;
use maud::{Markup, html};
use repo::RecoveryKit;
use types::{NAME_LENGTH_MAX, Name, SiteId};

use super::from_backup;
use super::from_snapshot::SnapshotRestores;
use super::progress::Kind;
use crate::pages::browser::listing::{self, Listing};
use crate::pages::browser::location::{Location, Source, escape, unescape};
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult};

/// The alternative names that are tried if the original one is in use.
const SUGGESTIONS_MAX: usize = 20;
const NOT_EARLIER: &str = "Choose a snapshot or a backup to restore from.";

/// What the user has entered.
#[derive(Default)]
struct Fields {
    destination: String,
    /// The text of the uploaded or pasted kit.
    kit: Option<String>,
}

pub async fn show(page: Page) -> PageResult {
    let location = Location::of(&page)?;
    let destination = free_destination(&page.client().await?, &location).await?;
    let notice = html! {
        @if destination.path != location.path {
            (ui::alert(Tone::Info, "The original path exists and will not be overwritten, so another one is suggested."))
        }
    };
    render(&page, &location, &escape(&destination.path()), notice).await
}

pub async fn submit(page: Page, Extension(restores): Extension<Arc<SnapshotRestores>>, form: Multipart) -> PageResult {
    let location = Location::of(&page)?;
    let fields = Fields::read(form).await?;
    match Box::pin(start(&page, &restores, &location, &fields)).await {
        Ok(url) => Ok(page.redirect(&url, "")),
        Err(error) => {
            let alert = ui::alert(Tone::Bad, ui::message(&error.message));
            Ok((error.status, render(&page, &location, &fields.destination, alert).await?).into_response())
        }
    }
}

impl Fields {
    async fn read(mut form: Multipart) -> Result<Self, PageError> {
        let mut fields = Self::default();
        while let Some(field) = form.next_field().await.map_err(PageError::invalid)? {
            let name = field.name().unwrap_or_default().to_owned();
            let text = field.text().await.map_err(PageError::invalid)?;
            match name.as_str() {
                "destination" => fields.destination = text,
                "kit" if !text.trim().is_empty() => fields.kit = Some(text),
                _ => {}
            }
        }
        Ok(fields)
    }
}

/// Returns the URL of the restore's progress.
async fn start(
    page: &Page,
    restores: &Arc<SnapshotRestores>,
    location: &Location,
    fields: &Fields,
) -> Result<String, PageError> {
    if !fields.destination.starts_with('/') {
        return Err(PageError::invalid("The destination must be an absolute path."));
    }
    let client = page.client().await?;
    let destination = Location::parse(Source::Live, &unescape(&fields.destination))?;
    if listing::find(&client, &destination.path, None).await?.is_some() {
        let message = "The destination exists and will not be overwritten. Choose another path.";
        return Err(PageError::new(StatusCode::CONFLICT, message));
    }
    match location.source {
        Source::Live => Err(PageError::invalid(NOT_EARLIER)),
        Source::Snapshot(snapshot) => {
            Ok(Kind::Snapshot.url(restores.start(page, snapshot, location, &destination).await?))
        }
        Source::Backup(site, backup) => {
            let kit = fields.kit.as_deref().map(str::parse::<RecoveryKit>).transpose().map_err(PageError::invalid)?;
            Ok(Kind::Backup.url(from_backup::start(page, (site, backup), location, &destination, kit).await?))
        }
    }
}

/// Returns the original path if it is free, or else a similar one.
async fn free_destination(client: &Client, original: &Location) -> Result<Location, PageError> {
    let mut destination = original.within(Source::Live);
    for number in 1..=SUGGESTIONS_MAX {
        if listing::find(client, &destination.path, None).await?.is_none() {
            break;
        }
        let suffix = if number == 1 { ".restored".to_owned() } else { format!(".restored-{number}") };
        let mut name = original.path.components().last().unwrap_or(b"root").to_vec();
        name.truncate(NAME_LENGTH_MAX - suffix.len());
        name.extend(suffix.as_bytes());
        destination.path = original.parent().join(&Name::new(name).map_err(PageError::invalid)?).path;
    }
    Ok(destination)
}

async fn render(page: &Page, location: &Location, destination: &str, notice: Markup) -> PageResult {
    let listing = Listing::read(page, location, &[], 0).await?;
    let version = listing.version.ok_or_else(|| PageError::invalid(NOT_EARLIER))?;
    let key = match location.source {
        Source::Backup(site, _) => key_fields(page, site).await?,
        _ => Markup::default(),
    };
    let facts = [
        ("Path", html! { (ui::name(&location.path())) " " span.muted { (listing.found.attributes.kind.to_string()) } }),
        ("From", html! { (version.label) ", taken " (ui::time(version.time)) }),
    ];
    let input = html! { input name="destination" value=(destination) required spellcheck="false"; };
    let hint = r"Missing directories above it get the owner and permissions that they have in the snapshot or backup, or else belong to root. `\xNN` stands for one byte.";
    let body = html! {
        (notice)
        form.card.restore method="post" enctype="multipart/form-data" action=(location.url("/restores/new")) {
            (page.csrf())
            (ui::facts(&facts))
            (ui::field("Restore to", hint, input))
            (key)
            div.actions {
                button.primary { "Start restore" }
                a.button href=(location.parent().url("/files")) { "Cancel" }
            }
        }
    };
    Ok(page.render("Restore", body))
}

async fn key_fields(page: &Page, id: SiteId) -> Result<Markup, PageError> {
    let sites = page.client().await?.tiering_status().await?.sites;
    if sites.iter().any(|site| site.site == id.0 && site.has_read_key) {
        return Ok(
            html! { p.muted { "The cluster holds this site's key for tiering, so no recovery kit is needed." } },
        );
    }
    let hint = "The cluster cannot decrypt its backups without the file that `holdfast repo kit` wrote. The kit is never \
                stored or logged, and the nodes keep its key only until the restore ends.";
    Ok(html! {
        (ui::field("Recovery kit", hint, html! { input type="file" name="kit"; }))
        details {
            summary { "Paste the kit instead" }
            textarea.mono name="kit" rows="9" aria-label="Text of the recovery kit" autocomplete="off" spellcheck="false" {}
        }
    })
}
