//! Charts of the jobs that made a backup.

use maud::{Markup, html};
use types::{Job, JobPhase, Policy, SiteId};

use super::{elapsed, rate};
use crate::Page;
use crate::chart::{self, Series, Unit};
use crate::pages::inventory::Inventory;

/// Draws duration, upload size and throughput, with a line for each policy and site. `jobs` are newest first.
pub fn charts(page: &Page, inventory: &Inventory, jobs: &[Job]) -> Markup {
    if !jobs.iter().any(has_succeeded) {
        return html! {};
    }
    let chart = |title: &str, unit: Unit, measure: fn(&Job) -> f64| {
        let targets =
            inventory.policies.iter().flat_map(|policy| policy.spec.sites.iter().map(move |site| (policy, *site)));
        let series = targets.map(|(policy, site)| {
            let jobs =
                jobs.iter().rev().filter(|job| job.policy == policy.id && job.site == site && has_succeeded(job));
            let points = jobs.map(|job| (job.started.seconds, measure(job))).collect();
            Series { name: name(inventory, policy, site), points }
        });
        let series: Vec<_> = series.filter(|series| !series.points.is_empty()).collect();
        chart::render(title, unit, &series, page.zone())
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

fn name(inventory: &Inventory, policy: &Policy, site: SiteId) -> String {
    match inventory.site(site).filter(|_| policy.targets.len() > 1) {
        Some(site) => format!("{} at {}", policy.spec.name, site.name),
        None => policy.spec.name.clone(),
    }
}
