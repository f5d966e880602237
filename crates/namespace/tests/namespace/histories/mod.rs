//! Random histories, compared with the model answer by answer, snapshot by snapshot and block by block.
//!
//! An entry of the log has several requests, so that snapshots are taken and dropped between two changes of one entry.
//! Requests come again, state time jumps, leases run out, files and directories lose their names while they are held,
//! snapshots are pinned, snapshots are dropped in any order, some at the same time. Each history ends with the deletion of
//! everything, after which no row is left but those that are listed in the model.
//!
//! A failure prints the seed: `HOLDFAST_SEED=<seed>` runs that history alone. `HOLDFAST_HISTORIES=<number>` runs so many,
//! ten times as long.

mod compare;
mod requests;

use std::collections::{BTreeMap, VecDeque};

use namespace::{LEASE_TICKS, Store};
use runtime::Seed;
use types::{
    BlockId, Change, Comparison, FileKind, Lin, Operation, OperationError, Outcome, Removal, Request, Rewrite,
    SessionId, SnapshotId, Timestamp,
};

use crate::model::{Answer, Model, Place};
use crate::world::World;

const SEEDS: u64 = 12;
const STEPS: u64 = 250;
const FILE_BYTES_MAX: u64 = 60;
/// Requests of one entry.
const REQUESTS_MAX: u64 = 5;

#[test]
fn random_histories_agree_with_the_model() {
    let seeds = testkit::seeds(SEEDS);
    let is_replay = seeds.len() == 1;
    let (mut nameless, mut removed) = (0, 0);
    for seed in seeds {
        let mut history = History::new(seed);
        (0..testkit::steps(STEPS)).for_each(|step| history.step(step));
        history.end();
        nameless += history.nameless;
        removed += history.removed;
    }
    println!("without a name, at all comparisons: {nameless} files, {removed} directories");
    assert!((nameless > 0 && removed > 0) || is_replay, "nothing was held without a name");
}

/// A store and a model that are given the same requests.
struct History {
    seed: Seed,
    world: World,
    /// A second node that applies the same log, in packs of its own.
    follower: Store,
    unfollowed: Vec<namespace::Entry>,
    model: Model,
    session: SessionId,
    sequence: u64,
    block: u64,
    /// What the blocks of rewritten ranges were made of.
    rewritten: BTreeMap<BlockId, Vec<Option<Place>>>,
    /// Requests that may be sent again, the last one first.
    sent: VecDeque<Request>,
    /// How many files without a name were there at all comparisons.
    nameless: u64,
    /// How many directories.
    removed: u64,
    /// Seconds on the clock of those that propose.
    clock: i64,
}

impl History {
    fn new(seed: Seed) -> Self {
        let (world, session) = World::with_pool();
        let copy = world.dir.path().join("follower");
        world.store.checkpoint(&copy).unwrap();
        let model = Model::new(&world.view(), session);
        Self {
            seed,
            follower: Store::open(copy).unwrap(),
            unfollowed: Vec::new(),
            model,
            session,
            sequence: 0,
            block: 0,
            rewritten: BTreeMap::new(),
            sent: VecDeque::new(),
            nameless: 0,
            removed: 0,
            clock: world.next_time().seconds,
            world,
        }
    }

    /// Applies an entry of some requests and compares; now and then compares everything.
    fn step(&mut self, step: u64) {
        let requests = (0..=self.below(REQUESTS_MAX)).map(|_| self.request()).collect();
        self.apply(requests);
        if self.below(8) == 0 {
            self.pass_time();
        }
        if step % 10 == 9 {
            self.compare();
        }
    }

    /// Applies one entry, and compares each answer and state time with the model's.
    fn apply(&mut self, requests: Vec<Request>) -> Vec<Answer> {
        self.count_rows_to_drop(&requests);
        let proposed_at = self.time_of_proposal();
        let entry = self.world.entry_at(proposed_at, requests.clone());
        self.unfollowed.push(entry.clone());
        let answers = self.world.store.apply(&[entry]).unwrap().remove(0);
        self.model.time.show(proposed_at);
        for (request, answer) in requests.iter().zip(&answers) {
            self.compare_answer(request, answer);
        }
        self.model.time.compare(&self.world.view());
        answers
    }

    /// Counts what is left of the snapshots that an entry goes on dropping: what its steps answer depends on that.
    fn count_rows_to_drop(&mut self, requests: &[Request]) {
        let (view, dying) = (self.world.view(), self.model.dying().collect::<Vec<_>>());
        for request in requests {
            if let Operation::Change(Change::DropStep { snapshot, .. }) = request.operation
                && dying.contains(&snapshot)
            {
                self.count_rows(&view, snapshot);
            }
        }
    }

    fn compare_answer(&mut self, request: &Request, answer: &Answer) {
        if let Operation::Change(Change::DropStep { snapshot, rows_max }) = request.operation {
            return self.model.drop_step(snapshot, rows_max, answer);
        }
        if let Operation::Change(Change::Rewrite(rewrite)) = &request.operation
            && !self.is_rewritten(rewrite, answer)
        {
            return self.model.pass_over();
        }
        self.model.author.clone_from(&request.author);
        let expected = self.model.request(request.key, &request.operation);
        assert_eq!(*answer, expected, "what the store and the model answer to {request:#?}");
    }

