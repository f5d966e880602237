//! The `Diagnosis` service: determines the rank that a member or a candidate qualifies for.

use tonic::{Request, Response};
use types::problem::Remedy;
use types::{ErrorKind, NodeId, OperationError};
use wire::v1::diagnosis_server::Diagnosis;
use wire::{ErrorCode, Failure, RpcResult, peer, v1};

use crate::rpc::{AdminService, candidate};

#[tonic::async_trait]
impl Diagnosis for AdminService {
    async fn diagnose_member(&self, request: Request<v1::DiagnoseMemberRequest>) -> RpcResult<v1::DiagnosisReport> {
        let member = self.daemon.member().map_err(suggest_token)?;
        let v1::DiagnoseMemberRequest { node, labels } = request.into_inner();
        let node = node.map_or(member.node(), NodeId);
        let declared = member.state.read(|view| view.node_labels()).await?.remove(&node);
        let found = member.peers.registry.node(node).zip(declared);
        let (record, declared) = found.ok_or_else(|| Failure::from(OperationError::NoNode { node }))?;
        let labels = labels.unwrap_or_default().applied_to(declared)?;
        let authority_pem = member.pki.roots.borrow().trusted_pem();
        let target = peer::MeasureRequest { node: node.0, address: record.address, authority_pem };
        let report = diagnosis::diagnose(&member.state, &member.peers, &member.platform.clock, target, labels).await?;
        Ok(Response::new(v1::DiagnosisReport { name: record.name, ..report }))
    }

    async fn diagnose_candidate(
        &self,
        request: Request<v1::DiagnoseCandidateRequest>,
    ) -> RpcResult<v1::DiagnosisReport> {
        let v1::DiagnoseCandidateRequest { token, labels } = request.into_inner();
        let labels = labels.unwrap_or_default().applied_to(self.daemon.config.labels())?;
        Ok(Response::new(Box::pin(candidate::diagnose(&self.daemon, &token, labels)).await?))
    }
}

fn suggest_token(failure: Failure) -> Failure {
    if failure.code != ErrorCode::NoCluster {
        return failure;
    }
    let text = "this node does not belong to a cluster yet";
    Failure::new(ErrorKind::Conflict, ErrorCode::NoCluster, text)
        .with_remedies([Remedy::create_join_token(), Remedy::give_join_token()])
}
