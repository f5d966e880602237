//! The bandwidth limit of a job, and whether it thaws archived objects.

use std::num::NonZeroU64;

use control::job::shared;
use futures::future::BoxFuture;
use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use site::{Operation, Pacer, ThawTier, Throttle};
use types::Timestamp;
use wire::v1;

use crate::ImportContext;
use crate::job::Job;

/// How a job downloads. Repeating its request replaces this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Download {
    /// Bytes per second for all nodes together.
    pub limit: Option<NonZeroU64>,
    pub thaw: Option<ThawTier>,
    /// When a node next asks for the archived objects of the current stage; `None` means at once.
    pub thaw_due: Option<Timestamp>,
}

impl Download {
    pub fn of(request: &v1::StartRestoreRequest) -> Self {
        let thaw = match request.thaw() {
            v1::ThawTier::Unspecified => None,
            v1::ThawTier::Bulk => Some(ThawTier::Bulk),
            v1::ThawTier::Standard => Some(ThawTier::Standard),
        };
        Self { limit: NonZeroU64::new(request.bandwidth_limit), thaw, thaw_due: None }
    }
}

/// Keeps this node to its share of a job's limit. It reserves a second's worth at a time, so that a change applies at once.
pub struct Limiter {
    pub context: ImportContext,
    pub job: u64,
    pub pacer: tokio::sync::Mutex<Pacer>,
}

impl Limiter {
    /// Divides the limit among the nodes that have work units, or among all while they plan.
    fn share(&self, view: &View) -> Result<Option<NonZeroU64>, StoreError> {
        let Some(Job { download, queue, .. }) = shared::value(view, self.job)? else { return Ok(None) };
        let nodes = if queue.busy_nodes() == 0 { view.nodes()?.len().max(1) } else { queue.busy_nodes() };
        Ok(download.limit.and_then(|limit| NonZeroU64::new(limit.get().div_ceil(nodes as u64))))
    }
}

impl Throttle for Limiter {
    fn admit<'a>(&'a self, _: Operation, _: &'a str, mut left: u64) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let ImportContext { state, clock, .. } = &self.context;
            let mut pacer = self.pacer.lock().await;
            while left > 0 {
                let Ok(Some(share)) = state.peek(|view| self.share(&view)) else { break };
                let bytes = left.min(share.get());
                clock.sleep(pacer.reserve(bytes, share, clock)).await;
                left -= bytes;
            }
        })
    }
}
