//! Calls of the `Tiering` service.

use bytes::Bytes;
use tonic::Streaming;
use types::{ErrorKind, Lin, SiteId, SnapshotId};
use wire::{Connection, Failure, v1};

use crate::connection::router::TimeoutClass;
use crate::{Client, ClientError};

impl Client {
    /// Gives the nodes the private key of a site's repository, so that they can read tiered data.
    ///
    /// # Errors
    /// `Denied` if it is another key.
    pub async fn grant_read_key(&self, site: SiteId, private_key: Bytes) -> Result<(), ClientError> {
        let request = &v1::GrantReadKeyRequest { site: site.0, private_key };
        let send = |to: Connection| async move { to.tiering().grant_read_key(request.clone()).await };
        self.router().call("grant the read key", send).await.map(drop)
    }

    /// Returns the tiered data of each site, and the problems of tiering policies.
    pub async fn tiering_status(&self) -> Result<v1::TieringStatus, ClientError> {
        let send = |to: Connection| async move { to.tiering().status(v1::TieringStatusRequest {}).await };
        self.router().call("read the status of tiering", send).await
    }

    /// Returns how much of a file is tiered, and whether it is pinned.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub async fn file_tiering(&self, lin: Lin, snapshot: Option<SnapshotId>) -> Result<v1::FileTiering, ClientError> {
        let request = v1::DescribeTieringRequest { lin: lin.0, snapshot: snapshot.map(SnapshotId::get) };
        let send = |to: Connection| async move { to.tiering().describe(request).await };
        self.router().call_within(TimeoutClass::Transfer, "locate the file's data", send).await
    }

    /// Adds or removes the pin of a file or tree. Returns whether it is pinned now, possibly through a directory.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub async fn set_pin(&self, lin: Lin, pinned: bool) -> Result<bool, ClientError> {
        let request = v1::SetPinRequest { lin: lin.0, pinned };
        let send = |to: Connection| async move { to.tiering().set_pin(request).await };
        Ok(self.router().call("change the pin", send).await?.pinned)
    }

    /// Frees the replicas of the backed-up data of a file or tree, calling `show` with the progress. Dropping the future
    /// stops the work.
    ///
    /// # Errors
    /// The cluster has no read key, or the site is unusable.
    pub async fn tier(
        &self,
        request: v1::MoveFilesRequest,
        show: impl FnMut(&v1::MoveProgress),
    ) -> Result<v1::MoveProgress, ClientError> {
        let action = "tier the data";
        let send = |to: Connection| async move { to.tiering().tier(request).await };
        follow(action, self.router().call(action, send).await?, show).await
    }

    /// Gives the tiered data of a file or tree replicas again; otherwise like [`Client::tier`].
    ///
    /// # Errors
    /// The cluster is full, or the site is unusable.
    pub async fn recall(
        &self,
        request: v1::MoveFilesRequest,
        show: impl FnMut(&v1::MoveProgress),
    ) -> Result<v1::MoveProgress, ClientError> {
        let action = "recall the data";
        let send = |to: Connection| async move { to.tiering().recall(request).await };
        follow(action, self.router().call(action, send).await?, show).await
    }
}

async fn follow(
    action: &'static str,
    mut messages: Streaming<v1::MoveProgress>,
    mut show: impl FnMut(&v1::MoveProgress),
) -> Result<v1::MoveProgress, ClientError> {
    let failure = loop {
        match messages.message().await {
            Ok(Some(progress)) if progress.finished => return Ok(progress),
            Ok(Some(progress)) => show(&progress),
            Ok(None) => break Failure::new(ErrorKind::Unavailable, "stopping", "node is shutting down"),
            Err(status) => break status.into(),
        }
    };
    Err(ClientError::Rejected { action, failure })
}
