//! Listing, holding and deleting backups, and verifying, pruning, rebuilding and adopting repositories.

use bytes::Bytes;
use tonic::Streaming;
use types::Extent;
use wire::{InvalidMessage, v1};

use crate::{Client, ClientError, Result};

const FIND: &str = "find lost blocks";

impl Client {
    /// Takes over the repository of a site that a recovered cluster knows from its saved configuration.
    ///
    /// # Errors
    /// The keys are not the site's, or the site is unusable.
    pub async fn adopt_site(&self, request: &v1::AdoptSiteRequest) -> Result<()> {
        call!(self, "adopt the site", sites.adopt(request), Long, or_locally).await.map(drop)
    }

    /// Starts a search for blocks that no replica can return.
    ///
    /// # Errors
    /// `NotFound` if the path or the snapshot does not exist.
    pub async fn lost_blocks(&self, request: &v1::FindLostBlocksRequest) -> Result<LostBlocks> {
        call!(self, FIND, verification.find_lost_blocks(request.clone())).await.map(LostBlocks)
    }

    rpcs! {
        /// Returns what is known about the repository of each site.
        verification_status() -> Vec<v1::SiteVerification> = verification.status(VerificationStatusRequest).sites, "read the status of repositories";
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
        /// Accepts the weakened protection of a site.
        ///
        /// # Errors
        /// `NotFound` if the site does not exist.
        accept_protection(AcceptProtectionRequest) -> SiteVerification = verification.accept_protection, "accept the protection";
        /// Holds, releases, deletes or undeletes a backup.
        ///
        /// # Errors
        /// `NotFound` if the site has no such backup; `Conflict` if it may not be deleted or a prune is running.
        edit_backup(EditBackupRequest) -> EditBackupResponse = repositories.edit_backup, "change the backup", Long;
        /// Starts a job that verifies and heals a site's repository.
        verify(VerifyRequest) -> Job = verification.verify, "start the verification";
        /// Changes the schedule of a site's verification.
        ///
        /// # Errors
        /// `NotFound` if the site does not exist.
        schedule_verification(ScheduleVerificationRequest) -> SiteVerification = verification.schedule, "schedule the verification";
        /// Returns how the policies protect an absolute path.
        ///
        /// # Errors
        /// `InvalidRequest` if the path contains `.` or `..`.
        path_protection(DescribePathRequest) -> DescribePathResponse = verification.describe_path, "read the status of the path", Long;
        /// Writes the block of an extent to its replicas again, given the uncompressed data.
        ///
        /// # Errors
        /// `InvalidRequest` if the data does not match the digest; `Unavailable` without a write quorum.
        restore_block(RestoreBlockRequest) -> RestoreBlockResponse = verification.restore_block, "restore the block", Transfer;
        /// Starts a job that brings lost blocks back from a site.
        ///
        /// # Errors
        /// `InvalidRequest` if the key is that of no site.
        heal(HealRequest) -> Job = verification.heal, "start healing";
        /// Returns a page of the files with lost blocks. `page_token` is empty for the first.
        lost_files(ListLostFilesRequest) -> ListLostFilesResponse = verification.list_lost_files, "list the damaged files", Long;
        /// Gives up some lost blocks. `page_token` is empty at first, and then that of the previous response.
        ///
        /// # Errors
        /// `Conflict` if a node that may have the blocks does not answer.
        accept_loss(AcceptLossRequest) -> AcceptLossResponse = verification.accept_loss, "give up the lost blocks", Long;
    }
}

/// The lost blocks of a tree, as a node finds them. Dropping it ends the search.
pub struct LostBlocks(Streaming<v1::LostBlock>);

impl LostBlocks {
    /// Returns the next extent whose block is lost, with the path of its file.
    ///
    /// # Errors
    /// The node failed or stopped.
    pub async fn next(&mut self) -> Result<Option<(Bytes, Extent)>> {
        let failed = |status| ClientError::rejected(FIND, status);
        let Some(v1::LostBlock { path, extent }) = self.0.message().await.map_err(failed)? else { return Ok(None) };
        let extent = extent.ok_or(InvalidMessage::Missing { field: "extent" }).and_then(Extent::try_from);
        Ok(Some((path, super::checked(FIND, extent)?)))
    }
}
