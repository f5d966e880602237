//! The result of `holdfast restore --dry-run`.

use std::time::Duration;

use repo::Backup;
use restore::archive::Objects;
use restore::{Counts, Estimate, Summary};
use serde_json::{Value, json};
use site::{Prices, Requests, Usage};
use types::Timestamp;

use super::restore::{date_line, date_value};
use super::thaw;
use crate::Result;
use crate::ui::summary::counts_line;
use crate::ui::{Output, text};

/// What a dry run adds to the estimate for the file data.
#[derive(Default)]
pub struct DryRun {
    /// The requests and the time of planning, which a restore repeats.
    pub planning: Requests,
    pub planning_time: Duration,
    /// The archived objects of a journal. They count in full, since its files are unknown.
    pub skipped: Objects,
    pub prices: Option<Prices>,
}

impl DryRun {
    /// Prints the result for a local directory.
    pub fn show(
        &self,
        summary: &Summary,
        archived: &Objects,
        estimate: Estimate,
        backup: &Backup,
        output: &mut Output,
    ) -> Result<()> {
        let Summary { restored, link_groups, requests, bytes_fetched, unreadable, .. } = summary;
        let Counts { directories, files, symlinks, special_files, bytes, .. } = restored;
        for path in unreadable {
            output.warn(format!("{path}: contents missing from this partial backup"));
        }
        let mut value = json!({
            "directories": directories,
            "files": files,
            "symlinks": symlinks,
            "special_files": special_files,
            "hard_linked_files": link_groups,
            "bytes": bytes,
            "unreadable": unreadable.len(),
            "requests": requests,
            "bytes_fetched": bytes_fetched,
            "archived_objects": Vec::from_iter(archived.keys().chain(self.skipped.keys())),
        });
        let mut lines = format!("would restore {} {}", counts_line(*restored), date_line(backup));
        self.add_estimate(estimate, &mut lines, &mut value);
        output.result(lines, &text::merged(value, date_value(backup)))
    }

    /// Adds what a restore must thaw and download to a result, with the time and the price.
    pub fn add_estimate(&self, estimate: Estimate, lines: &mut String, value: &mut Value) {
        let skipped_bytes: u64 = self.skipped.values().sum();
        let archived = estimate.archived_objects + self.skipped.len() as u64;
        let archived_bytes = estimate.archived_bytes + skipped_bytes;
        let mut usage = Usage::from(&self.planning);
        usage.reads += estimate.requests + self.skipped.len() as u64;
        usage.bytes_down += estimate.bytes + skipped_bytes;
        let requests = usage.reads + usage.writes;
        usage.writes += archived;
        let price = |prices: &Prices| prices.of(&usage) + prices.thaw(archived_bytes);
        let scale = 1.0 + skipped_bytes as f64 / estimate.bytes.max(1) as f64;
        let time = estimate.milliseconds.map(|time| Duration::from_millis(time).mul_f64(scale) + self.planning_time);
        let fields = json!({
            "total_requests": requests,
            "total_bytes_fetched": usage.bytes_down,
            "archived_bytes": archived_bytes,
            "estimated_seconds": time.map(|time| time.as_secs_f64()),
            "price": self.prices.as_ref().map(price),
        });
        *value = text::merged(value.take(), fields);
        if archived > 0 {
            lines.push_str(&format!("\nmust first thaw {}, with --thaw", thaw::describe(archived, archived_bytes)));
        }
        let time = match time.map(|time| text::between(Timestamp::default(), Timestamp::default().plus(time))) {
            Some(time) => format!(", which takes about {time}"),
            None => "; no sample could be read to tell how long that takes".to_owned(),
        };
        let requests = text::plural(requests, "request");
        lines.push_str(&format!("\nwould download {} in {requests}{time}", text::bytes(usage.bytes_down)));
        lines.extend(self.prices.iter().map(|prices| format!("\nwould cost about {}", prices.format(price(prices)))));
    }
}
