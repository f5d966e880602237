//! The TOML file of `holdfast apply`; `cluster-config/backup.toml` documents it.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use toml::Spanned;
use toml::de::{DeTable, DeValue, Deserializer};
use types::{Copies, PolicySpec, Retention, ScheduleSpec, SetDefinition, SnapshotSchedule};

use crate::commands::settings::{
    Expression, Label, Name, Pattern, Percent, Period, Rate, RootPath, ScheduleFlags, Size, TimeZone, Webhook, distinct,
};
use crate::commands::site::SiteOptions;
use crate::error::CliError;

/// The text of a file, kept to report positions in it.
pub struct Source {
    path: PathBuf,
    text: String,
}

/// Everything that a file declares, by name.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Declarations {
    pub site: BTreeMap<Name, SiteEntry>,
    pub policy: BTreeMap<Name, PolicyEntry>,
    pub snapshot_schedule: BTreeMap<Name, ScheduleEntry>,
}

/// `[site.NAME]`
#[derive(Deserialize)]
pub struct SiteEntry {
    pub url: Spanned<String>,
    pub passphrase_file: Option<PathBuf>,
    pub kit: Option<PathBuf>,
    /// All other keys. They are parsed in a second pass, because `serde(flatten)` discards positions.
    #[serde(skip)]
    pub options: SiteOptions,
}

/// `[policy.NAME]`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PolicyEntry {
    #[serde(alias = "sites")]
    pub site: Spanned<SiteNames>,
    copies: Option<u8>,
    #[serde(default)]
    distinct: Vec<Label>,
    pub paths: Spanned<Vec<RootPath>>,
    #[serde(default)]
    exclude: Vec<Pattern>,
    exclude_larger_than: Option<Size>,
    #[serde(default)]
    exclude_caches: bool,
    bandwidth_limit: Option<Rate>,
    continuous: Option<Period>,
    keep_journal: Option<Period>,
    tier_after: Option<Period>,
    tier_watermark: Option<Percent>,
    schedule: Option<Expression>,
    timezone: Option<TimeZone>,
    webhook: Option<Webhook>,
    paused: Option<bool>,
    keep_last: Option<u32>,
    keep_hourly: Option<u32>,
    keep_daily: Option<u32>,
    keep_weekly: Option<u32>,
    keep_monthly: Option<u32>,
    keep_yearly: Option<u32>,
}

/// The sites of a policy.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected the name of a site, or a list of names")]
pub enum SiteNames {
    One(String),
    Several(Vec<String>),
}

impl SiteNames {
    pub fn as_slice(&self) -> &[String] {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Several(names) => names,
        }
    }
}

/// `[snapshot_schedule.NAME]`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScheduleEntry {
    schedule: Expression,
    timezone: Option<TimeZone>,
    webhook: Option<Webhook>,
    paused: Option<bool>,
    keep_last: Option<u32>,
    keep_hourly: Option<u32>,
    keep_daily: Option<u32>,
    keep_weekly: Option<u32>,
    keep_monthly: Option<u32>,
    keep_yearly: Option<u32>,
}

impl Source {
    /// Reads a file, or standard input for `-`.
    pub fn read(path: PathBuf) -> Result<Self, CliError> {
        let text = if path == Path::new("-") {
            std::io::read_to_string(std::io::stdin())
        } else {
            std::fs::read_to_string(&path)
        };
        Ok(Self { text: text.map_err(|source| CliError::local("read", &path, source))?, path })
    }

    /// Parses the file. Local paths in it are relative to its directory.
    pub fn parse(&self) -> Result<Declarations, CliError> {
        let mut file =
            parse(&self.text).map_err(|error| self.error(error.span().unwrap_or_default(), error.message()))?;
        for SiteEntry { passphrase_file, kit, options, .. } in file.site.values_mut() {
            for path in
                [passphrase_file, kit, &mut options.ca_file, &mut options.credentials_file].into_iter().flatten()
            {
                if !path.as_os_str().is_empty() {
                    *path = self.path.parent().unwrap_or(&self.path).join(&path);
                }
            }
        }
        Ok(file)
    }

    /// Formats an error as `FILE:LINE:COLUMN: reason`. The line is not quoted, because it may contain a secret.
    pub fn error(&self, span: Range<usize>, reason: impl Display) -> CliError {
        let lines = self.text.get(..span.start).unwrap_or(&self.text).split('\n');
        let (line, column) = lines.fold((0, 0), |(line, _), text| (line + 1, text.chars().count() + 1));
        CliError::Usage { message: format!("{}:{line}:{column}: {reason}", self.path.display()) }
    }
}

