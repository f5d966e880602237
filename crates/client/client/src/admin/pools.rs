//! Pools.

use wire::v1;

use crate::{Client, ClientError};

impl Client {
    /// Describes all pools.
    pub async fn pools(&self) -> Result<v1::ListPoolsResponse, ClientError> {
        call!(self, "list the pools", pools.list(v1::ListPoolsRequest {})).await
    }

    rpcs! {
        /// Changes a pool, and describes all pools.
        ///
        /// # Errors
        /// `NotFound` if the pool does not exist; `InvalidRequest` if a value is out of range.
        update_pool(UpdatePoolRequest) -> ListPoolsResponse = pools.update, "change the pool";
        /// Starts a job that scrubs a pool.
        ///
        /// # Errors
        /// `NotFound` if the pool does not exist.
        scrub_pool(ScrubPoolRequest) -> Job = pools.scrub, "start the scrub";
    }
}
