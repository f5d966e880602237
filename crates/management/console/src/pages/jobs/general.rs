//! The list and the page of jobs other than backups.

use std::ops::ControlFlow;
use std::time::Duration;

use client::Client;
use maud::{Markup, Render as _, html};
use types::problem::Problem;
use web::format;
use wire::JobName;
use wire::v1::{self, JobState, RestoreJob, RestorePhase, RollbackJob, restore_job};

use crate::pages::browser::deletion;
use crate::pages::browser::location::{Location, Source};
use crate::ui::{self, Tone};
use crate::{Page, PageError, PageResult, Result, problem};

const BRIEF: Duration = Duration::from_secs(2);

/// Returns the name of a job that has just started, after a short wait, so that a brief job is shown with its result at once.
pub async fn wait_briefly(page: &Page, client: &Client, job: &v1::Job) -> Result<JobName> {
    let name: JobName = job.name.parse().map_err(PageError::invalid)?;
    let _still_running = page.clock().timeout(BRIEF, client.watch_job(&name, |_| ControlFlow::Continue(()))).await;
    Ok(name)
}

/// Returns the jobs, newest first. Each kind bounds its history.
pub async fn fetch(page: &Page) -> Result<Vec<v1::Job>> {
    let mut jobs = page.client().await?.jobs(v1::ListJobsRequest { page_size: u32::MAX, ..Default::default() }).await?;
    jobs.retain(|job| job.kind != JobName::BACKUP);
    Ok(jobs)
}

pub fn table(page: &Page, jobs: &[v1::Job]) -> Markup {
    let attention = ui::badge(Tone::Warn, "needs attention");
    ui::Table::of(jobs)
        .styled("Job", "nowrap", |job| html! { a href={ "/jobs/" (job.name) } { (job.name) } })
        .column("Subject", |job| ui::name(job.subject.as_bytes()))
        .column("State", |job| html! { (state(job)) @if !job.problems.is_empty() { " " (attention) } })
        .styled("Started", "nowrap", |job| ui::ago(page.now(), job.start_time.unwrap_or_default().seconds))
        .column("Details", |job| {
            html! {
                @if let Some(current) = &job.progress { (progress(current)) }
                @if let Some(error) = &job.error { (problem::text(&Problem::from(error).text)) }
            }
        })
        .render()
}

pub async fn show(page: Page, name: &JobName) -> PageResult {
    let job = page.client().await?.job(name).await?;
    let restore: RestoreJob = job.unpack().unwrap_or_default();
    let rollback: RollbackJob = job.unpack().unwrap_or_default();
    let undo = deletion::undo(&page, &job).await?;
    let body = html! {
        (deletion::verdict(&job).unwrap_or_else(|| verdict(&page, &job, &restore)))
        (undo)
        (resumption(&page, &job, &restore))
        (recovery_notes(&page, &restore))
        (crate::pages::heal::outcome(&job))
        @for warning in &restore.warnings { (ui::alert(Tone::Warn, problem::note(&page, warning))) }
        section.card { (facts(&job, &restore)) (buttons(&page, &job, &restore)) }
        @if !job.problems.is_empty() { (problems(&page, &job)) }
        @if !restore.failures.is_empty() { (ui::card("Not restored", notes(&page, &restore.failures, restore.failed))) }
        (rollback_notes(&page, &rollback))
    };
    Ok(page.render(&format!("Job {name}"), if job.has_ended() { body } else { ui::live("job", body) }))
}

/// Says how to continue a restore that has ended without all its files.
fn resumption(page: &Page, job: &v1::Job, restore: &RestoreJob) -> Markup {
    let is_restore = job.kind == JobName::SNAPSHOT_RESTORE || restored_path(restore).is_some();
    let has_stopped = job.has_ended() && job.state() != JobState::Succeeded;
    let destination = Location::parse(Source::Live, job.subject.as_bytes()).ok();
    let Some(destination) = destination.filter(|_| is_restore && has_stopped && page.may("Restores/Start")) else {
        return Markup::default();
    };
    let source = if job.kind == JobName::SNAPSHOT_RESTORE { "/snapshots" } else { "/backups" };
    let text = html! {
        "To resume, " a href=(source) { "start the same restore" } " to " (ui::name(&destination.path()))
        " again. Choose to keep the files that exist, unless this one was to replace them."
    };
    ui::alert(Tone::Info, text)
}

