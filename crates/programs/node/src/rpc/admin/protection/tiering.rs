//! The `Tiering` service: keys, pins, and moves of files to and from the cloud.

use backup::Keys as _;
use backup::sites::GrantedKey;
use cluster::leases::Holders;
use control::By;
use control::job::JobKind;
use futures::stream::{self, BoxStream};
use namespace::{Need, View};
use repo::SlotKey;
use service::admission::admit;
use tiering::jobs::{Recall, Tier, Tree};
use tonic::{Request, Response, Status};
use types::{Lin, SiteId, SnapshotId};
use wire::v1::tiering_server::Tiering;
use wire::{RpcResult, v1};

use crate::rpc::admin::redaction::Redaction;
use crate::rpc::{AdminService, invalid_setting, principal};

#[tonic::async_trait]
impl Tiering for AdminService {
    type ListMissingKeysStream = BoxStream<'static, Result<v1::ListMissingKeysResponse, Status>>;

    async fn prepare_key(
        &self,
        request: Request<v1::PrepareTieringKeyRequest>,
    ) -> RpcResult<v1::PrepareTieringKeyResponse> {
        let (member, principal, v1::PrepareTieringKeyRequest { site, replace }) = self.unpack(request)?;
        let site = member.site(SiteId(site)).await?;
        let public = Box::pin(member.tiering_keys().prepare(By::principal(principal), &site, replace)).await?;
        Ok(Response::new(v1::PrepareTieringKeyResponse { public_key: public.to_vec().into() }))
    }

    async fn list_missing_keys(
        &self,
        request: Request<v1::ListMissingKeysRequest>,
    ) -> RpcResult<Self::ListMissingKeysStream> {
        let keys = self.daemon.member()?.tiering_keys();
        let v1::ListMissingKeysRequest { site, lins, snapshot, tiered_only } = request.into_inner();
        let roots = lins.into_iter().map(Lin).collect();
        let missing = Box::pin(keys.missing(SiteId(site), roots, snapshot.map(SnapshotId), tiered_only)).await?;
        let responses = stream::try_unfold(missing, |mut missing| async move {
            let Some(keys) = Box::pin(missing.next()).await? else { return Ok(None) };
            let keys = keys.iter().map(|key| key.encode().into()).collect();
            Ok::<_, Status>(Some((v1::ListMissingKeysResponse { keys }, missing)))
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn grant_keys(&self, request: Request<v1::GrantKeysRequest>) -> RpcResult<v1::GrantKeysResponse> {
        let principal = principal(&request)?;
        let v1::GrantKeysRequest { site, keys } = request.into_inner();
        if keys.len() > GrantedKey::PAGE {
            return Err(invalid_setting(format!("a request can grant at most {} keys", GrantedKey::PAGE)).into());
        }
        let keys: Option<Vec<_>> = keys.iter().map(|key| SlotKey::decode(key)).collect();
        let keys = keys.ok_or_else(|| invalid_setting("a key is malformed"))?;
        Box::pin(self.daemon.member()?.tiering_keys().grant(principal, SiteId(site), keys)).await?;
        Ok(Response::new(v1::GrantKeysResponse {}))
    }

    async fn status(&self, request: Request<v1::TieringStatusRequest>) -> RpcResult<v1::TieringStatus> {
        let member = self.daemon.member()?;
        let secrets = std::sync::Arc::clone(&member.secrets);
        let read = move |view: View| tiering::status(&view, |id| secrets.tiering_key(id).is_some());
        Ok(Response::new(Redaction::of(&request).tiering(member.state.read(read).await?)))
    }

    async fn tier(&self, request: Request<v1::MoveFilesRequest>) -> RpcResult<v1::Job> {
        self.start_move(request, Tier).await
    }

    async fn recall(&self, request: Request<v1::MoveFilesRequest>) -> RpcResult<v1::Job> {
        self.start_move(request, Recall).await
    }

    async fn set_pin(&self, request: Request<v1::SetPinRequest>) -> RpcResult<v1::SetPinResponse> {
        let (member, principal, v1::SetPinRequest { lin, pinned }) = self.unpack(request)?;
        let state = &member.state;
        let update = state.read(move |view| tiering::set_pin(&view, Lin(lin), pinned)).await?;
        state.propose_for(principal, update.into()).await?;
        let pinned = state.read(move |view| tiering::describe(&view, Lin(lin), None)).await?.pinned;
        Ok(Response::new(v1::SetPinResponse { pinned }))
    }

    async fn describe(&self, request: Request<v1::DescribeTieringRequest>) -> RpcResult<v1::FileTiering> {
        let member = self.daemon.member()?;
        let admission = admit(&member.files, &request).await?;
        let lin = Lin(request.get_ref().lin);
        let snapshot = request.get_ref().snapshot.map(SnapshotId);
        let read = move |head: View| {
            let view = snapshot.map_or_else(|| Ok(head.clone()), |snapshot| head.at_covered(snapshot))?;
            admission.authorize(&view, lin, Need::Attributes)?;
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
        let (member, principal, v1::MoveFilesRequest { lin, snapshot }) = self.unpack(request)?;
        member.state.flush_holders(Holders::Below(Lin(lin))).await?;
        let tree = member.state.read(move |head| Tree::new(&head, Lin(lin), snapshot.map(SnapshotId))).await?;
        Ok(Response::new(member.jobs().start(principal, &kind(tree)).await?))
    }
}
