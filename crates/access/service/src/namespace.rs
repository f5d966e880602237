//! The `Namespace` service: sessions, changes and metadata reads.

use std::sync::Arc;

use cluster::ClusterError;
use cluster::membership::NodeStates;
use futures::stream::BoxStream;
use namespace::{FileExtents, NamedLock, Need, SeekResult, View};
use runtime::blocking;
use tonic::{Request, Response, Status};
use types::{
    Change, ClusterRole, EndedTest, Errno, ErrorKind, FileKind, Lin, Lock, Name, NewExtent, NodeId, Operation, Outcome,
    RenameMode, RequestKey, Revision, Seek, SessionId, SnapshotId, Subject,
};
use wire::v1::namespace_server::Namespace;
use wire::v1::seek_file_response::Found;
use wire::{ErrorCode, Failure, InvalidMessage, Numbered as _, RpcResult, v1};

use super::admission::{Admission, admit, admit_holder, check_cached};
use super::results::named_results;
use super::{allowances, attribution, disk_usage, reads, sessions};
use crate::{FileContext, IoKind, Origin, Provider, Result, budget, principal, too_many};

/// The most changes in one request, chosen so that they fit in one entry of the Raft log.
pub const CHANGES_MAX: usize = 1024;
/// The most inode numbers (LINs) or names in one request.
const LINS_MAX: usize = 1024;
/// The most nodes that are asked about the blocks of one request. The replicas are asked about the remaining blocks.
const PUT_NODES_MAX: usize = 32;
/// The most directory entries or extents in one response.
const PAGE_MAX: u32 = 4096;

/// The handlers of the `Namespace` gRPC service.
pub struct NamespaceService(pub Arc<dyn Provider<FileContext>>);

impl NamespaceService {
    async fn admit<T: Sync>(&self, request: &Request<T>) -> Result<Admission, Status> {
        Ok(admit(self.0.context()?, request).await?)
    }

    /// Like [`Self::read_at`], but a read of the current state trusts the Raft leader's lease instead of contacting a
    /// quorum. That is faster, and suffices for names and attributes, which clients cache anyway.
    async fn read_attributes_at<T: Send + 'static>(
        &self,
        snapshot: Option<u64>,
        read: impl FnOnce(View) -> Result<T> + Clone + Send + Sync + 'static,
    ) -> Result<T, Status> {
        let state = &self.0.context()?.state;
        match snapshot {
            Some(snapshot) => self.read_at(Some(snapshot), read).await,
            None => Ok(state.recalling(|| state.read_leased(served(read.clone()))).await?),
        }
    }

    /// Runs `read` on a snapshot or, if `snapshot` is `None`, on the current state. The current state is read
    /// linearizably. If `read` reports another client's lease, that lease is recalled and `read` runs again. Snapshots
    /// are immutable, so this node's copy suffices if it has the snapshot; otherwise the node catches up first.
    async fn read_at<T: Send + 'static>(
        &self,
        snapshot: Option<u64>,
        read: impl FnOnce(View) -> Result<T> + Clone + Send + Sync + 'static,
    ) -> Result<T, Status> {
        let state = &self.0.context()?.state;
        let Some(snapshot) = snapshot.map(SnapshotId) else {
            return Ok(state.recalling(|| state.read(served(read.clone()))).await?);
        };
        let local = state.read_local(move |view| Ok::<_, ClusterError>(view.at_covered(snapshot).ok())).await?;
        let view = match local {
            Some(view) => view,
            None => state.read(move |view| view.at_covered(snapshot)).await?,
        };
        Ok(blocking(move || read(view)).await?)
    }
}

/// Adapts a read of the current state for a standby cluster, whose clients must see the last completely applied backup
/// instead of one that is partly applied. It changes nothing on other clusters.
fn served<T>(read: impl FnOnce(View) -> Result<T>) -> impl FnOnce(View) -> Result<T> {
    move |view| read(view.served()?)
}

#[tonic::async_trait]
impl Namespace for NamespaceService {
    type DiskUsageStream = BoxStream<'static, Result<v1::DiskUsageResponse, Status>>;

