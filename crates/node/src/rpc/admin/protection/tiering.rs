//! The `Tiering` service: read keys, pins, and moves of files to and from the cloud.

use backup::sites::ReadKey;
use cluster::ClusterError;
use control::job::JobKind;
use control::secrets::SharedSecret;
use namespace::{Need, View};
use tiering::jobs::{Recall, Tier, Tree};
use tonic::{Request, Response};
use types::{Action, Condition, ErrorKind, Lin, RecordUpdate, SiteId, SnapshotId};
use wire::v1::tiering_server::Tiering;
use wire::{Failure, RpcResult, v1};

use crate::rpc::fs::admission::admit;
use crate::rpc::{AdminService, principal};

#[tonic::async_trait]
impl Tiering for AdminService {
    async fn grant_read_key(&self, request: Request<v1::GrantReadKeyRequest>) -> RpcResult<v1::GrantReadKeyResponse> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let v1::GrantReadKeyRequest { site, private_key } = request.into_inner();
        let site = member.state.read(move |view| view.site(SiteId(site))).await?;
        if ReadKey::verify(&site, &private_key).is_none() {
            let message = format!("that is not the private key of site {:?}", site.name);
            return Err(Failure::new(ErrorKind::Denied, "wrong_secret", message).into());
        }
        // The record comes first, because nodes delete a key that has none.
        let grant = RecordUpdate::default().put(&site.repository.to_string(), &ReadKey, Condition::Any);
        member.state.propose_for(principal, grant.audited(Action::GrantReadKey, site.name).into()).await?;
        member.keyring.distribute(SharedSecret::ReadKey(site.repository), private_key.to_vec()).await?;
        Ok(Response::new(v1::GrantReadKeyResponse {}))
    }

    async fn status(&self, _: Request<v1::TieringStatusRequest>) -> RpcResult<v1::TieringStatus> {
        let member = self.daemon.member()?;
        let keystore = member.keystore.clone();
        let read = move |view: View| tiering::status(&view, |id| ReadKey::stored(&keystore, id).is_some());
        Ok(Response::new(member.state.read(read).await?))
    }

    async fn tier(&self, request: Request<v1::MoveFilesRequest>) -> RpcResult<v1::Job> {
        self.start_move(request, Tier).await
    }

    async fn recall(&self, request: Request<v1::MoveFilesRequest>) -> RpcResult<v1::Job> {
        self.start_move(request, Recall).await
    }

    async fn set_pin(&self, request: Request<v1::SetPinRequest>) -> RpcResult<v1::SetPinResponse> {
        let state = &self.daemon.member()?.state;
        let principal = principal(&request)?;
        let v1::SetPinRequest { lin, pinned } = request.into_inner();
        let update = state.read(move |view| tiering::set_pin(&view, Lin(lin), pinned)).await?;
        state.propose_for(principal, update.into()).await?;
        let pinned = state.read(move |view| tiering::describe(&view, Lin(lin), None)).await?.pinned;
        Ok(Response::new(v1::SetPinResponse { pinned }))
    }

    async fn describe(&self, request: Request<v1::DescribeTieringRequest>) -> RpcResult<v1::FileTiering> {
        let member = self.daemon.member()?;
        let admission = admit(member, &request).await?;
        let lin = Lin(request.get_ref().lin);
        let snapshot = request.get_ref().snapshot.map(SnapshotId);
        let read = move |head: View| {
            admission.authorize(&at(&head, snapshot)?, lin, Need::Attributes)?;
            tiering::describe(&head, lin, snapshot)
        };
        Ok(Response::new(member.state.read(read).await?))
    }
}

impl AdminService {
    async fn start_move<K: JobKind>(
        &self,
        request: Request<v1::MoveFilesRequest>,
        kind: fn(Tree) -> K,
    ) -> RpcResult<v1::Job> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let v1::MoveFilesRequest { lin, snapshot } = request.into_inner();
        member.state.flush_holders().await?;
        let tree = member.state.read(move |head| Tree::new(&head, Lin(lin), snapshot.map(SnapshotId))).await?;
        Ok(Response::new(member.jobs().start(principal, &kind(tree)).await?))
    }
}

fn at(head: &View, snapshot: Option<SnapshotId>) -> Result<View, ClusterError> {
    Ok(snapshot.map_or_else(|| Ok(head.clone()), |snapshot| head.at(snapshot))?)
}
