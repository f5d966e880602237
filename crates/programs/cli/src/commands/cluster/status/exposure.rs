//! Shows the changes that have not reached a site.

use serde_json::{Value, json};
use wire::v1::Exposure;

use crate::error::CliError;
use crate::ui::output::Output;
use crate::ui::text;

/// Prints one row for each policy and site.
pub fn print(exposures: &[Exposure], output: &mut Output) -> Result<(), CliError> {
    let row = |of: &Exposure| {
        let mode = if of.continuous { "continuous" } else { "backups" };
        let point = text::time_of(of.recovery_point).map_or_else(|| "none".to_owned(), text::time);
        vec![of.policy.clone(), of.site.clone(), mode.to_owned(), point, summary(of)]
    };
    let headings = ["EXPOSURE", "SITE", "PROTECTION", "RECOVERY POINT", "UNPROTECTED"];
    output.section(&headings, exposures.iter().map(row).collect())
}

/// Describes the unprotected changes in a few words.
pub fn summary(exposure: &Exposure) -> String {
    if !exposure.changed {
        return "nothing".to_owned();
    }
    let files = text::count(exposure.files, "file", "files");
    let bytes = text::bytes(exposure.bytes);
    format!(
        "{} s, {}{files}, {bytes}",
        exposure.age.map_or(0, wire::whole_seconds),
        if exposure.truncated { "at least " } else { "" }
    )
}

pub fn value(exposure: &Exposure) -> Value {
    json!({
        "policy": exposure.policy,
        "site": exposure.site,
        "continuous": exposure.continuous,
        "recovery_point": text::exact_time_of(exposure.recovery_point),
        "changed": exposure.changed,
        "unprotected_seconds": exposure.age.map_or(0, wire::whole_seconds),
        "unprotected_files": exposure.files,
        "unprotected_bytes": exposure.bytes,
        "truncated": exposure.truncated,
        "problem": exposure.problem,
    })
}
