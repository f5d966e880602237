//! `holdfast repo mount`: serves the backups of a repository through FUSE until they are unmounted.

use std::path::PathBuf;

use clap::Args;
use fuse::Mount;

use super::open::BackupsOptions;
use crate::commands::files::mount::serve;
use crate::error::Result;
use crate::invocation::Invocation;
use crate::signals::StopSignals;

/// Arguments of `repo mount`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    source: BackupsOptions,
    /// Directory to mount on
    #[arg(value_name = "MOUNTPOINT")]
    path: PathBuf,
    /// Let other users access the mount, subject to the permissions in the backup
    #[arg(long)]
    allow_other: bool,
}

impl Arguments {
    pub async fn run(self, invocation: &mut Invocation) -> Result<()> {
        let Self { source, path, allow_other } = self;
        let mut signals = StopSignals::watch()?;
        let (repository, backups) = tokio::select! {
            opened = Box::pin(source.open(&invocation.output)) => opened?,
            _ = signals.recv() => return Ok(()),
        };
        let mount = Mount::backups(repository, backups, &path, allow_other, &invocation.tasks)?;
        serve(mount, &path, None, &mut signals, &mut invocation.output).await
    }
}
