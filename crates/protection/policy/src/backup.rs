//! The one list of the settings of policies and snapshot schedules.
//!
//! Each entry gives a flag, a key of an `apply` file, a line of `policy show`, and the parser of a field of the console.

use std::collections::BTreeSet;
use std::time::Duration;

use thiserror::Error;
use types::problem::{Problem, Span};
use types::{Copies, PolicySpec, RelativePath, SnapshotSchedule, text};

use crate::exclude::{self, ExcludeError};
use crate::patch::patch;
use crate::schedule::{self, SpecError};
use crate::values::{Expression, Label, Pattern, Percent, Period, Rate, RootPath, Size, TimeZone};

/// Defines a patch with the given settings, followed by those of everything that runs on a schedule.
macro_rules! scheduled_patch {
    ($(#[$doc:meta])* $name:ident for $spec:ident { $($own:tt)* }) => {
        patch! { $(#[$doc])* $name for $spec {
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
}

scheduled_patch! {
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

scheduled_patch! {
    /// Changes to the settings of a snapshot schedule, other than its name.
    SchedulePatch for SnapshotSchedule {
        /// Take snapshots of this directory only [default: the whole cluster]
        #[arg(long, value_name = "PATH")]
        path: Option<RootPath> => path;
        /// Lock each new snapshot for this long, such as 7d; nobody can delete it meanwhile
        #[arg(long, value_name = "DURATION")]
        lock_for: Option<Period> => lock_for;
    }
}

/// Nothing ends a minimum retention early, so it must not be endless.
const KEEP_WITHIN_MAX: Duration = Duration::from_hours(3660 * 24);

/// An invalid setting of a policy.
#[derive(Debug, Error)]
pub enum PolicyError {
    /// The name or the schedule is invalid.
    #[error(transparent)]
    Schedule(#[from] SpecError),
    /// An exclude pattern is invalid.
    #[error(transparent)]
    Exclude(#[from] ExcludeError),
    /// A path is not normalized.
    #[error("invalid path {0:?}: use an absolute path without `.`, `..` or extra slashes")]
    Path(String),
    /// There is no site, there are too many, or one is repeated.
    #[error("a policy takes 1 to {} sites, each once", Copies::SITES_MAX)]
    Sites,
    /// The number of copies does not suit this number of sites.
    #[error("too few sites: each copy needs its own, so the number of copies must be from 1 to {0}")]
    Copies(usize),
    /// The value of a setting, which is named as its option is, breaks a rule.
    #[error("{0} {1}")]
    Range(&'static str, &'static str),
}

impl PolicyError {
    /// Returns the error with the setting that it concerns.
    pub fn explain(&self) -> Problem {
        let setting = match self {
            Self::Schedule(error) => return error.explain(),
            Self::Range(setting, rule) => return text!("{} {}", Span::setting(setting), *rule).into(),
            Self::Exclude(_) => "exclude",
            Self::Path(_) => "path",
            Self::Sites => "site",
            Self::Copies(_) => "copies",
        };
        Problem::opaque(self.to_string()).context(Span::setting(setting))
    }
}

/// Returns the first invalid one of the settings that the state machine treats as opaque.
pub fn validate(spec: &PolicySpec) -> Result<(), PolicyError> {
    schedule::validate_name(&spec.name)?;
    schedule::validate(&spec.schedule)?;
    if let Some(path) = spec.definition.paths.iter().find(|path| !RelativePath::is_normalized(path.as_bytes())) {
        return Err(PolicyError::Path(path.clone()));
    }
    exclude::validate(&spec.definition.excludes)?;
    let sites = spec.sites.len();
    if !(1..=Copies::SITES_MAX).contains(&sites) || BTreeSet::from_iter(&spec.sites).len() < sites {
        return Err(PolicyError::Sites);
    }
    if !(1..=sites).contains(&spec.required_copies()) {
        return Err(PolicyError::Copies(sites));
    }
    if spec.bandwidth_limit == Some(0) {
        return Err(PolicyError::Range("bandwidth-limit", "must be positive; omit it for no limit"));
    }
    if spec.compression_level.is_some_and(|level| !(1..=19).contains(&level)) {
        return Err(PolicyError::Range("compression-level", "must be from 1 to 19, or be cleared"));
    }
    if spec.continuous.is_some_and(|interval| interval.is_zero()) {
        return Err(PolicyError::Range("continuous", "must be a positive interval"));
    }
    if spec.keep_within.is_some_and(|period| period.is_zero() || period > KEEP_WITHIN_MAX) {
        return Err(PolicyError::Range("keep-within", "must be positive and at most 3660d, or be cleared"));
    }
    if spec.tier_watermark.is_some_and(|percent| !(1..100).contains(&percent)) {
        return Err(PolicyError::Range("tier-watermark", "must be a percentage from 1 to 99"));
    }
    Ok(())
}
