//! Randomized model test: every result, snapshot and block is compared with a reference model.
//!
//! Entries have several requests, so snapshots are taken and dropped within an entry. Histories include retries, clock
//! jumps, session expiry, directory leases, unlinked open files, pins and concurrent snapshot deletion. Each ends by deleting everything
//! and checking for leaked rows.
//!
//! A failure prints its seed; rerun it with `HOLDFAST_SEED=<seed>`. `HOLDFAST_HISTORIES=<number>` runs that many
//! histories at ten times the length.

mod compare;
mod directories;
mod leases;
mod requests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use namespace::{LEASE_TICKS, Store};
use runtime::Seed;
use types::{
    BlockId, Change, ConsistencyCheck, FileKind, Lin, Operation, OperationError, Outcome, Removal, Request, Rewrite,
    SessionId, SnapshotId, Timestamp,
};

use self::directories::UserRead;
use crate::fixture::Fixture;
use crate::model::{ByteSource, Model, OperationResult};

const SEEDS: u64 = 20;
/// With the constant seeds, further histories run only until the rare states have occurred.
const HISTORIES_MIN: u64 = 2;
const STEPS: u64 = 250;
/// With the constant seeds, only one in this many periodic comparisons covers the full state.
const FULL_COMPARISONS: u64 = 4;
const FILE_BYTES_MAX: u64 = 60;
/// Maximum requests per entry.
const REQUESTS_MAX: u64 = 5;

#[test]
fn random_histories_match_model() {
    let mut unlinked = 0;
    let mut removed = 0;
    let mut has_leased = false;
    let mut covered = 0;
    let mut user_reads = BTreeSet::new();
    for (count, seed) in (1_u64..).zip(testkit::seeds(SEEDS)) {
        let mut history = History::new(seed);
        (0..testkit::steps(STEPS)).for_each(|step| history.step(step));
        history.end();
        unlinked += history.unlinked;
        removed += history.removed;
        has_leased |= history.has_leases;
        covered += history.covered;
        user_reads.append(&mut history.user_reads);
        let has_seen_all = unlinked > 0 && removed > 0 && has_leased && covered > 100 && user_reads.len() == 4;
        if testkit::uses_fixed_seeds() && count >= HISTORIES_MIN && has_seen_all {
            break;
        }
    }
    println!("unlinked but open: {unlinked} files, {removed} directories; {covered} inodes in directory snapshots");
    println!("users in directory snapshots: {user_reads:?}");
    assert!(user_reads.len() == 4 || !testkit::uses_fixed_seeds(), "an outcome of a user's read is missing");
    assert!((unlinked > 0 && removed > 0) || !testkit::uses_fixed_seeds(), "no unlinked inode was kept open");
}

/// A store and a model that receive the same requests.
struct History {
    seed: Seed,
    fixture: Fixture,
    /// A second store that applies the same log in different batches.
    follower: Store,
    follower_backlog: Vec<namespace::Entry>,
    model: Model,
    session: SessionId,
    /// Whether sessions take leases, which makes many changes fail.
    has_leases: bool,
    sequence: u64,
    block: u64,
    /// The source bytes of each rewritten block.
    rewritten: BTreeMap<BlockId, Vec<Option<ByteSource>>>,
    /// Requests available for retry, newest first.
    sent: VecDeque<Request>,
    /// Unlinked open files seen during comparisons.
    unlinked: u64,
    /// Removed open directories seen during comparisons.
    removed: u64,
    /// Inodes that comparisons have read from directory snapshots.
    covered: usize,
    /// The outcomes that users have had in directory snapshots.
    user_reads: BTreeSet<UserRead>,
    /// The leader's clock in seconds.
    clock: i64,
}

impl History {
    fn new(seed: Seed) -> Self {
        let (fixture, session) = Fixture::with_pool();
        let copy = fixture.dir.path().join("follower");
        fixture.store.checkpoint(&copy).unwrap();
        let model = Model::new(&fixture.view(), session);
        Self {
            has_leases: seed.below(5) < 2,
            seed,
            follower: Store::open(copy).unwrap(),
            follower_backlog: Vec::new(),
            model,
            session,
            sequence: 0,
            block: 0,
            rewritten: BTreeMap::new(),
            sent: VecDeque::new(),
            unlinked: 0,
            removed: 0,
            covered: 0,
            user_reads: BTreeSet::new(),
            clock: fixture.next_time().seconds,
            fixture,
        }
    }

    /// Applies one random entry, and periodically compares the full state.
    fn step(&mut self, step: u64) {
        let requests = (0..=self.below(REQUESTS_MAX)).map(|_| self.request()).collect();
        self.apply(requests);
        if self.below(8) == 0 {
            self.pass_time();
        }
        if step % 10 == 9 {
            if testkit::uses_fixed_seeds() && !(step + 1).is_multiple_of(10 * FULL_COMPARISONS) {
                let view = self.fixture.view();
                self.compare_head(&view);
            } else {
                self.compare();
            }
        }
    }

    /// Applies one entry and compares its results and state time with the model.
    fn apply(&mut self, requests: Vec<Request>) -> Vec<OperationResult> {
        self.count_rows_to_drop(&requests);
        let proposed_at = self.time_of_proposal();
        let entry = self.fixture.entry_at(proposed_at, requests.clone());
        self.follower_backlog.push(entry.clone());
        let results = self.fixture.store.apply(&[entry]).unwrap().remove(0);
        self.model.time.observe(proposed_at);
        self.model.leader_clock = proposed_at;
        let mut waiting = None;
        for (request, result) in requests.iter().zip(&results) {
            let session = request.key.map(|key| key.session);
            if session.is_some() && session == waiting {
                assert_eq!(*result, Err(OperationError::Deferred), "{request:?} overtook a change of its session");
                continue;
            }
            self.compare_answer(request, result);
            waiting = session.filter(|_| matches!(result, Err(OperationError::Leased(_))));
        }
        self.model.time.compare(&self.fixture.view());
        results
    }

