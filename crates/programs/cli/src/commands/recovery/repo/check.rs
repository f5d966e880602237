//! `holdfast repo check`: verifies a repository and prints what is damaged.

use clap::Args;
use repo::{CheckDepth, CheckOptions, CheckReport, Finding, Uncommitted, check_without_key};
use runtime::Files;
use serde_json::{Value, json};
use types::ErrorKind;

use super::open::RepositoryOptions;
use crate::commands::recovery::thaw::unread;
use crate::ui::text;
use crate::{CliError, Invocation, Result};

/// Arguments of `repo check`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    repository: RepositoryOptions,
    /// Check only the metadata and the existence and length of objects
    #[arg(long, conflicts_with = "deep")]
    quick: bool,
    /// Also decrypt every block and verify its digest
    #[arg(long)]
    deep: bool,
    /// Verify only the checksums of data objects, which needs no key
    #[arg(long, conflicts_with_all = ["quick", "deep", "passphrase_file"])]
    without_key: bool,
}

impl Arguments {
    pub async fn run(self, invocation: &mut Invocation) -> Result<()> {
        let mut report = match self.check().await {
            // A repository too damaged to open is a finding, not a failure of the check.
            Err(CliError::Repository(error)) if error.kind() == ErrorKind::Corrupt => {
                let value = json!({ "message": error.to_string() });
                invocation.output.result(error, &value)?;
                return Err(CliError::DamageFound { findings: 1 });
            }
            report => report?,
        };
        for finding in &report.findings {
            invocation.output.result(finding, &finding_value(finding))?;
        }
        for name in &report.foreign {
            let line = format!("{}: foreign file, ignored", name.escape_debug());
            invocation.output.result(line, &json!({ "foreign": name }))?;
        }
        for epoch in &report.rebuildable {
            let line = format!(
                "the tables of backup {epoch} can be rebuilt from its data objects with `holdfast restore \
                 --rebuild-tables`"
            );
            invocation.output.result(line, &json!({ "rebuildable": epoch }))?;
        }
        for Uncommitted { epoch, objects } in &report.uncommitted {
            let line = format!(
                "backup {epoch} has {} but no commit: its job is still running or has failed, or the commit is lost",
                text::plural(*objects, "object")
            );
            invocation.output.result(line, &json!({ "uncommitted": epoch, "objects": objects }))?;
        }
        if report.backups == 0 && !report.uncommitted.is_empty() {
            let message = "the repository has data objects but no commit, so nothing can be restored";
            invocation.output.result(message, &json!({ "message": message }))?;
            report.findings_total += 1;
        }
        show_report(&report, invocation)?;
        match report.findings_total {
            0 if self.deep && report.archived > 0 => Err(CliError::ArchivedData),
            0 => Ok(()),
            findings => Err(CliError::DamageFound { findings }),
        }
    }

    async fn check(&self) -> Result<CheckReport> {
        if self.without_key {
            return Ok(check_without_key(&self.repository.site().await?).await?);
        }
        let depth = match (self.quick, self.deep) {
            (true, _) => CheckDepth::Structure,
            (_, true) => CheckDepth::Blocks,
            _ => CheckDepth::Bytes,
        };
        let dir = std::env::temp_dir().join(format!("holdfast-check-{}", std::process::id()));
        let options = CheckOptions::new(depth, Files::real(), dir);
        Ok(self.repository.list().await?.check(&options).await?)
    }
}

fn finding_value(finding: &Finding) -> Value {
    let value = json!({ "name": finding.name(), "message": finding.reason() });
    let Finding::Rows(rows) = finding else { return value };
    let backups = json!({ "first": rows.first, "last": rows.last });
    let path = rows.path.as_deref().map(text::name);
    text::merged(value, json!({ "backups": backups, "table": rows.table.to_string(), "lin": rows.lin, "path": path }))
}

fn show_report(report: &CheckReport, invocation: &mut Invocation) -> Result<()> {
    let CheckReport { backups, intervals, runs, objects, rows, bytes, blocks, findings_total, .. } = report;
    let value = json!({
        "backups": backups,
        "intervals": intervals,
        "sorted_runs": runs,
        "objects": objects,
        "objects_archived": report.archived,
        "rows": rows,
        "bytes": bytes,
        "blocks": blocks,
        "errors": findings_total,
    });
    let errors = if *findings_total == 0 { "no errors".to_owned() } else { text::plural(*findings_total, "error") };
    // A zero count usually means that this kind of check does not read such items.
    let mut counts = text::nonzero_counts(&[
        (*backups, "backup", "backups"),
        (*intervals, "journal interval", "journal intervals"),
        (*runs, "table file", "table files"),
        (*rows, "row", "rows"),
        (*blocks, "block", "blocks"),
    ]);
    counts.push(text::plural(*objects, "object"));
    let line = format!("checked {}: {errors}{}", counts.join(", "), unread(report.archived, "object"));
    invocation.output.result(line, &value)
}
