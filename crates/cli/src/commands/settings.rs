//! Settings of policies and schedules: their flags and their display.

use clap::{Args, ValueEnum};
use serde::Deserialize;
use serde_json::{Value, json};
pub use settings::{Expression, Name, Pattern, Percent, Period, Rate, RootPath, Size, TimeZone, Webhook};
use types::{Distinct, PolicySpec, Retention, ScheduleSpec, SnapshotSchedule};

use crate::ui::text;

/// A label in which the copies of a backup must differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Label {
    #[value(alias = "organisation")]
    Organization,
    Location,
}

pub fn distinct(labels: &[Label]) -> Distinct {
    Distinct { organization: labels.contains(&Label::Organization), location: labels.contains(&Label::Location) }
}

/// The flags that policies and snapshot schedules have in common.
#[derive(Debug, Args)]
pub struct ScheduleFlags {
    /// Run on this schedule: a cron expression ('30 2 * * *'), '@daily' or an interval ('@every 15m')
    #[arg(long, value_name = "EXPRESSION")]
    pub schedule: Option<Expression>,
    /// Evaluate the schedule in this time zone, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    pub timezone: Option<TimeZone>,
    /// POST a JSON notification to this URL on failure and on recovery
    #[arg(long, value_name = "URL")]
    pub webhook: Option<Webhook>,
}

impl ScheduleFlags {
    /// Returns `spec` with the given flags applied.
    pub fn apply_to(self, spec: ScheduleSpec) -> ScheduleSpec {
        ScheduleSpec {
            expression: self.schedule.map(|new| new.0).or(spec.expression),
            timezone: self.timezone.map(|new| new.0).or(spec.timezone),
            webhook: self.webhook.map(|new| new.0).or(spec.webhook),
            paused: spec.paused,
        }
    }
}

/// The retention rules of a policy's backups or a schedule's snapshots.
#[derive(Debug, Args)]
#[expect(clippy::struct_field_names, reason = "they are the names of the flags")]
pub struct RetentionFlags {
    /// Keep the newest N
    #[arg(long, value_name = "N")]
    keep_last: Option<u32>,
    /// Keep the newest of each of the last N hours that have one
    #[arg(long, value_name = "N")]
    keep_hourly: Option<u32>,
    /// Keep the newest of each of the last N days that have one
    #[arg(long, value_name = "N")]
    keep_daily: Option<u32>,
    /// Keep the newest of each of the last N weeks that have one
    #[arg(long, value_name = "N")]
    keep_weekly: Option<u32>,
    /// Keep the newest of each of the last N months that have one
    #[arg(long, value_name = "N")]
    keep_monthly: Option<u32>,
    /// Keep the newest of each of the last N years that have one
    #[arg(long, value_name = "N")]
    keep_yearly: Option<u32>,
}

impl RetentionFlags {
    /// Returns `old` with the given flags applied.
    pub fn apply_to(self, old: Retention) -> Retention {
        Retention {
            last: self.keep_last.unwrap_or(old.last),
            hourly: self.keep_hourly.unwrap_or(old.hourly),
            daily: self.keep_daily.unwrap_or(old.daily),
            weekly: self.keep_weekly.unwrap_or(old.weekly),
            monthly: self.keep_monthly.unwrap_or(old.monthly),
            yearly: self.keep_yearly.unwrap_or(old.yearly),
        }
    }
}

/// Settings in display order, named as in an `apply` file. Sizes are in bytes; unset values are null.
pub type Fields = Vec<(&'static str, Value)>;

/// Returns the settings of a policy whose sites have these names.
pub fn policy_fields(spec: &PolicySpec, sites: &[String]) -> Fields {
    let Distinct { organization, location } = spec.copies.distinct;
    let distinct = [organization.then_some("organization"), location.then_some("location")];
    let fields = vec![
        ("site", if let [site] = sites { json!(site) } else { json!(sites) }),
        ("copies", json!(spec.copies.count)),
        ("distinct", json!(distinct.into_iter().flatten().collect::<Vec<_>>())),
        ("paths", json!(spec.definition.paths)),
        ("exclude", json!(spec.definition.excludes)),
        ("exclude_larger_than", json!(spec.definition.exclude_larger_than)),
        ("exclude_caches", json!(spec.definition.exclude_caches)),
        ("bandwidth_limit", json!(spec.bandwidth_limit)),
        ("continuous", json!(spec.continuous.map(text::exact_duration))),
        ("keep_journal", json!(spec.keep_journal.map(text::exact_duration))),
        ("tier_after", json!(spec.tier_after.map(text::exact_duration))),
        ("tier_watermark", json!(spec.tier_watermark.map(|percent| format!("{percent}%")))),
    ];
    [fields, schedule_fields(&spec.schedule), retention_fields(spec.retention)].concat()
}

/// Returns the settings of a snapshot schedule.
pub fn snapshot_schedule_fields(settings: &SnapshotSchedule) -> Fields {
    [schedule_fields(&settings.schedule), retention_fields(settings.retention)].concat()
}

fn retention_fields(rules: Retention) -> Fields {
    retention_rules(rules).map(|(name, count)| (name, json!((count > 0).then_some(count)))).to_vec()
}

/// Returns the settings common to all schedules.
pub fn schedule_fields(spec: &ScheduleSpec) -> Fields {
    vec![
        ("schedule", json!(spec.expression)),
        ("timezone", json!(spec.timezone)),
        ("paused", json!(spec.paused)),
        ("webhook", json!(spec.webhook.as_deref().map(redact))),
    ]
}

/// Returns the name and count of each retention rule.
pub const fn retention_rules(rules: Retention) -> [(&'static str, u32); 6] {
    [
        ("keep_last", rules.last),
        ("keep_hourly", rules.hourly),
        ("keep_daily", rules.daily),
        ("keep_weekly", rules.weekly),
        ("keep_monthly", rules.monthly),
        ("keep_yearly", rules.yearly),
    ]
}

/// Hides all but the origin of a webhook, whose path is often a token. A short hash keeps changes visible.
fn redact(webhook: &str) -> String {
    let origin = schedule::webhook_url(webhook).map(|url| url.origin().ascii_serialization()).unwrap_or_default();
    format!("{origin}/<redacted:{}>", fingerprint(webhook))
}

/// Returns a short hash to print in place of a long or sensitive value.
pub fn fingerprint(text: &str) -> String {
    format!("{:.8}", blake3::hash(text.as_bytes()).to_hex())
}

/// Returns whether a field differs from its default.
pub fn is_set(value: &Value) -> bool {
    ![json!(null), json!(false), json!([]), json!("")].contains(value)
}
