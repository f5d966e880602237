//! `holdfast repo diff`: lists the paths that differ between two backups.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use repo::Repository;
use restore::browse::{Change, Diff, Difference};
use restore::{Plan, RestoreError, RestoreOptions, Selection, Source, Spool};
use runtime::Files;
use serde_json::json;
use types::FileKind;

use super::open::{BackupSelector, RepositoryOptions};
use crate::ui::{Format, Output, text};
use crate::{CliError, Invocation, Result};

/// Arguments of `repo diff`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    repository: RepositoryOptions,
    /// The number of the first backup
    #[arg(value_name = "A")]
    old: u64,
    /// The number of the second backup
    #[arg(value_name = "B")]
    new: u64,
    /// Compare only this file or directory
    #[arg(long)]
    path: Option<OsString>,
    /// Also list paths that differ only in mode, owner, modification time or extended attributes
    #[arg(long)]
    metadata: bool,
}

impl Arguments {
    pub async fn run(self, invocation: &mut Invocation) -> Result<()> {
        let repository = self.repository.open_head(&invocation.output).await?;
        let spool = Spool::default();
        let old = Box::pin(self.plan(&repository, self.old, spool.options("old"))).await?;
        let new = Box::pin(self.plan(&repository, self.new, spool.options("new"))).await?;
        let Some(mut diff) = Diff::new(old.as_ref(), new.as_ref()).await? else {
            let name = self.path.unwrap_or_default().as_bytes().escape_ascii().to_string();
            return Err(CliError::NotFound { what: "backed-up path", name });
        };
        while let Some(difference) = diff.next().await? {
            if self.metadata || difference.change != Change::Metadata {
                show(&difference, &mut invocation.output)?;
            }
        }
        Ok(())
    }

    /// Lists the paths to compare; `None` if the backup lacks `--path`.
    async fn plan(&self, repository: &Repository, number: u64, options: RestoreOptions) -> Result<Option<Plan>> {
        let backup = BackupSelector::numbered(number).find(repository)?;
        let source = Source { repository: repository.clone(), set: backup.set, epoch: backup.epoch };
        let selection =
            self.path.as_ref().map_or(Selection::Everything, |path| Selection::Path(path.as_bytes().to_vec()));
        match Plan::build(&source, &selection, &Files::real(), options).await {
            Err(RestoreError::NoPath { .. }) => Ok(None),
            plan => Ok(Some(plan?)),
        }
    }
}

fn show(Difference { path, change, inode }: &Difference, output: &mut Output) -> Result<()> {
    let (letter, word) = match change {
        Change::Added => ("+ ", "added"),
        Change::Removed => ("- ", "removed"),
        Change::Type => ("T ", "type"),
        Change::Content => ("M ", "modified"),
        Change::Metadata => ("U ", "metadata"),
    };
    let path = path.absolute();
    if output.format() == Format::Json {
        let value =
            json!({ "change": word, "path": text::name(&path), "kind": text::kind(inode.kind), "size": inode.size });
        return output.result("", &value);
    }
    output.bytes(letter.as_bytes())?;
    output.name(&path)?;
    output.bytes(if inode.kind == FileKind::Directory && path != b"/" { "/\n" } else { "\n" }.as_bytes())
}
