//! Holding and deleting backups, and pruning repositories.

use std::time::Duration;

use types::{Epoch, ErrorKind, SiteId};
use wire::v1::edit_backup_request::Edit;
use wire::{Connection, Failure, v1};

use crate::connection::router::TimeoutClass;
use crate::{Client, ClientError};

impl Client {
    /// Prunes a site's repository, however long that takes. Dropping the future stops the prune.
    ///
    /// # Errors
    /// `Conflict` if another prune is running; or the site is unusable or its repository is damaged.
    pub async fn prune(&self, site: SiteId, grace: Duration, dry_run: bool) -> Result<v1::PruneResponse, ClientError> {
        let action = "prune the repository";
        let request = v1::PruneRequest { site: site.0, dry_run, grace_seconds: grace.as_secs() };
        let send = |to: Connection| async move { to.repositories().prune(request).await };
        let response = self.router().call(action, send).await?.message().await;
        let interrupted =
            || Failure::new(ErrorKind::Unavailable, "interrupted", "the node stopped; run the command again");
        let response = response.map_err(Failure::from).and_then(|response| response.ok_or_else(interrupted));
        response.map_err(|failure| ClientError::Rejected { action, failure })
    }

    /// Holds, releases or deletes a backup.
    ///
    /// # Errors
    /// `NotFound` if the site has no such backup; `Conflict` if it may not be deleted or a prune is running.
    pub async fn edit_backup(&self, site: SiteId, backup: Epoch, edit: Edit) -> Result<(), ClientError> {
        let request = v1::EditBackupRequest { site: site.0, backup: backup.0, edit: edit.into() };
        let send = |to: Connection| async move { to.repositories().edit_backup(request).await };
        self.router().call_within(TimeoutClass::Long, "change the backup", send).await.map(drop)
    }
}
