//! Granting allowances, and taking back the room that they have reserved when another request needs it.

use std::time::Duration;

use namespace::{Coverage, View};
use types::{Account, AllowanceOperation, AllowanceRequest, LeaseOperation, SessionId};

use crate::{ReplicatedState, Result};

/// How long holders have to return their shares of a quota. One that is alive does so within about a second.
const WAIT_MAX: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl ReplicatedState {
    /// Answers a request for an allowance. Commits nothing if the session already has all that is available.
    ///
    /// # Errors
    /// Raft failed, the session has expired, or the place does not exist.
    pub async fn grant_allowance(&self, request: AllowanceRequest) -> Result<Coverage> {
        let grant = AllowanceOperation::Grant(request.clone());
        let read = move |view: View| view.coverage(&request);
        if let Some(coverage) = self.read_leased(read.clone()).await? {
            return Ok(coverage);
        }
        self.propose_allowance_operation(grant).await?;
        // Room may have become available since the grant was refused.
        Ok(self.read_local(read).await?.unwrap_or(Coverage::Refused))
    }

    /// Ends a session's allowance, if it is older than `generation`.
    ///
    /// # Errors
    /// Raft failed.
    pub async fn release_allowance(&self, session: SessionId, generation: u64) -> Result<()> {
        self.propose_allowance_operation(AllowanceOperation::Release { session, generation }).await
    }

    /// Recalls the shares of a quota, and revokes those that are not returned in time.
    pub(super) async fn reclaim(&self, account: Account) -> Result<()> {
        self.propose_allowance_operation(AllowanceOperation::Recall(account)).await?;
        let deadline = self.clock.now() + WAIT_MAX;
        while self.clock.now() < deadline && self.read_local(move |view| view.is_reserved(account)).await? {
            self.clock.sleep(POLL_INTERVAL).await;
        }
        self.propose_allowance_operation(AllowanceOperation::Revoke(account)).await
    }

    async fn propose_allowance_operation(&self, operation: AllowanceOperation) -> Result<()> {
        Box::pin(self.propose_lease_operation(LeaseOperation::Allowance(Box::new(operation)))).await
    }
}