    /// Whether the store did not find that a range had changed. It may find so of one that has the same bytes, if they lie
    /// in other rows; but it must of one that has others than those that the new block was made of.
    fn is_rewritten(&self, rewrite: &Rewrite, answer: &Answer) -> bool {
        let Some(inode) = self.model.head.0.get(&rewrite.lin) else { return true };
        let read = &self.rewritten[&rewrite.extents[0].extent.block];
        let start = usize::try_from(rewrite.offset).unwrap();
        let is_same = inode.bytes.get(start..start + read.len()) == Some(&read[..]);
        match answer {
            Err(OperationError::RangeChanged { lin, offset }) => {
                assert_eq!((*lin, *offset), (rewrite.lin, rewrite.offset));
                assert!(self.model.revision.0 != rewrite.as_of.0 || !is_same, "{rewrite:?} is refused without reason");
                false
            }
            _ => {
                assert!(is_same || inode.kind != FileKind::File, "{rewrite:?} is done: {answer:?}");
                true
            }
        }
    }

    /// The clock of a leader: it mostly goes on, now and then jumps ahead, and that of another one may be behind.
    fn time_of_proposal(&mut self) -> Timestamp {
        self.clock += match self.below(20) {
            0 => i64::try_from(self.below(1 << 20)).unwrap(),
            _ => 1,
        };
        let behind = if self.below(10) == 0 { i64::try_from(self.below(10_000)).unwrap() } else { 0 };
        Timestamp { seconds: self.clock - behind, nanoseconds: 0 }
    }

    /// Counts ticks, some of them twice, now and then so many that leases run out; opens a session in the place of one
    /// that is over.
    fn pass_time(&mut self) {
        let ticks = if self.below(4) == 0 { LEASE_TICKS + self.below(2) } else { self.below(LEASE_TICKS / 2) };
        let after = |tick| self.model.ticks + tick;
        let mut ticks: Vec<_> = (0..ticks).flat_map(|tick| vec![after(tick); 1 + self.below(2) as usize]).collect();
        ticks.push(self.below(self.model.ticks + 2));
        let mut operations: Vec<_> = ticks.into_iter().map(|after| Operation::Tick { after }).collect();
        operations.push(Operation::OpenSession { label: "after a while".into() });
        let requests = operations.into_iter().map(|operation| Request { key: None, author: None, operation }).collect();
        let answers = self.apply(requests);
        let Some(Ok(Outcome::Session(opened))) = answers.last() else { panic!("{answers:?}") };
        if self.model.has_expired(self.session) || self.below(4) == 0 {
            (self.session, self.sequence) = (*opened, 0);
        }
    }

    /// Deletes everything and looks for rows that nobody needs.
    fn end(&mut self) {
        self.compare();
        // The second node applies it among others.
        let comparison = Operation::Compare(Comparison::default());
        self.apply(vec![Request { key: None, author: None, operation: comparison }]);
        while let Some(operation) = self.next_removal() {
            let answers = self.apply(vec![Request { key: None, author: None, operation }]);
            assert!(answers.iter().all(Result::is_ok), "{answers:?}");
        }
        loop {
            let dying: Vec<SnapshotId> = self.model.dying().collect();
            if dying.is_empty() {
                break;
            }
            let step = self.drop_step(&dying);
            self.apply(vec![step]);
        }
        self.compare();
        assert_eq!(self.model.dead_blocks(), self.model.published, "and all of them are freed");
        for node in self.world.view().nodes().unwrap() {
            let copies = self.world.view().freed(node.id, None, usize::MAX).unwrap();
            let operation = Operation::Change(Change::AcknowledgeFreed { node: node.id, copies });
            self.apply(vec![Request { key: None, author: None, operation }]);
        }
        self.compare();
        self.model.compare_rows_left(&self.world.view());
    }

    /// Something that is there: a leaf of the tree, a snapshot, an attribute of the root, and at last a session.
    fn next_removal(&self) -> Option<Operation> {
        let unread = |snapshot| self.model.reader(snapshot).is_none();
        if self.below(6) == 0
            && let Some(deletion) = self.deletion_of_a_snapshot(unread)
        {
            return Some(deletion);
        }
        let leaf = self.model.head.0.iter().find_map(|(&parent, inode)| {
            let leaf = inode.entries.iter().find(|(_, lin)| self.model.head.0[*lin].entries.is_empty())?;
            Some((parent, leaf.0.clone(), *leaf.1))
        });
        if let Some((parent, name, lin)) = leaf {
            let directory = self.model.head.0[&lin].kind == FileKind::Directory;
            let expect = if directory { Removal::Directory } else { Removal::NotDirectory };
            return Some(Operation::Change(Change::Remove { parent, name, expect }));
        }
        if let Some(name) = self.model.head.0[&Lin::ROOT].xattrs.keys().next() {
            return Some(Operation::Change(Change::RemoveXattr { lin: Lin::ROOT, name: name.clone() }));
        }
        if let Some(deletion) = self.deletion_of_a_snapshot(unread) {
            return Some(deletion);
        }
        let session =
            self.model.sessions.keys().next().copied().or_else(|| self.world.view().ended_holder().unwrap())?;
        Some(Operation::CloseSession { session })
    }

    fn below(&self, bound: u64) -> u64 {
        self.seed.below(bound)
    }
}