    async fn open_session(&self, request: Request<v1::OpenSessionRequest>) -> RpcResult<v1::OpenSessionResponse> {
        let context = self.0.context()?;
        context.require_formed().await?;
        self.admit(&request).await?;
        cluster::format_level::admit_client(request.get_ref().format_level)?;
        let owner = principal(&request)?;
        let allowance = budget::allowance(request.extensions().get());
        let outcome = sessions::open(context, allowance, owner, request.into_inner().label).await?;
        let Outcome::Session(SessionId(session)) = outcome else {
            return Err(ClusterError::unexpected("OpenSession", &outcome).into());
        };
        let lease = context.session_lease.try_into().ok();
        let ended = context.state.read(|view| view.record::<EndedTest>(ClusterRole::NAME)).await?;
        let discarded_before = ended.map_or(0, |ended| ended.modified.0);
        let cluster = context.cluster.to_string();
        Ok(Response::new(v1::OpenSessionResponse {
            session,
            gear_seed: context.gear_seed,
            lease,
            discarded_before,
            cluster,
        }))
    }

    async fn close_session(&self, request: Request<v1::CloseSessionRequest>) -> RpcResult<v1::CloseSessionResponse> {
        let context = self.0.context()?;
        let admission = self.admit(&request).await?;
        let session = SessionId(request.into_inner().session);
        let close = async {
            admission.check_session(context, session).await?;
            context.state.propose(Operation::CloseSession { session }).await
        };
        match close.await.map_err(Failure::from) {
            // A session that no longer exists counts as closed, so that the request can be repeated.
            Err(failure) if failure.code != ErrorCode::NoSession => Err(failure.into()),
            _ => {
                context.sessions.release(session);
                Ok(Response::new(v1::CloseSessionResponse {}))
            }
        }
    }

    async fn raise_block_mark(
        &self,
        request: Request<v1::RaiseBlockMarkRequest>,
    ) -> RpcResult<v1::RaiseBlockMarkResponse> {
        let context = self.0.context()?;
        let session = SessionId(request.get_ref().session);
        admit_holder(context, &request, Some(session)).await?.check_session(context, session).await?;
        context.state.propose(Operation::RaiseBlockMark { session, mark: request.into_inner().mark }).await?;
        Ok(Response::new(v1::RaiseBlockMarkResponse {}))
    }

    async fn execute(&self, request: Request<v1::ExecuteRequest>) -> RpcResult<v1::ExecuteResponse> {
        let context = self.0.context()?;
        let started = context.clock.now();
        context.require_formed().await?;
        let admission = admit_holder(context, &request, None).await?;
        let origin = Origin::of_request(&request);
        let request = request.into_inner();
        if request.changes.len() > CHANGES_MAX {
            return Err(too_many("changes", request.changes.len()).into());
        }
        let session = SessionId(request.session);
        let count = request.changes.len();
        let put_nodes = request.put_nodes.clone();
        let mut requests = keyed_requests(request, admission.subject.as_ref())?;
        match admission.check_session(context, session).await {
            // The session has expired. That is reported as the result of each change, as the state machine would report
            // it.
            Err(ClusterError::Operation(expired)) => {
                let results = std::iter::repeat_n(Err::<Outcome, _>(expired), count).map(Into::into).collect();
                return Ok(Response::new(v1::ExecuteResponse { results }));
            }
            checked => checked?,
        }
        check_changes(context, &admission, session, &put_nodes, &mut requests).await?;
        #[cfg(debug_assertions)]
        if let Some(response) = super::early_ack::execute(context, &requests) {
            return Ok(Response::new(response));
        }
        let root = admission.root();
        let results = admission.propose_all(context, requests).await?;
        context.io_history.record(IoKind::Commit, started, 0);
        origin.audit_changes(context.audit(), "Namespace/Execute", &results);
        Ok(Response::new(v1::ExecuteResponse { results: named_results(context, root, results).await }))
    }

    async fn lookup(&self, request: Request<v1::LookupRequest>) -> RpcResult<v1::LookupResponse> {
        let admission = self.admit(&request).await?;
        let v1::LookupRequest { start, names, snapshot } = request.into_inner();
        if names.len() > LINS_MAX {
            return Err(too_many("names", names.len()).into());
        }
        let names = names.into_iter().map(|name| name_of("names", name)).collect::<Result<Vec<_>, _>>()?;
        let steps =
            self.read_attributes_at(snapshot, move |view| reads::walk(&view, &admission, Lin(start), &names)).await?;
        Ok(Response::new(v1::LookupResponse { steps }))
    }

