//! The state as plain maps in memory: what the state machine must agree with.
//!
//! A file is a list of bytes, each from a block or not; a snapshot is a copy of the whole tree. So nothing here is
//! clever enough to be wrong in the same way as the store.

mod acts;
mod rows;
mod snapshots;
mod time;
mod tree;

use std::collections::{BTreeMap, BTreeSet};

use namespace::{LEASE_TICKS, View};
use types::{
    Author, BlockId, Change, Content, CopyOperation, Lin, NewExtent, NodeId, Operation, OperationError, Outcome, PgId,
    RecordKind, ReplicaSet, RequestKey, Revision, SessionId, SnapshotId,
};

pub use acts::Acts;
use snapshots::Taken;
use time::StateTime;
pub use tree::{Inode, Place, Tree};

pub type Answer = Result<Outcome, OperationError>;

/// A session as the model knows it.
#[derive(Clone, Default)]
pub struct Session {
    pub renewed: u64,
    pub low_water: u64,
    pub results: BTreeMap<u64, Answer>,
    pub block_mark: u64,
}

/// The whole state.
pub struct Model {
    pub revision: Revision,
    pub time: StateTime,
    pub ticks: u64,
    pub head: Tree,
    pub snapshots: BTreeMap<SnapshotId, Taken>,
    pub sessions: BTreeMap<SessionId, Session>,
    /// Which session holds which file.
    pub holds: BTreeSet<(SessionId, Lin)>,
    /// Which session pins which snapshot, and what it does with it.
    pub pins: BTreeMap<(SessionId, SnapshotId), String>,
    /// In whose name the request is carried out.
    caller: Option<SessionId>,
    /// On whose behalf the next request comes.
    pub author: Option<Author>,
    /// What administered the cluster.
    pub acts: Acts,
    pub published: BTreeSet<BlockId>,
    /// Blocks of snapshots that are being dropped, which the head had given up before, as long as no step has come to any
    /// snapshot that uses them: so they are not freed.
    pub untouched: BTreeSet<BlockId>,
    /// Where each published block was put, and which replicas acknowledged it.
    pub placed: BTreeMap<BlockId, (PgId, ReplicaSet)>,
    /// What nodes have said of their copies since the blocks were published: whether they have them.
    pub copies: BTreeMap<(NodeId, BlockId), bool>,
    /// The freed blocks that each node has removed.
    pub acknowledged: BTreeMap<NodeId, BTreeSet<BlockId>>,
}

impl Model {
    /// The state of a store that was given nothing but nodes, a pool and a session.
    pub fn new(view: &View, session: SessionId) -> Self {
        let first = Session { low_water: 1, ..Session::default() };
        Self {
            revision: view.revision(),
            time: StateTime::of(view),
            ticks: 0,
            head: Tree::new(),
            snapshots: BTreeMap::new(),
            sessions: BTreeMap::from([(session, first)]),
            holds: BTreeSet::new(),
            pins: BTreeMap::new(),
            caller: None,
            author: None,
            acts: Acts::default(),
            published: BTreeSet::new(),
            untouched: BTreeSet::new(),
            placed: BTreeMap::new(),
            copies: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
        }
    }

    /// What a request answers.
    pub fn request(&mut self, key: Option<RequestKey>, operation: &Operation) -> Answer {
        self.revision = self.revision.next();
        self.caller = key.map(|key| key.session);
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
        let answer = self.attempt(operation);
        if let Some(session) = self.sessions.get_mut(&key.session) {
            session.results.insert(key.sequence, answer.clone());
        }
        answer
    }

    /// Counts an operation that changes nothing of what is here.
    pub fn pass_over(&mut self) {
        self.revision = self.revision.next();
    }

    /// Carries an operation out, and records what administers.
    fn attempt(&mut self, operation: &Operation) -> Answer {
        let author = self.author.take();
        let Some(action) = acts::action_of(operation) else { return self.settle(operation) };
        if let Some(first) = self.acts.first_result(author.as_ref(), action) {
            return first;
        }
        let answer = self.settle(operation);
        self.acts.record(self.revision, author, action, answer.clone());
        answer
    }

    /// Carries an operation out, or leaves everything as it was.
    fn settle(&mut self, operation: &Operation) -> Answer {
        let (head, published) = (self.head.clone(), self.published.clone());
        let answer = self.perform(operation);
        if answer.is_err() {
            (self.head, self.published) = (head, published);
            self.placed.retain(|block, _| self.published.contains(block));
        } else {
            let held = self.holds.iter().map(|(_, lin)| *lin).collect();
            self.head.forget_nameless(&held);
        }
        answer
    }