fn parse(text: &str) -> Result<Declarations, toml::de::Error> {
    let root = DeTable::parse(text)?;
    let mut file = Declarations::deserialize(Deserializer::from(root.clone()))?;
    for (name, site) in &mut file.site {
        if let Some(entry) = root.get_ref().get("site").and_then(|sites| sites.get_ref().get(name.0.as_str()))
            && let DeValue::Table(mut table) = entry.get_ref().clone()
        {
            for key in ["url", "passphrase_file", "kit"] {
                table.remove(key);
            }
            site.options = SiteOptions::deserialize(Deserializer::from(Spanned::new(entry.span(), table)))?;
        }
    }
    Ok(file)
}

impl PolicyEntry {
    /// Returns the declared settings, except for the sites, which may not have IDs yet.
    pub fn into_spec(self, name: String, current: Option<&PolicySpec>) -> PolicySpec {
        let definition = SetDefinition {
            paths: self.paths.into_inner().into_iter().map(|path| path.0).collect(),
            excludes: self.exclude.into_iter().map(|pattern| pattern.0).collect(),
            exclude_larger_than: self.exclude_larger_than.map(|size| size.0),
            exclude_caches: self.exclude_caches,
        };
        let flags = ScheduleFlags { schedule: self.schedule, timezone: self.timezone, webhook: self.webhook };
        let schedule = schedule_spec(flags, self.paused, current.map(|current| &current.schedule));
        let bandwidth_limit = self.bandwidth_limit.map(|rate| rate.0).filter(|&rate| rate > 0);
        let retention = retention([
            self.keep_last,
            self.keep_hourly,
            self.keep_daily,
            self.keep_weekly,
            self.keep_monthly,
            self.keep_yearly,
        ]);
        PolicySpec {
            name,
            definition,
            copies: Copies { sites: Vec::new(), count: self.copies, distinct: distinct(&self.distinct) },
            bandwidth_limit,
            schedule,
            retention,
            continuous: self.continuous.map(|period| period.0),
            keep_journal: self.keep_journal.map(|period| period.0),
            tier_after: self.tier_after.map(|period| period.0),
            tier_watermark: self.tier_watermark.map(|percent| percent.0),
            ..PolicySpec::default()
        }
    }
}

impl ScheduleEntry {
    /// Returns the declared settings.
    pub fn into_spec(self, name: String, current: Option<&SnapshotSchedule>) -> SnapshotSchedule {
        let retention = retention([
            self.keep_last,
            self.keep_hourly,
            self.keep_daily,
            self.keep_weekly,
            self.keep_monthly,
            self.keep_yearly,
        ]);
        let flags = ScheduleFlags { schedule: Some(self.schedule), timezone: self.timezone, webhook: self.webhook };
        let schedule = schedule_spec(flags, self.paused, current.map(|current| &current.schedule));
        SnapshotSchedule { name, schedule, retention }
    }
}

fn retention(counts: [Option<u32>; 6]) -> Retention {
    let [last, hourly, daily, weekly, monthly, yearly] = counts.map(Option::unwrap_or_default);
    Retention { last, hourly, daily, weekly, monthly, yearly }
}

/// A file that does not mention `paused` must not undo an operator's `pause`.
fn schedule_spec(flags: ScheduleFlags, paused: Option<bool>, current: Option<&ScheduleSpec>) -> ScheduleSpec {
    let paused = paused.unwrap_or(current.is_some_and(|current| current.paused));
    flags.apply_to(ScheduleSpec { paused, ..ScheduleSpec::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example_file_parses_with_and_without_optional_settings() {
        let example = include_str!("../../../../../cluster-config/backup.toml");
        let uncommented =
            example.lines().map(|line| line.strip_prefix("# ").filter(|rest| rest.contains(" = ")).unwrap_or(line));
        for text in [example.to_owned(), uncommented.collect::<Vec<_>>().join("\n")] {
            let file = Source { path: "/etc/holdfast/backup.toml".into(), text }.parse().unwrap();
            assert_eq!(file.site.into_values().next().unwrap().kit.unwrap(), Path::new("/etc/holdfast/cloud.kit"));
        }
    }
}
