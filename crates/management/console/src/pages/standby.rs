//! Whether a standby could take over, and its tests.

use maud::{Markup, html};
use wire::v1::promotion_check::Outcome;
use wire::{AlertCode, v1};

use crate::ui::{self, Tone};
use crate::{Page, PageResult};

const PROMOTE: &str = "Restores/Promote";
const START_QUESTION: &str = "Start a test? The standby becomes writable, and stops following until you end the test.";
const END_QUESTION: &str = "End the test? That discards its files, settings and snapshots, and ends its sessions.";

/// Returns the button of an alert about the role of the cluster.
pub fn actions(page: &Page, alert: &v1::Alert) -> Option<Markup> {
    if alert.is(AlertCode::StandbyTesting) {
        return Some(page.button_for("Restores/EndTest", "/standby/follow", "End the test", Some(END_QUESTION)));
    }
    (alert.is(AlertCode::ClusterStandby) && page.may(PROMOTE))
        .then(|| html! { a.button href="/standby" { "Check and test a promotion" } })
}

pub async fn checks(page: Page) -> PageResult {
    let request = v1::PromoteRequest { dry_run: true, ..Default::default() };
    let response = page.api().restores().promote(request).await?.into_inner();
    let badge = |outcome| match outcome {
        Outcome::Ok => ui::badge(Tone::Good, "ok"),
        Outcome::Warning => ui::badge(Tone::Warn, "warning"),
        Outcome::Failed | Outcome::Unspecified => ui::badge(Tone::Bad, "failed"),
    };
    let table = ui::Table::of(&response.checks)
        .styled("Check", "nowrap", |check| &check.name)
        .column("Result", |check| badge(check.outcome()))
        .column("Detail", |check| ui::message(&check.detail));
    let body = html! {
        p { "Newest recovery point: " (ui::ago_or(page.now(), response.newest_time, "unknown")) }
        (table)
        p { "These checks use the credentials with which the standby follows. To try others, or further sites, run:" }
        (ui::command("holdfast cluster promote --dry-run --kit FILE --credentials-file FILE"))
    };
    Ok(page.render_with("Standby", page.button("/standby/test", "Start a test", Some(START_QUESTION)), body))
}

pub async fn start_test(page: Page) -> PageResult {
    page.api().restores().promote(v1::PromoteRequest { test: true, ..Default::default() }).await?;
    Ok(page.redirect("/", "The test is starting."))
}

pub async fn end_test(page: Page) -> PageResult {
    page.api().restores().end_test(v1::EndTestRequest {}).await?;
    Ok(page.redirect("/", "The standby is discarding the changes of the test, and then follows again."))
}
