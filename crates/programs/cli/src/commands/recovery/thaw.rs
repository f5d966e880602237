//! The options `--thaw` and `--bandwidth-limit`.

use std::convert::Infallible;
use std::num::NonZeroU64;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use restore::archive::{self, Objects};
use runtime::Clock;
use site::{Site, ThawTier};
use wire::v1;

use crate::Result;
use crate::ui::{Output, notify, text};

/// How a restore downloads.
#[derive(Clone, Copy, Debug, Args)]
pub struct DownloadOptions {
    /// Ask the store for the archived objects that are needed, and wait for them, which takes hours [default tier: standard]
    #[arg(long, value_name = "TIER", num_args = 0..=1, require_equals = true, default_missing_value = "standard")]
    #[arg(value_parser = PossibleValuesParser::new(["bulk", "standard"]).map(tier))]
    pub thaw: Option<ThawTier>,
    /// Download at most this fast, such as 10MiB/s; repeat the command to change the limit of a running job
    #[arg(long, value_name = "RATE", value_parser = policy::parse_rate)]
    pub bandwidth_limit: Option<NonZeroU64>,
}

impl DownloadOptions {
    /// Passes the options on to a job.
    pub fn apply(self, request: &mut v1::StartRestoreRequest) {
        request.bandwidth_limit = self.bandwidth_limit.map_or(0, NonZeroU64::get);
        if let Some(tier) = self.thaw {
            request.set_thaw(if tier == ThawTier::Bulk { v1::ThawTier::Bulk } else { v1::ThawTier::Standard });
        }
    }

    /// Returns what a restore or its dry run does about an archived journal.
    pub fn if_archived(self, is_dry_run: bool) -> ArchivedJournal {
        if is_dry_run { ArchivedJournal::Skip } else { self.thaw.map_or(ArchivedJournal::Fail, ArchivedJournal::Thaw) }
    }
}

fn tier(name: String) -> ThawTier {
    if name == "bulk" { ThawTier::Bulk } else { ThawTier::Standard }
}

/// What to do if the newest changes are in a journal whose objects are archived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ArchivedJournal {
    Fail,
    /// Warn, and use the backup alone.
    Skip,
    Thaw(ThawTier),
}

/// Thaws those of `objects` that are archived, and waits for them.
pub async fn thaw(site: &Site, objects: Objects, tier: ThawTier, output: &Output) -> Result<()> {
    let format = output.format();
    let report = |left: &Objects| {
        let line = format!(
            "waiting for {} to thaw; you can interrupt this command and repeat it, \
             with --overwrite if it has written files",
            describe(left.len() as u64, left.values().sum())
        );
        notify(format, &line);
    };
    Ok(archive::thaw(site, objects, tier, &report).await?)
}

/// Keeps the thawed copies of `objects` from expiring. They outlast several failures to do so.
pub async fn keep_thawed(site: &Site, objects: Objects, tier: ThawTier) -> Infallible {
    let clock = Clock::real();
    loop {
        let renewed = clock.wall().seconds;
        while clock.wall().seconds.abs_diff(renewed) < archive::RENEW_AFTER.as_secs() {
            clock.sleep(archive::RENEW_POLL).await;
        }
        let _ = archive::renew(site, objects.clone(), tier).await;
    }
}

/// Gives the number and the total size of objects.
pub fn describe(objects: u64, bytes: u64) -> String {
    format!("{} ({})", text::plural(objects, "object"), text::bytes(bytes))
}

/// Returns the end of a result that says how many things were left out because they are archived.
pub fn unread(count: u64, noun: &str) -> String {
    let things = text::count(count, &format!("archived {noun}"), &format!("archived {noun}s"));
    if count == 0 { String::new() } else { format!("; {things} not read") }
}