fn problems(page: &Page, job: &v1::Job) -> Markup {
    let body = html! {
        @for note in &job.problems { div { (problem::note(page, note)) } }
        @if job.has_ended() && page.may("Jobs/Dismiss") {
            (page.button(&format!("/jobs/{}/dismiss", job.name), "Dismiss", None))
        }
    };
    ui::card("Needs attention", body)
}

fn has_restored(job: &RestoreJob) -> bool {
    job.restored.unwrap_or_default() != v1::RestoreCounts::default()
}

fn state(job: &v1::Job) -> Markup {
    let is_futile = job.state() == JobState::Partial && job.unpack().is_some_and(|restore| !has_restored(&restore));
    ui::state(if is_futile { "failed" } else { job.state_name() })
}

fn progress(progress: &v1::JobProgress) -> Markup {
    let is_bytes = progress.unit() == v1::job_progress::Unit::Bytes;
    let amount = |value: u64| if is_bytes { format::bytes(value) } else { format::count(value) };
    html! {
        (progress.phase)
        @if progress.total > 0 {
            " " (ui::progress(progress.done, progress.total))
            " " (amount(progress.done)) " of " (amount(progress.total))
        }
        @if let Some(left) = progress.time_left { ", " (format::duration(left.seconds.unsigned_abs())) " left" }
    }
}

fn verdict(page: &Page, job: &v1::Job, restore: &RestoreJob) -> Markup {
    let failed = format::plural(restore.failed, "path", "paths");
    let error = job.error.as_ref().map(|error| problem::note(page, error)).unwrap_or_default();
    let hint = ui::shell_command("This prints the job's whole report:", &format!("holdfast job wait {}", job.name));
    match job.state() {
        JobState::Succeeded if restore.scope.is_some() => {
            ui::alert(Tone::Good, html! { "Restored " (ui::name(job.subject.as_bytes())) "." })
        }
        JobState::Partial if restore.failed > 0 => ui::alert(Tone::Bad, html! { (failed) " could not be restored." }),
        JobState::Partial => ui::alert(Tone::Warn, html! { "The job had to leave something out." (hint) }),
        JobState::Failed => ui::alert(Tone::Bad, html! { "The job failed: " (error) }),
        JobState::Cancelled => ui::alert(Tone::Warn, "The job was cancelled. What it had done remains."),
        _ => html! {
            @if let Some(note) = &restore.problem { (ui::alert(Tone::Warn, html! { "Retrying: " (problem::note(page, note)) })) }
        },
    }
}

/// Says what a finished recovery has brought back, and what is left to check.
fn recovery_notes(page: &Page, restore: &RestoreJob) -> Markup {
    let Some(restore_job::Scope::Cluster(cluster)) = &restore.scope else { return Markup::default() };
    if restore.standby.is_some() || !matches!(restore.phase(), RestorePhase::Finished | RestorePhase::Recalling) {
        return Markup::default();
    }
    let body = html! {
        @if let Some(time) = restore.configuration_time {
            p {
                "The configuration is as of " (ui::time_and_age(page.now(), time.seconds))
                ". Later changes are lost, unless a warning names them. Review the "
                a href="/users" { "users" } ", " a href="/shares" { "links" } ", " a href="/exports" { "shares" } ", "
                a href="/policies" { "policies" } ", " a href="/schedules" { "snapshot schedules" } " and "
                a href="/quotas" { "quotas" } "."
            }
        }
        @if restore.generation == 0 {
            p { "This was a rehearsal, so the site is read-only and its policies are paused." }
        } @else {
            p { "This cluster has taken over the site. The old one can no longer back up to it." }
        }
        @if cluster.new_authority {
            p { "No earlier certificate is valid. Issue new ones under " a href="/users/certificates" { "Certificates" } "." }
        }
        @if restore.phase() == RestorePhase::Recalling {
            p { "The files are being served, and " (format::bytes(restore.tiered_bytes)) " are still being downloaded." }
        } @else if restore.tiered_bytes > 0 {
            p { (format::bytes(restore.tiered_bytes)) " remain only at the site." }
        }
    };
    ui::card("After the recovery", body)
}

