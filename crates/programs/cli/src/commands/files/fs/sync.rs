use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use serde_json::json;

use super::destination::{Destination, Location};
use super::{path, put};
use crate::error::{CliError, Result};
use crate::invocation::Invocation;
use crate::transfer::{Settings, SyncOptions, SyncReport, TreeSync, Upload};
use crate::ui::output::Output;
use crate::ui::progress::Progress;
use crate::ui::{summary, text};

/// Arguments of `fs sync`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Local directory
    source: PathBuf,
    /// Directory in the cluster that is to equal it; created if it is missing
    destination: OsString,
    /// Delete what the source does not have
    #[arg(long)]
    delete: bool,
    /// List what would be added (+), modified (M) or removed (-), and change nothing
    #[arg(long)]
    dry_run: bool,
    /// With --delete, also remove directories that have an export, a quota or a placement rule
    #[arg(short, long, requires = "delete")]
    yes: bool,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let Arguments { source, destination, delete, dry_run, yes } = arguments;
    let unreadable = |error| CliError::local("list", &source, error);
    source.read_dir().map_err(unreadable)?;
    // The source itself may be a symbolic link.
    let source = source.canonicalize().map_err(unreadable)?;
    let session = invocation.open_session().await?;
    let destination = Destination::find(session.client(), &path(&destination)?).await?;
    // The clients of an export cannot see these settings.
    let protects = delete && !yes && !invocation.has_export();
    let protected = if protects { Box::pin(Settings::list(session.client())).await? } else { Settings::default() };
    let progress = Arc::new(Progress::new(if dry_run { "compared" } else { "uploaded" }, &invocation.output));
    let upload = Upload::new(session.clone(), invocation.tasks.clone(), Arc::clone(&progress));
    let sync = TreeSync::new(upload, source, SyncOptions { delete, dry_run, protected }, &mut invocation.output);
    let report = match destination {
        Destination::Into(directory) => Box::pin(sync.update(directory)).await?,
        Destination::Named(Location { parent, name }, path) => {
            if session.client().resolve_entry(&path).await.is_ok() {
                return Err(CliError::usage(format!("{path} is not a directory")));
            }
            Box::pin(sync.create(parent, name)).await?
        }
    };
    progress.finish();
    session.close().await?;
    show(&report, dry_run, &mut invocation.output)?;
    put::outcome(&report.upload)
}

fn show(report: &SyncReport, dry_run: bool, output: &mut Output) -> Result<()> {
    let SyncReport { upload, updated, deleted, unchanged } = *report;
    let verb = if dry_run { "dry run: would upload" } else { "uploaded" };
    let copied = summary::counts_line(upload.copied);
    let mut line = format!("{verb} {copied}; {updated} updated, {deleted} deleted, {unchanged} unchanged");
    if upload.changed > 0 {
        line.push_str(&format!("; {} changed while being read", text::count(upload.changed, "file", "files")));
    }
    let fields = json!({
        "updated": updated,
        "deleted": deleted,
        "unchanged": unchanged,
        "changed_while_read": upload.changed,
        "failed": upload.failed,
        "dry_run": dry_run,
    });
    output.summary(line, &text::merged(json!(upload.copied), fields))
}
