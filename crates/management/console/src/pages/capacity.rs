//! A year of used and usable space, and the date on which the cluster will be full.

use maud::{Markup, html};
use web::format;
use wire::v1;

use super::nodes;
use crate::chart::{self, Series, Unit};
use crate::{Page, PageResult, ui};

const DAY_SECONDS: f64 = 86_400.0;
/// The forecast follows the last quarter, and needs a week: less would mistake a weekend for a trend.
const TREND_SAMPLES_MAX: usize = 90;
const TREND_SAMPLES_MIN: usize = 7;
/// No disk lasts longer than ten years.
const HORIZON_DAYS: f64 = 3650.0;

pub async fn show(page: Page) -> PageResult {
    let samples =
        page.api().cluster().get_capacity_history(v1::GetCapacityHistoryRequest {}).await?.into_inner().samples;
    Ok(page.render("Capacity", render(&samples, &page.zone)))
}

fn render(samples: &[v1::CapacitySample], zone: &jiff::tz::TimeZone) -> Markup {
    let Some(last) = samples.last() else { return ui::empty("The capacity is unknown", "No disk is in service.") };
    let free = last.capacity_bytes.saturating_sub(last.used_bytes);
    let growth = daily_growth(samples);
    let full = match growth.map(|growth| free as f64 / growth) {
        _ if free == 0 => "Now".to_owned(),
        None => "Not known yet".to_owned(),
        Some(days) if (0.0..HORIZON_DAYS).contains(&days) => {
            let time = types::Timestamp { seconds: seconds(last) + (days * DAY_SECONDS) as i64, nanoseconds: 0 };
            policy::schedule::utc(time).to_zoned_datetime(zone.clone()).strftime("%-d %B %Y").to_string()
        }
        Some(_) => "Not in ten years".to_owned(),
    };
    let basis = growth.map_or_else(
        || "The forecast needs a week of history.".to_owned(),
        |growth| format!("if use keeps growing by {} a day", format::bytes(growth as u64)),
    );
    let line = |name: &str, bytes: fn(&v1::CapacitySample) -> u64| Series {
        name: name.to_owned(),
        points: samples.iter().map(|sample| (seconds(sample), bytes(sample) as f64)).collect(),
    };
    let series = [line("Used", |sample| sample.used_bytes), line("Usable", |sample| sample.capacity_bytes)];
    html! {
        div.stats {
            (ui::stat("Used", format::bytes(last.used_bytes), "by files, snapshots and whatever else is on the disks"))
            (ui::stat("Available", format::bytes(free), html! {
                "of " (format::bytes(last.capacity_bytes)) " usable" (nodes::fill(last.capacity_bytes, free))
            }))
            (ui::stat("Full on", full, basis))
        }
        @if samples.len() > 1 {
            div.charts.single { (chart::render("The last year", Unit::Bytes, &series, zone)) }
        } @else {
            (ui::empty("No history yet", "It gains a point each day, and is kept for a year."))
        }
    }
}

fn seconds(sample: &v1::CapacitySample) -> i64 {
    sample.time.map_or(0, |time| time.seconds)
}

/// Returns the recent growth in bytes per day, as the median of the slopes between all pairs of samples (the Theil-Sen
/// estimator). So neither the first copy of old data nor a day with a node down decides the forecast.
fn daily_growth(samples: &[v1::CapacitySample]) -> Option<f64> {
    let mut recent = samples.rchunks(TREND_SAMPLES_MAX).next().filter(|recent| recent.len() >= TREND_SAMPLES_MIN)?;
    let mut slopes = Vec::new();
    while let [first, later @ ..] = recent {
        slopes.extend(later.iter().map(|sample| {
            let days = (seconds(sample) - seconds(first)).max(1) as f64 / DAY_SECONDS;
            (sample.used_bytes as f64 - first.used_bytes as f64) / days
        }));
        recent = later;
    }
    slopes.sort_by(f64::total_cmp);
    slopes.get(slopes.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Renders a cluster of 1000 bytes, with a sample for each day from 1 January 1970 on.
    fn page(used: &[u64]) -> String {
        let sample = |(day, &used_bytes): (i64, &u64)| v1::CapacitySample {
            time: Some(types::Timestamp { seconds: day * 86_400, nanoseconds: 0 }.into()),
            capacity_bytes: 1000,
            used_bytes,
        };
        render(&Vec::from_iter((0..).zip(used).map(sample)), &jiff::tz::TimeZone::UTC).into_string()
    }

    #[test]
    fn forecast_ignores_the_first_copy_and_an_outage() {
        assert!(page(&[0, 710, 720, 730, 300, 750, 760, 770, 780, 790]).contains(">31 January 1970<"));
        assert!(page(&[0, 710, 720]).contains("Not known yet"));
        assert!(page(&[500; 8]).contains("Not in ten years"));
        assert!(page(&[90, 80, 70, 60, 50, 40, 30]).contains("Not in ten years"));
    }
}