    async fn describe(&self, request: Request<v1::DescribeRequest>) -> RpcResult<v1::DescribeResponse> {
        let admission = self.admit(&request).await?;
        let request = request.into_inner();
        if request.lins.len() > LINS_MAX {
            return Err(too_many("lins", request.lins.len()).into());
        }
        let snapshot = request.snapshot;
        let read = move |view: View| {
            let may_lag = |lin: Lin| {
                request.directories_may_lag && view.attributes(lin).is_ok_and(|inode| inode.kind == FileKind::Directory)
            };
            admission.check_leases(&view, request.lins.iter().copied().map(Lin).filter(|lin| !may_lag(*lin)))?;
            reads::describe(&view, &admission, &request)
        };
        Ok(Response::new(self.read_attributes_at(snapshot, read).await?))
    }

    async fn read_directory(&self, request: Request<v1::ReadDirectoryRequest>) -> RpcResult<v1::ReadDirectoryResponse> {
        let admission = self.admit(&request).await?;
        let request = request.into_inner();
        let after = (!request.after.is_empty()).then(|| name_of("after", request.after.clone())).transpose()?;
        let limit = request.limit.clamp(1, PAGE_MAX) as usize;
        let snapshot = request.snapshot;
        let read = move |view: View| reads::directory(&view, &admission, &request, after.as_ref(), limit);
        Ok(Response::new(self.read_at(snapshot, read).await?))
    }

    async fn list_extents(&self, request: Request<v1::ListExtentsRequest>) -> RpcResult<v1::ListExtentsResponse> {
        let admission = self.admit(&request).await?;
        let v1::ListExtentsRequest { lin, offset, limit, snapshot } = request.into_inner();
        let limit = limit.clamp(1, PAGE_MAX) as usize;
        let read = move |view: View| {
            admission.authorize_read(&view, Lin(lin), Need::Read)?;
            admission.audit_read(&view, Lin(lin))?;
            Ok((view.list_extents(Lin(lin), offset, limit)?, view.last_modification(Lin(lin))?))
        };
        let (FileExtents { extents, next, changed, size, since }, modified) = self.read_at(snapshot, read).await?;
        let extents = extents.into_iter().map(Into::into).collect();
        let since = since.map_or(0, Revision::get);
        let modified = modified.unwrap_or(changed).0;
        Ok(Response::new(v1::ListExtentsResponse {
            extents,
            next_offset: next,
            changed: changed.0,
            size,
            since,
            modified,
        }))
    }

    async fn seek_file(&self, request: Request<v1::SeekFileRequest>) -> RpcResult<v1::SeekFileResponse> {
        let admission = self.admit(&request).await?;
        let v1::SeekFileRequest { lin, offset, what, snapshot } = request.into_inner();
        let what = Seek::from_number("what", what)?;
        let read = move |view: View| {
            admission.authorize_read(&view, Lin(lin), Need::Read)?;
            Ok(view.seek(Lin(lin), offset, what, PAGE_MAX as usize)?)
        };
        let found = match self.read_at(snapshot, read).await? {
            SeekResult::Found(offset) => Found::At(offset),
            SeekResult::NotFound => Found::NotFound(v1::Empty {}),
            SeekResult::Continue(offset) => Found::ResumeAt(offset),
        };
        Ok(Response::new(v1::SeekFileResponse { found: Some(found) }))
    }

    async fn test_lock(&self, request: Request<v1::TestLockRequest>) -> RpcResult<v1::TestLockResponse> {
        let admission = self.admit(&request).await?;
        let v1::TestLockRequest { lin, session, lock, probe_holder } = request.into_inner();
        let admission = Admission { reading_session: Some(SessionId(session)), ..admission };
        let wanted = Lock::try_from(lock.ok_or(InvalidMessage::Missing { field: "lock" })?)?;
        let read = move |view: View| {
            admission.authorize_read(&view, Lin(lin), Need::Open)?;
            Ok::<_, ClusterError>(view.conflicting_lock(Lin(lin), SessionId(session), &wanted)?)
        };
        let taken = self.read_at(None, read).await?;
        let holder_is_alive = match taken {
            Some(held) if probe_holder => self.0.context()?.state.probe_holder(held.session).await?,
            _ => false,
        };
        Ok(Response::new(v1::TestLockResponse { conflict: taken.map(Into::into), holder_is_alive }))
    }

