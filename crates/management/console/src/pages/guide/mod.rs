//! The guide that leads from a new cluster to a protected share, with one short form for each step.
//!
//! The guide keeps no state: each step shows what the cluster has, so it can be skipped, repeated, or done on another page.

mod backup;
pub mod disks;
mod email;
mod sharing;

use axum::Router;
use axum::response::Response;
use axum::routing::{get, post};
use maud::{Markup, html};
use types::Lin;
use wire::v1;

use super::exports;
use crate::form::Fields;
use crate::{App, Page, PageResult, Result, ui};

/// A page of the guide.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Step {
    path: &'static str,
    title: &'static str,
}

const DISKS: Step = Step { path: "/guide/disks", title: "Disks" };
const PEOPLE: Step = Step { path: "/guide/people", title: "People" };
const SHARE: Step = Step { path: "/guide/share", title: "Share" };
const BACKUP: Step = Step { path: "/guide/backup", title: "Backup" };
const EMAIL: Step = Step { path: "/guide/email", title: "E-mail" };
const DONE: Step = Step { path: "/guide/done", title: "Connect" };
const NEW_SERVER: [Step; 6] = [DISKS, PEOPLE, SHARE, BACKUP, EMAIL, DONE];

const RECOVERY_DISKS: Step = Step { path: "/guide/recovery", title: "Disks" };
/// Everything but the disks comes from the backup.
const RECOVERY: [Step; 2] = [RECOVERY_DISKS, Step { path: "/recover", title: "Recovery kit" }];

pub fn routes() -> Router<App> {
    let disks =
        |step| get(move |page| disks::show(page, step)).post(move |page, fields| disks::submit(page, fields, step));
    Router::new()
        .route(DISKS.path, disks(DISKS))
        .route(RECOVERY_DISKS.path, disks(RECOVERY_DISKS))
        .route(PEOPLE.path, get(sharing::show_people).post(sharing::submit_people))
        .route(SHARE.path, get(sharing::show_share).post(sharing::submit_share))
        .route(BACKUP.path, get(backup::show).post(backup::add_site))
        .route(backup::START_PATH, post(backup::start))
        .route(EMAIL.path, get(email::show).post(email::submit))
        .route(DONE.path, get(done))
}

/// Returns the path of the first step for a new server, or for one that replaces a lost cluster.
pub const fn start(is_recovery: bool) -> &'static str {
    if is_recovery { RECOVERY_DISKS.path } else { DISKS.path }
}

impl Step {
    fn sequence(self) -> &'static [Self] {
        if self == RECOVERY_DISKS { &RECOVERY } else { &NEW_SERVER }
    }

    /// Returns the path of the following step, or of the overview.
    fn next(self) -> &'static str {
        self.sequence().iter().skip_while(|step| **step != self).nth(1).map_or("/", |step| step.path)
    }

    /// Responds with `body` below the list of steps. `fields` gives the status.
    fn render(self, page: &Page, fields: &Fields, body: Markup) -> Response {
        let steps = html! {
            ol.steps {
                @for step in self.sequence() {
                    li aria-current=[(*step == self).then_some("step")] { a href=(step.path) { (step.title) } }
                }
            }
        };
        fields.respond(page.render("Set up this server", html! { (steps) div.step { (ui::card(self.title, body)) } }))
    }

    /// Returns the step's form, with a link that skips it.
    fn form(self, page: &Page, fields: &Fields, button: &str, controls: Markup) -> Markup {
        let actions = html! { div.actions { button.primary { (button) } a.button href=(self.next()) { "Skip" } } };
        page.form(self.path, html! { (fields.error(page)) (controls) (actions) })
    }

    /// Returns the button of a step in which nothing is left to do.
    fn continue_button(self) -> Markup {
        html! { p { a.button.primary href=(self.next()) { "Continue" } } }
    }
}

async fn done(page: Page) -> PageResult {
    let client = page.client().await?;
    let shares: Vec<_> = client.exports().await?.into_iter().filter(|export| !export.smb_address.is_empty()).collect();
    let policies = client.schedule_status().await?.policies;
    let state = html! {
        @for share in &shares {
            (ui::command(&exports::unc_path(share)))
            @if !share.smb_problem.is_empty() { (ui::alert(ui::Tone::Bad, ui::message(&share.smb_problem))) }
        }
        @if shares.is_empty() { p { "There is no share yet. " a href=(SHARE.path) { "Create one" } "." } }
        p {
            @for policy in &policies { "Last backup: " (ui::ago_or(page.now(), policy.last_success, "none yet")) " " (ui::states(policy)) }
            @if policies.is_empty() { strong { "Nothing is backed up. " } a href=(BACKUP.path) { "Add a bucket" } "." }
        }
    };
    let body = html! {
        p {
            "On Windows, paste the address into File Explorer, and sign in with your own name and password. On macOS, choose \
             this server under Network in the Finder."
        }
        (ui::live("shares", state))
        p { a.button.primary href="/" { "Open the overview" } }
    };
    Ok(DONE.render(&page, &Fields::default(), body))
}

/// Returns the overview's card that leads an admin here, until there is a backup and a snapshot schedule. The cluster must be
/// ready.
pub async fn invitation(page: &Page, schedules: &v1::ScheduleStatusResponse) -> Result<Markup> {
    let has_backup = schedules.exposures.iter().any(|exposure| exposure.recovery_point.is_some());
    if (has_backup && !schedules.snapshot_schedules.is_empty()) || !page.may("Sites/Add") {
        return Ok(Markup::default());
    }
    let client = page.client().await?;
    let is_empty =
        client.sites().await?.is_empty() && client.read_entries(Lin::ROOT, None, 1, None).await?.0.is_empty();
    let body = html! {
        p #invitation {
            "The guide leads to a share with hourly snapshots and nightly backups."
            @if is_empty { " If this cluster replaces a lost one, recover it before you add anything." }
        }
        div.actions {
            a.button.primary href=(if is_empty { DISKS.path } else { BACKUP.path }) { "Open the guide" }
            @if is_empty { a.button href="/recover" { "Recover a cluster" } }
        }
    };
    Ok(ui::card("Get started", body))
}
