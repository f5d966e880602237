//! The `Verification` service: verifies repositories, reports on paths, and lists, restores and gives up lost blocks.

use std::time::Duration;

use backup::jobs::Verify;
use backup::verify::{self, ReadData};
use cluster::ClusterError;
use cluster::repair::LossAcceptor;
use control::By;
use runtime::OnError;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use types::problem::Span;
use types::{Action, ErrorKind, Extent, Lin, Name, SiteId, SnapshotId, text};
use wire::v1::verification_server::Verification;
use wire::{ErrorCode, Failure, InvalidMessage, Page, RpcResult, v1};

use crate::daemon::Member;
use crate::rpc::AdminService;
use crate::rpc::admin::redaction::Redaction;
use crate::{heal, lost_files};

/// Messages buffered for a slow client.
const QUEUE: usize = 16;
/// How long the acceptance of a loss waits for the sites to say whether they have the blocks.
const SEARCH_WAIT: Duration = Duration::from_secs(10);
/// Characters kept of the reason why a drill failed.
const REASON_LENGTH_MAX: usize = 1000;

#[tonic::async_trait]
impl Verification for AdminService {
    type FindLostBlocksStream = ReceiverStream<Result<v1::LostBlock, Status>>;

    async fn verify(&self, request: Request<v1::VerifyRequest>) -> RpcResult<v1::Job> {
        let (member, principal, v1::VerifyRequest { site, read_data }) = self.unpack(request)?;
        let read = read_data.map(ReadData::try_from).transpose()?.unwrap_or(ReadData::Bytes(0));
        let site = member.site(SiteId(site)).await?;
        Ok(Response::new(member.jobs().start(principal, &Verify::new(&site, read)).await?))
    }

    async fn schedule(&self, request: Request<v1::ScheduleVerificationRequest>) -> RpcResult<v1::SiteVerification> {
        let (member, principal, v1::ScheduleVerificationRequest { site, interval, read_data, accept_presence }) =
            self.unpack(request)?;
        let interval = wire::duration("interval", interval)?.unwrap_or_default();
        let read = read_data.map(ReadData::try_from).transpose()?;
        let site = member.site(SiteId(site)).await?;
        if accept_presence == Some(true) && !verify::Verification::checks_uploads(&site) {
            let message = text!(
                "{} needs a store that checks each upload: s3://, without {} none",
                Span::setting("accept-presence"),
                Span::setting("checksum")
            );
            return Err(Failure::new(ErrorKind::InvalidRequest, ErrorCode::Verification, message).into());
        }
        let change = move |record: &mut verify::Verification| {
            record.accepts_presence = accept_presence.unwrap_or(record.accepts_presence);
            record.interval = Duration::from_secs(interval.as_secs().min(u32::MAX.into()));
            record.read_data = read.unwrap_or(record.read_data);
        };
        let by = By::user(principal, Action::ScheduleVerification, site.name.clone());
        let record = verify::Verification::update_by(&member.state, by, &site, &change).await;
        Ok(Response::new(record.map_err(|error| failed(error.kind(), &error))?.status(&site)))
    }

    async fn status(
        &self,
        request: Request<v1::VerificationStatusRequest>,
    ) -> RpcResult<v1::VerificationStatusResponse> {
        let read = |view: namespace::View| {
            let status = |site| verify::Verification::of(&view, &site).map(|record| record.status(&site));
            view.sites()?.into_iter().map(status).collect::<Result<Vec<_>, _>>()
        };
        let sites = self.daemon.member()?.state.read(read).await?;
        let sites = sites.into_iter().map(|site| Redaction::of(&request).verification(site)).collect();
        Ok(Response::new(v1::VerificationStatusResponse { sites }))
    }

    async fn record_drill(&self, request: Request<v1::RecordDrillRequest>) -> RpcResult<v1::SiteVerification> {
        let (member, principal, v1::RecordDrillRequest { site, drill }) = self.unpack(request)?;
        let v1::Drill { paths, bytes, failure, .. } = drill.ok_or(InvalidMessage::Missing { field: "drill" })?;
        let failure = failure.map(|reason| reason.chars().take(REASON_LENGTH_MAX).collect());
        let time = types::Timestamp { nanoseconds: 0, ..member.platform.wall() };
        let drill = verify::Drill { time, paths, bytes, failure };
        let site = member.site(SiteId(site)).await?;
        let change = move |record: &mut verify::Verification| record.add_drill(drill.clone());
        let by = By::user(principal, Action::RecordDrill, site.name.clone());
        let record = verify::Verification::update_by(&member.state, by, &site, &change).await;
        Ok(Response::new(record.map_err(|error| failed(error.kind(), &error))?.status(&site)))
    }

    async fn accept_protection(
        &self,
        request: Request<v1::AcceptProtectionRequest>,
    ) -> RpcResult<v1::SiteVerification> {
        let (member, principal, v1::AcceptProtectionRequest { site }) = self.unpack(request)?;
        let site = member.site(SiteId(site)).await?;
        let now = member.state.read(|view| Ok::<_, ClusterError>(view.state_time())).await?;
        let change = move |record: &mut verify::Verification| record.accept_protection(now);
        let by = By::user(principal, Action::AcceptProtection, site.name.clone());
        let record = verify::Verification::update_by(&member.state, by, &site, &change).await;
        Ok(Response::new(record.map_err(|error| failed(error.kind(), &error))?.status(&site)))
    }

