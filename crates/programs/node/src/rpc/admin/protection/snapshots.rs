//! The `Snapshots` service: creates, lists, compares, locks and deletes file system snapshots.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::ClusterError;
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use namespace::{PathChange, StoreError, View};
use runtime::blocking;
use tonic::{Request, Response, Status};
use types::problem::Span;
use types::{
    Change, ErrorKind, Export, Lin, Operation, Outcome, Principal, RelativePath, Snapshot, SnapshotId, Stored, text,
};
use wire::v1::snapshots_server::Snapshots;
use wire::{ErrorCode, Failure, Numbered as _, Page, RpcResult, v1};

use crate::rpc::admin::redaction::Redaction;
use crate::rpc::{AdminService, idempotency_key, invalid_setting, principal};

/// Inodes per read, and paths per response, of a diff.
const DIFF_BATCH: usize = 256;
/// An operator's snapshots, which may be locked, must leave room for those of schedules and backups.
const OPERATOR_SNAPSHOTS_MAX: usize = 8000;

#[tonic::async_trait]
impl Snapshots for AdminService {
    type DiffStream = BoxStream<'static, Result<v1::DiffSnapshotsResponse, Status>>;

    async fn create(&self, request: Request<v1::CreateSnapshotRequest>) -> RpcResult<v1::Snapshot> {
        let key = idempotency_key(&request.get_ref().request_id)?;
        let principal = principal(&request)?;
        let v1::CreateSnapshotRequest { name, path, .. } = request.into_inner();
        let directory = parse_path(&path)?;
        if name.starts_with(Snapshot::JOURNAL_PREFIX) {
            let reason = format!("names that start with {:?} are reserved", Snapshot::JOURNAL_PREFIX);
            return Err(invalid_setting(reason).into());
        }
        if matches!(principal, Principal::Operator(_))
            && self.daemon.member()?.state.read(|view| view.snapshots()).await?.len() >= OPERATOR_SNAPSHOTS_MAX
        {
            let reason = format!("there are {OPERATOR_SNAPSHOTS_MAX} snapshots or more: ask an admin to delete some");
            return Err(Failure::new(ErrorKind::Conflict, ErrorCode::Limit(types::Quantity::Snapshots), reason).into());
        }
        let change = Change::CreateSnapshot { name, directory };
        match key.scope(self.daemon.member()?.state.propose_for(principal, Operation::Change(change))).await? {
            Outcome::Snapshot(snapshot) => {
                self.warn_if_inside_smb_share(snapshot.directory()).await?;
                Ok(Response::new(snapshot.into()))
            }
            other => Err(ClusterError::unexpected("CreateSnapshot", &other).into()),
        }
    }

    async fn get(&self, request: Request<v1::GetSnapshotRequest>) -> RpcResult<v1::Snapshot> {
        let redaction = Redaction::of(&request);
        let name = request.into_inner().name;
        let read =
            move |view: View| Ok::<_, ClusterError>(with_readers(view.snapshot_by_name(&name)?, &view.pin_counts()?));
        Ok(Response::new(redaction.snapshot(self.daemon.member()?.state.read(read).await?)))
    }

    async fn list(&self, request: Request<v1::ListSnapshotsRequest>) -> RpcResult<v1::ListSnapshotsResponse> {
        let redaction = Redaction::of(&request);
        let path =
            Some(&request.get_ref().path).filter(|path| !path.is_empty()).map(|path| parse_path(path)).transpose()?;
        // The answer would tell which directories exist.
        if path.is_some() && redaction.hides_names() {
            let reason = "only an operator or an admin may select snapshots by path";
            return Err(Failure::new(ErrorKind::Denied, ErrorCode::AdminOnly, reason).into());
        }
        let read = move |view: View| {
            let snapshots = path.map_or_else(|| view.snapshots(), |path| covering(&view, &path))?;
            Ok::<_, StoreError>((snapshots, view.pin_counts()?))
        };
        let page = Page::new(request.get_ref().page_size, &request.get_ref().page_token)?;
        let (mut snapshots, readers) = self.daemon.member()?.state.read(read).await?;
        let next_page_token = page.select(&mut snapshots, |snapshot| snapshot.id);
        let snapshots =
            snapshots.into_iter().map(|snapshot| redaction.snapshot(with_readers(snapshot, &readers))).collect();
        Ok(Response::new(v1::ListSnapshotsResponse { snapshots, next_page_token }))
    }

