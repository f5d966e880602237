//! Gives the `control` crate access to the Raft group.

use consensus::ConsensusError;
use control::{State, StateError};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use namespace::View;
use types::{Operation, Outcome, Principal};

use crate::{ClusterError, ReplicatedState};

impl State for ReplicatedState {
    fn submit(&self, principal: Option<Principal>, operation: Operation) -> BoxFuture<'_, Result<Outcome, StateError>> {
        let principal = principal.unwrap_or(Principal::Node(self.node));
        self.propose_for(principal, operation).map(|result| result.map_err(state_error)).boxed()
    }

    fn latest(&self) -> BoxFuture<'_, Result<View, StateError>> {
        self.consensus.read().map(|view| view.map_err(|error| state_error(error.into()))).boxed()
    }

    fn view(&self) -> Result<View, StateError> {
        self.consensus.local_view().map_err(|error| state_error(error.into()))
    }

    fn applied_after(&self, index: u64) -> BoxFuture<'_, ()> {
        self.consensus.wait_applied(index + 1).map(drop).boxed()
    }

    fn is_leader(&self) -> bool {
        self.consensus.is_leader()
    }
}

fn state_error(error: ClusterError) -> StateError {
    match error {
        ClusterError::Operation(rejected) => StateError::Rejected(rejected),
        ClusterError::Consensus(ConsensusError::TooLarge { .. }) => StateError::TooLarge { source: Box::new(error) },
        other => StateError::Unavailable { source: Box::new(other) },
    }
}

impl From<StateError> for ClusterError {
    fn from(error: StateError) -> Self {
        match error {
            StateError::Rejected(error) => Self::Operation(error),
            StateError::Read(error) => Self::State(error),
            other => Self::Rpc(other.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use types::ErrorKind;

    use super::*;

    #[test]
    fn oversized_operation_is_not_retryable() {
        let operation = state_error(ConsensusError::TooLarge { bytes: 9 << 20, requests: 1 }.into());
        assert_eq!(operation.kind(), ErrorKind::InvalidRequest, "{operation}");
        let operation = state_error(ConsensusError::OutcomeUnknown.into());
        assert_eq!(operation.kind(), ErrorKind::Unavailable, "{operation}");
    }
}