    fn perform(&mut self, operation: &Operation) -> Answer {
        match operation {
            Operation::OpenSession { .. } => {
                let id = SessionId(self.revision.0);
                self.sessions.insert(id, Session { renewed: self.ticks, low_water: 1, ..Session::default() });
                Ok(Outcome::Session(id))
            }
            Operation::CloseSession { session } => {
                self.sessions.remove(session);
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
            Operation::Copies(CopyOperation::Made { node, blocks }) => Ok(self.tell_copies(*node, blocks, true)),
            Operation::Copies(CopyOperation::Lost { node, blocks }) => Ok(self.tell_copies(*node, blocks, false)),
            Operation::CountTime { after, length_ms } => {
                self.time.count(*after, *length_ms);
                Ok(Outcome::Done)
            }
            Operation::AcceptTime { shown } => self.time.accept(*shown),
            // It changes nothing that the model knows of.
            Operation::Compare(_) => Ok(Outcome::Done),
            Operation::Register(_)
            | Operation::Job(_)
            | Operation::Quota(_)
            | Operation::Note(_)
            | Operation::Schedule(_)
            | Operation::Copies(_) => {
                panic!("the histories have no {operation:?}")
            }
        }
    }

    fn tell_copies(&mut self, node: NodeId, blocks: &[BlockId], are_there: bool) -> Outcome {
        let published = blocks.iter().filter(|block| self.placed.contains_key(block));
        self.copies.extend(published.map(|&block| ((node, block), are_there)));
        Outcome::Done
    }

    /// A session that is not over.
    fn live_session(&mut self, id: SessionId) -> Result<&mut Session, OperationError> {
        let ticks = self.ticks;
        let session = self.sessions.get_mut(&id).filter(|session| ticks <= session.renewed + LEASE_TICKS);
        session.ok_or(OperationError::NoSession { session: id })
    }

    /// Takes some of what it held from a session that has ended: no more than lets sixteen files go.
    fn release_some(&mut self, session: SessionId) {
        let held: Vec<_> = self.holds.iter().filter(|(holder, _)| *holder == session).take(1024).copied().collect();
        let mut removed = 0;
        for hold in held {
            self.holds.remove(&hold);
            let is_held = self.holds.iter().any(|(_, lin)| *lin == hold.1);
            removed += usize::from(!is_held && !self.head.is_named(hold.1));
            if removed == 16 {
                break;
            }
        }
    }

    fn hold(&mut self, lin: Lin) -> Answer {
        let session = self.calling_session()?;
        let attributes = self.head.attributes(lin)?;
        self.holds.insert((session, lin));
        Ok(Outcome::Inode(attributes))
    }

    fn calling_session(&self) -> Result<SessionId, OperationError> {
        self.caller.ok_or(OperationError::NoSession { session: SessionId(0) })
    }

    /// Whether a session's lease has run out.
    pub fn has_expired(&self, id: SessionId) -> bool {
        self.sessions.get(&id).is_some_and(|session| self.ticks > session.renewed + LEASE_TICKS)
    }

    /// Whether a block that was not published may still be.
    pub fn is_publishable(&self, block: BlockId) -> bool {
        let session = self.sessions.get(&block.session).filter(|_| !self.has_expired(block.session));
        session.is_some_and(|session| block.sequence >= session.block_mark)
    }

    fn change(&mut self, change: &Change) -> Answer {
        match change {
            Change::CreateSnapshot { name } => self.take(name),
            Change::PinSnapshot { snapshot, label } => self.pin(*snapshot, label),
            Change::UnpinSnapshot { snapshot } => {
                self.pins.remove(&(self.calling_session()?, *snapshot));
                Ok(Outcome::Done)
            }
            Change::DeleteSnapshot { snapshot } => self.delete(*snapshot),
            Change::DropStep { .. } => panic!("a step of a drop is compared by itself"),
            Change::AcknowledgeFreed { node, copies } => {
                self.acknowledged.entry(*node).or_default().extend(copies.iter().map(|copy| copy.block));
                Ok(Outcome::Done)
            }
            Change::Create(create) => {
                self.head.prepare_create(create)?;
                self.publish(&create.inode.content)?;
                let made = self.head.create(create, self.revision, self.time.now())?;
                if create.hold {
                    self.hold(Lin(self.revision.0))?;
                }
                Ok(made)
            }
            Change::Write { lin, content, .. } => {
                self.head.file(*lin)?;
                self.publish(content)?;
                self.head.change(change, self.time.now())
            }
            Change::Append(append) => {
                self.head.file(append.lin)?;
                self.publish(&append.content)?;
                self.head.append(append, self.time.now())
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
                self.head.clone_range(&source, clone, self.time.now())
            }
            Change::Hold { lin } => self.hold(*lin),
            Change::Release { lin } => {
                self.holds.remove(&(self.calling_session()?, *lin));
                Ok(Outcome::Done)
            }
            _ => self.head.change(change, self.time.now()),
        }
    }

    /// Publishes the blocks of new content: each once, by a live session, with two of three copies.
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
                return Err(OperationError::TooFewCopies { block: extent.block, acknowledged, needed: 2 });
            }
            self.placed.insert(extent.block, (extent.pg, replicas));
        }
        Ok(())
    }
}