    async fn list_locks(&self, request: Request<v1::ListLocksRequest>) -> RpcResult<v1::ListLocksResponse> {
        let admission = self.admit(&request).await?;
        let lin = Lin(request.into_inner().lin);
        let hides_labels = admission.client.is_some();
        let read = move |view: View| {
            admission.authorize_read(&view, lin, Need::Open)?;
            Ok::<_, ClusterError>(view.locks(lin)?)
        };
        let locks = self.read_at(None, read).await?;
        // A lock's label names the host and process that hold it, which one client must not learn about another.
        let named = |NamedLock { held, label }| v1::HeldLock {
            label: if hides_labels { String::new() } else { label },
            ..held.into()
        };
        Ok(Response::new(v1::ListLocksResponse { locks: locks.into_iter().map(named).collect() }))
    }

    async fn list_links(&self, request: Request<v1::ListLinksRequest>) -> RpcResult<v1::ListLinksResponse> {
        let admission = self.admit(&request).await?;
        let v1::ListLinksRequest { lin, snapshot } = request.into_inner();
        let read = move |view| {
            admission.check_leases(&view, [Lin(lin)])?;
            reads::links(&view, admission.subject.as_ref(), Lin(lin))
        };
        let links = self.read_at(snapshot, read).await?;
        let entry = |(parent, name): (Lin, Name)| v1::LinkEntry { parent: parent.0, name: name.to_bytes() };
        Ok(Response::new(v1::ListLinksResponse { links: links.into_iter().map(entry).collect() }))
    }

    async fn stat_fs(&self, request: Request<v1::StatFsRequest>) -> RpcResult<v1::StatFsResponse> {
        let context = self.0.context()?;
        let admission = self.admit(&request).await?;
        let root = admission.subject.as_ref().map(|subject| subject.root);
        let directory = request.into_inner().directory.map(Lin).or(root);
        if let Some(directory) = directory
            && let Some(stats) = context.state.read(move |view| reads::quota(&view, &admission, directory)).await?
        {
            return Ok(Response::new(stats));
        }
        let space = cluster::balance::pool_space(&context.survey, directory.unwrap_or(Lin::ROOT)).await?;
        let usage = context.state.read(|view| Ok::<_, ClusterError>(view.usage())).await?;
        let capacity_bytes = space.capacity_bytes;
        let available_bytes = space.free_bytes;
        // A client that is confined to an export must not learn the size and number of the files in other exports.
        let (used_bytes, inodes) = match root {
            Some(_) => (capacity_bytes.saturating_sub(available_bytes), 0),
            None => (usage.bytes, usage.inodes),
        };
        Ok(Response::new(v1::StatFsResponse { capacity_bytes, available_bytes, used_bytes, inodes, quota: None }))
    }

    async fn disk_usage(&self, request: Request<v1::DiskUsageRequest>) -> RpcResult<Self::DiskUsageStream> {
        let admission = self.admit(&request).await?;
        let v1::DiskUsageRequest { directory, snapshot } = request.into_inner();
        let start = move |view| disk_usage::Walk::start(view, admission, Lin(directory));
        Ok(Response::new(self.read_at(snapshot, start).await?.into_stream()))
    }

    async fn placement_groups(
        &self,
        request: Request<v1::PlacementGroupsRequest>,
    ) -> RpcResult<v1::PlacementGroupsResponse> {
        let context = self.0.context()?;
        admit_holder(context, &request, wire::reading_session(request.metadata())).await?;
        context.require_formed().await?;
        let read =
            |view: View| Ok::<_, ClusterError>((view.pools()?, view.placement_groups()?, NodeStates::read(&view)?));
        let (mut pools, mut groups, states) = context.state.read(read).await?;
        // Erasure-coded pools are left out: clients write only to replicated pools, and any node can serve a read of a
        // coded block.
        pools.retain(|pool| pool.shards.is_none());
        groups.retain(|group| group.scheme.is_none());
        Ok(Response::new(v1::PlacementGroupsResponse {
            small_file_groups: states.classes().small_file_groups(&pools, &groups).iter().map(|pg| pg.0).collect(),
            pools: pools.into_iter().map(Into::into).collect(),
            groups: groups.into_iter().map(Into::into).collect(),
            nodes: online_nodes(context),
        }))
    }
}

