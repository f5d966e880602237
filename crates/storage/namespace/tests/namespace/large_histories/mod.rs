//! Randomized model test of files with thousands of one-byte extents and long tails.
//!
//! It exercises everything that works in bounded steps: partial hole punches and clones, deferred truncation and block
//! GC, and entries that exhaust their budget, mixed with snapshots, retries and session turnover.
//!
//! The model cannot predict how far a step gets. It applies as much as the store reports, and skips operations that the
//! store rejects for an allowed reason. Every byte of every file and snapshot, and the set of freed blocks, is still
//! compared.
//!
//! A failure prints its seed; rerun it with `HOLDFAST_SEED=<seed>`. `HOLDFAST_HISTORIES=<number>` runs that many
//! histories at ten times the length.

mod requests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use namespace::{Entry, Store, View};
use runtime::Seed;
use types::{
    BlockId, Change, Clearing, CloneRange, ConsistencyCheck, Content, Lin, NodeId, Operation, OperationError, Outcome,
    Request, RequestKey, SessionId, TAIL_LENGTH_MAX,
};

use self::requests::without_key;
use crate::fixture::Fixture;
use crate::model::{ByteSource, Inode, Model, OperationResult, Tree};

/// Few and short by default: each step touches thousands of rows on two stores.
const SEEDS: u64 = 0;
const STEPS: u64 = 12;
/// Steps between full comparisons.
const COMPARED_EACH: u64 = 6;
/// Expensive requests (weight 272 each) that nearly exhaust an entry's budget; four more exhaust it.
const EXPENSIVE_REQUESTS: u64 = 960;
/// Minimum bytes that a partial clear or clone covers: 4096 one-byte extents, less up to 17 for a leading tail.
const DONE_MIN: u64 = 4096 - 17;
/// Upper bound on the entries needed to finish all deferred work.
const SETTLED_IN: u32 = 10_000;
/// Requests kept for retries.
const SENT_MAX: usize = 16;
/// Maximum partial changes awaiting continuation.
const UNFINISHED_MAX: usize = 8;
/// Coverage label: an entry left deferred work.
const DEFERRED: &str = "deferred work";
/// Coverage label: an entry stopped early.
const STOPPED_EARLY: &str = "budget exhausted";

#[test]
fn random_large_file_histories_match_model() {
    let mut coverage: BTreeMap<&str, u64> = BTreeMap::new();
    for seed in testkit::seeds(SEEDS) {
        let mut history = History::new(seed);
        (0..testkit::steps(STEPS)).for_each(|step| history.step(step));
        history.end();
        for (what, times) in history.coverage {
            *coverage.entry(what).or_default() += times;
        }
    }
    println!("coverage: {coverage:?}");
    assert!(
        [DEFERRED, STOPPED_EARLY].iter().all(|what| coverage.contains_key(what)) || !testkit::uses_fixed_seeds(),
        "missing coverage: {coverage:?}"
    );
}

/// A store and a model that receive the same requests.
struct History {
    seed: Seed,
    fixture: Fixture,
    /// A second store that applies the same log in different batches.
    follower: Store,
    follower_backlog: Vec<Entry>,
    model: Model,
    session: SessionId,
    sequence: u64,
    /// The next block sequence number.
    block: u64,
    /// An unchanging file that consists of one full tail.
    log: Lin,
    /// Requests available for retry, newest first, with their results.
    sent: VecDeque<(Request, OperationResult)>,
    /// Changes that clients will continue, as a stack.
    unfinished: Vec<Change>,
    /// The file and offset of a full tail that must be flushed.
    full_tail: Option<(Lin, u64)>,
    /// Whether the entry has other operations or pending deferred work.
    is_loaded: bool,
    /// How often each kind of incomplete operation occurred.
    coverage: BTreeMap<&'static str, u64>,
}

impl History {
    fn new(seed: Seed) -> Self {
        let (fixture, session) = Fixture::with_pool();
        let copy = fixture.dir.path().join("follower");
        fixture.store.checkpoint(&copy).unwrap();
        let mut history = Self {
            seed,
            follower: Store::open(copy).unwrap(),
            follower_backlog: Vec::new(),
            model: Model::new(&fixture.view(), session),
            session,
            sequence: 0,
            block: 0,
            log: Lin::ROOT,
            sent: VecDeque::new(),
            unfinished: Vec::new(),
            full_tail: None,
            is_loaded: false,
            coverage: BTreeMap::new(),
            fixture,
        };
        history.make_files();
        history
    }

    /// Applies a tick and a random entry, and periodically compares the full state.
    fn step(&mut self, step: u64) {
        self.run(Operation::Tick { after: self.model.ticks });
        match self.below(12) {
            _ if self.full_tail.is_some() => self.rewrite(),
            0 => self.rewrite(),
            1 => self.change_session(),
            kind => {
                let mut requests = if kind < 4 { self.expensive_requests() } else { Vec::new() };
                requests.extend((0..=self.below(3)).map(|_| self.request()));
                self.apply(requests);
            }
        }
        if step % COMPARED_EACH == COMPARED_EACH - 1 {
            if self.below(2) == 0 {
                self.settle();
            }
            self.compare();
        }
    }

