//! Test implementations of the traits in a node's backup context.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use backup::{
    BackupContext, BlockReadError, BlockSource, Keys, Options, PeerError, Peers, PullRequest, PullResponse, Report,
    Reservation, Sites, Work,
};
use blockstore::BlockStore;
use bytes::Bytes;
use control::{State, StateError};
use futures::future::BoxFuture;
use namespace::{Entry, Store, View};
use parking_lot::Mutex;
use repo::{NewKeys, WriterKeys};
use site::Site;
use tiering::{CloudTier, TierContext, TierError};
use types::problem::Problem;
use types::{
    Batch, BlockId, BlockLocation, ErrorKind, Extent, JobOperation, NodeId, Operation, OperationError, Outcome,
    Principal, RepositoryId, Request, Timestamp,
};

use super::REPOSITORY;
use crate::faults::Faults;

/// State shared by all nodes.
pub struct Shared {
    pub(super) store: Store,
    pub(super) applied: Mutex<u64>,
    pub(super) blocks: BlockStore,
    pub keys: NewKeys,
    pub(super) other_keys: NewKeys,
    pub(super) site: Mutex<Site>,
    /// Per-node overrides of the site.
    pub(super) sites_of: Mutex<BTreeMap<NodeId, Site>>,
    pub(super) leader: AtomicU64,
    pub(super) dead: Mutex<BTreeSet<NodeId>>,
    pub(super) handles: Mutex<Vec<(NodeId, Handle)>>,
    pub(super) fetched: AtomicU64,
    pub(super) lags: AtomicBool,
    /// The stale view that nodes see while lagging.
    pub(super) lagging: Mutex<Option<View>>,
    /// What each snapshot of a journal saw, since the journal deletes them.
    pub snapshots: Mutex<BTreeMap<types::Revision, View>>,
    pub faults: Faults,
}

/// What a running node serves to its peers.
#[derive(Clone)]
pub struct Handle {
    pub context: BackupContext,
    pub maintainer: backup::Maintainer,
    pub options: Options,
    pub work: Arc<dyn Work>,
}

/// A fault-injecting connection from a worker's node to a coordinator.
struct Link {
    from: Node,
    coordinator: NodeId,
}

/// One node's view of the shared state.
#[derive(Clone)]
pub struct Node {
    pub(super) id: NodeId,
    pub(super) shared: Arc<Shared>,
}

impl Shared {
    pub fn try_apply(&self, operation: Operation) -> Result<Outcome, OperationError> {
        let mut index = self.applied.lock();
        *index += 1;
        let proposed_at = Timestamp { seconds: 1_700_000_000 + index.cast_signed(), nanoseconds: 0 };
        let mut requests = vec![Request { key: None, author: None, operation }];
        // Like a leader, which confirms the time. Otherwise it would seem to jump, and dates would be uncertain.
        if index.is_multiple_of(100) {
            let operation =
                Operation::CountTime { after: self.store.view().unwrap().confirmed_time(), length_ms: 100_000 };
            requests.push(Request { key: None, author: None, operation });
        }
        let batch = Some(Batch { proposed_at, requests });
        let entry = Entry { index: *index, position: Bytes::new(), membership: None, batch };
        self.store.apply(&[entry]).unwrap().remove(0).remove(0)
    }

    /// Deletes a block from the volume.
    pub async fn lose_block(&self, block: BlockId) {
        self.blocks.remove(vec![block]).await.unwrap();
    }

    pub fn view(&self) -> View {
        self.store.view().unwrap()
    }

    /// Freezes the local view from the first report until the commit is prepared.
    fn lag_at(&self, operation: &JobOperation) {
        let mut lagging = self.lagging.lock();
        match operation {
            JobOperation::Report { .. } if self.lags.load(Ordering::Relaxed) && lagging.is_none() => {
                *lagging = Some(self.view());
            }
            JobOperation::PrepareCommit { .. } => *lagging = None,
            _ => {}
        }
    }

    pub(super) fn handle(&self, node: NodeId) -> Result<Handle, PeerError> {
        let reason = "node is down".to_owned();
        let down = PeerError { node, kind: ErrorKind::Unavailable, reason };
        if self.dead.lock().contains(&node) {
            return Err(down);
        }
        let handles = self.handles.lock();
        handles.iter().find(|(id, _)| *id == node).map(|(_, handle)| handle.clone()).ok_or(down)
    }
}

impl Node {
    /// Returns access to tiered blocks with empty caches, and its scratch directory.
    pub fn cloud(&self) -> (CloudTier, tempfile::TempDir) {
        let host = Arc::new(self.clone());
        let dir = tempfile::tempdir().unwrap();
        let context = TierContext {
            state: host.clone(),
            blocks: host.clone(),
            keys: host.clone(),
            sites: host,
            clock: runtime::Clock::real(),
            files: runtime::Files::real(),
            dir: dir.path().to_owned(),
            cache_bytes: 16 << 20,
        };
        (CloudTier::new(context), dir)
    }

    /// Returns another node's handle, unless this node's requests are being dropped.
    fn reach(&self, node: NodeId) -> Result<Handle, PeerError> {
        if self.shared.faults.is_muted(self.id) {
            return Err(PeerError { node, kind: ErrorKind::Unavailable, reason: "request dropped".to_owned() });
        }
        self.shared.handle(node)
    }
}

