//! The reference model: the state as plain in-memory maps.
//!
//! A file is a list of bytes and a snapshot is a copy of the tree, so the model is too simple to share the store's
//! bugs.

mod access;
mod audit;
mod leases;
mod rows;
mod snapshots;
mod time;
mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use namespace::{LEASE_TICKS, View};
use types::{
    Author, BlockId, Change, Content, Lin, NewExtent, NodeId, Operation, OperationError, Outcome, PgId, RecordKind,
    ReplicaOperation, ReplicaSet, RequestKey, Revision, SessionId, SnapshotId, Timestamp,
};

pub use access::User;
pub use audit::AuditModel;
pub use leases::Leases;
pub use snapshots::ModelSnapshot;
use time::StateTime;
pub use tree::{ByteSource, Inode, Tree, read_inode};

pub type OperationResult = Result<Outcome, OperationError>;

#[derive(Clone, Default)]
pub struct Session {
    pub renewed: u64,
    pub low_water: u64,
    pub results: BTreeMap<u64, OperationResult>,
    pub block_mark: u64,
}

pub struct Model {
    pub revision: Revision,
    pub time: StateTime,
    pub ticks: u64,
    pub head: Tree,
    /// Each inode without a name, as it was just before it lost its last one.
    pub removed: BTreeMap<Lin, Arc<Inode>>,
    pub snapshots: BTreeMap<SnapshotId, ModelSnapshot>,
    pub sessions: BTreeMap<SessionId, Session>,
    /// Open handles.
    pub handles: BTreeSet<(SessionId, Lin)>,
    /// Session pins and their labels.
    pub pins: BTreeMap<(SessionId, SnapshotId), String>,
    /// The session of the current request.
    caller: Option<SessionId>,
    /// The leader's clock in the current entry.
    pub leader_clock: Timestamp,
    /// The time of the current change, if it is logged.
    client_time: Option<Timestamp>,
    pub leases: Leases,
    /// The author of the next request.
    pub author: Option<Author>,
    /// The audit log.
    pub audit: AuditModel,
    pub published: BTreeSet<BlockId>,
    /// Blocks retained only by dying snapshots that no drop step has processed yet. They must not be freed.
    pub untouched: BTreeSet<BlockId>,
    /// Each published block's placement group and acknowledging replicas.
    pub placed: BTreeMap<BlockId, (PgId, ReplicaSet)>,
    /// Replica presence as last reported by each node.
    pub copies: BTreeMap<(NodeId, BlockId), bool>,
    /// Freed blocks acknowledged by each node.
    pub acknowledged: BTreeMap<NodeId, BTreeSet<BlockId>>,
}

impl Model {
    /// Creates the model of a store that has only nodes, a pool and a session.
    pub fn new(view: &View, session: SessionId) -> Self {
        let first = Session { low_water: 1, ..Session::default() };
        Self {
            revision: view.revision(),
            time: StateTime::of(view),
            ticks: 0,
            head: Tree::new(),
            removed: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            sessions: BTreeMap::from([(session, first)]),
            handles: BTreeSet::new(),
            pins: BTreeMap::new(),
            caller: None,
            leader_clock: Timestamp::default(),
            client_time: None,
            leases: Leases::default(),
            author: None,
            audit: AuditModel::default(),
            published: BTreeSet::new(),
            untouched: BTreeSet::new(),
            placed: BTreeMap::new(),
            copies: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
        }
    }

    /// Applies a request and returns its expected result.
    pub fn request(&mut self, key: Option<RequestKey>, operation: &Operation) -> OperationResult {
        self.revision = self.revision.next();
        self.caller = key.map(|key| key.session);
        self.client_time = None;
        let Some(key) = key else { return self.attempt(operation) };
        let ticks = self.ticks;
        let session = self.live_session(key.session)?;
        if let Some(first) = session.results.get(&key.sequence) {
            session.renewed = ticks;
            return first.clone();
        }
        let low_water = session.low_water.max(key.low_water);
        if key.sequence < low_water || key.sequence >= low_water + 1024 {
            return Err(OperationError::OutsideWindow { session: key.session, sequence: key.sequence });
        }
        (session.renewed, session.low_water) = (ticks, low_water);
        session.results.retain(|&sequence, _| sequence >= low_water);
        let result = self.attempt(operation);
        if let Some(session) = self.sessions.get_mut(&key.session)
            && !matches!(result, Err(OperationError::Leased(_)))
        {
            session.results.insert(key.sequence, result.clone());
        }
        result
    }

    /// Consumes a revision without changing the model.
    pub fn skip_revision(&mut self) {
        self.revision = self.revision.next();
    }

