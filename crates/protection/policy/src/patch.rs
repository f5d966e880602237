//! The one list of the settings of policies and snapshot schedules.
//!
//! Each entry gives a flag, a key of an `apply` file, a line of `policy show`, and the parser of a field of the console.

use std::str::FromStr;

use clap::{Args, ValueEnum as _};
use serde::Deserialize;
use serde_json::{Value, json};
use types::{Distinct, PolicySpec, SnapshotSchedule};

use crate::values::{Expression, Label, Pattern, Percent, Period, Rate, RootPath, Size, TimeZone, Typed};

/// The text of a switch that is on.
pub const CHECKED: &str = "yes";
/// The longest single-line value, in bytes, and the most lines in a list. They bound the work of parsing a form.
const LENGTH_MAX: usize = 2048;
const LINES_MAX: usize = 1024;

/// One setting of an `S`. As text, it has one line for each value, and is empty by default.
pub struct Setting<S> {
    /// Its key in an `apply` file.
    pub key: &'static str,
    /// Returns its value for output. Sizes are in bytes, and secrets are hidden.
    pub json: fn(&S) -> Value,
    /// Returns its text.
    pub text: fn(&S) -> String,
    /// Replaces it by parsing its text, or explains the syntax.
    pub set: fn(&mut S, &str) -> Result<(), String>,
}

