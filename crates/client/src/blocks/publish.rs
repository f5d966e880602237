//! Publishing extents, and recovering from rejections.
//!
//! The cluster caches a rejection like any other result, so each retry is a new change with a new sequence number. This
//! is safe because a rejected change has no effect.

use std::time::Duration;

use types::{Change, NewExtent, Outcome};
use wire::{Failure, code};

use crate::connection::placement::is_stale_placement;
use crate::session::block_ids::{ReportMark, Reserved};
use crate::{ChangeResult, ClientError, PlacementKey, Session};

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

impl Remedy {
    fn for_failure(failure: &Failure) -> Option<Self> {
        match failure.code.as_str() {
            _ if is_stale_placement(failure) => Some(Self::PutAgain),
            code::TOO_FEW_REPLICAS => Some(Self::PutAgain),
            code::SESSION_FULL => Some(Self::WaitForOlder),
            _ => None,
        }
    }
}

/// The retry budget of one publication.
pub struct PublishRetries<'a> {
    session: &'a Session,
    puts_again: u32,
    waits_left: u128,
}

impl<'a> PublishRetries<'a> {
    pub fn new(session: &'a Session) -> Self {
        let waits_left = session.client().router().retry_timeout().as_millis() / PAUSE.as_millis();
        Self { session, puts_again: 0, waits_left }
    }

    /// Returns the recovery action for a result, or `None` if the result is final.
    pub fn remedy(&self, result: &ChangeResult) -> Option<Remedy> {
        let remedy = Remedy::for_failure(result.as_ref().err()?)?;
        let may_retry = match remedy {
            Remedy::PutAgain => self.puts_again < PUTS_AGAIN_MAX,
            Remedy::WaitForOlder => self.waits_left > 0,
        };
        may_retry.then_some(remedy)
    }

    /// Returns how often the blocks have been stored again.
    pub const fn puts_again(&self) -> u32 {
        self.puts_again
    }

    /// Prepares for the next attempt.
    pub async fn prepare(&mut self, remedy: Remedy) {
        match remedy {
            Remedy::PutAgain => {
                self.puts_again += 1;
                self.session.client().shared.placement.forget();
            }
            Remedy::WaitForOlder => {
                self.waits_left = self.waits_left.saturating_sub(1);
                self.session.raise_block_mark(ReportMark::Now).await;
                self.session.client().shared.clock.sleep(PAUSE).await;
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
        extents: Vec<Unpublished>,
        change: impl Fn(Vec<NewExtent>) -> Change,
        key: impl Fn(u64) -> PlacementKey,
    ) -> Result<Outcome, ClientError> {
        let outcome = self.publish_all(action, extents, |new| vec![change(new)], key).await?;
        outcome.ok_or(ClientError::ResponseCount { action, found: 0, expected: 1 })
    }

    /// Like [`Session::publish`], with further idempotent changes after the one that publishes.
    pub(crate) async fn publish_all(
        &self,
        action: &'static str,
        extents: Vec<Unpublished>,
        changes: impl Fn(Vec<NewExtent>) -> Vec<Change>,
        key: impl Fn(u64) -> PlacementKey,
    ) -> Result<Option<Outcome>, ClientError> {
        let published = self.publish_with_retries(action, extents, changes, key).await;
        // The blocks are now published or abandoned, so the mark may have advanced.
        self.raise_block_mark(ReportMark::Lazily).await;
        published
    }

    async fn publish_with_retries(
        &self,
        action: &'static str,
        mut extents: Vec<Unpublished>,
        changes: impl Fn(Vec<NewExtent>) -> Vec<Change>,
        key: impl Fn(u64) -> PlacementKey,
    ) -> Result<Option<Outcome>, ClientError> {
        let mut retries = PublishRetries::new(self);
        loop {
            let new = extents.iter().map(|extent| extent.new.clone()).collect();
            let results = self.execute(changes(new)).await?;
            let remedy = results.first().and_then(|result| retries.remedy(result));
            let failure = match results.into_iter().collect::<Result<Vec<_>, _>>() {
                Ok(outcomes) => return Ok(outcomes.into_iter().next()),
                Err(failure) => failure,
            };
            let Some(remedy) = remedy else { return Err(ClientError::Rejected { action, failure }) };
            retries.prepare(remedy).await;
            if remedy == Remedy::PutAgain {
                extents = self.put_again(extents, &failure, retries.puts_again(), &key).await?;
            }
        }
    }
}
