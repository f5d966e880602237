//! `holdfast restore`: restores a backup to a local directory, without a cluster.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use repo::{Backup, Fallback, Listed, RebuildOptions, Rebuilt, Repository};
use restore::{
    Counts, Existing, Filter, LocalTarget, Plan, Report, RestoreError, RestoreOptions, Selection, Source, Summary,
};
use runtime::{Clock, Files, Seed};
use serde_json::json;
use site::{Recording, Requests, Site};
use types::ErrorKind;

use crate::commands::recovery::repo::kits::{Copies, Opened, find_copies, label};
use crate::commands::recovery::repo::open::{BackupOptions, warn_about_damage};
use crate::error::CliError;
use crate::invocation::Invocation;
use crate::ui::output::{Output, notify, warn};
use crate::ui::progress::Progress;
use crate::ui::summary::{add_warnings, counts_line};
use crate::ui::text;
use restore::Spool;

/// Refresh interval of the progress line.
const TICK: Duration = Duration::from_millis(200);

/// Arguments of `restore`.
#[derive(Clone, Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    source: BackupOptions,
    /// Restore only this file or directory; a directory's contents go directly into the target
    #[arg(long)]
    path: Option<OsString>,
    /// Restore only what matches this gitignore pattern, with everything below it; may be repeated
    #[arg(long, value_name = "PATTERN")]
    include: Vec<String>,
    /// Leave out what matches this gitignore pattern, even if it is included; may be repeated
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Allow a non-empty target: keep identical files and replace those that differ
    #[arg(long)]
    overwrite: bool,
    /// Restore the files that an unfinished backup has uploaded completely
    #[arg(long, conflicts_with_all = ["to_cluster", "rebuild_tables"])]
    partial: bool,
    /// Rebuild tables that have no intact copy from the data objects
    #[arg(long)]
    rebuild_tables: bool,
    /// Show what would be restored, and the bytes and requests that it takes, without writing anything
    #[arg(long)]
    dry_run: bool,
    /// Restore into the cluster, as a job on all nodes; the target is a path in it that must not exist
    ///
    /// With --overwrite it may exist: a snapshot that undoes the restore is taken first, and --dry-run lists what would be
    /// added (+) or modified (M). It cannot be combined with --include, --exclude, --rebuild-tables, --at-commit or
    /// --version-at.
    #[arg(long, conflicts_with_all = ["rebuild_tables", "include", "exclude", "at_commit", "version_at"])]
    to_cluster: bool,
    /// Restore permissions even where that gives back access which has been withdrawn since; --dry-run says to whom
    #[arg(long, requires = "to_cluster")]
    restore_permissions: bool,
    /// With --to-cluster, return as soon as the job has started
    #[arg(long, requires = "to_cluster")]
    detach: bool,
    /// Directory to restore into; created if missing
    target: PathBuf,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<(), CliError> {
    let wanted =
        arguments.source.for_path(arguments.path.as_deref().map(OsStrExt::as_bytes)).partial(arguments.partial);
    let Copies { sources, opened } = Box::pin(find_copies(&wanted, &invocation.output)).await?;
    if let Some(source) = sources.first().filter(|_| arguments.to_cluster) {
        let wanted = wire::v1::RestorePath {
            path: arguments.path.as_deref().map_or(b"/".as_slice(), OsStrExt::as_bytes).to_vec().into(),
            destination: arguments.target.as_os_str().as_bytes().to_vec().into(),
            overwrite: arguments.overwrite,
            dry_run: arguments.dry_run,
            restore_permissions: arguments.restore_permissions,
            ..Default::default()
        };
        return Box::pin(super::import::restore(source, &opened, wanted, arguments.detach, invocation)).await;
    }
    // The restore adapts to whatever limit results.
    let _ = runtime::raise_open_files_limit();
    // A second attempt may replace what the first has written, but nothing else.
    let may_overwrite =
        arguments.overwrite || arguments.target.read_dir().map_or(true, |mut list| list.next().is_none());
    let mut overwrite = arguments.overwrite;
    let mut sources = sources.into_iter().peekable();
    while let Some(source) = sources.next() {
        let attempt = Arguments { source, overwrite, ..arguments.clone() };
        match (Box::pin(restore(attempt, &opened, &Spool::default(), invocation)).await, sources.peek()) {
            (Err(error), Some(next)) if is_fault_of_site(&error) => {
                warn(invocation.output.format(), &format!("{error}; continuing with {}", label(&next.repository)));
                overwrite = may_overwrite;
            }
            (result, _) if arguments.rebuild_tables => return result,
            (result, _) => return result.map_err(suggest_rebuild),
        }
    }
    Ok(())
}

/// Returns whether another copy of the backup might do better.
const fn is_fault_of_site(error: &CliError) -> bool {
    matches!(
        error,
        CliError::Repository(_)
            | CliError::Restore(RestoreError::Repository(_))
            | CliError::Site(_)
            | CliError::Damaged { .. }
            | CliError::Archived { .. }
            | CliError::PartialBackup { .. }
    )
}

