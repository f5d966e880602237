//! The `Restores` service: jobs that restore from a repository into the cluster.

use import::RecoveryError;
use tonic::{Request, Response, Status};
use wire::v1;
use wire::v1::restores_server::Restores;

use crate::rpc::{principal, service};

service!(RestoresService);

#[tonic::async_trait]
impl Restores for RestoresService {
    async fn start(&self, request: Request<v1::StartRestoreRequest>) -> Result<Response<v1::RestoreJob>, Status> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        member.require_formed().await?;
        member.state.flush_holders().await?;
        respond(Box::pin(member.recovery().start(principal, request.into_inner())).await)
    }

    async fn list(&self, _: Request<v1::ListRestoresRequest>) -> Result<Response<v1::ListRestoresResponse>, Status> {
        respond(self.daemon.member()?.recovery().list().await.map(|jobs| v1::ListRestoresResponse { jobs }))
    }

    async fn acknowledge(
        &self,
        request: Request<v1::AcknowledgeRestoreRequest>,
    ) -> Result<Response<v1::RestoreJob>, Status> {
        respond(Box::pin(self.daemon.member()?.recovery().acknowledge(request.into_inner().job)).await)
    }
}

fn respond<T>(result: Result<T, RecoveryError>) -> Result<Response<T>, Status> {
    Ok(Response::new(result.map_err(RecoveryError::into_failure)?))
}