    async fn get_space(&self, _: Request<v1::GetSpaceRequest>) -> RpcResult<v1::RetainedSpace> {
        let member = self.daemon.member()?;
        let pools = member.state.read_local(|view| view.pools()).await?;
        let has_shard_pools = pools.iter().any(|pool| pool.shards.is_some());
        Ok(Response::new(v1::RetainedSpace { has_shard_pools, ..member.space_meter.report().await? }))
    }

    async fn delete(&self, request: Request<v1::DeleteSnapshotRequest>) -> RpcResult<v1::DeleteSnapshotResponse> {
        let principal = principal(&request)?;
        let change = Change::DeleteSnapshot { snapshot: SnapshotId(request.into_inner().snapshot) };
        self.daemon.member()?.state.propose_for(principal, Operation::Change(change)).await?;
        Ok(Response::new(v1::DeleteSnapshotResponse {}))
    }

    async fn lock(&self, request: Request<v1::LockSnapshotRequest>) -> RpcResult<v1::Snapshot> {
        let (member, principal, v1::LockSnapshotRequest { snapshot, period }) = self.unpack(request)?;
        let state = &member.state;
        let snapshot = SnapshotId(snapshot);
        let period = wire::duration("period", period)?.unwrap_or_default();
        check_lock_period(&principal, period)?;
        let found = state.read(move |view| view.snapshot(snapshot)).await?;
        if found.name.starts_with(Snapshot::JOURNAL_PREFIX) {
            return Err(invalid_setting("the snapshots of journals cannot be locked: create one and lock that").into());
        }
        // An operator can start any number of backups, each of which would then leave a snapshot behind.
        if !found.is_visible() && matches!(principal, Principal::Operator(_)) {
            return Err(admin_only("lock the snapshot of a backup").into());
        }
        state.propose_for(principal, Operation::LockSnapshot { snapshot, period }).await?;
        let read = move |view: View| Ok::<_, ClusterError>(with_readers(view.snapshot(snapshot)?, &view.pin_counts()?));
        Ok(Response::new(state.read(read).await?))
    }

    /// All pages come from one view, so no path is repeated even if the file system changes meanwhile.
    async fn diff(&self, request: Request<v1::DiffSnapshotsRequest>) -> RpcResult<Self::DiffStream> {
        let from = SnapshotId(request.get_ref().from);
        let to = SnapshotId(request.get_ref().to);
        let read = move |view: View| {
            let pair = view.pair(from, to)?;
            let [first, second] = [view.snapshot(from)?, view.snapshot(to)?];
            // Snapshots of one directory can be compared even if it has been renamed in between.
            if first.directory() != second.directory() && !second.covers(&first.path().absolute()) {
                wire::require_covered(&first, &second.path().absolute())?;
            }
            Ok::<_, ClusterError>((view, pair))
        };
        let (view, [older, newer]) = self.daemon.member()?.state.read(read).await?;
        // One inode at a time, because each may have thousands of links.
        let responses = changed_inodes(view, from, to)
            .and_then(move |lin| {
                let older = older.clone();
                let newer = newer.clone();
                blocking(move || {
                    let changes = older.path_changes(&newer, lin)?;
                    Ok(stream::iter(changes).map(move |change| Ok::<_, ClusterError>(message(lin, change))))
                })
            })
            .try_flatten()
            .try_chunks(DIFF_BATCH)
            .map(|chunk| chunk.map(|changes| v1::DiffSnapshotsResponse { changes }).map_err(|error| error.1.into()));
        Ok(Response::new(Box::pin(responses)))
    }
}

