//! `holdfast repo`: inspects and checks repositories. Each command takes a site name or a kit.

mod browse;
mod check;
mod diff;
mod drill;
mod heal;
mod key;
pub mod kit;
pub mod kits;
pub mod open;
pub mod prune;
pub mod show;
pub mod verify;

use std::cmp::Reverse;

use clap::Subcommand;
use repo::{BackupInfo, Deletion, Interval, RepoError, Repository};
use serde_json::{Value, json};
use types::Timestamp;

use self::open::{RepositoryOptions, deleted_backups_hint, warn_about_damage, warn_about_suspects};
use crate::commands::examples;
use crate::commands::protection::backup::list::state;
use crate::ui::{Output, Row, notify, row, text};
use crate::{Invocation, Result};

/// Repository commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the backups in a repository
    #[command(after_help = examples(&[
        "holdfast repo list --kit cloud.kit",
        "holdfast repo list --kit cloud.kit --points",
        "holdfast repo list --kit cloud.kit --deleted",
        "holdfast repo list --url s3://bucket/prefix",
    ]))]
    List {
        #[command(flatten)]
        repository: RepositoryOptions,
        /// List all recovery points, including those between backups
        #[arg(long)]
        points: bool,
    },
    /// List the files in a backup
    #[command(after_help = examples(&[
        "holdfast repo ls -l --kit cloud.kit /photos",
        "holdfast repo ls -R --kit cloud.kit --backup 2 /photos",
    ]))]
    Ls(browse::LsArguments),
    /// Find files in all backups, and list each version with the backups that have it
    #[command(after_help = examples(&[
        "holdfast repo find --kit cloud.kit '*.odt'",
        "holdfast repo find --kit cloud.kit --policy nightly /home/alice/report.odt",
    ]))]
    Find(browse::FindArguments),
    /// List the paths that differ between two backups
    ///
    /// Each line starts with + (added), - (removed), M (content modified), T (type changed) or U (metadata updated).
    #[command(after_help = examples(&["holdfast repo diff --kit cloud.kit 3 4 --path /home"]))]
    Diff(diff::Arguments),
    /// Print files from a backup
    #[command(after_help = examples(&["holdfast repo cat --kit cloud.kit --backup 3 /etc/fstab"]))]
    Cat(browse::CatArguments),
    /// Show the size of a repository, and of the newest backup of each policy
    #[command(after_help = examples(&["holdfast repo show --site cloud", "holdfast repo show --duckdb --kit cloud.kit > tables.sql"]))]
    Show(show::Arguments),
    /// Mount the backups read-only, as POLICY/NUMBER and POLICY/latest
    #[command(after_help = examples(&["holdfast repo mount --kit cloud.kit /mnt/backups"]))]
    Mount(browse::MountArguments),
    /// Check a repository for damage; exit with 10 if any is found
    #[command(after_help = examples(&[
        "holdfast repo check --kit cloud.kit --deep",
        "holdfast repo check --url s3://bucket/prefix --without-key",
    ]))]
    Check(check::Arguments),
    /// Verify a site's repository from the cluster, and heal it; exit with 10 if damage remains
    ///
    /// Finds missing and corrupt objects, uploads their data again from the cluster's own copy, and rewrites damaged
    /// metadata from its mirror. Needs no key. By default the cluster does this every day, reading 2 GiB. It runs as
    /// a job, which continues if this command is interrupted; `holdfast job cancel` stops it.
    #[command(after_help = examples(&[
        "holdfast repo verify cloud",
        "holdfast repo verify cloud --read-data 5%",
        "holdfast repo verify cloud --every 7d --read-data 10%",
    ]))]
    Verify(verify::Arguments),
    /// Restore a random sample and compare it with its snapshot in the cluster; exit with 10 if it differs
    ///
    /// Samples the newest backup of each policy. The result shows in `holdfast status` and in the metrics.
    #[command(after_help = examples(&[
        "holdfast repo drill --kit cloud.kit",
        "holdfast repo drill --kit a.kit --kit b.kit --sample 100 --max-bytes 200MiB",
    ]))]
    Drill(drill::Arguments),
    /// Restore blocks that the cluster has lost on all replicas from a repository; exit with 10 if some stay lost
    #[command(after_help = examples(&[
        "holdfast repo heal --kit cloud.kit /home/ada",
        "holdfast repo heal --kit cloud.kit --quick",
    ]))]
    Heal(heal::Arguments),
    /// Apply the retention rules of a site's policies, and reclaim unused space
    ///
    /// Waits for running backups; new ones wait for it. It runs as a job, which continues if this command is
    /// interrupted; `holdfast job cancel` stops it. Sites with retention rules are pruned automatically once a day.
    #[command(after_help = examples(&["holdfast repo prune cloud --dry-run", "holdfast repo prune cloud --grace 1h --detach"]))]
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
    /// Manage the passphrases of a repository
    #[command(subcommand, after_help = examples(&["holdfast repo key list --kit cloud.kit"]))]
    Key(key::Command),
}

pub async fn run(command: Command, invocation: &mut Invocation) -> Result<()> {
    match command {
        Command::List { repository, points: false } => list(&repository, invocation).await,
        Command::List { repository, points: true } => {
            let repository = Box::pin(repository.open_head(&invocation.output)).await?;
            Box::pin(list_points(&repository, &mut invocation.output)).await
        }
        Command::Ls(arguments) => browse::ls(arguments, invocation).await,
        Command::Check(arguments) => arguments.run(invocation).await,
        Command::Verify(arguments) => verify::run(arguments, invocation).await,
        Command::Drill(arguments) => Box::pin(drill::run(arguments, invocation)).await,
        Command::Heal(arguments) => Box::pin(heal::run(arguments, invocation)).await,
        Command::Find(arguments) => Box::pin(browse::find(arguments, invocation)).await,
        Command::Diff(arguments) => Box::pin(arguments.run(invocation)).await,
        Command::Cat(arguments) => Box::pin(browse::cat(arguments, invocation)).await,
        Command::Show(arguments) => Box::pin(show::run(arguments, invocation)).await,
        Command::Mount(arguments) => Box::pin(browse::mount(arguments, invocation)).await,
        Command::Key(command) => key::run(command, &mut invocation.output).await,
        Command::Prune(arguments) => prune::run(arguments, invocation).await,
        Command::Sweep(arguments) => prune::sweep(arguments, invocation).await,
        Command::Kit(arguments) => kit::run(arguments, invocation).await,
    }
}