/// Adds a hint about `--rebuild-tables` to an error about a damaged table.
fn suggest_rebuild(error: CliError) -> CliError {
    match error {
        CliError::Repository(source) | CliError::Restore(RestoreError::Repository(source))
            if source.is_table_damage() =>
        {
            CliError::DamagedTable { source }
        }
        error => error,
    }
}

/// Restores from one repository. The others of `all` supply the blocks that it has lost.
async fn restore(
    arguments: Arguments,
    all: &[Opened],
    spool: &Spool,
    invocation: &mut Invocation,
) -> Result<(), CliError> {
    let site = arguments.source.repository.site().await?;
    let counter = Arc::new(Recording::new(site.backend()));
    let site = Site::over(site.url(), Arc::<Recording>::clone(&counter));
    let (mut repository, backup) = arguments.source.open_at(&site, &invocation.output).await?;
    if arguments.partial {
        let rest =
            backup.info().base.map_or_else(|| "are missing".to_owned(), |base| format!("are as in backup {base}"));
        warn(
            invocation.output.format(),
            &format!("this backup is unfinished: the files that it had not reached {rest}"),
        );
    }
    // The files matter more than this warning, so a failure to read it is ignored.
    for omission in repository.omissions(backup.info()).await.unwrap_or_default() {
        warn(invocation.output.format(), &omission.warning());
    }
    let names_time = arguments.source.has_time() || backup.interval().is_some();
    if arguments.rebuild_tables {
        repository = rebuild_tables(repository, spool.path("tables"), invocation).await?;
    }
    let source = Source { repository, set: backup.info().set, epoch: backup.info().epoch };
    let selection = match &arguments.path {
        Some(path) => Selection::Path(path.as_bytes().to_vec()),
        None => Selection::Everything,
    };
    let has_includes = !arguments.include.is_empty();
    let filter = Filter { include: arguments.include, exclude: arguments.exclude };
    let others = all.iter().filter(|other| other.repository.id() != source.repository.id());
    let fallbacks = others.map(|other| Fallback::new(&other.repository)).collect();
    let options = RestoreOptions { filter, fallbacks, ..spool.options("names") };
    let plan = Plan::build(&source, &selection, &Files::real(), options).await?;
    warn_about_damage(&source.repository, &invocation.output);
    if arguments.dry_run {
        let is_compared = arguments.overwrite && arguments.target.exists();
        let target = is_compared.then(|| LocalTarget::open(&arguments.target, Existing::Overwrite)).transpose()?;
        let summary = plan.summary_over(target.as_ref()).await?;
        return show_plan(&summary, &counter.take(), &mut invocation.output);
    }
    let existing = if arguments.overwrite { Existing::Overwrite } else { Existing::Reject };
    let target = LocalTarget::open(&arguments.target, existing)?;
    let progress = Progress::new("restored", &invocation.output);
    let report = run_with_progress(&plan, target, &progress).await;
    let is_damaged =
        report.as_ref().map_or_else(|error| error.kind() == ErrorKind::Corrupt, |report| report.damaged > 0);
    if is_damaged && matches!(source.repository.after_prune().await, Ok(Some(_))) {
        progress.warn(
            "the repository was pruned meanwhile, which may explain the damage: repeat with --overwrite".to_owned(),
        );
    }
    let report = report?;
    for failed in &report.failures {
        progress.warn(failed.to_string());
    }
    progress.finish();
    warn_about_damage(&source.repository, &invocation.output);
    for name in &report.archived_objects {
        let url = format!("{}/{name}", site.url());
        notify(invocation.output.format(), &format!("{url} is archived"));
    }
    if has_includes && report.restored.inodes() == 0 && report.is_complete() {
        return Err(CliError::NoMatch { what: "path in the backup matches --include".to_owned() });
    }
    show_report(&report, &backup, names_time, &counter.take(), &mut invocation.output)?;
    match outcome(&report, "choose another backup with --backup") {
        Err(CliError::PartialBackup { .. }) if arguments.partial => Ok(()),
        result => result,
    }
}

/// Rebuilds damaged tables and reports the result for each backup.
async fn rebuild_tables(
    repository: Repository<Listed>,
    dir: PathBuf,
    invocation: &Invocation,
) -> Result<Repository<Listed>, CliError> {
    let options = RebuildOptions { files: Files::real(), seed: Seed::from_os(), dir };
    let (repository, results) = repository.rebuild(&options).await?;
    for Rebuilt { epoch, runs, failure } in results {
        let tables = text::count(runs.len() as u64, "table", "tables");
        let are = if runs.len() == 1 { "is" } else { "are" };
        let damage = format!("{tables} of backup {epoch} {are} damaged");
        let line = match failure {
            None => format!("{damage}; rebuilt from its data objects"),
            Some(failure) => format!("{damage} and cannot be rebuilt: {failure}"),
        };
        warn(invocation.output.format(), &line);
    }
    Ok(repository)
}

