//! The `Work` service: requests from backup workers to the coordinator of their job.

use backup::{Handle, PeerError};
use tonic::{Request, Response, Status};
use types::ErrorKind;
use wire::peer::work_server::Work;
use wire::{Failure, code, peer};

use crate::backups::{decode, encode};
use crate::rpc::{calling_node, service};

service!(WorkService);

impl WorkService {
    fn backups(&self) -> Result<&Handle, Failure> {
        let starting =
            || Failure::new(ErrorKind::Unavailable, code::STARTING, "node is starting: incarnation not yet registered");
        self.daemon.member()?.backups.get().ok_or_else(starting)
    }
}

#[tonic::async_trait]
impl Work for WorkService {
    async fn pull(&self, request: Request<peer::WorkMessage>) -> Result<Response<peer::WorkReply>, Status> {
        calling_node(&request)?;
        let pull = decode(&request.into_inner().payload)?;
        let pulled = self.backups()?.pull(pull).await.map_err(to_failure)?;
        Ok(Response::new(peer::WorkReply { payload: encode(&pulled) }))
    }

    async fn reserve(&self, request: Request<peer::WorkMessage>) -> Result<Response<peer::WorkReply>, Status> {
        calling_node(&request)?;
        let wait = self.backups()?.reserve(decode(&request.into_inner().payload)?).map_err(to_failure)?;
        Ok(Response::new(peer::WorkReply { payload: encode(&wait) }))
    }

    async fn report(&self, request: Request<peer::WorkMessage>) -> Result<Response<peer::WorkReply>, Status> {
        calling_node(&request)?;
        let report = decode(&request.into_inner().payload)?;
        self.backups()?.report(report).await.map_err(to_failure)?;
        Ok(Response::new(peer::WorkReply { payload: encode(&()) }))
    }
}

fn to_failure(error: PeerError) -> Failure {
    Failure::new(error.kind, "work_refused", error.reason)
}