async fn list(options: &RepositoryOptions, invocation: &mut Invocation) -> Result<()> {
    let repository = options.list().await?;
    warn_about_damage(&repository, &invocation.output);
    warn_about_suspects(&repository, &invocation.output);
    let locked_until = repository.sample_locks().await?.map(|lock| lock.until);
    let row = |backup: &BackupInfo| {
        let purge_time = repository.manifest().deletion(backup.epoch).map(Deletion::purge_time);
        (backup_cells(backup, locked_until, purge_time), backup_value(backup, locked_until, purge_time))
    };
    let rows: Vec<_> = repository.backups().iter().map(row).collect();
    let lock = locked_until.map(|_| "LOCKED UNTIL");
    let headings = ["BACKUP", "POLICY", "TIME", "BASE", "UPLOADED", "OBJECTS", "STATE", "ORIGINAL", "PATHS"];
    invocation.output.table(&headings.into_iter().chain(lock).collect::<Vec<_>>(), rows)?;
    if let Some(hint) = deleted_backups_hint(&repository) {
        notify(invocation.output.format(), &hint);
    }
    open::warn_about_unfinished(&repository, &invocation.output).await;
    // Print what is readable, but fail so that the list is not mistaken for complete.
    repository.lost().first().map_or(Ok(()), |lost| Err(lost.error().into()))
}

fn backup_cells(backup: &BackupInfo, locked_until: Option<Timestamp>, purge_time: Option<Timestamp>) -> Vec<String> {
    let paths: Vec<_> = backup.roots.iter().map(|root| client::printable(&root.path)).collect();
    let time = text::time(backup.snapshot_time);
    let uploaded = text::bytes(backup.totals.bytes_uploaded);
    let state = state(backup.unreadable.len() as u64, backup.held, purge_time);
    let original = text::or_dash(backup.origin.map(|origin| origin.uuid));
    let BackupInfo { epoch, policy, base, totals, .. } = backup;
    let cells =
        row![epoch, policy, time, text::or_dash(*base), uploaded, totals.objects, state, original, paths.join(" ")];
    cells.into_iter().chain(locked_until.map(text::time)).collect()
}

fn backup_value(backup: &BackupInfo, locked_until: Option<Timestamp>, purge_time: Option<Timestamp>) -> Value {
    json!({
        "backup": backup.epoch,
        "policy": backup.policy,
        "set": backup.set,
        "origin": backup.origin.map(|origin| json!({
            "mark": "backup", "uuid": origin.uuid, "cluster": origin.cluster, "snapshot": origin.snapshot,
        })),
        "base": backup.base,
        "partial": !backup.unreadable.is_empty(),
        "held": backup.held,
        "purge_time": purge_time.map(text::exact_time),
        "files_unreadable": backup.unreadable.len(),
        "time": text::exact_time(backup.snapshot_time),
        "locked_until": locked_until.map(text::exact_time),
        "commit": backup.commit,
        "commit_number": backup.number,
        "objects": backup.totals.objects,
        "bytes_uploaded": backup.totals.bytes_uploaded,
        "bytes_read": backup.totals.bytes_plain,
        "roots": backup.roots.iter().map(|root| text::name(&root.path)).collect::<Vec<_>>(),
    })
}

/// Lists the backups and the intervals of their journals, newest first. Fails afterwards if a journal has a gap.
async fn list_points(repository: &Repository, output: &mut Output) -> Result<()> {
    let journals = repository.journals().await?;
    let mut points: Vec<_> =
        repository.backups().iter().map(|backup| (backup.snapshot_time, point_row(backup, None))).collect();
    let mut gaps = Vec::new();
    for tail in journals.tails() {
        let Some(anchor) = journals.anchor(tail.journal) else { continue };
        let end = match Box::pin(journals.read(tail)).await {
            Ok(_) => u64::MAX,
            Err(error) => {
                let RepoError::JournalGap { number, .. } = error else { return Err(error.into()) };
                gaps.push(error);
                number
            }
        };
        let intact = journals.intervals().iter().filter(|found| found.journal == tail.journal && found.number < end);
        points.extend(intact.map(|interval| (interval.time, point_row(anchor, Some(*interval)))));
    }
    points.sort_by_key(|(time, _)| Reverse(*time));
    output.table(&["TIME", "POLICY", "BACKUP", "INTERVAL"], points.into_iter().map(|(_, row)| row))?;
    let last = gaps.pop();
    gaps.iter().for_each(|gap| output.warn(gap));
    last.map_or(Ok(()), |gap| Err(gap.into()))
}

fn point_row(backup: &BackupInfo, interval: Option<Interval>) -> Row {
    let time = text::exact_time(interval.map_or(backup.snapshot_time, |interval| interval.time));
    let number = interval.map(|interval| interval.number);
    let value = json!({ "time": time, "policy": backup.policy, "backup": backup.epoch, "interval": number });
    let number = number.map_or_else(|| "-".to_owned(), |number| number.to_string());
    (vec![time, backup.policy.clone(), backup.epoch.to_string(), number], value)
}
