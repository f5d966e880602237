//! Calls of the `Tiering` service.

use bytes::Bytes;
use types::{Lin, SiteId, SnapshotId};
use wire::{Connection, v1};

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

    /// Starts a job that frees the replicas of the backed-up data of a file or tree.
    pub async fn tier(&self, request: v1::MoveFilesRequest) -> Result<v1::Job, ClientError> {
        let send = |to: Connection| async move { to.tiering().tier(request).await };
        self.router().call("start tiering", send).await
    }

    /// Starts a job that gives the tiered data of a file or tree replicas again.
    pub async fn recall(&self, request: v1::MoveFilesRequest) -> Result<v1::Job, ClientError> {
        let send = |to: Connection| async move { to.tiering().recall(request).await };
        self.router().call("start the recall", send).await
    }
}
