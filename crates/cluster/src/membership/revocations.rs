//! Keeps a node's list of revoked certificates up to date with its replicated state.

use std::time::Duration;

use auth::Revocations;
use control::Task;
use runtime::Clock;
use types::User;

use crate::{ClusterError, ReplicatedState};

/// Bounds how long a node accepts a certificate after it has applied the revocation.
const INTERVAL: Duration = Duration::from_millis(500);

/// The task that copies revocations from the user records, so that checking a request takes no read of the state store.
#[derive(Clone)]
pub struct RevocationSync {
    /// The user records.
    pub state: ReplicatedState,
    /// The list that the node's listener consults.
    pub list: Revocations,
}

impl RevocationSync {
    /// Loads the list from the locally applied state.
    pub async fn load(state: ReplicatedState) -> Result<Self, ClusterError> {
        let sync = Self { state, list: Revocations::default() };
        sync.refresh().await?;
        Ok(sync)
    }

    /// Brings the list up to the locally applied state.
    pub async fn refresh(&self) -> Result<(), ClusterError> {
        let users = self.state.read_local(|view| view.records::<User>()).await?;
        self.list.extend(users.into_iter().map(|user| user.value));
        Ok(())
    }
}

impl Task for RevocationSync {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        self.refresh().await.map(|()| INTERVAL)
    }
}
