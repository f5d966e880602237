//! Drives the pass that copies digests into the rows of older blocks (docs/protocols/storage-data.md#block-integrity).
//!
//! It runs on the leader. The cursor is in the replicated state, so a new leader simply continues.

use std::time::Duration;

use control::Task;
use runtime::Clock;
use types::encoding::Feature;
use types::{Operation, Outcome, ReplicaOperation};

use super::MetadataSpace;
use crate::{ClusterError, ReplicatedState, Result};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Small, because each step delays the client operations that follow it in the log.
const EXTENTS_PER_STEP: u32 = 500;
/// Limits the pass to 10,000 extents per second.
const STEP_PAUSE: Duration = Duration::from_millis(50);

/// The task that converts the rows of blocks to format level 3.
pub struct DigestCopier {
    /// The state to convert.
    pub state: ReplicatedState,
    /// The pass makes the state larger, so it waits while space is low.
    pub space: MetadataSpace,
}

impl Task for DigestCopier {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let Self { state, space } = &*self;
        // A step that met a damaged table would stop the node.
        let may_run = state.consensus.is_leader() && state.consensus.damage().is_none() && space.check_growth().is_ok();
        let is_pending = may_run && !state.view()?.has_all_digests();
        if !is_pending || !state.read_local(|view| view.has_feature(Feature::BlockDigests)).await? {
            return Ok(POLL_INTERVAL);
        }
        let extents_max = if runtime::host::fault_point("short-digest-step") { 1 } else { EXTENTS_PER_STEP };
        let step = Operation::Replicas(ReplicaOperation::CopyDigests { extents_max });
        if let Outcome::Remaining(0) = state.propose(step).await? {
            tracing::info!("finished copying the digests of blocks");
        }
        Ok(STEP_PAUSE)
    }
}
