//! `holdfast repo show`: the size of a repository and of its backups.

use std::collections::BTreeMap;

use clap::Args;
use restore::{Plan, Selection, Source, Spool};
use runtime::Files;
use serde_json::json;
use site::{DATA_PREFIX, Site};

use super::open::BackupsOptions;
use crate::ui::text;
use crate::{Invocation, Result};

/// Arguments of `repo show`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    source: BackupsOptions,
    /// Print SQL that lets DuckDB query the backups through the view `files`; it contains keys to names and attributes
    #[arg(long)]
    duckdb: bool,
}

pub async fn run(arguments: Arguments, invocation: &mut Invocation) -> Result<()> {
    let (repository, backups) = arguments.source.open(&invocation.output).await?;
    if arguments.duckdb {
        // Plain SQL even with `--json`, because keys must never appear in JSON output
        // (docs/protocols/storage-cluster.md#secrets).
        let url = repository.site().url().trim_end_matches('/');
        let dir = url.strip_prefix("file://").unwrap_or(url);
        return invocation.output.bytes(repository.duckdb_statements(dir).as_bytes());
    }
    let (objects, bytes, data_bytes) = stored(repository.site()).await?;
    let count = repository.backups().len() as u64;
    let [total, data, metadata] = [bytes, data_bytes, bytes - data_bytes].map(text::bytes);
    let stored = format!("{total} stored in {}", text::plural(objects, "object"));
    let mut lines =
        vec![format!("{}; {stored}: {data} of data, {metadata} of metadata", text::plural(count, "backup"))];
    let newest: BTreeMap<_, _> = backups.iter().map(|backup| (&backup.policy, backup)).collect();
    let mut values = Vec::new();
    for (policy, backup) in newest {
        let source = Source { repository: repository.clone(), set: backup.set, epoch: backup.epoch };
        let spool = Spool::default();
        let plan = Plan::build(&source, &Selection::Everything, &Files::real(), spool.options("names")).await?;
        let summary = plan.summary().await?;
        let files = text::plural(summary.restored.files, "file");
        let directories = text::count(summary.restored.directories, "directory", "directories");
        let size = text::bytes(summary.restored.bytes);
        lines.push(format!("backup {} of {policy}: {files}, {directories}, {size} to restore", backup.epoch));
        values.push(json!({
            "backup": backup.epoch,
            "policy": policy,
            "files": summary.restored.files,
            "directories": summary.restored.directories,
            "symlinks": summary.restored.symlinks,
            "bytes": summary.restored.bytes,
        }));
    }
    let value = json!({
        "backups": count,
        "objects": objects,
        "bytes_stored": bytes,
        "data_bytes": data_bytes,
        "metadata_bytes": bytes - data_bytes,
        "newest": values,
    });
    invocation.output.result(lines.join("\n"), &value)
}

/// Returns the number of objects at a site, referenced or not, their bytes, and the bytes of the data objects.
async fn stored(site: &Site) -> Result<(u64, u64, u64)> {
    let (mut objects, mut bytes, mut data_bytes) = (0, 0, 0);
    let mut after = None;
    loop {
        let limit = site.page_max();
        let page = site.list("", after.as_deref(), limit).await?;
        for object in &page {
            objects += 1;
            bytes += object.size;
            data_bytes += if object.name.starts_with(DATA_PREFIX) { object.size } else { 0 };
        }
        if page.len() < limit {
            return Ok((objects, bytes, data_bytes));
        }
        after = page.last().map(|object| object.name.clone());
    }
}
