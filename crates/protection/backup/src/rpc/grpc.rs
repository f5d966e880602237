//! The gRPC server and client of the `Work` service.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use auth::Caller;
use tonic::{Request, Response};
use types::{ErrorKind, NodeId};
use wire::{Connection, ErrorCode, Failure};

use super::proto::ReserveRequest;
use super::{PeerError, PullRequest, PullResponse, Report, Reservation, Work, WorkerId, convert, proto};

/// Serves workers on other nodes. Returns a transient error until [`WorkService::start`] is called on any clone.
#[derive(Clone, Default)]
pub struct WorkService {
    work: Arc<OnceLock<Arc<dyn Work>>>,
}

impl WorkService {
    /// Starts passing requests to `work`, which comes from [`Runner::work`](crate::Runner::work).
    pub fn start(&self, work: Arc<dyn Work>) {
        self.work.get_or_init(|| work);
    }

    fn work(&self) -> Result<&Arc<dyn Work>, Failure> {
        let message = "node is starting: incarnation not yet registered";
        self.work.get().ok_or_else(|| Failure::new(ErrorKind::Unavailable, ErrorCode::Starting, message))
    }
}

#[tonic::async_trait]
impl proto::work_server::Work for WorkService {
    async fn pull(&self, request: Request<proto::PullRequest>) -> tonic::Result<Response<proto::PullResponse>> {
        let node = calling_node(&request)?;
        let pull = PullRequest::try_from(request.into_inner())?;
        check_worker(node, pull.worker)?;
        Ok(Response::new(self.work()?.pull(pull).await.map_err(to_failure)?.into()))
    }

    async fn report(&self, request: Request<proto::ReportRequest>) -> tonic::Result<Response<proto::ReportResponse>> {
        let node = calling_node(&request)?;
        let report = Report::try_from(request.into_inner())?;
        check_worker(node, report.worker)?;
        self.work()?.report(report).await.map_err(to_failure)?;
        Ok(Response::new(proto::ReportResponse {}))
    }

    async fn reserve(&self, request: Request<ReserveRequest>) -> tonic::Result<Response<proto::ReserveResponse>> {
        calling_node(&request)?;
        let reservation = request.into_inner().try_into()?;
        let wait = self.work()?.reserve(reservation).await.map_err(to_failure)?;
        Ok(Response::new(convert::encode_wait(wait)))
    }
}

/// Repeats the authorizer's check that the client is a node.
fn calling_node<T>(request: &Request<T>) -> Result<NodeId, Failure> {
    match request.extensions().get::<Caller>() {
        Some(Caller::Node { node }) => Ok(*node),
        _ => Err(Failure::new(ErrorKind::Denied, ErrorCode::NotANode, "only nodes may call this method")),
    }
}

/// Prevents a node from completing or releasing the units of another node's worker.
fn check_worker(node: NodeId, worker: WorkerId) -> Result<(), Failure> {
    if worker.node == node {
        return Ok(());
    }
    let message = format!("node {node} cannot act for a worker on node {}", worker.node);
    Err(Failure::new(ErrorKind::Denied, ErrorCode::ForeignWorker, message))
}

fn to_failure(error: PeerError) -> Failure {
    Failure::new(error.kind, ErrorCode::WorkRejected, error.reason)
}

/// Calls the coordinator on another node.
pub struct WorkClient {
    /// The coordinator's node.
    pub node: NodeId,
    /// A connection to that node.
    pub connection: Connection,
}

impl WorkClient {
    fn error(&self, failure: impl Into<Failure>) -> PeerError {
        PeerError::new(self.node, failure)
    }
}

#[tonic::async_trait]
impl Work for WorkClient {
    async fn pull(&self, pull: PullRequest) -> Result<PullResponse, PeerError> {
        let response = self.connection.work().pull(proto::PullRequest::from(pull)).await;
        let message = response.map_err(|status| self.error(status))?.into_inner();
        PullResponse::try_from(message).map_err(|error| self.error(error))
    }

    async fn report(&self, report: Report) -> Result<(), PeerError> {
        let response = self.connection.work().report(proto::ReportRequest::from(report)).await;
        response.map(drop).map_err(|status| self.error(status))
    }

    async fn reserve(&self, reservation: Reservation) -> Result<Duration, PeerError> {
        let response = self.connection.work().reserve(ReserveRequest::from(reservation)).await;
        let message = response.map_err(|status| self.error(status))?.into_inner();
        convert::decode_wait(message).map_err(|error| self.error(error))
    }
}

#[cfg(test)]
mod tests {
    use proto::work_server::Work as _;

    use super::*;
    use crate::rpc::convert::examples;

    #[tokio::test]
    async fn only_the_workers_own_node_is_served() {
        let service = WorkService::default();
        for (caller, expected) in [
            (Caller::Local { uid: 0 }, "not_a_node"),
            (Caller::Node { node: NodeId(4) }, "foreign_worker"),
            (Caller::Node { node: examples::pull().worker.node }, "starting"),
        ] {
            let mut pull = Request::new(examples::pull().into());
            pull.extensions_mut().insert(caller.clone());
            assert_eq!(Failure::from(service.pull(pull).await.unwrap_err()).code.as_str(), expected);
            let mut report = Request::new(examples::report().into());
            report.extensions_mut().insert(caller);
            assert_eq!(Failure::from(service.report(report).await.unwrap_err()).code.as_str(), expected);
        }
    }
}
