//! The option `--thaw`.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use restore::archive::{self, Objects};
use site::{Site, ThawTier};

use crate::error::CliError;
use crate::ui::output::{Output, notify};
use crate::ui::text;

/// Whether a restore asks for archived objects.
#[derive(Clone, Copy, Debug, Args)]
pub struct ThawOption {
    /// Ask the store for the archived objects that are needed, and wait for them, which takes hours [default tier: standard]
    #[arg(long, value_name = "TIER", num_args = 0..=1, require_equals = true, default_missing_value = "standard")]
    #[arg(value_parser = PossibleValuesParser::new(["bulk", "standard"]).map(tier))]
    pub thaw: Option<ThawTier>,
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
pub async fn thaw(site: &Site, objects: Objects, tier: ThawTier, output: &Output) -> Result<(), CliError> {
    let report = |left: &Objects| {
        let line = format!(
            "waiting for {} to thaw; you can interrupt this command and repeat it, \
             with --overwrite if it has written files",
            describe(left)
        );
        notify(output.format(), &line);
    };
    Ok(archive::thaw(site, objects, tier, &report).await?)
}

/// Gives the number and the total size of objects.
pub fn describe(objects: &Objects) -> String {
    format!("{} ({})", text::count(objects.len() as u64, "object", "objects"), text::bytes(objects.values().sum()))
}

/// Returns the end of a result that says how many things were left out because they are archived.
pub fn unread(count: u64, noun: &str) -> String {
    let things = text::count(count, &format!("archived {noun}"), &format!("archived {noun}s"));
    if count == 0 { String::new() } else { format!("; {things} not read") }
}
