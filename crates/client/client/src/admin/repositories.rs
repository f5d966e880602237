//! Listing, holding and deleting backups, and pruning, rebuilding and adopting repositories.

use wire::v1;

use crate::{Client, ClientError};

impl Client {
    /// Takes over the repository of a site that a recovered cluster knows from its saved configuration.
    ///
    /// # Errors
    /// The keys are not the site's, or the site is unusable.
    pub async fn adopt_site(&self, request: &v1::AdoptSiteRequest) -> Result<(), ClientError> {
        call_or_locally!(self, "adopt the site", sites.adopt(request), Long).await.map(drop)
    }

    rpcs! {
        /// Starts a job that moves a site to a copy of its repository.
        move_site(RelocateSiteRequest) -> Job = sites.relocate, "start the move";
        /// Returns what a site stores, and the requests of the last 30 days.
        site_usage(GetSiteUsageRequest) -> SiteUsage = sites.get_usage, "get the site's usage", Long;
        /// Starts a job that rebuilds a site from others.
        rebuild_site(RebuildRequest) -> Job = repositories.rebuild, "start the rebuild";
        /// Starts a job that prunes a site's repository.
        prune(PruneRequest) -> Job = repositories.prune, "start the prune";
        /// Lists the backups that a site retains, newest first. A node reads them, so no recovery kit is needed.
        retained_backups(ListRetainedRequest) -> ListRetainedResponse = catalog.list_retained, "list the backups", Long;
        /// Records the result of a restore drill.
        ///
        /// # Errors
        /// `NotFound` if the site does not exist.
        record_drill(RecordDrillRequest) -> SiteVerification = verification.record_drill, "record the drill";
        /// Holds, releases, deletes or undeletes a backup.
        ///
        /// # Errors
        /// `NotFound` if the site has no such backup; `Conflict` if it may not be deleted or a prune is running.
        edit_backup(EditBackupRequest) -> EditBackupResponse = repositories.edit_backup, "change the backup", Long;
    }
}
