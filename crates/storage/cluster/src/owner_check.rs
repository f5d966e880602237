//! Delays changes after a start, until the node knows that no standby was promoted while the cluster was down
//! (docs/protocols/protection-standby.md#the-former-primary).

use std::time::Duration;

use types::{Change, ErrorKind, Request};
use wire::{ErrorCode, Failure};

use crate::net::Survey;
use crate::{ReplicatedState, Result};

/// How long changes wait for the sites once there is a quorum. Clients give up after 30 seconds.
const DELAY_MAX: Duration = Duration::from_secs(25);
/// How long one attempt of a request waits, which must be less than its deadline.
const ATTEMPT_MAX: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_secs(1);

impl ReplicatedState {
    /// Waits for [`Self::owner_checked`] if one of the requests changes files, or would let a client buffer changes.
    pub(crate) async fn await_owner_check(&self, requests: &[Request]) -> Result<()> {
        let must_wait = |change: &Change| change.modifies_files() || matches!(change, Change::AcquireLeases { .. });
        if !requests.iter().filter_map(|request| request.operation.change()).any(must_wait)
            || self.read(|view| view.sites()).await?.is_empty()
        {
            return Ok(());
        }
        let message = "the cluster has just started, and is asking its sites whether a standby was promoted: try again";
        let checked = self.clock.timeout(ATTEMPT_MAX, self.owner_checked.cancelled()).await;
        checked.map_err(|_| Failure::new(ErrorKind::Unavailable, ErrorCode::Deferred, message).into())
    }
}

impl Survey {
    /// Signals [`ReplicatedState::owner_checked`] without an answer from the sites: once the time is up, or if another node
    /// accepts changes already, as in a rolling restart.
    pub async fn limit_owner_check(&self) {
        let ReplicatedState { clock, owner_checked, consensus, .. } = &self.state;
        let peer_accepts_changes = async {
            loop {
                clock.sleep(POLL).await;
                if self.nodes().await.unwrap_or_default().iter().any(|node| node.reachable && !node.awaits_owner_check)
                {
                    return;
                }
            }
        };
        while consensus.read().await.is_err() {
            clock.sleep(POLL).await;
        }
        owner_checked.unless_cancelled(clock.timeout(DELAY_MAX, Box::pin(peer_accepts_changes))).await;
        owner_checked.cancel();
    }
}
