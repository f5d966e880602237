//! The banners of alerts: one for each cause, with what is wrong, what is at risk, and what to do.

use maud::{Markup, html};
use wire::{AlertCode, AlertGroup, v1};

use crate::ui::{self, Tone};
use crate::{Page, problem};

/// Shows `alerts`, which are about `cluster`.
pub fn banners(page: &Page, alerts: &[v1::Alert], cluster: &v1::ClusterStatus) -> Markup {
    html! { @for group in AlertGroup::all(alerts) { (banner(page, &group, cluster)) } }
}

fn banner(page: &Page, group: &AlertGroup<'_>, cluster: &v1::ClusterStatus) -> Markup {
    let cause = group.cause;
    let tone = match group.severity() {
        v1::Severity::Critical | v1::Severity::Error => Tone::Bad,
        v1::Severity::Warning => Tone::Warn,
        v1::Severity::Info | v1::Severity::Unspecified => Tone::Info,
    };
    let has_lost_files =
        group.members().any(|alert| alert.is(AlertCode::DataUnreadable) || alert.is(AlertCode::BlocksLost));
    let can_restore = has_lost_files && cluster.ready && page.may("Restores/Start");
    let body = html! {
        strong { (problem::text(&cause.summary_text())) } " " (problem::text(&group.risk_text()))
        @if let Some(start) = cause.start_time { " " span.muted { "Began " (ui::ago(page.now(), start.seconds)) } }
        (problem::remedies(Some(page), &group.remedies()))
        @if can_restore { div.actions.remedy { a.button href="/backups" { "Restore from a backup" } } }
        @if !group.consequences.is_empty() {
            details.remedy id={ "alert-" (cause.key().replace(char::is_whitespace, "-")) } {
                summary { "Consequences" }
                ul {
                    @for alert in &group.consequences {
                        li {
                            (problem::text(&alert.summary_text()))
                            @if let Some(risk) = group.further_risk(alert) { " " (problem::text(&risk)) }
                        }
                    }
                }
            }
        }
    };
    ui::alert(tone, body)
}
