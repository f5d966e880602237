//! Lets the console's setup page offer an import.

use std::path::PathBuf;
use std::sync::Arc;

use blockstore::volumes::metadata_dir;
use console::{DiskImporter, ImportOutcome, ImportRequest};
use types::ErrorKind;
use wire::{ErrorCode, Failure};

use crate::NodeError;
use crate::daemon::{Command, Daemon};

/// Offers the configured directories, and the mounted disks that the node does not use.
pub struct Offer(pub Arc<Daemon>);

#[tonic::async_trait]
impl DiskImporter for Offer {
    async fn find(&self) -> Vec<PathBuf> {
        let daemon = &self.0;
        if daemon.ensure_unjoined().is_err() {
            return Vec::new();
        }
        let unused = daemon.unused_disks().await.disks.into_iter().map(|disk| PathBuf::from(disk.dir));
        let mut dirs: Vec<PathBuf> = daemon.config.volumes.iter().cloned().chain(unused).collect();
        let keep_volumes = move |daemon: &Daemon| {
            let exists = |path: PathBuf| daemon.platform.files.exists(&path).unwrap_or(false);
            dirs.retain(|dir| exists(dir.join("volume")));
            // A failed bootstrap leaves a volume too.
            if dirs.iter().any(|dir| exists(metadata_dir(dir))) { dirs } else { Vec::new() }
        };
        daemon.blocking(keep_volumes).await
    }

    async fn import(&self, request: ImportRequest) -> Result<ImportOutcome, Failure> {
        self.0.submit(|reply| Command::Import { request, reply }).await
    }
}

impl Offer {
    /// Executes [`Command::Import`], and starts the member.
    pub async fn accept(daemon: &Arc<Daemon>, request: ImportRequest) -> crate::Result<ImportOutcome> {
        daemon.ensure_unjoined()?;
        let outcome = super::import(daemon, request, false).await.map_err(|error| match error {
            // The usual message names the option of the command line.
            NodeError::CannotImport { reason } => {
                let message = format!("nothing has changed: {reason}");
                cluster::ClusterError::from(Failure::new(ErrorKind::Conflict, ErrorCode::Node, message)).into()
            }
            other => other,
        })?;
        if matches!(outcome, ImportOutcome::Imported(_)) {
            crate::lifecycle::startup::resume_membership(daemon).await?;
        }
        Ok(outcome)
    }
}
