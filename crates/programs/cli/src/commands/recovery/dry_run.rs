//! The result of `holdfast restore --dry-run`.

use std::time::Duration;

use repo::Backup;
use restore::{Counts, Estimate, Summary};
use serde_json::json;
use site::{Prices, Requests, Usage};
use types::Timestamp;

use super::restore::{date_line, date_value};
use super::thaw;
use crate::error::CliError;
use crate::ui::output::{Output, warn};
use crate::ui::summary::counts_line;
use crate::ui::text;

/// What a restore would take.
pub struct DryRun {
    pub summary: Summary,
    pub estimate: Estimate,
    /// The requests and the time of planning, which a restore repeats.
    pub planning: Requests,
    pub planning_time: Duration,
    pub prices: Option<Prices>,
}

impl DryRun {
    pub fn show(&self, backup: &Backup, output: &mut Output) -> Result<(), CliError> {
        let Summary { restored, link_groups, requests, bytes_fetched, unreadable, .. } = &self.summary;
        let Counts { directories, files, symlinks, special_files, bytes, .. } = restored;
        for path in unreadable {
            warn(output.format(), &format!("{path}: contents missing from this partial backup"));
        }
        let total_requests = requests + self.planning.total();
        let total_bytes = bytes_fetched + self.planning.bytes_down;
        let archived = &self.estimate.archived;
        let time = self.estimate.download_time.map(|time| time + self.planning_time);
        let value = json!({
            "directories": directories,
            "files": files,
            "symlinks": symlinks,
            "special_files": special_files,
            "hard_linked_files": link_groups,
            "bytes": bytes,
            "unreadable": unreadable.len(),
            "requests": requests,
            "bytes_fetched": bytes_fetched,
            "total_requests": total_requests,
            "total_bytes_fetched": total_bytes,
            "archived_objects": Vec::from_iter(archived.keys()),
            "archived_bytes": archived.values().sum::<u64>(),
            "estimated_seconds": time.map(|time| time.as_secs_f64()),
            "price": self.prices.as_ref().map(|prices| self.price(prices)),
        });
        let requests = text::count(total_requests, "request", "requests");
        let mut lines = vec![format!("would restore {} {}", counts_line(*restored), date_line(backup))];
        lines.extend(
            (!archived.is_empty()).then(|| format!("must first thaw {}, with --thaw", thaw::describe(archived))),
        );
        let time = time.map_or_else(
            || "; no sample could be read to tell how long that takes".to_owned(),
            |time| {
                format!(", which takes about {}", text::between(Timestamp::default(), Timestamp::default().plus(time)))
            },
        );
        lines.push(format!("would download {} in {requests}{time}", text::bytes(total_bytes)));
        lines.extend(
            self.prices.as_ref().map(|prices| format!("would cost about {}", prices.format(self.price(prices)))),
        );
        output.result(lines.join("\n"), &text::merged(value, date_value(backup)))
    }

    fn price(&self, prices: &Prices) -> f64 {
        let mut usage = Usage::from(&self.planning);
        usage.reads += self.summary.requests;
        usage.bytes_down += self.summary.bytes_fetched;
        usage.writes += self.estimate.archived.len() as u64;
        prices.of(&usage) + prices.thaw(self.estimate.archived.values().sum())
    }
}
