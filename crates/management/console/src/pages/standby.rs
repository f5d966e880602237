//! Whether a standby could take over, and its tests.

use maud::html;
use wire::v1;
use wire::v1::promotion_check::Outcome;

use crate::ui::{self, Tone};
use crate::{Page, PageResult};

const START_QUESTION: &str = "Start a test? The standby becomes writable, and stops following until you end the test.";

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
        .column("Detail", |check| crate::problem::note(&page, check.detail.clone().unwrap_or_default()));
    let body = html! {
        p { "Newest recovery point: " (ui::ago_or(page.now(), response.newest_time, "unknown")) }
        (table)
        p { "These checks use the credentials with which the standby follows." }
        (ui::shell_command(
            "Try other credentials, or further sites:",
            "holdfast cluster promote --dry-run --kit FILE --credentials-file FILE",
        ))
    };
    Ok(page.render_with("Standby", page.button("/standby/test", "Start a test", Some(START_QUESTION)), body))
}

pub async fn start_test(page: Page) -> PageResult {
    page.api().restores().promote(v1::PromoteRequest { test: true, ..Default::default() }).await?;
    Ok(page.redirect("/", "The test is starting."))
}
