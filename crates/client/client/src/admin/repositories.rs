//! Listing, holding and deleting backups, and pruning, rebuilding and adopting repositories.

use std::time::Duration;

use types::{Epoch, SiteId};
use wire::v1;
use wire::v1::edit_backup_request::Edit;

use crate::{Client, ClientError};

impl Client {
    /// Starts a job that prunes a site's repository.
    pub async fn prune(&self, site: SiteId, grace: Duration, dry_run: bool) -> Result<v1::Job, ClientError> {
        let request = v1::PruneRequest { site: site.0, dry_run, grace: grace.try_into().ok() };
        call!(self, "start the prune", repositories.prune(request)).await
    }

    /// Lists the backups that a site retains, newest first. A node reads them, so no recovery kit is needed.
    pub async fn retained_backups(&self, site: SiteId) -> Result<v1::ListRetainedResponse, ClientError> {
        let request = v1::ListRetainedRequest { site: site.0 };
        call!(self, "list the backups", catalog.list_retained(request), Long).await
    }

    /// Takes over the repository of a site that a recovered cluster knows from its saved configuration.
    ///
    /// # Errors
    /// The keys are not the site's, or the site is unusable.
    pub async fn adopt_site(&self, request: &v1::AdoptSiteRequest) -> Result<(), ClientError> {
        call_or_locally!(self, "adopt the site", sites.adopt(request), Long).await.map(drop)
    }

    /// Records the result of a restore drill.
    ///
    /// # Errors
    /// `NotFound` if the site does not exist.
    pub async fn record_drill(&self, site: SiteId, drill: v1::Drill) -> Result<(), ClientError> {
        let request = v1::RecordDrillRequest { site: site.0, drill: Some(drill) };
        call!(self, "record the drill", verification.record_drill(request)).await.map(drop)
    }

    /// Holds, releases, deletes or undeletes a backup.
    ///
    /// # Errors
    /// `NotFound` if the site has no such backup; `Conflict` if it may not be deleted or a prune is running.
    pub async fn edit_backup(&self, site: SiteId, backup: Epoch, edit: Edit) -> Result<(), ClientError> {
        let request = v1::EditBackupRequest { site: site.0, backup: backup.0, edit: edit.into() };
        call!(self, "change the backup", repositories.edit_backup(request), Long).await.map(drop)
    }

    rpcs! {
        /// Starts a job that rebuilds a site from others.
        rebuild_site(RebuildRequest) -> Job = repositories.rebuild, "start the rebuild";
    }
}
