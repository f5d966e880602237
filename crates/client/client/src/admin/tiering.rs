//! Calls of the `Tiering` service.

use bytes::Bytes;
use types::{Lin, SnapshotId};
use wire::v1;

use crate::rpc::{Pages, pages};
use crate::{Client, Result};

impl Client {
    /// Starts to list the object keys that the nodes lack for some files. A batch may be empty.
    pub async fn missing_keys(&self, request: v1::ListMissingKeysRequest) -> Result<Pages<Bytes>> {
        let action = "list the keys that tiering needs";
        Ok(pages(action, call!(self, action, tiering.list_missing_keys(request), Long).await?, |page| page.keys))
    }

    /// Returns how much of a file is tiered, and whether it is pinned.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub async fn file_tiering(&self, lin: Lin, snapshot: Option<SnapshotId>) -> Result<v1::FileTiering> {
        let request = v1::DescribeTieringRequest { lin: lin.0, snapshot: snapshot.map(SnapshotId::get) };
        call!(self, "locate the file's data", tiering.describe(request), Transfer).await
    }

    rpcs! {
        /// Returns the tiered data of each site, and the problems of tiering policies.
        tiering_status() -> v1::TieringStatus = tiering.status(TieringStatusRequest), "read the status of tiering";
        /// Creates the tiering key of a site unless it has one, or replaces it.
        prepare_tiering_key(PrepareTieringKeyRequest) -> PrepareTieringKeyResponse = tiering.prepare_key, "prepare the tiering key";
        /// Stores object keys that are wrapped to the tiering key.
        grant_keys(GrantKeysRequest) -> GrantKeysResponse = tiering.grant_keys, "grant the keys that tiering needs";
        /// Starts a job that frees the replicas of the backed-up data of a file or tree.
        tier(MoveFilesRequest) -> Job = tiering.tier, "start tiering";
        /// Starts a job that gives the tiered data of a file or tree replicas again.
        recall(MoveFilesRequest) -> Job = tiering.recall, "start the recall";
        /// Adds or removes the pin of a file or tree. The response says whether it is pinned now, possibly through a directory.
        ///
        /// # Errors
        /// `NotFound` if the file does not exist.
        set_pin(SetPinRequest) -> SetPinResponse = tiering.set_pin, "change the pin";
    }
}