fn facts(job: &v1::Job, restore: &RestoreJob) -> Markup {
    let mut facts = vec![("State", state(job)), ("Subject", ui::name(job.subject.as_bytes()))];
    facts.extend(job.progress.as_ref().map(|current| ("Progress", progress(current))));
    facts.extend(restored_path(restore).map(|scope| ("Path", ui::name(&scope.path))));
    if restore.scope.is_some() {
        facts.extend([("From", origin(restore)), ("Restored", counts(restore.restored))]);
    }
    let undo = restore.changes.as_ref().map(|changes| &changes.undo_snapshot).filter(|name| !name.is_empty());
    facts.extend(undo.map(|name| ("Earlier state", html! { "in the snapshot " a href="/snapshots" { (name) } })));
    facts.extend(job.start_time.map(|time| ("Started", ui::time(time.seconds))));
    facts.extend(job.end_time.map(|time| ("Ended", ui::time(time.seconds))));
    ui::facts(&facts)
}

fn buttons(page: &Page, job: &v1::Job, restore: &RestoreJob) -> Markup {
    let restored = restored_path(restore).and_then(|scope| Location::parse(Source::Live, &scope.destination).ok());
    let question = "Cancel the job? What it has done remains.";
    html! {
        div.actions {
            @if !job.has_ended() {
                (page.button_for("Jobs/Cancel", &format!("/jobs/{}/cancel", job.name), "Cancel job", Some(question)))
            } @else if let Some(restored) = restored.filter(|_| has_restored(restore) && page.may("Namespace/Lookup")) {
                a.button.primary href=(restored.url("/files")) { "Show in Files" }
            }
        }
    }
}

/// Returns `None` for the recovery of a cluster.
const fn restored_path(job: &RestoreJob) -> Option<&v1::RestorePath> {
    if let Some(restore_job::Scope::Path(path)) = &job.scope { Some(path) } else { None }
}

/// Shows what an undo has left, and the settings that came back with their directories.
pub fn rollback_notes(page: &Page, report: &RollbackJob) -> Markup {
    html! {
        @if !report.permission_notes.is_empty() { (ui::card("Permissions", notes(page, &report.permission_notes, 0))) }
        @if report.left > 0 { (ui::card("Left as they are", lines(&report.left_paths, report.left))) }
        @if !report.reattached.is_empty() { (ui::card("Restored settings", lines(&report.reattached, 0))) }
    }
}

/// Lists the first of `total` lines.
fn lines(listed: &[String], total: u64) -> Markup {
    paragraphs(&Vec::from_iter(listed.iter().map(|line| ui::name(line.as_bytes()))), total)
}

fn paragraphs(listed: &[Markup], total: u64) -> Markup {
    let unlisted = total.saturating_sub(listed.len() as u64);
    html! {
        @for line in listed { p { (line) } }
        @if unlisted > 0 { p.muted { "And " (format::count(unlisted)) " more." } }
    }
}

/// Like [`lines`], followed by each of their remedies once.
fn notes(page: &Page, listed: &[v1::Problem], total: u64) -> Markup {
    let listed: Vec<_> = listed.iter().map(Problem::from).collect();
    let texts: Vec<_> = listed.iter().map(|note| problem::text(&note.text)).collect();
    html! { (paragraphs(&texts, total)) (problem::remedies(Some(page), &Problem::join(listed, "").remedies)) }
}

fn origin(job: &RestoreJob) -> Markup {
    html! {
        @if job.sources.is_empty() { (job.url) }
        @for source in &job.sources {
            div {
                "backup " (source.backup) " of policy " (ui::name(source.policy.as_bytes()))
                @if let Some(time) = source.snapshot_time { ", from " (ui::time(time.seconds)) }
            }
        }
    }
}

fn counts(counts: Option<v1::RestoreCounts>) -> Markup {
    let v1::RestoreCounts { directories, files, symlinks, special_files, hard_links, bytes } =
        counts.unwrap_or_default();
    let counts = [
        (files, "file", "files"),
        (directories, "folder", "folders"),
        (symlinks, "symbolic link", "symbolic links"),
        (special_files, "special file", "special files"),
        (hard_links, "hard link", "hard links"),
    ];
    html! {
        @for (count, one, many) in counts { @if count > 0 { (format::plural(count, one, many)) ", " } }
        (format::bytes(bytes))
    }
}
