//! The display of the settings of policies and schedules, and their `--clear` flag.

use clap::builder::{PossibleValue, PossibleValuesParser};
use policy::{PolicyPatch, SchedulePatch, Setting};
use serde_json::{Value, json};
use types::{PolicySpec, SnapshotSchedule};

use crate::ui::{Output, text};
use crate::{CliError, Result};

/// Stands for all rules in `--clear`.
const RETENTION: &str = "retention";
const RETENTION_RULES: [&str; 7] =
    ["keep_last", "keep_hourly", "keep_daily", "keep_weekly", "keep_monthly", "keep_yearly", "keep_within"];

/// Settings in display order, named as in an `apply` file. Sizes are in bytes; unset values are null.
pub type Fields = Vec<(&'static str, Value)>;

/// Returns the settings of a policy whose sites have these names.
pub fn policy_fields(spec: &PolicySpec, sites: &[String]) -> Fields {
    let site = ("site", if let [site] = sites { json!(site) } else { json!(sites) });
    [vec![site], fields(PolicyPatch::SETTINGS, spec)].concat()
}

/// Returns the settings of a snapshot schedule.
pub fn snapshot_schedule_fields(schedule: &SnapshotSchedule) -> Fields {
    fields(SchedulePatch::SETTINGS, schedule)
}

/// Returns the settings common to all schedules.
pub fn schedule_fields(schedule: types::ScheduleSpec) -> Fields {
    let mut fields = snapshot_schedule_fields(&SnapshotSchedule { schedule, ..SnapshotSchedule::default() });
    fields.retain(|(key, _)| !RETENTION_RULES.contains(key) && !["path", "lock_for"].contains(key));
    fields
}

/// Returns the value of each setting in a list.
pub fn fields<S>(settings: &[Setting<S>], spec: &S) -> Fields {
    settings.iter().map(|setting| (setting.key, (setting.json)(spec))).collect()
}

/// Returns whether a field differs from its default.
pub fn is_set(value: &Value) -> bool {
    ![json!(null), json!(false), json!([]), json!("")].contains(value)
}

/// Prints the fields that are set, one per line, or all as JSON.
pub fn show(fields: Fields, output: &mut Output) -> Result<()> {
    let line = |(name, value): &(&str, Value)| {
        let plain = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let value = match (*name, value.as_u64(), value.as_array()) {
            ("exclude_larger_than", Some(bytes), _) => text::bytes(bytes),
            ("bandwidth_limit", Some(bytes), _) => format!("{}/s", text::bytes(bytes)),
            (.., Some(items)) => items.iter().map(plain).collect::<Vec<_>>().join(", "),
            _ => plain(value),
        };
        format!("{name:22}{}", client::printable(value.as_bytes()))
    };
    let lines: Vec<_> = fields.iter().filter(|(_, value)| is_set(value)).map(line).collect();
    output.result(lines.join("\n"), &Value::from_iter(fields))
}

/// Returns the values of `--clear`: the flag of each setting that is not `required`.
pub fn clearable<S>(settings: &[Setting<S>], required: &str) -> PossibleValuesParser {
    let keys = settings.iter().map(|setting| setting.key).filter(|key| ![required, "paused"].contains(key));
    keys.chain([RETENTION]).map(|key| PossibleValue::new(key.replace('_', "-"))).into()
}

/// Resets the settings that `--clear` names.
pub fn clear<S>(settings: &[Setting<S>], flags: &[String], spec: &mut S) -> Result<()> {
    let is_named = |key: &str| {
        flags.iter().any(|flag| flag.replace('-', "_") == key || flag == RETENTION && RETENTION_RULES.contains(&key))
    };
    let mut named = settings.iter().filter(|setting| is_named(setting.key));
    named.try_for_each(|setting| (setting.set)(spec, "")).map_err(CliError::usage)
}
