//! The list of restores, and the progress and result of each.

use std::sync::Arc;

use axum::Extension;
use axum::extract::Path;
use axum::http::StatusCode;
use maud::{Markup, html};
use serde::Deserialize;
use web::format;
use wire::v1::{self, RestoreJob, RestorePhase, restore_job};

use super::from_snapshot::SnapshotRestores;
use crate::pages::browser::location::{Location, Source};
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult};

type Restores = Extension<Arc<SnapshotRestores>>;

/// What a restore reads from. Each kind has its own IDs.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Snapshot,
    Backup,
}

impl Kind {
    pub fn url(self, id: u64) -> String {
        match self {
            Self::Snapshot => format!("/restores/snapshot/{id}"),
            Self::Backup => format!("/restores/backup/{id}"),
        }
    }
}

pub async fn list(page: Page, Extension(restores): Restores) -> PageResult {
    let jobs = page.client().await?.restores().await?;
    let mut jobs: Vec<_> = jobs.into_iter().map(|job| (Kind::Backup, job)).collect();
    jobs.extend(restores.list().into_iter().rev().map(|job| (Kind::Snapshot, job)));
    jobs.sort_by_key(|(_, job)| std::cmp::Reverse(job.started.unwrap_or_default().seconds));
    let rows = html! {
        @for (kind, job) in &jobs {
            tr {
                td { a href=(kind.url(job.id)) { (destination(job)) } }
                td { (origin(job)) }
                td { (ui::ago(page.now(), job.started.unwrap_or_default().seconds)) }
                td { (counts(job.restored)) }
                td { (badge(job)) }
            }
        }
    };
    let hint = html! {
        "To get a file back, find it in a " a href="/snapshots" { "snapshot" } " or a " a href="/backups" { "backup" } "."
    };
    let body = if jobs.is_empty() {
        ui::empty("No restores", hint)
    } else {
        ui::table(&["Destination", "From", "Started", "Restored", "State"], rows)
    };
    Ok(page.render("Restores", ui::live("restores", body)))
}

pub async fn show(page: Page, Extension(restores): Restores, Path((kind, id)): Path<(Kind, u64)>) -> PageResult {
    let jobs = match kind {
        Kind::Snapshot => restores.list(),
        Kind::Backup => page.client().await?.restores().await?,
    };
    let unknown = "This restore is no longer listed. One from a snapshot also stops when this node restarts, and may \
                   then be incomplete.";
    let job = jobs.into_iter().find(|job| job.id == id).ok_or_else(|| PageError::not_found(unknown))?;
    let body = html! {
        (verdict(&job))
        @for warning in &job.warnings { (ui::alert(Tone::Warn, ui::message(warning))) }
        section.card { (facts(&job)) (buttons(&page, kind, &job)) }
        @if !job.failures.is_empty() { (failures(&job)) }
    };
    Ok(page.render("Restore", if job.finished.is_none() { ui::live("restore", body) } else { body }))
}

pub async fn cancel(page: Page, Extension(restores): Restores, Path((kind, id)): Path<(Kind, u64)>) -> PageResult {
    match kind {
        Kind::Backup => drop(page.client().await?.cancel_job(&wire::JobName::restore(id)).await?),
        Kind::Snapshot if page.may("Restores/Start") => restores.cancel(id),
        Kind::Snapshot => return Err(PageError::new(StatusCode::FORBIDDEN, "Only an admin may cancel a restore.")),
    }
    Ok(page.redirect(&kind.url(id), ""))
}

fn has_restored(job: &RestoreJob) -> bool {
    job.restored.unwrap_or_default() != v1::RestoreCounts::default()
}

fn badge(job: &RestoreJob) -> Markup {
    match job.phase() {
        RestorePhase::Finished if job.failed > 0 && !has_restored(job) => ui::badge(Tone::Bad, "failed"),
        RestorePhase::Finished if job.failed > 0 => ui::badge(Tone::Warn, "partial"),
        RestorePhase::Finished => ui::badge(Tone::Good, "succeeded"),
        RestorePhase::Failed => ui::badge(Tone::Bad, "failed"),
        RestorePhase::Cancelled if job.finished.is_none() => ui::badge(Tone::Info, "stopping"),
        RestorePhase::Cancelled => ui::badge(Tone::Neutral, "cancelled"),
        _ => ui::badge(Tone::Info, "running"),
    }
}

