//! Calls of the `Tiering` service.

use bytes::Bytes;
use types::{Lin, SiteId, SnapshotId};
use wire::v1;

use crate::{Client, ClientError};

impl Client {
    /// Gives the nodes the private key of a site's repository, so that they can read tiered data.
    ///
    /// # Errors
    /// `Denied` if it is another key.
    pub async fn grant_read_key(&self, site: SiteId, private_key: Bytes) -> Result<(), ClientError> {
        let request = v1::GrantReadKeyRequest { site: site.0, private_key };
        call!(self, "grant the read key", tiering.grant_read_key(request)).await.map(drop)
    }

    /// Returns the tiered data of each site, and the problems of tiering policies.
    pub async fn tiering_status(&self) -> Result<v1::TieringStatus, ClientError> {
        call!(self, "read the status of tiering", tiering.status(v1::TieringStatusRequest {})).await
    }

    /// Returns how much of a file is tiered, and whether it is pinned.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub async fn file_tiering(&self, lin: Lin, snapshot: Option<SnapshotId>) -> Result<v1::FileTiering, ClientError> {
        let request = v1::DescribeTieringRequest { lin: lin.0, snapshot: snapshot.map(SnapshotId::get) };
        call!(self, "locate the file's data", tiering.describe(request), Transfer).await
    }

    /// Adds or removes the pin of a file or tree. Returns whether it is pinned now, possibly through a directory.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub async fn set_pin(&self, lin: Lin, pinned: bool) -> Result<bool, ClientError> {
        let request = v1::SetPinRequest { lin: lin.0, pinned };
        Ok(call!(self, "change the pin", tiering.set_pin(request)).await?.pinned)
    }

    rpcs! {
        /// Starts a job that frees the replicas of the backed-up data of a file or tree.
        tier(MoveFilesRequest) -> Job = tiering.tier, "start tiering";
        /// Starts a job that gives the tiered data of a file or tree replicas again.
        recall(MoveFilesRequest) -> Job = tiering.recall, "start the recall";
    }
}