    /// Applies an entry of one operation.
    fn run(&mut self, operation: Operation) {
        self.apply(vec![without_key(operation)]);
    }

    /// Applies requests in as many entries as needed and compares each result.
    fn apply(&mut self, mut requests: Vec<Request>) {
        while !requests.is_empty() {
            self.is_loaded = requests.len() > 1 || self.fixture.store.has_deferred_work();
            self.model.time.observe(self.fixture.next_time());
            let entry = self.fixture.entry(requests.clone());
            self.follower_backlog.push(entry.clone());
            let results = self.fixture.store.apply(&[entry]).unwrap().remove(0);
            assert!(!results.is_empty(), "an entry always applies its first request");
            let left = requests.split_off(results.len());
            for (request, result) in requests.into_iter().zip(results) {
                self.follow(request, result);
            }
            requests = left;
            if !requests.is_empty() {
                self.note(STOPPED_EARLY);
            }
            if self.fixture.store.has_deferred_work() {
                self.note(DEFERRED);
            }
        }
    }

    /// Checks a result and updates the model accordingly.
    fn follow(&mut self, request: Request, result: OperationResult) {
        if request.key.is_none() {
            return self.compare_answer(&request, &result);
        }
        if let Some((_, first)) = self.sent.iter().find(|(sent, _)| sent.key == request.key) {
            assert_eq!(result, *first, "a retry must return the original result");
            return self.model.skip_revision();
        }
        self.compare_answer(&request, &result);
        self.sent.truncate(SENT_MAX - 1);
        self.sent.push_front((request, result));
    }

    fn compare_answer(&mut self, request: &Request, result: &OperationResult) {
        if let Operation::Change(change) = &request.operation {
            match (change, result) {
                (Change::DropStep { snapshot, rows_max }, _) => {
                    return self.model.drop_step(*snapshot, *rows_max, result);
                }
                (_, Ok(Outcome::Remaining(left))) if *left > 0 => return self.apply_prefix(request.key, change, *left),
                (_, Err(rejected)) => {
                    if let Some(reason) = self.allowed_rejection(change, rejected) {
                        self.note(reason);
                        self.model.skip_revision();
                        return self.recover_from(change, rejected);
                    }
                }
                _ => {}
            }
        }
        let expected = self.model.request(request.key, &request.operation);
        assert_eq!(crate::fixture::as_modelled(result), expected, "store and model disagree on {}", summary(request));
    }