fn verdict(job: &RestoreJob) -> Markup {
    let problem = ui::message(&job.problem);
    let failed = format::plural(job.failed, "path", "paths");
    match job.phase() {
        RestorePhase::Finished if job.failed == 0 => {
            ui::alert(Tone::Good, html! { "Restored " (destination(job)) "." })
        }
        RestorePhase::Finished => ui::alert(Tone::Bad, html! { (failed) " could not be restored." }),
        RestorePhase::Failed => ui::alert(Tone::Bad, html! { "The restore failed: " (problem) }),
        RestorePhase::Cancelled if job.finished.is_none() => Markup::default(),
        RestorePhase::Cancelled => ui::alert(Tone::Warn, "The restore was cancelled. What it had restored remains."),
        _ if job.problem.is_empty() => Markup::default(),
        _ => ui::alert(Tone::Warn, html! { "Retrying: " (problem) }),
    }
}

fn facts(job: &RestoreJob) -> Markup {
    let done = job.restored.unwrap_or_default();
    let total = job.total.unwrap_or_default();
    let mut facts = vec![("State", badge(job))];
    facts.extend(scope(job).map(|scope| ("Path", ui::name(&scope.path))));
    facts.extend([("From", origin(job)), ("To", destination(job)), ("Restored", counts(job.restored))]);
    if job.finished.is_none() && total.files > 0 {
        let bar = ui::progress(done.bytes.saturating_add(done.files), total.bytes.saturating_add(total.files));
        facts.extend([("Total", counts(job.total)), ("Progress", bar)]);
    }
    facts.extend(job.started.map(|time| ("Started", ui::time(time.seconds))));
    facts.extend(job.finished.map(|time| ("Ended", ui::time(time.seconds))));
    ui::facts(&facts)
}

fn buttons(page: &Page, kind: Kind, job: &RestoreJob) -> Markup {
    let restored = scope(job).and_then(|scope| Location::parse(Source::Live, &scope.destination).ok());
    let question = "Cancel the restore? What it has restored remains.";
    html! {
        div.actions {
            @if job.finished.is_none() {
                @if page.may("Restores/Start") {
                    (page.button(&format!("{}/cancel", kind.url(job.id)), "Cancel restore", Some(question)))
                }
            } @else if let Some(restored) = restored.filter(|_| has_restored(job) && page.may("Namespace/Lookup")) {
                a.button.primary href=(restored.url("/files")) { "Show in Files" }
            }
        }
    }
}

fn failures(job: &RestoreJob) -> Markup {
    let unlisted = job.failed.saturating_sub(job.failures.len() as u64);
    let body = html! {
        @for failure in &job.failures { p { (ui::name(failure.as_bytes())) } }
        @if unlisted > 0 { p.muted { "And " (format::count(unlisted)) " more." } }
    };
    ui::card("Not restored", body)
}

/// Returns `None` for the recovery of a cluster.
fn scope(job: &RestoreJob) -> Option<&v1::RestorePath> {
    match &job.scope {
        Some(restore_job::Scope::Path(path)) => Some(path),
        _ => None,
    }
}

fn destination(job: &RestoreJob) -> Markup {
    scope(job).map_or_else(|| html! { "the whole cluster" }, |scope| ui::name(&scope.destination))
}

fn origin(job: &RestoreJob) -> Markup {
    html! {
        @if job.sources.is_empty() { (job.url) }
        @for source in &job.sources {
            div { "backup " (source.backup) " of policy " (ui::name(source.policy.as_bytes())) }
        }
    }
}

fn counts(counts: Option<v1::RestoreCounts>) -> Markup {
    let v1::RestoreCounts { directories, files, symlinks, special_files, hard_links, bytes } =
        counts.unwrap_or_default();
    let counts = [
        (files, "file", "files"),
        (directories, "directory", "directories"),
        (symlinks, "symbolic link", "symbolic links"),
        (special_files, "special file", "special files"),
        (hard_links, "hard link", "hard links"),
    ];
    html! {
        @for (count, one, many) in counts { @if count > 0 { (format::plural(count, one, many)) ", " } }
        (format::bytes(bytes))
    }
}