    /// Measures the deadlists that the entry's drop steps will process, since their results depend on the size.
    fn count_rows_to_drop(&mut self, requests: &[Request]) {
        let view = self.fixture.view();
        let dying = self.model.dying().collect::<Vec<_>>();
        for request in requests {
            if let Operation::Change(Change::DropStep { snapshot, .. }) = request.operation
                && dying.contains(&snapshot)
            {
                self.count_rows(&view, snapshot);
            }
        }
    }

    fn compare_answer(&mut self, request: &Request, result: &OperationResult) {
        if let Operation::Change(Change::DropStep { snapshot, rows_max }) = request.operation {
            return self.model.drop_step(snapshot, rows_max, result);
        }
        if let Operation::Change(Change::Rewrite(rewrite)) = &request.operation
            && !self.is_rewritten(rewrite, result)
        {
            return self.model.skip_revision();
        }
        self.model.author.clone_from(&request.author);
        let expected = self.model.request(request.key, &request.operation);
        assert_eq!(crate::fixture::as_modelled(result), expected, "store and model disagree on {request:#?}");
    }

    /// Returns whether the store accepted a rewrite's precondition. It must report a conflict if the bytes changed, and
    /// may do so if only their rows did.
    fn is_rewritten(&self, rewrite: &Rewrite, result: &OperationResult) -> bool {
        let Some(inode) = self.model.head.0.get(&rewrite.lin) else { return true };
        let read = &self.rewritten[&rewrite.extents[0].extent.block];
        let start = usize::try_from(rewrite.offset).unwrap();
        let is_same = inode.bytes.get(start..start + read.len()) == Some(&read[..]);
        match result {
            Err(OperationError::RangeChanged { lin, offset }) => {
                assert_eq!((*lin, *offset), (rewrite.lin, rewrite.offset));
                assert!(
                    self.model.revision.0 != rewrite.as_of.0 || !is_same,
                    "{rewrite:?} was rejected without a conflict"
                );
                false
            }
            _ => {
                assert!(is_same || inode.kind != FileKind::File, "stale {rewrite:?} was accepted: {result:?}");
                true
            }
        }
    }

    /// Returns a leader clock that usually advances, and sometimes jumps ahead or lags.
    fn time_of_proposal(&mut self) -> Timestamp {
        self.clock += match self.below(20) {
            0 => i64::try_from(self.below(1 << 20)).unwrap(),
            _ => 1,
        };
        let behind = if self.below(10) == 0 { i64::try_from(self.below(10_000)).unwrap() } else { 0 };
        Timestamp { seconds: self.clock - behind, nanoseconds: 0 }
    }

    /// Applies ticks, including duplicates and enough to expire leases, then replaces an expired session.
    fn pass_time(&mut self) {
        let ticks = if self.below(4) == 0 { LEASE_TICKS + self.below(2) } else { self.below(LEASE_TICKS / 2) };
        let after = |tick| self.model.ticks + tick;
        let mut ticks: Vec<_> = (0..ticks).flat_map(|tick| vec![after(tick); 1 + self.below(2) as usize]).collect();
        ticks.push(self.below(self.model.ticks + 2));
        let mut operations: Vec<_> = ticks.into_iter().map(|after| Operation::Tick { after }).collect();
        operations.push(Operation::OpenSession { label: "after a while".into() });
        let requests = operations.into_iter().map(|operation| Request { key: None, author: None, operation }).collect();
        let results = self.apply(requests);
        let Some(Ok(Outcome::Session(opened))) = results.last() else { panic!("{results:?}") };
        if self.model.has_expired(self.session) || self.below(4) == 0 {
            (self.session, self.sequence) = (*opened, 0);
        }
    }

    /// Deletes everything and checks for leaked rows.
    fn end(&mut self) {
        self.compare();
        // The follower applies this check in the middle of a batch.
        let comparison = Operation::CheckConsistency(ConsistencyCheck::default());
        self.apply(vec![Request { key: None, author: None, operation: comparison }]);
        while let Some(operation) = self.next_removal() {
            let results = self.apply(vec![Request { key: None, author: None, operation }]);
            assert!(results.iter().all(Result::is_ok), "{results:?}");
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
        assert_eq!(self.model.dead_blocks(), self.model.published, "all blocks must be freed");
        for node in self.fixture.view().nodes().unwrap() {
            let replicas = self.fixture.view().freed(node.id, None, usize::MAX).unwrap();
            let operation = Operation::Change(Change::AcknowledgeFreed { node: node.id, replicas });
            self.apply(vec![Request { key: None, author: None, operation }]);
        }
        self.compare();
        self.model.compare_rows_left(&self.fixture.view());
    }

    /// Returns the next cleanup operation: for a leaf, snapshot or root xattr, and finally a session.
    fn next_removal(&self) -> Option<Operation> {
        if let Some(&(_, session)) = self.model.leases.held.keys().next() {
            return Some(Operation::CloseSession { session });
        }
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
        let open = self.model.sessions.keys().chain(self.model.leases.stand_ins.keys()).next().copied();
        let session = open.or_else(|| self.fixture.view().session_pending_cleanup().unwrap())?;
        Some(Operation::CloseSession { session })
    }

    fn below(&self, bound: u64) -> u64 {
        self.seed.below(bound)
    }
}
