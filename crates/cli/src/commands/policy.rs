//! `holdfast policy`: manages backup policies, which define what is backed up, to which site, and when.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use client::{Client, FilePath, LastLink};
use serde_json::{Value, json};
use types::{Distinct, PolicySpec, Retention, Site, SiteId};

use super::read_key::ReadKeyOptions;
use super::settings::{
    self, Label, Name, Pattern, Percent, Period, Rate, RetentionFlags, RootPath, ScheduleFlags, Size,
};
use super::{examples, find_policy, find_site, status};
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::{Format, Output, warn};
use crate::ui::text;

/// Policy commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a policy; without a --keep option all its backups are kept
    #[command(mut_arg("site", |arg| arg.required(true)), mut_arg("paths", |arg| arg.required(true)))]
    #[command(after_help = examples(&[
        "holdfast policy create nightly --site cloud /home --schedule '30 2 * * *' --timezone Europe/Berlin",
        "holdfast policy create manual --site cloud /photos /mail --exclude '*.tmp'",
        "holdfast policy create safe /data --site a --site b --site c --copies 2 --distinct organization,location",
    ]))]
    Create(Flags),
    /// Change settings of a policy
    ///
    /// Paths, sites and exclude patterns replace the previous lists. A count of 0 removes a retention rule. Retention is
    /// applied by the next backup or prune.
    #[command(after_help = examples(&[
        "holdfast policy update nightly --keep-last 3 --keep-daily 14 --keep-monthly 12",
        "holdfast policy update nightly --bandwidth-limit 20MiB/s",
        "holdfast policy update nightly --tier-after 90d",
        "holdfast policy update nightly --clear schedule,webhook",
    ]))]
    Update {
        #[command(flatten)]
        flags: Flags,
        /// Reset settings to their defaults
        #[arg(long, value_name = "SETTING", value_delimiter = ',')]
        clear: Vec<Setting>,
    },
    /// Pause scheduled backups; a running job continues
    #[command(after_help = examples(&["holdfast policy pause nightly"]))]
    Pause {
        /// Policy name
        name: String,
    },
    /// Resume scheduled backups from the next scheduled time
    #[command(after_help = examples(&["holdfast policy resume nightly"]))]
    Resume {
        /// Policy name
        name: String,
    },
    /// List policies with their last success and next run
    #[command(after_help = examples(&["holdfast policy list"]))]
    List,
    /// Show all settings of a policy
    #[command(after_help = examples(&["holdfast policy show nightly"]))]
    Show {
        /// Policy name
        name: String,
    },
    /// Delete a policy and keep its backups
    #[command(after_help = examples(&["holdfast policy delete nightly"]))]
    Delete {
        /// Policy name
        name: String,
    },
}

/// The settings of `create` and `update`.
#[derive(Debug, Args)]
pub struct Flags {
    /// Policy name
    name: Name,
    /// Directories or files in the cluster to back up
    paths: Vec<RootPath>,
    /// Store the backups at this site; repeat it for several, in order of preference
    #[arg(long)]
    site: Vec<String>,
    /// Make this many copies of each backup; the remaining sites take over from those that fail [default: all sites]
    #[arg(long, value_name = "N")]
    copies: Option<u8>,
    /// Use only sites that differ in these labels from the cluster and from each other
    #[arg(long, value_name = "LABEL", value_delimiter = ',')]
    distinct: Vec<Label>,
    #[command(flatten)]
    schedule: ScheduleFlags,
    #[command(flatten)]
    retention: RetentionFlags,
    /// Exclude paths that match a gitignore pattern (repeatable)
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<Pattern>,
    /// Read exclude patterns from a local file, once (repeatable)
    #[arg(long, value_name = "FILE")]
    exclude_file: Vec<PathBuf>,
    /// Exclude files larger than this, such as 2GiB
    #[arg(long, value_name = "SIZE")]
    exclude_larger_than: Option<Size>,
    /// Exclude the contents of directories that have a CACHEDIR.TAG
    #[arg(long)]
    exclude_caches: bool,
    /// Limit the combined upload rate of all nodes, such as 10MiB/s; 0 is unlimited
    #[arg(long, value_name = "RATE")]
    bandwidth_limit: Option<Rate>,
    /// Between backups, send changes to the site at this interval, such as 5s
    #[arg(long, value_name = "INTERVAL")]
    continuous: Option<Period>,
    /// Keep those changes for this long before the newest backup, such as 7d [default: 1d]
    #[arg(long, value_name = "DURATION")]
    keep_journal: Option<Period>,
    /// Free the local replicas of backed-up data that was not accessed for this long, such as 90d
    #[arg(long, value_name = "DURATION")]
    tier_after: Option<Period>,
    /// Free the local replicas of backed-up data while the cluster is fuller than this, such as 80%
    #[arg(long, value_name = "PERCENT")]
    tier_watermark: Option<Percent>,
    #[command(flatten)]
    read_key: ReadKeyOptions,
}