/// Maps a report to an error. Failures caused only by repository damage get their own exit code, because retrying
/// cannot help.
pub fn outcome(report: &Report, if_partial: &'static str) -> Result<(), CliError> {
    match report.failed {
        _ if report.archived > 0 => {
            Err(CliError::Archived { failed: report.archived, objects: report.archived_objects.len() })
        }
        0 => Ok(()),
        files if files == report.unreadable => Err(CliError::PartialBackup { files, advice: if_partial }),
        failed if failed == report.damaged + report.unreadable => Err(CliError::Damaged { failed }),
        failed => Err(CliError::Partial { failed, what: "path" }),
    }
}

async fn run_with_progress(plan: &Plan, target: LocalTarget, progress: &Progress) -> Result<Report, RestoreError> {
    let clock = Clock::real();
    let state = Arc::new(restore::Progress::default());
    let mut running = restore::run(plan, target, Arc::clone(&state));
    // Computing the total reads the tables a second time, so do it concurrently and only if progress is visible.
    let mut counting = progress.is_visible().then(|| Box::pin(plan.summary()));
    loop {
        tokio::select! {
            done = &mut running => return done,
            summary = async { counting.as_mut()?.await.ok() }, if counting.is_some() => {
                counting = None;
                progress.set_total(summary.map(|summary| summary.restored.bytes));
            }
            () = clock.sleep(TICK) => progress.set_counts(state.files(), state.bytes()),
        }
    }
}

/// `metadata` counts the requests that planning made, which a restore would make too.
fn show_plan(summary: &Summary, metadata: &Requests, output: &mut Output) -> Result<(), CliError> {
    let Summary { restored, link_groups, requests, bytes_fetched, unreadable } = summary;
    let Counts { directories, files, symlinks, special_files, bytes, .. } = restored;
    for path in unreadable {
        warn(output.format(), &format!("{path}: contents missing from this partial backup"));
    }
    let total_requests = requests + metadata.total();
    let total_bytes = bytes_fetched + metadata.bytes_down;
    let value = json!({
        "directories": directories,
        "files": files,
        "symlinks": symlinks,
        "special_files": special_files,
        "hard_linked_files": link_groups,
        "bytes": bytes,
        "unreadable": unreadable.len(),
        "requests": requests,
        "bytes_fetched": bytes_fetched,
        "total_requests": total_requests,
        "total_bytes_fetched": total_bytes,
    });
    let requests = text::count(total_requests, "request", "requests");
    let line =
        format!("would restore {}; would download {} in {requests}", counts_line(*restored), text::bytes(total_bytes));
    output.result(line, &value)
}

fn show_report(
    report: &Report,
    backup: &Backup,
    names_time: bool,
    total: &Requests,
    output: &mut Output,
) -> Result<(), CliError> {
    let mut line = format!("restored {}", counts_line(report.restored));
    let epoch = backup.info().epoch;
    let time = text::exact_time(backup.info().snapshot_time);
    let interval = backup.interval().map(|interval| interval.number);
    if names_time {
        let journal = interval.map(|number| format!("interval {number} after ")).unwrap_or_default();
        line.push_str(&format!(" as of {time} ({journal}backup {epoch})"));
    }
    if report.files_kept > 0 {
        let files = text::count(report.files_kept, "file", "files");
        line.push_str(&format!("; already up to date: {files}, {}", text::bytes(report.bytes_kept)));
    }
    if report.extents_recovered > 0 {
        line.push_str(&format!("; {} from other sites", text::count(report.extents_recovered, "extent", "extents")));
    }
    let mut value = json!({
        "backup": epoch,
        "interval": interval,
        "time": time,
        "files_kept": report.files_kept,
        "bytes_kept": report.bytes_kept,
        "requests": report.requests,
        "bytes_fetched": report.bytes_fetched,
        "total_requests": total.total(),
        "total_bytes_fetched": total.bytes_down,
        "extents_from_other_sites": report.extents_recovered,
        "failed": report.failed + report.archived,
        "archived_objects": report.archived_objects,
    });
    add_warnings(&report.warnings, &mut line, &mut value);
    output.summary(line, &text::merged(json!(report.restored), value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;

    #[test]
    fn exit_code_is_corrupt_only_if_all_failures_are_damage() {
        let outcome = |failed, damaged| outcome(&Report { failed, damaged, ..Report::default() }, "");
        assert!(outcome(0, 0).is_ok());
        let exits = [(3, 3), (3, 2), (3, 0)].map(|(failed, damaged)| outcome(failed, damaged).unwrap_err().exit());
        assert_eq!(exits, [Exit::Corrupt, Exit::Failed, Exit::Failed]);
    }
}