/// Returns the nodes that are online, nearest first.
fn online_nodes(context: &FileContext) -> Vec<v1::NodeAddress> {
    let peers = &context.peers;
    let nodes = std::iter::once(context.state.node).chain(peers.by_nearness(peers.online_others()));
    let registered = nodes.filter_map(|node| peers.registry.node(node));
    registered.map(|node| v1::NodeAddress { node: node.id.0, address: node.address }).collect()
}

/// Decides whether there is metadata space for changes, given `local`, the result of checking this node's own disk. A
/// full local disk is ignored while a majority of the voters has space: the changes made through them reach this node's
/// log anyway, and its own clients may have no other node to turn to.
pub fn check_space(context: &FileContext, local: Result<()>) -> Result<()> {
    local.or_else(|full| {
        let raft = context.state.consensus.status();
        let with_space = raft.voters().filter(|voter| context.peers.liveness.has_metadata_space(*voter)).count();
        if 2 * with_space > raft.voters().count() { Ok(()) } else { Err(full) }
    })
}

/// Converts the changes of an `Execute` call into requests for the state machine. Each gets a key of its session and
/// sequence number, which makes a retry return the first result (docs/protocols/storage-cluster.md#idempotent-retries).
fn keyed_requests(call: v1::ExecuteRequest, subject: Option<&Subject>) -> Result<Vec<types::Request>, InvalidMessage> {
    let v1::ExecuteRequest { session, low_water, changes, .. } = call;
    let keyed = |numbered: v1::NumberedChange| {
        let change = numbered.change.ok_or(InvalidMessage::Missing { field: "change" })?;
        let key = RequestKey { session: SessionId(session), sequence: numbered.sequence, low_water };
        let change = Change::try_from(change)?;
        let operation = match subject {
            Some(subject) => Operation::ChangeAs { subject: Box::new(subject.clone()), change },
            None => Operation::Change(change),
        };
        Ok(types::Request { key: Some(key), author: None, operation })
    };
    changes.into_iter().map(keyed).collect()
}

/// Checks and completes a session's changes before they are proposed:
///
/// - It refuses rewrites, reserved names, and the changes of a blocked user.
/// - It sets their author, for the file audit.
/// - It verifies and corrects what an untrusted caller says about its blocks, with the help of the `put_nodes` that it names.
/// - It withholds leases from a client that has been slow to return others.
/// - It refuses growth while metadata space is low, unless the session has reserved room for these changes in advance.
pub async fn check_changes(
    context: &FileContext,
    admission: &Admission,
    session: SessionId,
    put_nodes: &[u64],
    requests: &mut [types::Request],
) -> Result<()> {
    client_changes(requests).try_for_each(|change| refuse_rewrite(change))?;
    if admission.subject.is_some() {
        client_changes(requests).try_for_each(|change| check_names(change))?;
        check_unblocked(context, admission, requests).await?;
    }
    attribution::set_authors(context, &admission.attribution, requests);
    if admission.is_untrusted {
        let is_client = admission.client.is_some();
        let mut extents = Vec::new();
        for change in client_changes(requests) {
            let new = change.new_extents();
            if is_client {
                check_mapped(new)?;
            }
            // A block's ID names the session that uploaded it. The state machine rejects the blocks of other sessions if the
            // caller has the client role, so those need no verification.
            extents.extend(new.iter_mut().filter(|new| !is_client || new.extent.block.session == session));
        }
        let put_nodes: Vec<_> = put_nodes.iter().take(PUT_NODES_MAX).copied().map(NodeId).collect();
        Box::pin(context.acknowledgements.verify(extents, &put_nodes, &context.reader)).await?;
    }
    check_lease_requests(context, admission, session, requests).await?;
    let space = check_space(context, context.metadata_space.check(requests));
    let is_covered = space.is_err()
        && context.metadata_space.has_margin()
        && Box::pin(allowances::check_covered(context, session, requests)).await.is_ok();
    if is_covered { Ok(()) } else { space }
}

/// Nothing verifies that a rewrite keeps the bytes, and it leaves no trace, so only the nodes' defragmenter may propose one.
fn refuse_rewrite(change: &Change) -> Result<(), Failure> {
    let Change::Rewrite(rewrite) = change else { return Ok(()) };
    let message = "only the nodes may rewrite a file's extents: write the data instead";
    Err(Failure::new(ErrorKind::Denied, ErrorCode::NotPermitted, message).with("lin", rewrite.lin))
}