/// Defines a patch with the given settings, followed by those of everything that runs on a schedule.
macro_rules! patch {
    ($(#[$doc:meta])* $name:ident for $spec:ident { $($own:tt)* }) => {
        patch! { @all $(#[$doc])* $name for $spec {
            $($own)*
            /// Run on this schedule: a cron expression ('30 2 * * *'), '@daily' or an interval ('@every 15m')
            #[arg(long, value_name = "EXPRESSION")]
            schedule: Option<Expression> => schedule.expression;
            /// Evaluate the schedule in this time zone, such as Europe/Berlin [default: UTC]
            #[arg(long, value_name = "ZONE")]
            timezone: Option<TimeZone> => schedule.timezone;
            /// Whether scheduled runs are suspended
            #[arg(skip)]
            paused: Option<bool> => schedule.paused;
            /// Keep the newest N
            #[arg(long, value_name = "N")]
            keep_last: Option<u32> => retention.last;
            /// Keep the newest of each of the last N hours that have one
            #[arg(long, value_name = "N")]
            keep_hourly: Option<u32> => retention.hourly;
            /// Keep the newest of each of the last N days that have one
            #[arg(long, value_name = "N")]
            keep_daily: Option<u32> => retention.daily;
            /// Keep the newest of each of the last N weeks that have one
            #[arg(long, value_name = "N")]
            keep_weekly: Option<u32> => retention.weekly;
            /// Keep the newest of each of the last N months that have one
            #[arg(long, value_name = "N")]
            keep_monthly: Option<u32> => retention.monthly;
            /// Keep the newest of each of the last N years that have one
            #[arg(long, value_name = "N")]
            keep_yearly: Option<u32> => retention.yearly;
        }}
    };
    (@all $(#[$doc:meta])* $name:ident for $spec:ident {
        $($(#[$meta:meta])* $key:ident: $change:ty => $($field:ident).+;)+
    }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, Args, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct $name {
            $($(#[$meta])* pub $key: $change,)+
        }

        impl $name {
            /// All settings, in the order in which they are shown.
            pub const SETTINGS: &[Setting<$spec>] = &[$(
                Setting {
                    key: stringify!($key),
                    json: |spec| <$change as Change<_>>::json(&spec.$($field).+),
                    text: |spec| <$change as Change<_>>::text(&spec.$($field).+),
                    set: |spec, text| replace::<$change, _>(&mut spec.$($field).+, text),
                },
            )+];

            /// Changes the settings that the patch has a value for.
            pub fn apply(self, spec: &mut $spec) {
                $(self.$key.apply(&mut spec.$($field).+);)+
            }
        }
    };
}

patch! {
    /// Changes to the settings of a policy, other than its name and sites.
    PolicyPatch for PolicySpec {
        /// Make this many copies of each backup; the remaining sites take over from those that fail [default: all sites]
        #[arg(long, value_name = "N")]
        copies: Option<u8> => copies.count;
        /// Use only sites that differ in these labels from the cluster and from each other
        #[arg(long, value_name = "LABEL", value_delimiter = ',')]
        distinct: Vec<Label> => copies.distinct;
        /// Directories or files in the cluster to back up
        paths: Vec<RootPath> => definition.paths;
        /// Exclude paths that match a gitignore pattern (repeatable)
        #[arg(long, value_name = "PATTERN")]
        exclude: Vec<Pattern> => definition.excludes;
        /// Exclude files larger than this, such as 2GiB
        #[arg(long, value_name = "SIZE")]
        exclude_larger_than: Option<Size> => definition.exclude_larger_than;
        /// Exclude the contents of directories that have a CACHEDIR.TAG
        #[arg(long)]
        exclude_caches: bool => definition.exclude_caches;
        /// Limit the combined upload rate of all nodes, such as 10MiB/s; 0 is unlimited
        #[arg(long, value_name = "RATE")]
        bandwidth_limit: Option<Rate> => bandwidth_limit;
        /// Compress file data again for the site, at this zstd level from 1 to 19 [default: upload it as it is stored]
        #[arg(long, value_name = "LEVEL")]
        compression_level: Option<u8> => compression_level;
        /// Between backups, send changes to the site at this interval, such as 5s
        #[arg(long, value_name = "INTERVAL")]
        continuous: Option<Period> => continuous;
        /// Keep those changes for this long before the newest backup, such as 7d [default: 1d]
        #[arg(long, value_name = "DURATION")]
        keep_journal: Option<Period> => keep_journal;
        /// Keep every backup for at least this long, such as 3d; a lower value takes effect once the old one has passed
        #[arg(long, value_name = "DURATION")]
        keep_within: Option<Period> => keep_within;
        /// Free the local replicas of backed-up data that was not accessed for this long, such as 90d
        #[arg(long, value_name = "DURATION")]
        tier_after: Option<Period> => tier_after;
        /// Free the local replicas of backed-up data while the cluster is fuller than this, such as 80%
        #[arg(long, value_name = "PERCENT")]
        tier_watermark: Option<Percent> => tier_watermark;
    }
}

patch! {
    /// Changes to the settings of a snapshot schedule, other than its name.
    SchedulePatch for SnapshotSchedule {
        /// Lock each new snapshot for this long, such as 7d; nobody can delete it meanwhile
        #[arg(long, value_name = "DURATION")]
        lock_for: Option<Period> => lock_for;
    }
}

/// A field of a patch, which changes a setting that is stored as an `F`. Its default changes nothing.
trait Change<F>: Sized {
    fn apply(self, field: &mut F);

    fn parse(text: &str) -> Result<Self, String>;

    fn text(field: &F) -> String;

    fn json(field: &F) -> Value;
}

fn replace<C: Change<F>, F: Default>(field: &mut F, text: &str) -> Result<(), String> {
    let change = C::parse(text)?;
    *field = F::default();
    change.apply(field);
    Ok(())
}

impl<T: Typed> Change<Option<T::Stored>> for Option<T> {
    fn apply(self, field: &mut Option<T::Stored>) {
        if let Some(value) = self {
            *field = value.stored();
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        optional(text)
    }

    fn text(field: &Option<T::Stored>) -> String {
        field.as_ref().map(T::text).unwrap_or_default()
    }

    fn json(field: &Option<T::Stored>) -> Value {
        field.as_ref().map(T::json).unwrap_or_default()
    }
}

impl<T: Typed<Stored = String>> Change<Vec<String>> for Vec<T> {
    fn apply(self, field: &mut Vec<String>) {
        if !self.is_empty() {
            *field = self.into_iter().filter_map(T::stored).collect();
        }
    }

    /// Spaces can be part of a path or pattern, so lines are not trimmed.
    fn parse(text: &str) -> Result<Self, String> {
        if text.lines().count() > LINES_MAX {
            return Err(format!("more than {LINES_MAX} lines: use `holdfast policy update` for such a list"));
        }
        let lines = text.lines().filter(|line| !line.trim().is_empty());
        lines.map(|line| line.parse().map_err(|error: T::Err| error.to_string())).collect()
    }

    fn text(field: &Vec<String>) -> String {
        field.join("\n")
    }

    fn json(field: &Vec<String>) -> Value {
        json!(field)
    }
}

/// The count of a retention rule, which 0 removes.
impl Change<u32> for Option<u32> {
    fn apply(self, field: &mut u32) {
        *field = self.unwrap_or(*field);
    }

    fn parse(text: &str) -> Result<Self, String> {
        optional(text).map_err(|reason| format!("expected a whole number: {reason}"))
    }

    fn text(field: &u32) -> String {
        if *field == 0 { String::new() } else { field.to_string() }
    }

    fn json(field: &u32) -> Value {
        json!((*field > 0).then_some(field))
    }
}

/// A flag, which can only turn its setting on.
impl Change<Self> for bool {
    fn apply(self, field: &mut Self) {
        *field |= self;
    }

    fn parse(text: &str) -> Result<Self, String> {
        Ok(text == CHECKED)
    }

    fn text(field: &Self) -> String {
        if *field { CHECKED.to_owned() } else { String::new() }
    }

    fn json(field: &Self) -> Value {
        json!(field)
    }
}

impl Change<bool> for Option<bool> {
    fn apply(self, field: &mut bool) {
        *field = self.unwrap_or(*field);
    }

    fn parse(text: &str) -> Result<Self, String> {
        bool::parse(text).map(Some)
    }

    fn text(field: &bool) -> String {
        bool::text(field)
    }

    fn json(field: &bool) -> Value {
        json!(field)
    }
}

impl Change<Distinct> for Vec<Label> {
    fn apply(self, field: &mut Distinct) {
        if !self.is_empty() {
            field.organization = self.contains(&Label::Organization);
            field.location = self.contains(&Label::Location);
        }
    }

    fn parse(text: &str) -> Result<Self, String> {
        text.lines().map(|line| Label::from_str(line, false)).collect()
    }

    fn text(field: &Distinct) -> String {
        labels(*field).join("\n")
    }

    fn json(field: &Distinct) -> Value {
        json!(labels(*field))
    }
}

fn labels(Distinct { organization, location }: Distinct) -> Vec<&'static str> {
    [organization.then_some("organization"), location.then_some("location")].into_iter().flatten().collect()
}

fn optional<T: FromStr<Err: ToString>>(text: &str) -> Result<Option<T>, String> {
    match text.trim() {
        "" => Ok(None),
        text if text.len() > LENGTH_MAX => Err(format!("longer than {LENGTH_MAX} bytes")),
        text => text.parse().map(Some).map_err(|error: T::Err| error.to_string()),
    }
}
