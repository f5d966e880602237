//! The `Leases` service, for clients that hold leases on directories.
//!
//! A lease lets a client cache a directory. An exclusive one also lets it buffer its changes in an ordered *change
//! log*, which it commits through this service. It polls here for *recalls*, which ask it to give a lease back.

use std::mem;
use std::sync::Arc;

use auth::Caller;
use cluster::ClusterError;
use namespace::{Lease, Need, View};
use tonic::{Request, Response, Status};
use types::{
    FileOwner, Headroom, LeaseOperation, Lin, LogPosition, LoggedChange, Operation, Outcome, Precondition, ResumedLog,
    SessionId, Subject,
};
use wire::v1::leases_server::Leases;
use wire::{Failure, InvalidMessage, Numbered as _, RpcResult, v1};

use super::admission::{Admission, admit, admit_holder, denied};
use super::allowances;
use super::namespace::{CHANGES_MAX, check_changes, check_space};
use crate::mount_losses::{self, Loss};
use crate::{FileContext, IoKind, Origin, Provider, Result, principal, too_many};

/// The most directories in one page of a list of leases. It is small because each can have 256 holders and a path of 4
/// KiB.
const LISTED_MAX: usize = 32;

/// The handlers of the `Leases` gRPC service.
pub struct LeasesService(pub Arc<dyn Provider<FileContext>>);

#[tonic::async_trait]
impl Leases for LeasesService {
    async fn apply_log(&self, request: Request<v1::ApplyLogRequest>) -> RpcResult<v1::ApplyLogResponse> {
        let context = self.0.context()?;
        let started = context.clock.now();
        context.require_formed().await?;
        let origin = Origin::of_request(&request);
        let mut root = Lin::ROOT;
        let mut results = if request.get_ref().requesters.is_empty() {
            let (admission, requests) = admit_log(context, request).await?;
            root = admission.root();
            admission.propose_all(context, requests).await?
        } else {
            let mut requests = Vec::new();
            for part in split_by_requester(request)? {
                requests.extend(Box::pin(admit_log(context, part)).await?.1);
            }
            // Only an SMB or NFS server names requesters, and it reports denials to the file audit itself.
            context.state.propose_all(requests).await?
        };
        if let Some(rejected) = results.iter().position(Result::is_err) {
            results.truncate(rejected + 1);
        }
        context.io_history.record(IoKind::Commit, started, 0);
        origin.audit_changes(context.audit(), "Leases/ApplyLog", &results);
        Ok(Response::new(v1::ApplyLogResponse { results: super::results::named_results(context, root, results).await }))
    }

    async fn poll_recalls(&self, request: Request<v1::PollRecallsRequest>) -> RpcResult<v1::PollRecallsResponse> {
        let context = self.0.context()?;
        let session = SessionId(request.get_ref().session);
        admit(context, &request).await?.check_session(context, session).await?;
        let (epoch, recalls) = context.state.poll_recalls(session).await?;
        let access_version = context.state.peek(|view| view.access_version())?;
        let recalls = recalls.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::PollRecallsResponse { epoch, access_version, recalls }))
    }

    async fn reset(&self, request: Request<v1::ResetLeasesRequest>) -> RpcResult<v1::ResetLeasesResponse> {
        let context = self.0.context()?;
        let session = SessionId(request.get_ref().session);
        admit(context, &request).await?.check_session(context, session).await?;
        let v1::ResetLeasesRequest { epoch, previous_session, .. } = request.into_inner();
        let reset = match previous_session.map(SessionId) {
            Some(previous) => LeaseOperation::Resume { session, previous, epoch },
            None => LeaseOperation::Reset { session, epoch },
        };
        match context.state.propose(Operation::Lease(reset)).await? {
            Outcome::LeaseEpoch(epoch) => Ok(Response::new(v1::ResetLeasesResponse { epoch, ..Default::default() })),
            Outcome::ResumedLog(ResumedLog { epoch, applied, detects_contests }) => {
                Ok(Response::new(v1::ResetLeasesResponse { epoch, applied, detects_contests }))
            }
            other => Err(ClusterError::unexpected("Reset", &other).into()),
        }
    }

    async fn headroom(&self, request: Request<v1::HeadroomRequest>) -> RpcResult<v1::HeadroomResponse> {
        let context = self.0.context()?;
        let admission = admit(context, &request).await?;
        let v1::HeadroomRequest { lin, uid, gid, allowance } = request.into_inner();
        if let Some(request) = allowance {
            let grant = allowances::grant(context, admission, Lin(lin), FileOwner { uid, gid }, request);
            return Ok(Response::new(Box::pin(grant).await?));
        }
        let read = move |view: View| {
            admission.authorize(&view, Lin(lin), Need::Attributes)?;
            Ok::<_, ClusterError>(view.quota_headroom(Lin(lin), FileOwner { uid, gid })?)
        };
        let Headroom { bytes, inodes } = context.state.read_leased(read).await?;
        if check_space(context, context.metadata_space.check_growth()).is_err() {
            return Ok(Response::new(v1::HeadroomResponse::default()));
        }
        let space = cluster::balance::pool_space(&context.survey, Lin(lin)).await?;
        Ok(Response::new(v1::HeadroomResponse { bytes: bytes.min(space.free_bytes), inodes, grant: None }))
    }

    async fn report_loss(&self, request: Request<v1::ReportLossRequest>) -> RpcResult<v1::ReportLossResponse> {
        let context = self.0.context()?;
        let user = principal(&request)?;
        let queried = request.get_ref().queried_mount.clone();
        if !queried.is_empty() {
            let read = move |view: View| mount_losses::is_dismissed(&view, &user, &queried);
            return Ok(Response::new(v1::ReportLossResponse { dismissed: context.state.read(read).await? }));
        }
        if request.get_ref().mount.is_empty() {
            return Err(InvalidMessage::Missing { field: "mount" }.into());
        }
        // A failed admission does not reject the report, because losing access to the export may be why the client has
        // lost its changes.
        let export = admit(context, &request).await.ok().and_then(|admission| Some(admission.export?.name));
        let loss = Loss::new(request.get_ref(), export, control::wall_time(&context.clock));
        mount_losses::record(&context.state, &user, loss).await.map_err(Failure::from)?;
        Ok(Response::new(v1::ReportLossResponse::default()))
    }

    async fn list(&self, request: Request<v1::ListLeasesRequest>) -> RpcResult<v1::ListLeasesResponse> {
        let after = Lin(request.into_inner().after);
        let read = move |view: View| -> Result<Vec<_>> {
            view.leases(after, LISTED_MAX)?.into_iter().map(|lease| message(&view, lease)).collect()
        };
        Ok(Response::new(v1::ListLeasesResponse { leases: self.0.context()?.state.read(read).await? }))
    }
}

