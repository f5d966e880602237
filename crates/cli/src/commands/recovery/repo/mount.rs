//! `holdfast repo mount`: serves the backups of a repository through FUSE until they are unmounted.

use std::path::PathBuf;

use clap::Args;
use fuse::Mount;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::open::BackupsOptions;
use crate::commands::files::mount::any;
use crate::error::CliError;
use crate::invocation::Invocation;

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
    pub async fn run(self, invocation: &mut Invocation) -> Result<(), CliError> {
        let Self { source, path, allow_other } = self;
        let watch = |kind| signal(kind).map_err(|source| CliError::Start { source });
        let mut signals =
            [watch(SignalKind::interrupt())?, watch(SignalKind::terminate())?, watch(SignalKind::hangup())?];
        let (repository, backups) = tokio::select! {
            opened = Box::pin(source.open(&invocation.output)) => opened?,
            () = any(&mut signals) => return Ok(()),
        };
        let mut mount = Mount::backups(repository, backups, &path, allow_other, &invocation.tasks)?;
        // A closed standard output is no reason to unmount.
        let value = json!({ "mounted": path.to_string_lossy() });
        let _ = invocation.output.summary(format_args!("mounted {}", path.display()), &value);
        let _ = invocation.output.flush();
        tokio::select! {
            result = mount.unmounted() => result?,
            () = any(&mut signals) => mount.detach(),
        }
        Ok(())
    }
}