/// A setting that `--clear` resets.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Setting {
    Schedule,
    Timezone,
    Webhook,
    Exclude,
    ExcludeLargerThan,
    ExcludeCaches,
    BandwidthLimit,
    Retention,
    Copies,
    Distinct,
    Continuous,
    KeepJournal,
    TierAfter,
    TierWatermark,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    let client = &invocation.connect().await?;
    let output = &mut invocation.output;
    let name = match command {
        Command::Create(flags) => {
            let empty = PolicySpec::new(&flags.name.0, SiteId::default(), &[]);
            client.create_policy(flags.apply_to(empty, client, output.format()).await?).await?.spec.name
        }
        Command::Update { flags, clear } => {
            let name = flags.name.0.clone();
            let mut spec = find_policy(client, &name).await?.spec;
            let paths = spec.definition.paths.clone();
            clear.into_iter().for_each(|setting| setting.clear(&mut spec));
            let spec = flags.apply_to(spec, client, output.format()).await?;
            client.update_policy(spec.clone()).await?;
            warn_about_removed_paths(&paths, &spec, output);
            name
        }
        Command::Pause { ref name } | Command::Resume { ref name } => {
            let mut spec = find_policy(client, name).await?.spec;
            spec.schedule.paused = matches!(command, Command::Pause { .. });
            client.update_policy(spec).await?;
            name.clone()
        }
        Command::List => return list(client, None, output).await,
        Command::Show { name } => return show(client, &name, output).await,
        Command::Delete { name } => return Ok(client.delete_policy(find_policy(client, &name).await?.id).await?),
    };
    list(client, Some(&name), output).await
}

fn warn_about_removed_paths(before: &[String], spec: &PolicySpec, output: &Output) {
    for path in spec.expiring_paths(before) {
        let advice = "its backups will expire; keep one with `holdfast backup hold`";
        warn(output.format(), &format!("{path} is no longer backed up, and {advice}"));
    }
}

impl Flags {
    /// Returns `spec` with the given flags applied, after granting the keys that its tiering needs.
    async fn apply_to(self, mut spec: PolicySpec, client: &Client, format: Format) -> Result<PolicySpec, CliError> {
        if !self.site.is_empty() {
            spec.set_sites(site_ids(client, &self.site).await?);
        }
        spec.copies.count = self.copies.or(spec.copies.count);
        if !self.distinct.is_empty() {
            spec.copies.distinct = settings::distinct(&self.distinct);
        }
        let set = &mut spec.definition;
        if !self.paths.is_empty() {
            for path in &self.paths {
                check_root(client, &path.0).await?;
            }
            set.paths = self.paths.into_iter().map(|path| path.0).collect();
        }
        if !self.exclude.is_empty() || !self.exclude_file.is_empty() {
            let files = self.exclude_file.iter().map(|file| read_patterns(file)).collect::<Result<Vec<_>, _>>()?;
            set.excludes = files.into_iter().flatten().chain(self.exclude).map(|pattern| pattern.0).collect();
        }
        set.exclude_larger_than = self.exclude_larger_than.map(|size| size.0).or(set.exclude_larger_than);
        set.exclude_caches |= self.exclude_caches;
        spec.bandwidth_limit =
            self.bandwidth_limit.map(|rate| rate.0).or(spec.bandwidth_limit).filter(|&rate| rate > 0);
        spec.schedule = self.schedule.apply_to(spec.schedule);
        spec.retention = self.retention.apply_to(spec.retention);
        spec.continuous = self.continuous.map(|period| period.0).or(spec.continuous);
        spec.keep_journal = self.keep_journal.map(|period| period.0).or(spec.keep_journal);
        spec.tier_after = self.tier_after.map(|period| period.0).or(spec.tier_after);
        spec.tier_watermark = self.tier_watermark.map(|percent| percent.0).or(spec.tier_watermark);
        Box::pin(self.read_key.grant_for(&spec, client, format)).await?;
        Ok(spec)
    }
}

