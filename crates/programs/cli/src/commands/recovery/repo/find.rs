//! `holdfast repo find`: lists the versions of matching files in all backups.

use clap::Args;
use repo::BackupInfo;
use restore::RestoreError;
use restore::browse::{FileVersion, Matches, Pattern};
use runtime::Files;
use serde_json::json;

use super::open::BackupsOptions;
use crate::error::{CliError, Result};
use crate::invocation::Invocation;
use crate::ui::output::{Format, Output};
use crate::ui::text;
use restore::Spool;

/// Arguments of `repo find`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    source: BackupsOptions,
    /// A name or the end of a path, with the wildcards of gitignore; a leading / matches from the root
    pattern: String,
    /// Ignore the case of letters
    #[arg(short, long)]
    ignore_case: bool,
}

impl Arguments {
    pub async fn run(self, invocation: &mut Invocation) -> Result<()> {
        let pattern = Pattern::new(&self.pattern, self.ignore_case).map_err(RestoreError::from)?;
        let (repository, backups) = self.source.open(&invocation.output).await?;
        let width = backups.iter().map(|backup| backup.policy.len()).max().unwrap_or(0);
        let spool = Spool::default();
        let mut matches =
            Matches::find(&repository, backups, &pattern, &Files::real(), &spool.options("names")).await?;
        let mut is_found = false;
        while let Some(version) = matches.next().await? {
            show(&version, width, &mut invocation.output)?;
            is_found = true;
        }
        if is_found {
            Ok(())
        } else {
            Err(CliError::NoMatch { what: format!("backed-up path matches {:?}", self.pattern) })
        }
    }
}

fn show(version: &FileVersion<'_>, width: usize, output: &mut Output) -> Result<()> {
    let FileVersion { path, lin, inode, backups } = version;
    let (Some(first), Some(last)) = (backups.first(), backups.last()) else { return Ok(()) };
    let path = path.absolute();
    let attributes = inode.attributes(*lin);
    if output.format() == Format::Json {
        let numbers: Vec<_> = backups.iter().map(|backup| backup.epoch).collect();
        let more = json!({ "path": text::name(&path), "policy": last.policy, "backups": numbers });
        return output.result("", &text::merged(text::attributes(&attributes), more));
    }
    let columns =
        format!("{:width$} {:>9}  {}", last.policy, span(first, last), text::long(&attributes, inode.device()));
    output.bytes(columns.as_bytes())?;
    output.name(&path)?;
    output.bytes(b"\n")
}

fn span(first: &BackupInfo, last: &BackupInfo) -> String {
    if first.epoch == last.epoch { first.epoch.to_string() } else { format!("{}-{}", first.epoch, last.epoch) }
}
