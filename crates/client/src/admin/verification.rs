//! Calls of the `Verification` service.

use bytes::Bytes;
use tonic::Streaming;
use types::Extent;
use wire::{Connection, InvalidMessage, v1};

use crate::connection::router::TimeoutClass;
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
    /// Starts a job that verifies and heals a site's repository.
    pub async fn verify(&self, request: v1::VerifyRequest) -> Result<v1::Job, ClientError> {
        let send = |to: Connection| async move { to.verification().verify(request).await };
        self.router().call("start the verification", send).await
    }

    /// Changes the schedule of a site's verification.
    ///
    /// # Errors
    /// `NotFound` if the site does not exist.
    pub async fn schedule_verification(
        &self,
        request: v1::ScheduleVerificationRequest,
    ) -> Result<v1::SiteVerification, ClientError> {
        let send = |to: Connection| async move { to.verification().schedule(request).await };
        self.router().call("schedule the verification", send).await
    }

    /// Returns what is known about the repository of each site.
    pub async fn verification_status(&self) -> Result<Vec<v1::SiteVerification>, ClientError> {
        let send = |to: Connection| async move { to.verification().status(v1::VerificationStatusRequest {}).await };
        Ok(self.router().call("read the status of repositories", send).await?.sites)
    }

    /// Returns how the policies protect an absolute path.
    ///
    /// # Errors
    /// `InvalidRequest` if the path contains `.` or `..`.
    pub async fn path_protection(&self, path: Bytes) -> Result<v1::DescribePathResponse, ClientError> {
        let request = &v1::DescribePathRequest { path };
        let send = |to: Connection| async move { to.verification().describe_path(request.clone()).await };
        self.router().call_within(TimeoutClass::Long, "read the status of the path", send).await
    }

    /// Starts a search for blocks that no replica can return.
    ///
    /// # Errors
    /// `NotFound` if the path or the snapshot does not exist.
    pub async fn lost_blocks(&self, request: &v1::FindLostBlocksRequest) -> Result<LostBlocks, ClientError> {
        let send = |to: Connection| async move { to.verification().find_lost_blocks(request.clone()).await };
        self.router().call(FIND, send).await.map(LostBlocks)
    }

    /// Writes the block of an extent to its replicas again, given the uncompressed data.
    ///
    /// # Errors
    /// `InvalidRequest` if the data does not match the digest; `Unavailable` without a write quorum.
    pub async fn restore_block(&self, extent: Extent, data: Bytes) -> Result<(), ClientError> {
        let request = &v1::RestoreBlockRequest { extent: Some(extent.into()), data };
        let send = |to: Connection| async move { to.verification().restore_block(request.clone()).await };
        self.router().call_within(TimeoutClass::Transfer, "restore the block", send).await.map(drop)
    }
}
