//! Caches the placement map.

use std::sync::Arc;

use parking_lot::Mutex;
use placement::PlacementMap;
use wire::{each, v1};

use crate::connection::router::TimeoutClass;
use crate::{Client, ClientError};

/// The cached placement map, invalidated by any failed write.
#[derive(Debug, Default)]
pub struct PlacementTable {
    cached: Mutex<Option<Arc<PlacementMap>>>,
}

impl PlacementTable {
    pub fn forget(&self) {
        *self.cached.lock() = None;
    }
}

impl Client {
    /// Returns the placement map, fetching it if it is not cached.
    pub(crate) async fn placement(&self) -> Result<Arc<PlacementMap>, ClientError> {
        if let Some(cached) = self.shared.placement.cached.lock().clone() {
            return Ok(cached);
        }
        let placement = Arc::new(self.fetch_placement().await?);
        if placement.is_empty() {
            return Err(ClientError::NoPlacement);
        }
        *self.shared.placement.cached.lock() = Some(Arc::clone(&placement));
        Ok(placement)
    }

    async fn fetch_placement(&self) -> Result<PlacementMap, ClientError> {
        let action = "list the placement groups";
        let send =
            |to: wire::Connection| async move { to.namespace().placement_groups(v1::PlacementGroupsRequest {}).await };
        let response = self.router().attempt_within(TimeoutClass::Call, action, send).await?;
        let pools = each(response.pools).map_err(|source| ClientError::InvalidResponse { action, source })?;
        let groups = each(response.groups).map_err(|source| ClientError::InvalidResponse { action, source })?;
        Ok(PlacementMap::new(&pools, &groups))
    }
}