    async fn describe_path(&self, request: Request<v1::DescribePathRequest>) -> RpcResult<v1::DescribePathResponse> {
        let path = components(&request.get_ref().path)?;
        let now = self.daemon.platform.wall();
        let read = move |view| verify::describe_path(&view, &path, now).map_err(|error| failed(error.kind(), &error));
        Ok(Response::new(self.daemon.member()?.state.read(read).await?))
    }

    async fn find_lost_blocks(
        &self,
        request: Request<v1::FindLostBlocksRequest>,
    ) -> RpcResult<Self::FindLostBlocksStream> {
        let member = self.daemon.member()?;
        let v1::FindLostBlocksRequest { path, snapshot, quick } = request.into_inner();
        let names = components(&path)?;
        let context = member.backups()?.maintainer.context.clone();
        let read = move |view: namespace::View| {
            let view = snapshot.map_or_else(|| Ok(view.clone()), |snapshot| view.at_covered(SnapshotId(snapshot)))?;
            verify::resolve(&view, &names).map(|root| (root, names, view))
        };
        let (root, names, view) = member.state.read(read).await?;
        let missing = || format!("{} does not exist", String::from_utf8_lossy(&path));
        let root = root.ok_or_else(|| Failure::new(ErrorKind::NotFound, ErrorCode::NoEntry, missing()))?;
        let (sender, blocks) = runtime::producer_channel(QUEUE);
        spawn_until_closed(member, "find lost blocks", sender.clone(), async move {
            if let Err(error) = verify::find_lost_blocks(&context, view.clone(), root, quick, &sender).await {
                let _gone = sender.send(Err(failed(error.kind(), &error).into())).await;
            } else if snapshot.is_none() {
                let known = sender.clone();
                let send_known = move || lost_files::send_known(&view, &names, quick, &known);
                if let Err(error) = runtime::blocking(send_known).await {
                    let _gone = sender.send(Err(error.into())).await;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(blocks)))
    }

    async fn restore_block(&self, request: Request<v1::RestoreBlockRequest>) -> RpcResult<v1::RestoreBlockResponse> {
        let member = self.daemon.member()?;
        let v1::RestoreBlockRequest { extent, data } = request.into_inner();
        let extent = Extent::try_from(extent.ok_or(InvalidMessage::Missing { field: "extent" })?)?;
        Box::pin(heal::restore_block(member, extent, data)).await?;
        Ok(Response::new(v1::RestoreBlockResponse {}))
    }

    async fn heal(&self, request: Request<v1::HealRequest>) -> RpcResult<v1::Job> {
        let (member, principal, request) = self.unpack(request)?;
        Ok(Response::new(Box::pin(heal::start(member, principal, request)).await?))
    }

    async fn list_lost_files(
        &self,
        request: Request<v1::ListLostFilesRequest>,
    ) -> RpcResult<v1::ListLostFilesResponse> {
        let member = self.daemon.member()?;
        let after = Page::<u64>::new(0, &request.get_ref().page_token)?.after.map(Lin);
        Ok(Response::new(Box::pin(lost_files::list(member, after, request.get_ref().offline)).await?))
    }

    async fn accept_loss(&self, request: Request<v1::AcceptLossRequest>) -> RpcResult<v1::AcceptLossResponse> {
        let (member, principal, request) = self.unpack(request)?;
        // No inode has the number 0.
        let after = Lin(Page::<u64>::new(0, &request.page_token)?.after.unwrap_or_default());
        let acceptor = LossAcceptor { state: &member.state, peers: &member.peers, volumes: &member.volumes, principal };
        let accepted = Box::pin(acceptor.accept(after)).await?;
        if accepted.next.is_none() {
            // The leader's task would do this too, but until then the status would report that a backup may have the data.
            let search = lost_files::search_sites(member, lost_files::SITE_TIMEOUT);
            let _left_to_the_task = member.platform.clock.timeout(SEARCH_WAIT, search).await;
        }
        Ok(Response::new(v1::AcceptLossResponse {
            given_up_blocks: accepted.given_up,
            kept_blocks: accepted.kept,
            next_page_token: accepted.next.map(|lin| lin.0.to_string()).unwrap_or_default(),
        }))
    }
}

/// Runs `work` until the client closes its stream or the node shuts down. The latter is an error, or the client would
/// take the stream for complete.
pub fn spawn_until_closed<T: Send + 'static>(
    member: &Member,
    name: &str,
    sender: mpsc::Sender<Result<T, Status>>,
    work: impl Future<Output = ()> + Send + 'static,
) {
    let shutdown = member.background.shutdown();
    let work = Box::pin(work);
    member.background.spawn(name, OnError::Log, async move {
        tokio::select! {
            () = work => {}
            () = sender.closed() => {}
            () = shutdown.cancelled() => {
                let stopping = Failure::new(ErrorKind::Unavailable, ErrorCode::Stopping, "node is shutting down");
                let _gone = sender.send(Err(stopping.into())).await;
            }
        }
    });
}

fn components(path: &[u8]) -> Result<Vec<Name>, Failure> {
    let invalid =
        |error| Failure::new(ErrorKind::InvalidRequest, ErrorCode::InvalidPath, format!("invalid path: {error}"));
    types::RelativePath::parse(path).map(|path| path.names()).map_err(invalid)
}

fn failed(kind: ErrorKind, error: &impl ToString) -> Failure {
    Failure::new(kind, ErrorCode::Verification, error.to_string())
}
