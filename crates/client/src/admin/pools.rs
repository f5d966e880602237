//! Pools.

use wire::{Connection, v1};

use crate::{Client, ClientError};

impl Client {
    /// Describes all pools.
    pub async fn pools(&self) -> Result<v1::ListPoolsResponse, ClientError> {
        let send = |to: Connection| async move { to.pools().list(v1::ListPoolsRequest {}).await };
        self.router().call("list the pools", send).await
    }

    /// Changes a pool, and describes all pools.
    ///
    /// # Errors
    /// `NotFound` if the pool does not exist; `InvalidRequest` if a value is out of range.
    pub async fn update_pool(&self, request: &v1::UpdatePoolRequest) -> Result<v1::ListPoolsResponse, ClientError> {
        let send = |to: Connection| async move { to.pools().update(request.clone()).await };
        self.router().call("change the pool", send).await
    }
}