    /// Returns a coverage label if the store may reject this otherwise valid change.
    fn allowed_rejection(&self, change: &Change, rejected: &OperationError) -> Option<&'static str> {
        let (may_refuse, reason) = match (change, rejected) {
            (Change::Rewrite(_), OperationError::RangeChanged { lin, .. }) => (*lin == self.log, "budget filler"),
            (Change::Append(append), OperationError::TailFull { lin, .. }) => {
                let Content::Inline(bytes) = &append.content else { return None };
                // Orphans may hide the tails.
                (self.is_loaded || self.in_tails(*lin) + bytes.len() > TAIL_LENGTH_MAX, "tail full")
            }
            (Change::Clone(clone), OperationError::NotInBlocks { .. }) => {
                let tails = self.in_tails(clone.from) + self.in_tails(clone.to);
                // Many newer rows may precede a snapshot's extents.
                (self.is_loaded || clone.snapshot.is_some() || tails > 0, "not in blocks")
            }
            _ => return None,
        };
        may_refuse.then_some(reason)
    }

    /// Returns the bytes that a file has in tails.
    fn in_tails(&self, lin: Lin) -> usize {
        let Some(inode) = self.model.head.0.get(&lin) else { return 0 };
        inode.bytes.iter().filter(|byte| matches!(byte, Some(ByteSource::Tail(_)))).count()
    }

    /// Queues the client's reaction to a rejection: flush the tail and retry, or copy the unclonable part and continue.
    fn recover_from(&mut self, change: &Change, rejected: &OperationError) {
        match (change, rejected) {
            (Change::Rewrite(_), _) => {}
            (Change::Clone(clone), OperationError::NotInBlocks { .. }) => {
                let copied = clone.length.min(TAIL_LENGTH_MAX as u64);
                let (_, rest) = split(change, clone.length - copied);
                let content = Content::Extents(vec![self.whole_block(clone.to_offset, copied)]);
                self.enqueue([rest, Change::Write { lin: clone.to, content, mtime: None }]);
            }
            _ => {
                if let OperationError::TailFull { lin, from } = rejected {
                    self.full_tail = Some((*lin, *from));
                }
                self.enqueue([change.clone()]);
            }
        }
    }

    /// Applies the completed prefix of a range to the model and queues the rest.
    fn apply_prefix(&mut self, key: Option<RequestKey>, change: &Change, left: u64) {
        self.note("partial range");
        let (front, rest) = split(change, left);
        if let Change::ClearRange { length, .. } | Change::Clone(CloneRange { length, .. }) = &front {
            assert!(*length >= DONE_MIN, "only {length} bytes completed of {change:?}");
        }
        let done = self.model.request(key, &Operation::Change(front));
        assert_eq!(done, Ok(Outcome::Remaining(0)), "model result for the prefix of {change:?}");
        if let Change::ClearRange { lin, offset, length, clearing: Clearing::Extend, .. } = change {
            // The first step already extends the file to its final size.
            let inode = Arc::make_mut(self.model.head.0.get_mut(lin).unwrap());
            let end = usize::try_from(offset + length).unwrap();
            inode.bytes.resize(inode.bytes.len().max(end), None);
        }
        self.enqueue([rest]);
    }

    fn enqueue<const N: usize>(&mut self, changes: [Change; N]) {
        self.unfinished.truncate(UNFINISHED_MAX);
        self.unfinished.extend(changes);
    }

    /// Applies no-op entries until no deferred work remains.
    fn settle(&mut self) {
        for step in 0.. {
            if !self.fixture.store.has_deferred_work() {
                break;
            }
            assert!(step < SETTLED_IN, "deferred work does not terminate");
            self.run(Operation::Change(Change::AcknowledgeFreed { node: NodeId(1), replicas: Vec::new() }));
        }
    }

    /// Compares the head, all snapshots and all blocks. Also runs the invariant check and compares the follower.
    fn compare(&mut self) {
        let view = self.fixture.view();
        compare_tree(&view, &self.model.head, "the head");
        for taken in self.model.live() {
            compare_tree(&view.at(taken.snapshot.id).unwrap(), &taken.tree, &taken.snapshot.name);
        }
        self.compare_freed(&view);
        self.fixture.check();
        let follower_backlog = std::mem::take(&mut self.follower_backlog);
        self.follower.apply(&follower_backlog).unwrap();
        assert_eq!(self.follower.digest(), view.digest(), "follower digest");
    }

    /// Asserts that no live block is freed, none is freed twice, and all dead blocks are freed eventually.
    fn compare_freed(&self, view: &View) {
        let replicas = view.freed(NodeId(1), None, usize::MAX).unwrap();
        let freed: BTreeSet<BlockId> = replicas.iter().map(|replica| replica.block).collect();
        assert_eq!(replicas.len(), freed.len(), "some blocks were freed in two ticks");
        let used = &freed - &self.model.unused_blocks();
        assert!(used.is_empty(), "freed and still used: {used:?}");
        if !view.has_deferred_work() {
            let leaked = &self.model.dead_blocks() - &freed;
            assert!(leaked.is_empty(), "dead and not freed: {leaked:?}");
        }
    }

    /// Deletes everything in random order and checks for leaked rows.
    fn end(&mut self) {
        self.settle();
        self.compare();
        self.run(Operation::CheckConsistency(ConsistencyCheck::default()));
        while let Some(removal) = self.removal() {
            self.run(removal);
        }
        self.settle();
        self.compare();
        assert!(self.model.dead_blocks() == self.model.published, "all blocks must be freed");
        for node in self.fixture.view().nodes().unwrap() {
            let replicas = self.fixture.view().freed(node.id, None, usize::MAX).unwrap();
            self.run(Operation::Change(Change::AcknowledgeFreed { node: node.id, replicas }));
        }
        self.fixture.check();
        self.model.compare_rows_left(&self.fixture.view());
    }

    fn note(&mut self, what: &'static str) {
        *self.coverage.entry(what).or_default() += 1;
    }

    fn below(&self, bound: u64) -> u64 {
        self.seed.below(bound)
    }
}

/// Splits a change into its completed prefix and the remaining `left` bytes.
fn split(change: &Change, left: u64) -> (Change, Change) {
    let mut front = change.clone();
    let mut rest = change.clone();
    match (&mut front, &mut rest) {
        (Change::ClearRange { length: done, .. }, Change::ClearRange { offset, length, .. }) => {
            *done -= left;
            (*offset, *length) = (*offset + *done, left);
        }
        (Change::Clone(front), Change::Clone(rest)) => {
            front.length -= left;
            rest.from_offset += front.length;
            rest.to_offset += front.length;
            rest.length = left;
        }
        _ => panic!("not a ranged change: {change:?}"),
    }
    (front, rest)
}

/// Formats a request, truncated to omit its extents.
fn summary(request: &Request) -> String {
    format!("{request:?}").chars().take(1000).collect()
}

/// Compares all files in a view, reporting the first differing byte of each.
fn compare_tree(view: &View, expected: &Tree, moment: &str) {
    let found = Tree::read(view);
    let first_other = |lin: &Lin, inode: &Arc<Inode>| {
        let found = found.0.get(lin)?;
        found.bytes.iter().zip(&inode.bytes).position(|(one, other)| one != other)
    };
    let others = expected.0.iter().filter(|(lin, inode)| found.0.get(*lin) != Some(*inode));
    let others: Vec<(Lin, Option<usize>)> = others.map(|(lin, inode)| (*lin, first_other(lin, inode))).collect();
    assert!(others.is_empty() && found.0.len() == expected.0.len(), "{moment} differs: {others:?}");
}
