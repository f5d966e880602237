//! `holdfast repo`: inspects and checks repositories. Only the commands that take a site name need a cluster.

mod check;
pub(super) mod kit;
mod ls;
pub(super) mod open;
mod prune;

use clap::Subcommand;
use repo::BackupInfo;
use serde_json::{Value, json};
use types::Epoch;

use self::open::{RepositoryOptions, warn_about_damage, warn_about_suspects};
use super::examples;
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::text;

/// Repository commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the backups in a repository
    #[command(after_help = examples(&[
        "holdfast repo list --kit cloud.kit",
        "holdfast repo list --url s3://bucket/prefix",
    ]))]
    List {
        #[command(flatten)]
        repository: RepositoryOptions,
    },
    /// List the files in a backup
    #[command(after_help = examples(&[
        "holdfast repo ls -l --kit cloud.kit /photos",
        "holdfast repo ls -R --kit cloud.kit --backup 2 /photos",
    ]))]
    Ls(ls::Arguments),
    /// Check a repository for damage; exit with 10 if any is found
    #[command(after_help = examples(&[
        "holdfast repo check --kit cloud.kit --deep",
        "holdfast repo check --url s3://bucket/prefix --without-key",
    ]))]
    Check(check::Arguments),
    /// Apply the retention rules of a site's policies, and reclaim unused space
    ///
    /// Waits for running backups; new ones wait for it. Interrupting it is safe. Sites with retention rules are pruned
    /// automatically once a day.
    #[command(after_help = examples(&["holdfast repo prune cloud --dry-run", "holdfast repo prune cloud --grace 1h"]))]
    Prune(prune::Arguments),
    /// Delete what earlier prunes released, with your own credentials and without a cluster
    ///
    /// Use it if the cluster's credentials may not delete.
    #[command(after_help = examples(&["holdfast repo sweep --kit cloud.kit --grace 7d"]))]
    Sweep(prune::SweepArguments),
    /// Export the recovery kit of a site, or verify a kit
    #[command(after_help = examples(&[
        "holdfast repo kit cloud --output cloud.kit",
        "holdfast repo kit --verify cloud.kit",
    ]))]
    Kit(kit::Arguments),
    /// Print repository keys for external tools
    #[command(subcommand)]
    #[command(after_help = examples(&["holdfast repo keys duckdb --kit cloud.kit"]))]
    Keys(Keys),
}

/// Key export formats.
#[derive(Debug, Subcommand)]
pub enum Keys {
    /// Print SQL that lets DuckDB query the tables of the newest backup
    ///
    /// The SQL contains the table keys. They decrypt file names and attributes, but not file contents.
    #[command(after_help = examples(&["holdfast repo keys duckdb --kit cloud.kit > tables.sql"]))]
    Duckdb {
        #[command(flatten)]
        repository: RepositoryOptions,
    },
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<(), CliError> {
    match command {
        Command::List { repository } => list(&repository, invocation).await,
        Command::Ls(arguments) => arguments.run(invocation).await,
        Command::Check(arguments) => arguments.run(invocation).await,
        Command::Keys(Keys::Duckdb { repository }) => duckdb(&repository, invocation).await,
        Command::Prune(arguments) => arguments.run(invocation).await,
        Command::Sweep(arguments) => arguments.run(invocation).await,
        Command::Kit(arguments) => arguments.run(invocation).await,
    }
}

async fn list(options: &RepositoryOptions, invocation: &mut Invocation) -> Result<(), CliError> {
    let repository = options.list().await?;
    warn_about_damage(&repository, &invocation.output);
    warn_about_suspects(&repository, &invocation.output);
    let rows: Vec<_> = repository.backups().iter().map(|backup| (backup_cells(backup), backup_value(backup))).collect();
    invocation.output.table(&["BACKUP", "POLICY", "TIME", "BASE", "UPLOADED", "OBJECTS", "STATE", "PATHS"], &rows)?;
    // Print what is readable, but fail so that the list is not mistaken for complete.
    repository.lost().first().map_or(Ok(()), |lost| Err(lost.error().into()))
}

fn root_paths(backup: &BackupInfo) -> String {
    let paths: Vec<_> = backup.roots.iter().map(|root| String::from_utf8_lossy(&root.path).into_owned()).collect();
    paths.join(" ")
}

fn backup_cells(backup: &BackupInfo) -> Vec<String> {
    vec![
        backup.epoch.to_string(),
        backup.policy.clone(),
        text::time(backup.snapshot_time),
        backup.base.as_ref().map_or_else(|| "-".to_owned(), Epoch::to_string),
        text::bytes(backup.totals.bytes_uploaded),
        backup.totals.objects.to_string(),
        match backup.unreadable.len() {
            0 => "complete".to_owned(),
            files => format!("partial ({files} unreadable)"),
        } + if backup.held { ", held" } else { "" },
        root_paths(backup),
    ]
}

fn backup_value(backup: &BackupInfo) -> Value {
    json!({
        "backup": backup.epoch,
        "policy": backup.policy,
        "set": backup.set,
        "base": backup.base,
        "partial": !backup.unreadable.is_empty(),
        "held": backup.held,
        "files_unreadable": backup.unreadable.len(),
        "time": text::decimal(backup.snapshot_time),
        "commit": backup.commit,
        "commit_number": backup.number,
        "objects": backup.totals.objects,
        "bytes_uploaded": backup.totals.bytes_uploaded,
        "bytes_read": backup.totals.bytes_plain,
        "roots": backup.roots.iter().map(|root| text::name(&root.path)).collect::<Vec<_>>(),
    })
}

/// Prints plain SQL even with `--json`, because keys must never appear in JSON output (rule P32).
async fn duckdb(options: &RepositoryOptions, invocation: &mut Invocation) -> Result<(), CliError> {
    let repository = options.list().await?;
    let url = repository.site().url().trim_end_matches('/');
    let dir = url.strip_prefix("file://").unwrap_or(url);
    invocation.output.bytes(repository.duckdb_statements(dir).as_bytes())
}
