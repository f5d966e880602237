//! `holdfast policy`: manages backup policies, which define what is backed up, to which site, and when.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use client::{Client, FilePath, LastLink};
use policy::{Name, Pattern, PolicyPatch};
use serde_json::{Value, json};
use types::{ErrorKind, Policy, PolicySpec, Site, SiteId};

use crate::commands::cluster::status;
use crate::commands::examples;
use crate::commands::files::mount::is_in_mount;
use crate::commands::protection::settings;
use crate::commands::protection::tiering_keys::TieringKeyOptions;
use crate::ui::{Format, Output};
use crate::{CliError, Invocation, Result};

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
        "holdfast policy update nightly --clear schedule,timezone",
    ]))]
    Update {
        #[command(flatten)]
        flags: Flags,
        /// Reset settings to their defaults
        #[arg(long, value_name = "SETTING", value_delimiter = ',')]
        #[arg(value_parser = settings::clearable(PolicyPatch::SETTINGS, "paths"))]
        clear: Vec<String>,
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
    /// Store the backups at this site; repeat it for several, in order of preference
    #[arg(long)]
    site: Vec<String>,
    #[command(flatten)]
    patch: PolicyPatch,
    /// Read exclude patterns from a local file, once (repeatable)
    #[arg(long, value_name = "FILE")]
    exclude_file: Vec<PathBuf>,
    #[command(flatten)]
    tiering_keys: TieringKeyOptions,
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    let client = &invocation.connect().await?;
    let output = &mut invocation.output;
    let policy = match command {
        Command::Create(flags) => {
            let empty = PolicySpec { name: flags.name.0.clone(), ..PolicySpec::default() };
            client.create_policy(flags.apply_to(empty, client, output.format()).await?).await?
        }
        Command::Update { flags, clear } => {
            let Policy { mut spec, modified, .. } = client.policy(&flags.name.0).await?;
            let paths = spec.definition.paths.clone();
            settings::clear(PolicyPatch::SETTINGS, &clear, &mut spec)?;
            let policy = client.update_policy(flags.apply_to(spec, client, output.format()).await?, modified).await?;
            warn_about_removed_paths(&paths, &policy.spec, output);
            policy
        }
        Command::Pause { name } => client.pause_policy(&name, true).await?,
        Command::Resume { name } => client.pause_policy(&name, false).await?,
        Command::List => return list(client, None, output).await,
        Command::Show { name } => return show(client, &name, output).await,
        Command::Delete { name } => return Ok(client.delete_policy(client.policy(&name).await?.id).await?),
    };
    list(client, Some(&policy.spec.name), output).await
}

fn warn_about_removed_paths(before: &[String], spec: &PolicySpec, output: &Output) {
    for path in spec.expiring_paths(before) {
        let advice = "its backups will expire; keep one with `holdfast backup hold`";
        output.warn(format!("{path} is no longer backed up, and {advice}"));
    }
}

impl Flags {
    /// Returns `spec` with the given flags applied, after granting the keys that its tiering needs.
    async fn apply_to(mut self, mut spec: PolicySpec, client: &Client, format: Format) -> Result<PolicySpec> {
        if !self.site.is_empty() {
            spec.sites = site_ids(client, &self.site).await?;
        }
        for path in &self.patch.paths {
            check_root(client, &path.0).await?;
        }
        if !self.exclude_file.is_empty() {
            let files = self.exclude_file.iter().map(|file| read_patterns(file)).collect::<Result<Vec<_>, _>>()?;
            self.patch.exclude = [files.concat(), self.patch.exclude].concat();
            spec.definition.excludes.clear();
        }
        self.patch.apply(&mut spec);
        Box::pin(self.tiering_keys.grant_for(&spec, client, format)).await?;
        Ok(spec)
    }
}

/// Catches a mistyped path now rather than at the first backup.
pub async fn check_root(client: &Client, path: &str) -> Result<()> {
    let Err(error) = client.resolve(&FilePath::new(path.to_owned())?, LastLink::Keep, None).await else {
        return Ok(());
    };
    if error.kind() == ErrorKind::NotFound && is_in_mount(Path::new(path)) {
        return Err(CliError::usage(format!("{error}; give the path in the cluster, without the mount point")));
    }
    Err(error.into())
}

fn read_patterns(file: &Path) -> Result<Vec<Pattern>> {
    let text = std::fs::read_to_string(file).map_err(|source| CliError::local("read", file, source))?;
    let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty() && !line.starts_with('#'));
    let invalid = |number: u64, reason| CliError::usage(format!("{}:{number}: {reason}", file.display()));
    lines.map(|(number, line)| line.parse().map_err(|reason| invalid(number, reason))).collect()
}

/// Finds sites by name.
pub async fn site_ids(client: &Client, names: &[String]) -> Result<Vec<SiteId>> {
    let mut ids = Vec::new();
    for name in names {
        ids.push(client.get_site(name).await?.id);
    }
    Ok(ids)
}

/// Returns the names of a policy's sites.
pub fn site_names(spec: &PolicySpec, sites: &[Site]) -> Vec<String> {
    spec.sites.iter().map(|id| site_name(*id, sites)).collect()
}

/// Returns the name of a site, or its ID if it has just been removed.
pub fn site_name(id: SiteId, sites: &[Site]) -> String {
    sites.iter().find(|site| site.id == id).map_or_else(|| id.to_string(), |site| site.name.clone())
}

async fn list(client: &Client, only: Option<&str>, output: &mut Output) -> Result<()> {
    let rows = rows(client, only).await?;
    let rows: Vec<_> = rows.into_iter().map(|(cells, fields)| (cells, Value::from_iter(fields))).collect();
    output.table(&[&["NAME"][..], &status::COLUMNS, &["SITE", "PATHS"]].concat(), rows.iter().cloned())?;
    if let (Some(_), Some(Value::String(problem))) = (only, rows.first().and_then(|(_, value)| value.get("problem"))) {
        output.flush()?;
        output.warn(problem);
    }
    Ok(())
}

async fn show(client: &Client, name: &str, output: &mut Output) -> Result<()> {
    let missing = || CliError::NotFound { what: "policy", name: name.to_owned() };
    let (_, fields) = rows(client, Some(name)).await?.pop().ok_or_else(missing)?;
    settings::show(fields, output)
}

/// Returns the table cells and fields of each policy, or of the named one.
async fn rows(client: &Client, only: Option<&str>) -> Result<Vec<(Vec<String>, settings::Fields)>> {
    let policies = client.policies().await?;
    let sites = client.sites().await?;
    let statuses = client.schedule_status().await?.policies;
    let rows = statuses.iter().filter(|status| only.is_none_or(|name| name == status.name)).filter_map(|status| {
        let policy = policies.iter().find(|policy| policy.spec.name == status.name)?;
        let names = site_names(&policy.spec, &sites);
        let fields = [
            vec![("name", json!(status.name)), ("id", json!(policy.id))],
            settings::policy_fields(&policy.spec, &names),
            vec![("last_backup", json!(policy.targets.first().and_then(|target| target.base)))],
            status::fields(status),
        ];
        let paths = client::printable(policy.spec.definition.paths.join(" ").as_bytes());
        Some(([status::cells(status), vec![names.join(" "), paths]].concat(), fields.concat()))
    });
    Ok(rows.collect())
}
