//! Charts of the jobs that made a backup.

use maud::{Markup, html};
use types::{Job, JobPhase, Policy};

use super::{elapsed, rate};
use crate::chart::{Chart, Series, Unit};
use crate::pages::inventory::Inventory;

/// Draws duration, upload size and throughput, with a line for each policy and site. `jobs` are newest first.
pub fn charts(inventory: &Inventory, jobs: &[Job]) -> Markup {
    if !jobs.iter().any(has_succeeded) {
        return html! {};
    }
    let chart = |title: &str, unit: Unit, measure: fn(&Job) -> f64| {
        let series = inventory.policies.iter().map(|policy| {
            let jobs = jobs.iter().rev().filter(|job| job.policy == policy.id && has_succeeded(job));
            let points = jobs.map(|job| (job.started.seconds, measure(job))).collect();
            Series { name: name(inventory, policy), points }
        });
        let series: Vec<_> = series.filter(|series| !series.points.is_empty()).collect();
        Chart { title, unit, series: &series }.render()
    };
    let charts = [
        chart("Duration", Unit::Seconds, seconds),
        chart("Uploaded", Unit::Bytes, |job| job.totals.bytes_uploaded as f64),
        chart("Read throughput", Unit::BytesPerSecond, |job| rate(job.totals.bytes_plain, seconds(job))),
    ];
    html! { div.charts { @for chart in &charts { (chart) } } }
}

fn has_succeeded(job: &Job) -> bool {
    matches!(job.phase, JobPhase::Succeeded(_))
}

fn seconds(finished: &Job) -> f64 {
    elapsed(finished, finished.started.seconds)
}

fn name(inventory: &Inventory, policy: &Policy) -> String {
    match inventory.site(policy.spec.site).filter(|_| !policy.spec.copies.sites.is_empty()) {
        Some(site) => format!("{} at {}", policy.spec.name, site.name),
        None => policy.spec.name.clone(),
    }
}
