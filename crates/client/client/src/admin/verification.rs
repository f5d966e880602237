//! Calls of the `Verification` service.

use bytes::Bytes;
use tonic::Streaming;
use types::Extent;
use wire::{InvalidMessage, v1};

use crate::{Client, ClientError};

const FIND: &str = "find lost blocks";

/// The lost blocks of a tree, as a node finds them. Dropping it ends the search.
pub struct LostBlocks(Streaming<v1::LostBlock>);

impl LostBlocks {
    /// Returns the next extent whose block is lost, with the path of its file.
    ///
    /// # Errors
    /// The node failed or stopped.
    pub async fn next(&mut self) -> Result<Option<(Bytes, Extent)>, ClientError> {
        let failed = |status: tonic::Status| ClientError::Rejected { action: FIND, failure: status.into() };
        let Some(v1::LostBlock { path, extent }) = self.0.message().await.map_err(failed)? else { return Ok(None) };
        let extent = extent.ok_or(InvalidMessage::Missing { field: "extent" }).and_then(Extent::try_from);
        Ok(Some((path, super::checked(FIND, extent)?)))
    }
}

impl Client {
    /// Returns what is known about the repository of each site.
    pub async fn verification_status(&self) -> Result<Vec<v1::SiteVerification>, ClientError> {
        Ok(call!(self, "read the status of repositories", verification.status(v1::VerificationStatusRequest {}))
            .await?
            .sites)
    }

    /// Starts a search for blocks that no replica can return.
    ///
    /// # Errors
    /// `NotFound` if the path or the snapshot does not exist.
    pub async fn lost_blocks(&self, request: &v1::FindLostBlocksRequest) -> Result<LostBlocks, ClientError> {
        call!(self, FIND, verification.find_lost_blocks(request.clone())).await.map(LostBlocks)
    }

    rpcs! {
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
        /// Returns a page of the files with lost blocks. `page_token` is empty for the first.
        lost_files(ListLostFilesRequest) -> ListLostFilesResponse = verification.list_lost_files, "list the damaged files", Long;
        /// Gives up some lost blocks. `page_token` is empty at first, and then that of the previous response.
        ///
        /// # Errors
        /// `Conflict` if a node that may have the blocks does not answer.
        accept_loss(AcceptLossRequest) -> AcceptLossResponse = verification.accept_loss, "give up the lost blocks", Long;
    }
}