impl State for Node {
    fn submit(&self, _: Option<Principal>, operation: Operation) -> BoxFuture<'_, Result<Outcome, StateError>> {
        Box::pin(async move {
            if let Operation::Job(operation) = &operation {
                self.shared.faults.fits(operation)?;
                self.shared.lag_at(operation);
                if let JobOperation::Report { object, .. } = operation {
                    self.shared.faults.record(object);
                }
            }
            let outcome = self.shared.try_apply(operation)?;
            if let Outcome::Snapshot(snapshot) = &outcome {
                self.shared.snapshots.lock().insert(snapshot.revision, self.shared.view().at(snapshot.id)?);
            }
            Ok(outcome)
        })
    }

    fn latest(&self) -> BoxFuture<'_, Result<View, StateError>> {
        Box::pin(async move { Ok(self.shared.store.view()?) })
    }

    fn view(&self) -> Result<View, StateError> {
        match &*self.shared.lagging.lock() {
            Some(view) => Ok(view.clone()),
            None => Ok(self.shared.store.view()?),
        }
    }

    fn until_copied(&self) -> BoxFuture<'_, ()> {
        self.shared.faults.awaits_copies.notify_one();
        Box::pin(async { drop(self.shared.faults.copies.lock().await) })
    }

    fn is_leader(&self) -> bool {
        self.shared.leader.load(Ordering::Relaxed) == self.id.0
    }
}

#[tonic::async_trait]
impl Work for Link {
    async fn pull(&self, pull: PullRequest) -> Result<PullResponse, PeerError> {
        let response = self.from.reach(self.coordinator)?.work.pull(pull).await?;
        let reason = "response dropped".to_owned();
        let lost = PeerError { node: self.coordinator, kind: ErrorKind::Unavailable, reason };
        if self.from.shared.faults.is_delivered(self.from.id, &response) { Ok(response) } else { Err(lost) }
    }

    async fn report(&self, report: Report) -> Result<(), PeerError> {
        if self.from.shared.faults.rejects(self.from.id, &report) {
            let reason = "injected rejection".to_owned();
            return Err(PeerError { node: self.coordinator, kind: ErrorKind::InvalidRequest, reason });
        }
        self.from.reach(self.coordinator)?.work.report(report).await
    }

    async fn reserve(&self, reservation: Reservation) -> Result<Duration, PeerError> {
        self.from.reach(self.coordinator)?.work.reserve(reservation).await
    }
}

impl Peers for Node {
    fn secret(&self, name: control::secrets::SharedSecret) -> BoxFuture<'_, Option<Vec<u8>>> {
        Box::pin(async move { Some(format!("the secret {name}").into_bytes()) })
    }

    fn work(&self, coordinator: NodeId) -> Result<Box<dyn Work>, PeerError> {
        Ok(Box::new(Link { from: self.clone(), coordinator }))
    }

    fn has_keys(&self, node: NodeId, _: types::Site) -> BoxFuture<'_, Result<bool, PeerError>> {
        Box::pin(async move { self.shared.handle(node).map(|_| self.shared.faults.query_keys(node)) })
    }

    fn site_problem(&self, node: NodeId, site: types::Site) -> BoxFuture<'_, Result<Option<Problem>, PeerError>> {
        Box::pin(async move {
            let Handle { context, options, .. } = self.reach(node)?;
            Ok(context.site_problem(&site, &options).await)
        })
    }

    fn is_alive(&self, node: NodeId) -> bool {
        !self.shared.dead.lock().contains(&node)
    }
}

impl BlockSource for Node {
    fn read(&self, extent: &Extent) -> BoxFuture<'_, Result<Bytes, BlockReadError>> {
        let block = extent.block;
        Box::pin(async move {
            self.shared.fetched.fetch_add(1, Ordering::Relaxed);
            if self.shared.faults.is_stalled(self.id) {
                std::future::pending::<()>().await;
            }
            if let Some(BlockLocation::Cloud(copy)) = self.shared.view().block_location(block).unwrap() {
                let failed =
                    |error: TierError| BlockReadError { block, kind: ErrorKind::Corrupt, reason: error.to_string() };
                let (cloud, _dir) = self.cloud();
                return cloud.read(&copy).await.map_err(failed);
            }
            let found = self.shared.blocks.get(block).await.ok().flatten();
            let reason = "no such block".to_owned();
            let stored = found.map(|found| self.shared.faults.as_read(block, found.stored));
            stored.ok_or(BlockReadError { block, kind: ErrorKind::NotFound, reason })
        })
    }
}

impl Keys for Node {
    fn tiering_key(&self, _: u64) -> Option<repo::PrivateKey> {
        Some(self.shared.other_keys.keys.private.clone())
    }

    fn read_key(&self, _: RepositoryId) -> Option<repo::PrivateKey> {
        Some(self.shared.keys.keys.private.clone())
    }

    fn writer_keys(&self, repository: RepositoryId) -> Option<WriterKeys> {
        let has_keys = repository == REPOSITORY && self.shared.faults.has_keys(self.id);
        let keys = if self.shared.faults.has_wrong_keys(self.id) { &self.shared.other_keys } else { &self.shared.keys };
        has_keys.then(|| keys.keys.writer.clone())
    }
}

impl Sites for Node {
    fn open(&self, _: &types::Site) -> Result<Site, site::SiteError> {
        self.shared.faults.wait_for_mount(self.id);
        let own = self.shared.sites_of.lock().get(&self.id).cloned();
        Ok(own.unwrap_or_else(|| self.shared.site.lock().clone()))
    }
}