/// Authorizes a part of a change log that one user has made, and converts it into requests that are ready to be
/// proposed.
async fn admit_log(
    context: &FileContext,
    request: Request<v1::ApplyLogRequest>,
) -> Result<(Admission, Vec<types::Request>), Status> {
    let session = SessionId(request.get_ref().session);
    let admission = admit_holder(context, &request, Some(session)).await?;
    // A mount learns only after a second that a user has left a group, and cannot take back what it has accepted until then. It
    // gains nothing by this, because a host that may assert groups may assert any UID.
    let is_pinned = admission.client.as_ref().is_some_and(|user| user.run_as.is_some());
    let mut subject = admission.subject.clone();
    if let Some(subject) = subject.as_mut().filter(|_| !is_pinned) {
        subject.unconfirmed_groups.clear();
    }
    let put_nodes = request.get_ref().put_nodes.clone();
    let mut requests = logged_requests(request.into_inner(), subject.as_ref())?;
    admission.check_session(context, session).await?;
    if admission.has_former_terms {
        Box::pin(allowances::check_covered(context, session, &requests)).await?;
        allowances::withhold_exclusive_leases(&mut requests);
    }
    check_changes(context, &admission, session, &put_nodes, &mut requests).await?;
    Ok((admission, requests))
}

/// Splits a request in which a server on this node has batched the changes of several of its users, the *requesters*.
/// Returns one request for each, with that user's headers, so that each is authorized separately.
fn split_by_requester(request: Request<v1::ApplyLogRequest>) -> Result<Vec<Request<v1::ApplyLogRequest>>, Status> {
    let (_, extensions, mut rest) = request.into_parts();
    if !matches!(extensions.get::<Caller>(), Some(Caller::Local { .. })) {
        return Err(denied("only a server on the node may name several requesters".to_owned()).into());
    }
    let requesters = mem::take(&mut rest.requesters);
    let mut changes = mem::take(&mut rest.changes).into_iter();
    if changes.len().max(requesters.len()) > CHANGES_MAX {
        return Err(too_many("changes", changes.len()).into());
    }
    let total: u64 = requesters.iter().map(|requester| u64::from(requester.count)).sum();
    if total != changes.len() as u64 {
        return Err(InvalidMessage::Range { field: "count", value: total }.into());
    }
    let mut parts = Vec::new();
    for requester in requesters {
        let changes = changes.by_ref().take(requester.count as usize).collect();
        let part = v1::ApplyLogRequest { changes, ..rest.clone() };
        parts.push(Request::from_parts(requester.metadata()?, extensions.clone(), part));
        rest.index = rest.index.saturating_add(requester.count.into());
    }
    Ok(parts)
}

fn precondition(expected: v1::ReplayPrecondition) -> Precondition {
    let [source, replaced] = [expected.source, expected.replaced].map(|lin| (lin != 0).then_some(Lin(lin)));
    Precondition { source, replaced, is_unchanged: expected.unchanged, is_uncontested: expected.uncontested }
}

fn logged_requests(log: v1::ApplyLogRequest, subject: Option<&Subject>) -> Result<Vec<types::Request>, InvalidMessage> {
    let v1::ApplyLogRequest { session, epoch, index, changes, .. } = log;
    if changes.len() > CHANGES_MAX {
        return Err(too_many("changes", changes.len()));
    }
    let logged = |(offset, timed): (u64, v1::TimedChange)| {
        let logged = LoggedChange {
            session: SessionId(session),
            position: LogPosition { epoch, index: index.saturating_add(offset) },
            time: timed.time.ok_or(InvalidMessage::Missing { field: "time" })?.try_into()?,
            subject: subject.cloned(),
            change: timed.change.ok_or(InvalidMessage::Missing { field: "change" })?.try_into()?,
            precondition: timed.precondition.map(precondition),
        };
        Ok(types::Request { key: None, author: None, operation: Operation::Logged(Box::new(logged)) })
    };
    (0..).zip(changes).map(logged).collect()
}

fn message(view: &View, lease: Lease) -> Result<v1::Lease> {
    let holder = view.session(lease.session)?;
    let holder = holder.as_ref();
    Ok(v1::Lease {
        directory: lease.directory.0,
        path: view.directory_path(lease.directory)?.unwrap_or_default(),
        mode: lease.mode.number(),
        session: lease.session.0,
        label: holder.map(|session| session.label.clone()).unwrap_or_default(),
        user: holder.and_then(|session| session.owner.as_ref()).map(ToString::to_string).unwrap_or_default(),
        address: holder.and_then(|session| session.address.clone()).unwrap_or_default(),
        recalled: lease.is_recalled,
    })
}
