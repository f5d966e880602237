//! The `Tiering` service: read keys, pins, and moves of files to and from the cloud.

use backup::sites::ReadKey;
use cluster::ClusterError;
use control::secrets::SharedSecret;
use namespace::{Need, View};
use tiering::Progress;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use types::{Action, Condition, ErrorKind, Lin, RecordUpdate, SiteId, SnapshotId};
use wire::v1::tiering_server::Tiering;
use wire::{Failure, v1};

use super::verification::spawn_until_closed;
use crate::rpc::fs::admission::admit;
use crate::rpc::{principal, service};

/// Messages buffered for a slow client.
const QUEUE: usize = 4;

type ProgressStream = ReceiverStream<Result<v1::MoveProgress, Status>>;

#[derive(Clone, Copy)]
enum Direction {
    Tier,
    Recall,
}

service!(TieringService);

#[tonic::async_trait]
impl Tiering for TieringService {
    type TierStream = ProgressStream;
    type RecallStream = ProgressStream;

    async fn grant_read_key(
        &self,
        request: Request<v1::GrantReadKeyRequest>,
    ) -> Result<Response<v1::GrantReadKeyResponse>, Status> {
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

    async fn status(&self, _: Request<v1::TieringStatusRequest>) -> Result<Response<v1::TieringStatus>, Status> {
        let member = self.daemon.member()?;
        let keystore = member.keystore.clone();
        let read = move |view: View| tiering::status(&view, |id| ReadKey::stored(&keystore, id).is_some());
        Ok(Response::new(member.state.read(read).await?))
    }

    async fn tier(&self, request: Request<v1::MoveFilesRequest>) -> Result<Response<ProgressStream>, Status> {
        self.move_files(request.into_inner(), Direction::Tier).await
    }

    async fn recall(&self, request: Request<v1::MoveFilesRequest>) -> Result<Response<ProgressStream>, Status> {
        self.move_files(request.into_inner(), Direction::Recall).await
    }

    async fn set_pin(&self, request: Request<v1::SetPinRequest>) -> Result<Response<v1::SetPinResponse>, Status> {
        let state = &self.daemon.member()?.state;
        let principal = principal(&request)?;
        let v1::SetPinRequest { lin, pinned } = request.into_inner();
        let update = state.read(move |view| tiering::set_pin(&view, Lin(lin), pinned)).await?;
        state.propose_for(principal, update.into()).await?;
        let pinned = state.read(move |view| tiering::describe(&view, Lin(lin), None)).await?.pinned;
        Ok(Response::new(v1::SetPinResponse { pinned }))
    }

    async fn describe(
        &self,
        request: Request<v1::DescribeTieringRequest>,
    ) -> Result<Response<v1::FileTiering>, Status> {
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

impl TieringService {
    async fn move_files(
        &self,
        request: v1::MoveFilesRequest,
        direction: Direction,
    ) -> Result<Response<ProgressStream>, Status> {
        let member = self.daemon.member()?;
        let root = Lin(request.lin);
        let snapshot = request.snapshot.map(SnapshotId);
        let tiering = member.tiering();
        member.state.flush_holders().await?;
        member.state.read(move |head| at(&head, snapshot)?.attributes(root).map_err(ClusterError::from)).await?;
        let (sender, messages) = mpsc::channel(QUEUE);
        spawn_until_closed(member, "move files", sender.clone(), async move {
            let progress = Progress::new(v1::MoveProgress::default());
            let mut updates = progress.subscribe();
            let forward = async {
                while updates.changed().await.is_ok() {
                    let update = updates.borrow_and_update().clone();
                    let _full = sender.try_send(Ok(update));
                }
            };
            let work = async {
                match direction {
                    Direction::Tier => Box::pin(tiering.tier(root, snapshot, &progress)).await,
                    Direction::Recall => Box::pin(tiering.recall(root, snapshot, &progress)).await,
                }
            };
            let result = tokio::select! {
                result = work => result,
                () = forward => return,
            };
            let last = v1::MoveProgress { finished: true, ..progress.borrow().clone() };
            let _gone = sender.send(result.map(|()| last).map_err(Status::from)).await;
        });
        Ok(Response::new(ReceiverStream::new(messages)))
    }
}

fn at(head: &View, snapshot: Option<SnapshotId>) -> Result<View, ClusterError> {
    Ok(snapshot.map_or_else(|| Ok(head.clone()), |snapshot| head.at(snapshot))?)
}
