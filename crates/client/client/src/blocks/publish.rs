//! Publishing extents, and recovering from rejections.
//!
//! The cluster caches a rejection like any other result, so each retry is a new change with a new sequence number. This
//! is safe because a rejected change has no effect.

use std::time::Duration;

use types::{Change, NewExtent, Outcome};
use wire::{ErrorCode, Failure};

use crate::connection::placement::is_stale_placement;
use crate::session::block_ids::{ReportMark, Reserved};
use crate::{ClientError, PlacementKey, Result, Session};

/// How often blocks are stored again because a placement group changed before they were published.
const PUTS_AGAIN_MAX: u32 = 8;
/// The delay between retries while other writers of the session publish older blocks.
const PAUSE: Duration = Duration::from_millis(100);

/// An extent whose block is stored but not yet published. Dropping it unpublished abandons the block.
#[derive(Debug)]
pub struct Unpublished {
    /// The extent and its replicas' acknowledgements.
    pub new: NewExtent,
    /// Holds the session's block mark at or below this block.
    pub _reserved: Reserved,
}

/// The recovery action for a rejected publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remedy {
    /// The placement group has changed: store the blocks again.
    PutAgain,
    /// The session has too many gaps in its published blocks: wait for older ones.
    WaitForOlder,
}

/// The retry budget of one publication.
#[derive(Debug, Default)]
pub struct PublishRetries {
    /// How often the blocks have been stored again.
    pub puts_again: u32,
    waits: u32,
}

impl PublishRetries {
    /// Returns the recovery action for a rejection, or `None` if it is final.
    pub fn remedy(&self, session: &Session, failure: &Failure) -> Option<Remedy> {
        if is_stale_placement(failure) || failure.code == ErrorCode::TooFewReplicas {
            return (self.puts_again < PUTS_AGAIN_MAX).then_some(Remedy::PutAgain);
        }
        let may_wait = PAUSE * self.waits < session.client().router().limits.retry_timeout;
        (failure.code == ErrorCode::SessionFull && may_wait).then_some(Remedy::WaitForOlder)
    }

    /// Prepares for the next attempt.
    pub async fn prepare(&mut self, session: &Session, remedy: Remedy) {
        match remedy {
            Remedy::PutAgain => {
                self.puts_again += 1;
                session.client().shared.placement.forget();
            }
            Remedy::WaitForOlder => {
                self.waits += 1;
                session.raise_block_mark(ReportMark::Now).await;
                session.client().shared.clock.sleep(PAUSE).await;
            }
        }
    }
}

impl Session {
    /// Publishes extents with the change that `change` builds, then reports the block mark if it is due. Blocks
    /// rejected for their placement are stored again under `key(offset)`.
    ///
    /// # Errors
    /// Fails if the change is rejected for another reason, or the retries are exhausted.
    pub async fn publish(
        &self,
        action: &'static str,
        mut extents: Vec<Unpublished>,
        change: impl Fn(Vec<NewExtent>) -> Change,
        key: impl Fn(u64) -> PlacementKey,
    ) -> Result<Outcome> {
        // This owns the extents, so that they no longer hold the mark down when it is reported.
        let attempts = async move {
            let mut retries = PublishRetries::default();
            loop {
                let new = extents.iter().map(|extent| extent.new.clone()).collect();
                let failure = match self.execute_one(action, change(new)).await {
                    Err(ClientError::Rejected { failure, .. }) => failure,
                    result => return result,
                };
                let Some(remedy) = retries.remedy(self, &failure) else {
                    return Err(ClientError::Rejected { action, failure });
                };
                retries.prepare(self, remedy).await;
                if remedy == Remedy::PutAgain {
                    extents = self.put_again(extents, &failure, retries.puts_again, &key).await?;
                }
            }
        };
        let published = attempts.await;
        self.report_published().await;
        published.inspect_err(|_| self.release_abandoned())
    }

    /// Reports the session's block mark if it is due, which lets the cluster collect abandoned blocks. Call this after
    /// dropping a [`crate::StagedUpdate`]. It rarely sends a request.
    pub async fn report_published(&self) {
        self.raise_block_mark(ReportMark::Lazily).await;
    }
}