    /// Applies an operation, auditing it if it is an admin action.
    fn attempt(&mut self, operation: &Operation) -> OperationResult {
        let author = self.author.take();
        let Some(action) = audit::action_of(operation) else { return self.atomically(operation) };
        let created = audit::created_name(operation);
        if let Some(first) = self.audit.original_result(author.as_ref(), action, created) {
            return first;
        }
        let result = self.atomically(operation);
        self.audit.record(self.revision, author, action, created, result.clone());
        result
    }

    /// Applies an operation atomically.
    fn atomically(&mut self, operation: &Operation) -> OperationResult {
        let head = self.head.clone();
        let published = self.published.clone();
        let leases = self.leases.clone();
        let mut result = self.perform(operation);
        if result.is_err() {
            self.leases = leases;
            (self.head, self.published) = (head, published);
            self.placed.retain(|block, _| self.published.contains(block));
        } else {
            let named = self.head.at_and_below(Lin::ROOT);
            for (lin, inode) in head.0.into_iter().filter(|(lin, _)| !named.contains(lin)) {
                self.removed.entry(lin).or_insert(inode);
            }
            self.open_for_stand_ins();
            let held = self.handles.iter().map(|(_, lin)| *lin).collect();
            self.head.delete_unreferenced(&held);
            self.head.stamp(self.revision);
            self.drop_stale_leases();
            if let Ok(Outcome::Inode(attributes)) = &mut result {
                attributes.revision = self.head.0[&attributes.lin].revision;
            }
        }
        result
    }

    fn perform(&mut self, operation: &Operation) -> OperationResult {
        match operation {
            Operation::OpenSession { .. } => {
                let id = SessionId(self.revision.0);
                self.sessions.insert(id, Session { renewed: self.ticks, low_water: 1, ..Session::default() });
                Ok(Outcome::Session(id))
            }
            Operation::CloseSession { session } => {
                self.sessions.remove(session);
                self.leases.stand_ins.remove(session);
                self.release_some(*session);
                self.pins.retain(|(reader, _), _| reader != session);
                Ok(Outcome::Done)
            }
            Operation::RaiseBlockMark { session, mark } => {
                let ticks = self.ticks;
                let session = self.live_session(*session)?;
                (session.renewed, session.block_mark) = (ticks, session.block_mark.max(*mark));
                Ok(Outcome::Done)
            }
            Operation::Tick { after } => {
                self.ticks += u64::from(*after == self.ticks);
                Ok(Outcome::Done)
            }
            Operation::Change(change) => self.change(change),
            Operation::Logged(logged) => self.logged(logged),
            Operation::Lease(operation) => self.lease_operation(operation),
            Operation::Replicas(ReplicaOperation::Repaired { node, blocks, .. }) => {
                Ok(self.report_replicas(*node, blocks, true))
            }
            Operation::Replicas(ReplicaOperation::Lost { node, blocks }) => {
                Ok(self.report_replicas(*node, blocks, false))
            }
            Operation::CountTime { after, length_ms } => {
                self.time.count(*after, *length_ms);
                Ok(Outcome::Done)
            }
            Operation::AcceptTime { shown } => self.time.accept(*shown),
            // No modelled state changes.
            Operation::CheckConsistency(_) => Ok(Outcome::Done),
            Operation::Register(_)
            | Operation::Job(_)
            | Operation::Quota(_)
            | Operation::Pool(_)
            | Operation::Audit(_)
            | Operation::Observed { .. }
            | Operation::Schedule(_)
            | Operation::Records(_)
            | Operation::FenceSessions { .. }
            | Operation::FileAudit(_)
            | Operation::Guarded(_)
            | Operation::Import(_)
            | Operation::Relocate(_)
            | Operation::ChangeAs { .. }
            | Operation::RewindTime { .. }
            | Operation::LockSnapshot { .. }
            | Operation::Replicas(_) => {
                panic!("the histories have no {operation:?}")
            }
        }
    }

    fn report_replicas(&mut self, node: NodeId, blocks: &[BlockId], present: bool) -> Outcome {
        let published = blocks.iter().filter(|block| self.placed.contains_key(block));
        self.copies.extend(published.map(|&block| ((node, block), present)));
        Outcome::Done
    }

    /// Returns a session that exists and has not expired.
    fn live_session(&mut self, id: SessionId) -> Result<&mut Session, OperationError> {
        let ticks = self.ticks;
        let session = self.sessions.get_mut(&id).filter(|session| ticks <= session.renewed + LEASE_TICKS);
        session.ok_or(OperationError::NoSession { session: id })
    }

    /// Closes an ended session's handles until 16 inodes have been deleted.
    fn release_some(&mut self, session: SessionId) {
        let held: Vec<_> = self.handles.iter().filter(|(owner, _)| *owner == session).take(1024).copied().collect();
        let mut removed = 0;
        for hold in held {
            self.handles.remove(&hold);
            let is_held = self.handles.iter().any(|(_, lin)| *lin == hold.1);
            removed += usize::from(!is_held && !self.head.is_named(hold.1));
            if removed == 16 {
                break;
            }
        }
    }

