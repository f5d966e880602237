//! The gRPC client of the `Work` service.

use std::time::Duration;

use tonic::{Response, Status};
use types::NodeId;
use wire::{Connection, InvalidMessage};

use super::{PeerError, PullRequest, PullResponse, Report, Reservation, Work, convert, proto};

/// Calls the coordinator on another node.
pub struct WorkClient {
    /// The coordinator's node.
    pub node: NodeId,
    /// A connection to that node.
    pub connection: Connection,
}

impl WorkClient {
    fn decode<M, T>(
        &self,
        response: Result<Response<M>, Status>,
        convert: impl FnOnce(M) -> Result<T, InvalidMessage>,
    ) -> Result<T, PeerError> {
        let message = response.map_err(|status| PeerError::new(self.node, status))?.into_inner();
        convert(message).map_err(|error| PeerError::new(self.node, error))
    }
}

#[tonic::async_trait]
impl Work for WorkClient {
    async fn pull(&self, pull: PullRequest) -> Result<PullResponse, PeerError> {
        let response = self.connection.work().pull(proto::PullRequest::from(pull)).await;
        self.decode(response, PullResponse::try_from)
    }

    async fn report(&self, report: Report) -> Result<(), PeerError> {
        let response = self.connection.work().report(proto::ReportRequest::from(report)).await;
        self.decode(response, |_| Ok(()))
    }

    async fn reserve(&self, reservation: Reservation) -> Result<Duration, PeerError> {
        let response = self.connection.work().reserve(proto::ReserveRequest::from(reservation)).await;
        self.decode(response, convert::decode_wait)
    }
}
