//! The list of restores, and the form that starts one from a snapshot or a backup. The recovery kit in it is parsed in
//! memory, and never stored, logged or shown.

use axum::extract::Multipart;
use axum::http::StatusCode;
use client::{Client, ExistingFiles};
use maud::{Markup, html};
use types::{NAME_LENGTH_MAX, Name};
use wire::JobName;
use wire::v1::{self, start_restore_request};

use crate::form::Fields;
use crate::pages::browser::listing::{self, Listing};
use crate::pages::browser::location::{Location, Source, escape, unescape};
use crate::pages::jobs::general;
use crate::pages::sites::kit;
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result};

/// The alternative names that are tried if the original one is in use.
const SUGGESTIONS_MAX: usize = 20;
const EXISTING: [(&str, &str); 3] = [
    ("", "Do not restore"),
    ("skip", "Keep its files, and add what is missing. This resumes a restore."),
    ("replace", "Replace the files that differ, after a snapshot"),
];
const NOT_EARLIER: &str = "Choose a snapshot or a backup to restore from.";

pub async fn list(page: Page) -> PageResult {
    let mut jobs = general::fetch(&page).await?;
    jobs.retain(|job| [JobName::RESTORE, JobName::SNAPSHOT_RESTORE].contains(&job.kind.as_str()));
    let hint = html! {
        "To get a file back, find it in a " a href="/snapshots" { "snapshot" } " or a " a href="/backups" { "backup" } "."
    };
    let body = if jobs.is_empty() { ui::empty("No restores", hint) } else { general::table(&page, &jobs) };
    Ok(page.render("Restores", ui::live("restores", body)))
}

pub async fn show(page: Page) -> PageResult {
    let location = Location::of(&page)?;
    let destination = free_destination(&page.client().await?, &location).await?;
    let notice = html! {
        @if destination.path != location.path {
            (ui::alert(Tone::Info, "The original path exists, so another one is suggested. To restore into it, enter it, and choose what happens to its files."))
        }
    };
    render(&page, &location, &Fields::of(&[("destination", &escape(&destination.path()))]), notice).await
}

pub async fn submit(page: Page, form: Multipart) -> PageResult {
    let location = Location::of(&page)?;
    let fields = Fields::read_upload(form, &["destination", "existing", "kit"]).await?;
    if fields.optional("kit").is_some() {
        page.require_confidential()?;
    }
    match Box::pin(start(&page, &location, &fields)).await {
        Ok(url) => Ok(page.redirect(&url, "")),
        Err(error) => render(&page, &location, &fields.rejected(error), Markup::default()).await,
    }
}

/// Returns the URL of the job.
async fn start(page: &Page, location: &Location, fields: &Fields) -> Result<String> {
    if !fields.exact("destination").starts_with('/') {
        return Err(PageError::invalid("The destination must be an absolute path.").at("destination"));
    }
    let client = page.client().await?;
    let destination = Location::parse(Source::Live, &unescape(fields.exact("destination")))?;
    let existing = ExistingFiles::of(fields.text("existing") == "replace", fields.text("existing") == "skip");
    if existing == ExistingFiles::Refuse && listing::find(&client, &destination.path, None).await?.is_some() {
        let message = "The destination exists. Choose another path, or whether to keep or to replace its files.";
        return Err(PageError::new(StatusCode::CONFLICT, message).at("destination"));
    }
    let started = match location.source {
        Source::Live => return Err(PageError::invalid(NOT_EARLIER)),
        // The destination would get the owner and the permissions of the source.
        Source::Backup(..) if existing == ExistingFiles::Replace && destination.path != location.path => {
            return Err(PageError::invalid("A backup replaces files only at their original path.").at("existing"));
        }
        Source::Snapshot(snapshot) => {
            client.start_snapshot_restore(snapshot, &location.file_path()?, &destination.file_path()?, existing).await?
        }
        Source::Backup(site, backup) => {
            let kit = fields.optional("kit").map(|_| kit::uploaded(fields)).transpose()?;
            let path = v1::RestorePath {
                backup: backup.0,
                path: location.path().into(),
                destination: destination.path().into(),
                overwrite: existing == ExistingFiles::Replace,
                skip_existing: existing == ExistingFiles::Skip,
                ..v1::RestorePath::default()
            };
            let request = v1::StartRestoreRequest {
                site: Some(site.0),
                private_key: kit.map(|kit| kit.private.expose().to_vec()).unwrap_or_default().into(),
                scope: Some(start_restore_request::Scope::Path(path)),
                ..Default::default()
            };
            client.start_restore(request).await?
        }
    };
    let name = general::wait_briefly(page, &client, &started).await?;
    Ok(format!("/jobs/{name}"))
}

/// Returns the original path if it is free, or else a similar one.
async fn free_destination(client: &Client, original: &Location) -> Result<Location> {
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

async fn render(page: &Page, location: &Location, fields: &Fields, notice: Markup) -> PageResult {
    let listing = Listing::read(page, location, &[], 0).await?;
    let version = listing.version.ok_or_else(|| PageError::invalid(NOT_EARLIER))?;
    let key = match location.source {
        Source::Backup(..) => page.if_confidential(key_fields(fields)),
        _ => Markup::default(),
    };
    let facts = [
        ("Path", html! { (ui::name(&location.path())) " " span.muted { (listing.found.attributes.kind.to_string()) } }),
        ("From", html! { (version.label) ", taken " (ui::time(version.time)) }),
    ];
    let hint = r"Missing folders above it get the owner and permissions that they have in the snapshot or backup, or else belong to root. `\xNN` stands for one byte.";
    let body = html! {
        (notice)
        form.card.restore method="post" enctype="multipart/form-data" action=(location.url("/restores/new")) {
            (page.csrf())
            (fields.error(page))
            (ui::facts(&facts))
            (fields.required("destination", "Restore to", hint))
            (fields.select("existing", "If it exists", "Files that exist only there stay in any case. A snapshot that precedes the restore stays until you delete it.", &EXISTING))
            (key)
            div.actions {
                button.primary { "Start restore" }
                a.button href=(location.parent().url("/files")) { "Cancel" }
            }
        }
    };
    Ok(fields.respond(page.render("Restore", body)))
}

fn key_fields(fields: &Fields) -> Markup {
    let hint = "The cluster cannot decrypt its backups without the site's recovery kit. The kit is never \
                stored or logged, and the nodes keep its key only until the restore ends.";
    html! {
        (fields.file("kit", "Recovery kit", hint, false))
        details {
            summary { "Paste the kit instead" }
            textarea.mono name="kit" rows="9" aria-label="Text of the recovery kit" autocomplete="off" spellcheck="false" {}
        }
    }
}
