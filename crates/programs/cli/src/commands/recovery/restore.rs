//! `holdfast restore`: restores a backup to a local directory, without a cluster.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use repo::{Backup, BackupInfo, Fallback, RebuildOptions, Rebuilt, Repository};
use restore::sites::{age_warning, unfinished_warnings};
use restore::{Existing, Filter, LocalTarget, Plan, Report, RestoreError, RestoreOptions, Selection, Source, Spool};
use runtime::{Clock, Files, Seed};
use serde_json::{Value, json};
use site::{Recording, Requests, Site};
use types::problem::Problem;
use types::{ErrorKind, Timestamp};

use super::dry_run::DryRun;
use super::thaw::{DownloadOptions, keep_thawed, thaw};
use crate::commands::protection::site::read_prices;
use crate::commands::recovery::repo::kits::{Copies, Opened, find_copies, label};
use crate::commands::recovery::repo::open::{BackupOptions, RecoveryPoint, warn_about_damage};
use crate::ui::summary::{add_warnings, counts_line};
use crate::ui::{Output, Progress, notify, text};
use crate::{CliError, Invocation, Result};

/// Refresh interval of the progress line.
const TICK: Duration = Duration::from_millis(200);
/// How often a restore thaws objects. Their copies expire if it cannot renew them for a week.
const THAWS_MAX: usize = 10;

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
    /// With --to-cluster, allow the target to exist, and add only what it lacks; this continues a restore that has stopped
    #[arg(long, requires = "to_cluster", conflicts_with = "overwrite")]
    skip_existing: bool,
    /// Restore the files that an unfinished backup has uploaded completely
    #[arg(long, conflicts_with_all = ["to_cluster", "rebuild_tables"])]
    partial: bool,
    /// Rebuild tables that have no intact copy from the data objects
    #[arg(long)]
    rebuild_tables: bool,
    #[command(flatten)]
    pub(super) download: DownloadOptions,
    /// Show the bytes, requests and time that the restore takes, and what must be thawed; reads a sample, and changes nothing
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run, show the cost at the prices in this file, as for `site usage`
    #[arg(long, value_name = "FILE", requires = "dry_run", conflicts_with = "detach")]
    pub(super) prices: Option<PathBuf>,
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
    pub(super) detach: bool,
    /// Directory to restore into; created if missing
    target: PathBuf,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let wanted =
        arguments.source.for_path(arguments.path.as_deref().map(OsStrExt::as_bytes)).partial(arguments.partial);
    let Copies { sources, opened } = Box::pin(find_copies(&wanted, &invocation.output)).await?;
    if let Some(source) = sources.first().filter(|_| arguments.to_cluster) {
        let wanted = wire::v1::RestorePath {
            path: arguments.path.as_deref().map_or(b"/".as_slice(), OsStrExt::as_bytes).to_vec().into(),
            destination: arguments.target.as_os_str().as_bytes().to_vec().into(),
            overwrite: arguments.overwrite,
            skip_existing: arguments.skip_existing,
            dry_run: arguments.dry_run,
            restore_permissions: arguments.restore_permissions,
            ..Default::default()
        };
        return Box::pin(super::import::restore(source, &opened, wanted, &arguments, invocation)).await;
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
                invocation.output.warn_of(continuing_with(label(&next.repository), &error));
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
            | CliError::ArchivedJournal { .. }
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
async fn restore(arguments: Arguments, all: &[Opened], spool: &Spool, invocation: &mut Invocation) -> Result<()> {
    let prices = arguments.prices.as_deref().map(read_prices).transpose()?;
    let clock = Clock::real();
    let site = arguments.source.repository.site().await?;
    let counter = Recording::default();
    let mut site = site.recorded(&counter);
    if let Some(limit) = arguments.download.bandwidth_limit {
        site = site.limited(limit, &clock);
    }
    let if_archived = arguments.download.if_archived(arguments.dry_run);
    let RecoveryPoint { mut repository, backup, skipped } =
        Box::pin(arguments.source.open_at(&site, if_archived, &invocation.output)).await?;
    let opened = clock.now();
    warn_about_contents(&repository, backup.info(), &invocation.output).await;
    if arguments.rebuild_tables {
        repository = rebuild_tables(repository, spool.path("tables"), invocation).await?;
    }
    let source = Source { repository, set: backup.info().set, epoch: backup.info().epoch };
    let plan = build_plan(&arguments, &source, all, spool).await?;
    warn_about_damage(&source.repository, &invocation.output);
    if arguments.dry_run {
        let is_compared = arguments.overwrite && arguments.target.exists();
        let target = is_compared.then(|| LocalTarget::open(&arguments.target, Existing::Overwrite)).transpose()?;
        let summary = plan.summary_over(target.as_ref()).await?;
        let dry_run = DryRun { planning: counter.take(), planning_time: clock.now() - opened, skipped, prices };
        let archived = summary.archived(&site).await?;
        let estimate = summary.estimate(&site, &archived, arguments.download.bandwidth_limit).await;
        return dry_run.show(&summary, &archived, estimate, &backup, &mut invocation.output);
    }
    let report = Box::pin(thaw_and_run(&arguments, &plan, &site, all.len() > 1, &invocation.output)).await;
    let format = invocation.output.format();
    let is_damaged = report.as_ref().map_or_else(
        |error| matches!(error, CliError::Restore(error) if error.kind() == ErrorKind::Corrupt),
        |report| report.damaged > 0,
    );
    if is_damaged && matches!(source.repository.after_prune().await, Ok(Some(_))) {
        notify(format, &"the repository was pruned meanwhile, which may explain the damage: repeat with --overwrite");
    }
    let report = report?;
    report.failures.iter().for_each(|failed| notify(format, failed));
    warn_about_damage(&source.repository, &invocation.output);
    for name in &report.archived_objects {
        notify(format, &format!("{}/{name} is archived", site.url()));
    }
    if !arguments.include.is_empty() && report.restored.inodes() == 0 && report.is_complete() {
        return Err(CliError::NoMatch { what: "path in the backup matches --include".to_owned() });
    }
    show_report(&report, &backup, &counter.take(), &mut invocation.output)?;
    outcome(&report, "choose another backup with --backup")
}

/// Returns the warning that a restore goes on with another kit, with the remedies of the error that it has met.
fn continuing_with(kit: String, error: &CliError) -> Problem {
    error.warning(types::text!("continuing with {}", kit))
}

/// Warns if a backup is unfinished, incomplete or old. The files matter more, so a failure to find that out is ignored.
async fn warn_about_contents(repository: &Repository, backup: &BackupInfo, output: &Output) {
    if backup.is_unfinished() {
        let rest = backup.base.map_or_else(|| "missing".to_owned(), |base| format!("as in backup {base}"));
        let warning = format!(
            "this backup is unfinished: the files that it had not completed are {rest}. Deleted files may return, and a \
             renamed file may have its old name, or be missing if another file has taken that"
        );
        output.warn(warning);
    }
    let now = Timestamp { seconds: Clock::real().wall().seconds, nanoseconds: 0 };
    let age = age_warning(repository, backup, backup.snapshot_time, now);
    let (omissions, age, others) =
        futures::join!(repository.omissions(backup), age, unfinished_warnings(repository, Some(backup)));
    for warning in omissions.unwrap_or_default().iter().map(repo::Omission::warning).chain(age).chain(others) {
        output.warn_of(warning);
    }
}

async fn build_plan(arguments: &Arguments, source: &Source, all: &[Opened], spool: &Spool) -> Result<Plan> {
    let path = arguments.path.as_ref().map(|path| path.as_bytes().to_vec());
    let selection = path.map_or(Selection::Everything, Selection::Path);
    let filter = Filter { include: arguments.include.clone(), exclude: arguments.exclude.clone() };
    let others = all.iter().filter(|other| other.repository.id() != source.repository.id());
    let fallbacks = others.map(|other| Fallback::new(&other.repository)).collect();
    let naming_keys = all.first().map(|first| first.repository.keys().clone());
    let mut options = RestoreOptions { filter, fallbacks, naming_keys, ..spool.options("names") };
    if let Some(limit) = arguments.download.bandwidth_limit {
        // Each request runs at full speed, so it should hold only a second's worth.
        options.reads.range_length = options.reads.range_length.min(limit.get());
    }
    Ok(Plan::build(source, &selection, &Files::real(), options).await?)
}

/// Runs a plan; with `--thaw`, until no file is left out because it is archived. Fallbacks get the first try.
async fn thaw_and_run(
    arguments: &Arguments,
    plan: &Plan,
    site: &Site,
    has_fallbacks: bool,
    output: &Output,
) -> Result<Report> {
    let mut report = Report::default();
    for pass in 0..THAWS_MAX {
        let existing = if arguments.overwrite || pass > 0 { Existing::Overwrite } else { Existing::Reject };
        let open = || LocalTarget::open(&arguments.target, existing);
        let run = async || run_with_progress(plan, open()?, &Progress::new("restored", output)).await;
        report = if let Some(tier) = arguments.download.thaw.filter(|_| pass > 0 || !has_fallbacks) {
            let objects = plan.summary_over(Some(&open()?)).await?.objects;
            thaw(site, objects.clone(), tier, output).await?;
            tokio::select! {
                biased;
                report = run() => report?,
                never = keep_thawed(site, objects, tier) => match never {},
            }
        } else {
            run().await?
        };
        if report.archived == 0 || arguments.download.thaw.is_none() {
            break;
        }
    }
    Ok(report)
}

/// Rebuilds damaged tables and reports the result for each backup.
async fn rebuild_tables(repository: Repository, dir: PathBuf, invocation: &Invocation) -> Result<Repository> {
    let options = RebuildOptions { files: Files::real(), seed: Seed::from_os(), dir };
    let (repository, results) = repository.rebuild(&options).await?;
    for Rebuilt { epoch, runs, failure } in results {
        let tables = text::plural(runs.len() as u64, "table");
        let are = if runs.len() == 1 { "is" } else { "are" };
        let damage = format!("{tables} of backup {epoch} {are} damaged");
        let line = match failure {
            None => format!("{damage}; rebuilt from its data objects"),
            Some(failure) => format!("{damage} and cannot be rebuilt: {failure}"),
        };
        invocation.output.warn(line);
    }
    Ok(repository)
}

/// Maps a report to an error. Failures caused only by repository damage get their own exit code, because retrying
/// cannot help.
pub fn outcome(report: &Report, if_partial: &'static str) -> Result<()> {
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

/// Says which state of the files a backup has.
pub fn date_line(backup: &Backup) -> String {
    let BackupInfo { epoch, snapshot_time, .. } = backup.info();
    match backup.interval() {
        Some(interval) => {
            format!("as of {} (interval {} after backup {epoch})", text::exact_time(*snapshot_time), interval.number)
        }
        None => format!("as of {} (backup {epoch})", text::time(*snapshot_time)),
    }
}

/// Like [`date_line`], as JSON fields.
pub fn date_value(backup: &Backup) -> Value {
    let interval = backup.interval().map(|interval| interval.number);
    json!({ "backup": backup.info().epoch, "interval": interval, "time": text::exact_time(backup.info().snapshot_time) })
}

fn show_report(report: &Report, backup: &Backup, total: &Requests, output: &mut Output) -> Result<()> {
    let mut line = format!("restored {} {}", counts_line(report.restored), date_line(backup));
    if report.files_kept > 0 || report.bytes_kept > 0 {
        let mut kept = text::nonzero_counts(&[(report.files_kept, "file", "files")]);
        kept.push(text::bytes(report.bytes_kept));
        line.push_str(&format!("; already up to date: {}", kept.join(", ")));
    }
    if report.extents_recovered > 0 {
        line.push_str(&format!("; {} from other sites", text::plural(report.extents_recovered, "extent")));
    }
    let mut value = json!({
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
    output.summary(line, &text::merged(json!(report.restored), text::merged(value, date_value(backup))))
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

    #[test]
    fn warnings_about_one_of_several_kits_keep_the_remedies() {
        use crate::commands::recovery::repo::kits::failure_at;

        let error = CliError::Site(site::SiteError::NoCredentials { site: "s3://a".to_owned(), advice: String::new() });
        for warning in [failure_at("a.kit", &error), continuing_with("b.kit".to_owned(), &error)] {
            assert_eq!(warning.remedies, [types::problem::Remedy::give_credentials()]);
        }
    }
}