impl Setting {
    fn clear(self, spec: &mut PolicySpec) {
        match self {
            Self::Schedule => spec.schedule.expression = None,
            Self::Timezone => spec.schedule.timezone = None,
            Self::Webhook => spec.schedule.webhook = None,
            Self::Exclude => spec.definition.excludes.clear(),
            Self::ExcludeLargerThan => spec.definition.exclude_larger_than = None,
            Self::ExcludeCaches => spec.definition.exclude_caches = false,
            Self::BandwidthLimit => spec.bandwidth_limit = None,
            Self::Retention => spec.retention = Retention::default(),
            Self::Copies => spec.copies.count = None,
            Self::Distinct => spec.copies.distinct = Distinct::default(),
            Self::Continuous => spec.continuous = None,
            Self::KeepJournal => spec.keep_journal = None,
            Self::TierAfter => spec.tier_after = None,
            Self::TierWatermark => spec.tier_watermark = None,
        }
    }
}

/// Catches a mistyped path now rather than at the first backup.
pub(super) async fn check_root(client: &Client, path: &str) -> Result<(), CliError> {
    client.resolve(&FilePath::new(path.to_owned())?, LastLink::Keep, None).await?;
    Ok(())
}

fn read_patterns(file: &Path) -> Result<Vec<Pattern>, CliError> {
    let text = std::fs::read_to_string(file).map_err(|source| CliError::local("read", file, source))?;
    let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty() && !line.starts_with('#'));
    let invalid = |number: u64, reason| CliError::Usage { message: format!("{}:{number}: {reason}", file.display()) };
    lines.map(|(number, line)| line.parse().map_err(|reason| invalid(number, reason))).collect()
}

/// Finds sites by name.
pub(super) async fn site_ids(client: &Client, names: &[String]) -> Result<Vec<SiteId>, CliError> {
    let mut ids = Vec::new();
    for name in names {
        ids.push(find_site(client, name).await?.id);
    }
    Ok(ids)
}

/// Returns the names of a policy's sites.
pub(super) fn site_names(spec: &PolicySpec, sites: &[Site]) -> Vec<String> {
    spec.sites().into_iter().map(|id| site_name(id, sites)).collect()
}

/// Returns the name of a site, or its ID if it has just been removed.
pub(super) fn site_name(id: SiteId, sites: &[Site]) -> String {
    sites.iter().find(|site| site.id == id).map_or_else(|| id.to_string(), |site| site.name.clone())
}

async fn list(client: &Client, only: Option<&str>, output: &mut Output) -> Result<(), CliError> {
    let rows = rows(client, only).await?;
    let rows: Vec<_> = rows.into_iter().map(|(cells, fields)| (cells, Value::from_iter(fields))).collect();
    output.table(&[&["NAME"][..], &status::COLUMNS, &["SITE", "PATHS"]].concat(), &rows)?;
    if let (Some(_), Some(Value::String(problem))) = (only, rows.first().and_then(|(_, value)| value.get("problem"))) {
        output.flush()?;
        warn(output.format(), problem);
    }
    Ok(())
}

async fn show(client: &Client, name: &str, output: &mut Output) -> Result<(), CliError> {
    let missing = || CliError::NotFound { what: "policy", name: name.to_owned() };
    let (_, fields) = rows(client, Some(name)).await?.pop().ok_or_else(missing)?;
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
    let lines: Vec<_> = fields.iter().filter(|(_, value)| settings::is_set(value)).map(line).collect();
    output.result(lines.join("\n"), &Value::from_iter(fields))
}

/// Returns the table cells and fields of each policy, or of the named one.
async fn rows(client: &Client, only: Option<&str>) -> Result<Vec<(Vec<String>, settings::Fields)>, CliError> {
    let policies = client.policies().await?;
    let sites = client.sites().await?;
    let statuses = client.schedule_status().await?.policies;
    let rows = statuses.iter().filter(|status| only.is_none_or(|name| name == status.name)).filter_map(|status| {
        let policy = policies.iter().find(|policy| policy.spec.name == status.name && policy.is_primary())?;
        let names = site_names(&policy.spec, &sites);
        let fields = [
            vec![("name", json!(status.name)), ("id", json!(policy.id))],
            settings::policy_fields(&policy.spec, &names),
            vec![("last_backup", json!(policy.base))],
            status::fields(status),
        ];
        let paths = client::printable(policy.spec.definition.paths.join(" ").as_bytes());
        Some(([status::cells(status), vec![names.join(" "), paths]].concat(), fields.concat()))
    });
    Ok(rows.collect())
}
