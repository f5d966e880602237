//! Listing, holding and deleting backups, and pruning, rebuilding and adopting repositories.

use std::time::Duration;

use types::{Epoch, SiteId};
use wire::v1::edit_backup_request::Edit;
use wire::{Connection, v1};

use crate::connection::router::TimeoutClass;
use crate::{Client, ClientError};

impl Client {
    /// Starts a job that prunes a site's repository.
    pub async fn prune(&self, site: SiteId, grace: Duration, dry_run: bool) -> Result<v1::Job, ClientError> {
        let request = v1::PruneRequest { site: site.0, dry_run, grace: grace.try_into().ok() };
        let send = |to: Connection| async move { to.repositories().prune(request).await };
        self.router().call("start the prune", send).await
    }

    /// Lists the backups that a site retains, newest first. A node reads them, so no recovery kit is needed.
    pub async fn retained_backups(&self, site: SiteId) -> Result<v1::ListRetainedResponse, ClientError> {
        let request = v1::ListRetainedRequest { site: site.0 };
        let send = |to: Connection| async move { to.catalog().list_retained(request).await };
        self.router().call_within(TimeoutClass::Long, "list the backups", send).await
    }

    /// Starts a job that rebuilds a site from others.
    pub async fn rebuild_site(&self, request: &v1::RebuildRequest) -> Result<v1::Job, ClientError> {
        let send = |to: Connection| async move { to.repositories().rebuild(request.clone()).await };
        self.router().call("start the rebuild", send).await
    }

    /// Takes over the repository of a site that a recovered cluster knows from its saved configuration.
    ///
    /// # Errors
    /// The keys are not the site's, or the site is unusable.
    pub async fn adopt_site(&self, request: &v1::AdoptSiteRequest) -> Result<(), ClientError> {
        let send = |to: Connection| async move { to.sites().adopt(request.clone()).await };
        self.router().call_within(TimeoutClass::Long, "adopt the site", send).await.map(drop)
    }

    /// Records the result of a restore drill.
    ///
    /// # Errors
    /// `NotFound` if the site does not exist.
    pub async fn record_drill(&self, site: SiteId, drill: v1::Drill) -> Result<(), ClientError> {
        let request = &v1::RecordDrillRequest { site: site.0, drill: Some(drill) };
        let send = |to: Connection| async move { to.verification().record_drill(request.clone()).await };
        self.router().call("record the drill", send).await.map(drop)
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