    fn hold(&mut self, lin: Lin) -> OperationResult {
        let session = self.calling_session()?;
        let attributes = self.head.attributes(lin)?;
        self.handles.insert((session, lin));
        Ok(Outcome::Inode(attributes))
    }

    fn calling_session(&self) -> Result<SessionId, OperationError> {
        self.caller.ok_or(OperationError::NoSession { session: SessionId(0) })
    }

    /// Returns whether a session's lease has expired.
    pub fn has_expired(&self, id: SessionId) -> bool {
        self.sessions.get(&id).is_some_and(|session| self.ticks > session.renewed + LEASE_TICKS)
    }

    /// Returns whether a block's session and mark still allow publishing it.
    pub fn is_publishable(&self, block: BlockId) -> bool {
        let session = self.sessions.get(&block.session).filter(|_| !self.has_expired(block.session));
        session.is_some_and(|session| block.sequence >= session.block_mark)
    }

    fn change(&mut self, change: &Change) -> OperationResult {
        self.check_leases(change)?;
        let now = self.client_time.unwrap_or(self.time.now());
        match change {
            Change::CreateSnapshot { name, directory } => self.take(name, directory),
            Change::PinSnapshot { snapshot, label } => self.pin(*snapshot, label),
            Change::UnpinSnapshot { snapshot } => {
                self.pins.remove(&(self.calling_session()?, *snapshot));
                Ok(Outcome::Done)
            }
            Change::DeleteSnapshot { snapshot } => self.delete(*snapshot),
            Change::ReserveLins { count } => self.reserve(*count),
            Change::AcquireLeases { directories, mode } => self.acquire(directories, *mode),
            Change::ReleaseLeases { recalls } => self.release(recalls),
            Change::DropStep { .. } => panic!("drop steps are checked separately"),
            Change::AcknowledgeFreed { node, replicas: copies } => {
                self.acknowledged.entry(*node).or_default().extend(copies.iter().map(|replica| replica.block));
                Ok(Outcome::Done)
            }
            Change::Create(create) => {
                self.head.prepare_create(create)?;
                self.use_reserved(create)?;
                self.publish(&create.inode.content)?;
                let made = self.head.create(create, self.revision, now)?;
                if create.open {
                    self.hold(create.lin.unwrap_or(Lin(self.revision.0)))?;
                }
                Ok(made)
            }
            Change::Write { lin, content, .. } => {
                self.head.file(*lin)?;
                self.publish(content)?;
                self.head.change(change, now)
            }
            Change::Append(append) => {
                self.head.file(append.lin)?;
                self.publish(&append.content)?;
                self.head.append(append, now)
            }
            Change::Rewrite(rewrite) => {
                self.head.file(rewrite.lin)?;
                self.publish(&Content::Extents(rewrite.extents.clone()))?;
                self.head.rewrite(rewrite)
            }
            Change::Clone(clone) => {
                let missing =
                    |id: SnapshotId| OperationError::NoRecord { what: RecordKind::Snapshot, name: id.to_string() };
                let tree = match clone.snapshot {
                    Some(id) => &self.live().find(|taken| taken.snapshot.id == id).ok_or_else(|| missing(id))?.tree,
                    None => &self.head,
                };
                let source = tree.file(clone.from)?.clone();
                self.head.clone_range(&source, clone, now)
            }
            Change::OpenHandle { lin } => self.hold(*lin),
            Change::CloseHandle { lin } => {
                self.handles.remove(&(self.calling_session()?, *lin));
                Ok(Outcome::Done)
            }
            _ => self.head.change(change, now),
        }
    }

    /// Publishes blocks: each once, by a live session, with two of three replicas.
    fn publish(&mut self, content: &Content) -> Result<(), OperationError> {
        let Content::Extents(extents) = content else { return Ok(()) };
        for part in extents.chunk_by(|one, next| one.extent.block == next.extent.block) {
            let block = part[0].extent.block;
            if !self.is_publishable(block) || !self.published.insert(block) {
                return Err(OperationError::StaleBlock { block });
            }
        }
        for NewExtent { extent, acknowledged, .. } in extents {
            let replicas = *acknowledged;
            let copies = (replicas.0 & 0b111).count_ones();
            if copies < 2 {
                let acknowledged = u16::try_from(copies).unwrap();
                return Err(OperationError::TooFewReplicas { block: extent.block, acknowledged, needed: 2 });
            }
            self.placed.insert(extent.block, (extent.pg, replicas));
        }
        Ok(())
    }
}