/// Refuses to create an entry named `.snapshot`, which clients would mistake for the virtual directory that lists
/// the snapshots.
fn check_names(change: &Change) -> Result<(), Failure> {
    let is_reserved = |name: &Name| name.as_bytes() == vfs::SNAPSHOT_DIRECTORY;
    let is_refused = match change {
        Change::Create(create) => is_reserved(&create.name),
        Change::Link { name, .. } => is_reserved(name),
        Change::Rename(rename) => {
            is_reserved(&rename.to_name) || (rename.mode == RenameMode::Exchange && is_reserved(&rename.from_name))
        }
        _ => false,
    };
    if !is_refused {
        return Ok(());
    }
    let message = "the name \".snapshot\" is reserved for browsing snapshots: choose another";
    let failure = Failure::new(ErrorKind::InvalidRequest, ErrorCode::InvalidMessage, message);
    Err(Failure { errno: Some(Errno::EINVAL), ..failure })
}

/// Refuses the changes and locks of a blocked user. [`admit_holder`] admits such a user if the session also serves
/// others, so that the user's files can still be closed.
async fn check_unblocked(context: &FileContext, admission: &Admission, requests: &[types::Request]) -> Result<()> {
    let needs_access = |change: &Change| change.modifies_files() || matches!(change, Change::Lock { .. });
    let first = requests.iter().find(|request| request.operation.change().is_some_and(needs_access));
    let Some(first) = first else { return Ok(()) };
    // Buffered changes are accepted for a short time after a block, because their writer has been told that they
    // succeeded. An SMB server needs no such grace, since it can still report the refusal to its client.
    let is_smb = admission.attribution.actor.origin.protocol == types::Protocol::Smb;
    let has_grace = matches!(first.operation, Operation::Logged(_)) && !is_smb;
    let now = control::wall_time(&context.clock);
    let admission = Box::new(admission.clone());
    let test = move |view: &View| {
        let blocked = cluster::accounts::blocklist(view)?;
        if has_grace { admission.check_logged_user(&blocked, now) } else { admission.check_user(&blocked) }
    };
    check_cached(context, test).await
}

/// Empties the requests for leases of a client that has been slow to return others. The client treats the empty result
/// as a refusal.
async fn check_lease_requests(
    context: &FileContext,
    admission: &Admission,
    session: SessionId,
    requests: &mut [types::Request],
) -> Result<()> {
    let asks = client_changes(requests).any(|change| matches!(change, Change::AcquireLeases { .. }));
    let Some(address) = admission.address.filter(|_| asks) else { return Ok(()) };
    let client = admission.client.as_ref().map(|user| user.name.clone());
    if !Box::pin(context.state.may_get_leases(session, client, address)).await? {
        for change in client_changes(requests) {
            if let Change::AcquireLeases { directories, .. } = change {
                directories.clear();
            }
        }
    }
    Ok(())
}

/// Returns the file system change inside each request that has one.
pub fn client_changes(requests: &mut [types::Request]) -> impl Iterator<Item = &mut Change> {
    requests.iter_mut().filter_map(|request| match &mut request.operation {
        Operation::Change(change) | Operation::ChangeAs { change, .. } => Some(change),
        Operation::Logged(logged) => Some(&mut logged.change),
        _ => None,
    })
}

/// Rejects a block that is longer than the ranges of the file that refer to it. Quotas count only those ranges, so a
/// client could otherwise store data beyond its quota.
fn check_mapped(extents: &[NewExtent]) -> Result<(), InvalidMessage> {
    for uses in extents.chunk_by(|new, next| new.extent.block == next.extent.block) {
        let mapped: u64 = uses.iter().map(|new| u64::from(new.extent.length)).sum();
        if let Some(new) = uses.iter().find(|new| u64::from(new.extent.block_length) > mapped) {
            return Err(InvalidMessage::Range { field: "block_length", value: new.extent.block_length.into() });
        }
    }
    Ok(())
}

fn name_of(field: &'static str, bytes: bytes::Bytes) -> Result<Name, InvalidMessage> {
    Name::new(bytes).map_err(|source| InvalidMessage::Name { field, source })
}