impl AdminService {
    /// Warns that Previous Versions will not show the snapshots of a directory. Samba reads only the `.snapshot` of a share's root.
    pub(super) async fn warn_if_inside_smb_share(&self, directory: Lin) -> Result<(), Status> {
        let read = move |view: View| {
            let mut shares = view.records::<Export>()?;
            shares.retain(|share| share.value.smb_address.is_some() && !share.value.no_snapshots);
            if shares.iter().any(|share| share.value.root == directory) {
                return Ok(None);
            }
            let contains = |share: &Stored<Export>| matches!(view.is_beneath(directory, share.value.root), Ok(true));
            Ok::<_, StoreError>(shares.into_iter().find(contains))
        };
        if let Some(Stored { name, value, .. }) = self.daemon.member()?.state.read_local(read).await? {
            wire::warning::add(text!(
                "Previous Versions on share {} shows only snapshots that cover all of {}; this directory's are in its .snapshot",
                Span::export(name),
                Span::path(value.path),
            ));
        }
        Ok(())
    }
}

fn parse_path(path: &[u8]) -> Result<RelativePath, Failure> {
    RelativePath::parse(path).map_err(|error| invalid_setting(error.to_string()))
}

/// Returns the snapshots that cover a path, or the directory that has it now and may have had another then.
fn covering(view: &View, path: &RelativePath) -> Result<Vec<Snapshot>, StoreError> {
    let path = path.absolute();
    let by_inode = match view.resolve_directory(&path) {
        Ok(directory) => view.snapshots_covering(directory)?,
        Err(namespace::Failure::Rejected(_)) => Vec::new(),
        Err(namespace::Failure::Store(error)) => return Err(error),
    };
    let mut snapshots = view.snapshots()?;
    snapshots.retain(|snapshot| snapshot.covers(&path) || by_inode.binary_search(&snapshot.id).is_ok());
    Ok(snapshots)
}

/// Fails unless `principal` may lock snapshots for `period`.
pub(super) fn check_lock_period(principal: &Principal, period: Duration) -> Result<(), Failure> {
    if period.is_zero() || period > Snapshot::LOCK_MAX {
        let limit = policy::exact_duration(Snapshot::LOCK_MAX);
        let reason = format!("a lock must last more than 0s and at most {limit}; it can be extended later");
        return Err(invalid_setting(reason));
    }
    if period > Snapshot::OPERATOR_LOCK_MAX && matches!(principal, Principal::Operator(_)) {
        let limit = policy::exact_duration(Snapshot::OPERATOR_LOCK_MAX);
        return Err(admin_only(&format!("lock snapshots for more than {limit}")));
    }
    Ok(())
}

/// Returns the error for something that an operator asked for.
pub(super) fn admin_only(action: &str) -> Failure {
    Failure::new(ErrorKind::Denied, ErrorCode::AdminOnly, format!("only an admin may {action}"))
}

/// Counts the sessions that read a snapshot among its pins.
fn with_readers(snapshot: Snapshot, readers: &BTreeMap<SnapshotId, u32>) -> v1::Snapshot {
    let readers = readers.get(&snapshot.id).copied().unwrap_or_default();
    Snapshot { pins: snapshot.pins.saturating_add(readers), ..snapshot }.into()
}

fn changed_inodes(view: View, from: SnapshotId, to: SnapshotId) -> BoxStream<'static, Result<Lin, ClusterError>> {
    let pages = stream::try_unfold(Some(None), move |position| {
        let view = view.clone();
        async move {
            let Some(after) = position else { return Ok::<_, ClusterError>(None) };
            let page = blocking(move || view.changed_since(Some(from), to, after, DIFF_BATCH)).await?;
            let lins: Vec<_> = page.changes.iter().map(|change| Ok(change.lin)).collect();
            Ok(Some((stream::iter(lins), page.next.map(Some))))
        }
    });
    pages.try_flatten().boxed()
}

fn message(lin: Lin, PathChange { old, new, kind }: PathChange) -> v1::PathChange {
    let old_path = old.unwrap_or_default();
    let new_path = new.unwrap_or_default();
    v1::PathChange { old_path, new_path, kind: kind.number(), lin: lin.0 }
}
