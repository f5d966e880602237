//! Random histories of large files: of thousands of extents of a byte each, and of long tails.
//!
//! Whatever handles so many of them works in bounded steps. A hole and a clone go as far as one operation may, and are said
//! again for the rest. A cut, a removal and the search for other uses of a block leave the rest to later operations. An entry
//! that asks for too much ends early, and the others of its requests come with the next one. All that is mixed here with other
//! changes, snapshots, requests that come again, and sessions that end.
//!
//! How far a step goes depends on rows that the model does not know. So the model does as much of a range as the store says
//! that it has done, and nothing of what the store refuses for such a reason, if it may; the reasons are judged here. All else
//! is compared: each byte of each file, now and in every snapshot, and which blocks are freed.
//!
//! A failure prints the seed: `HOLDFAST_SEED=<seed>` runs that history alone. `HOLDFAST_HISTORIES=<number>` runs so many, ten
//! times as long.

mod requests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use namespace::{Entry, Store, View};
use runtime::Seed;
use types::{
    BlockId, Change, Clearing, CloneRange, Comparison, Content, Lin, NodeId, Operation, OperationError, Outcome,
    Request, RequestKey, SessionId, TAIL_LENGTH_MAX,
};

use self::requests::without_key;
use crate::model::{Answer, Inode, Model, Place, Tree};
use crate::world::World;

/// Histories that are the same each time. They are few and short, for a step handles thousands of rows on two nodes.
const SEEDS: u64 = 1;
const STEPS: u64 = 12;
/// Steps from one comparison of everything to the next.
const COMPARED_EACH: u64 = 6;
/// Requests that tire an entry: with four more it may look at nothing else. Each looks at a full tail, which counts as 272
/// extents.
const TIRING: u64 = 960;
/// Bytes that an operation clears or clones at least before it leaves the rest: it meets 4096 extents, each of which has one.
/// But the first one may begin before the range, and counts as 17 if it is a tail.
const DONE_MIN: u64 = 4096 - 17;
/// Operations that are more than enough to do all that is left: each drops, or passes, some hundreds of rows.
const SETTLED_IN: u32 = 10_000;
/// Requests that may be sent again.
const SENT_MAX: usize = 16;
/// Changes that clients go on with, but for the last ones.
const UNFINISHED_MAX: usize = 8;
/// What is noted of an entry after which something is left to do.
const LEFT: &str = "left to later operations";
/// What is noted of an entry that has ended early.
const ENDED: &str = "left to the next entry";

#[test]
fn random_histories_of_large_files_agree_with_the_model_step_by_step() {
    let seeds = testkit::seeds(SEEDS);
    let is_replay = seeds.len() == 1;
    let mut met: BTreeMap<&str, u64> = BTreeMap::new();
    for seed in seeds {
        let mut history = History::new(seed);
        (0..testkit::steps(STEPS)).for_each(|step| history.step(step));
        history.end();
        for (what, times) in history.met {
            *met.entry(what).or_default() += times;
        }
    }
    println!("met: {met:?}");
    assert!([LEFT, ENDED].iter().all(|what| met.contains_key(what)) || is_replay, "nothing was left: {met:?}");
}

/// A store and a model that are given the same requests.
struct History {
    seed: Seed,
    world: World,
    /// A second node that applies the same log, in packs of its own.
    follower: Store,
    unfollowed: Vec<Entry>,
    model: Model,
    session: SessionId,
    sequence: u64,
    /// The number of the next block.
    block: u64,
    /// A file that is one full tail, and that nobody changes.
    log: Lin,
    /// Requests that may be sent again, the last one first, and their answers.
    sent: VecDeque<(Request, Answer)>,
    /// What clients go on with, the next one last.
    unfinished: Vec<Change>,
    /// The file and the offset from which on a tail is to be cut into blocks.
    full_tail: Option<(Lin, u64)>,
    /// Whether an operation comes with others, or others have left something.
    is_loaded: bool,
    /// Why operations were not done at once, and how often.
    met: BTreeMap<&'static str, u64>,
}

impl History {
    fn new(seed: Seed) -> Self {
        let (world, session) = World::with_pool();
        let copy = world.dir.path().join("follower");
        world.store.checkpoint(&copy).unwrap();
        let mut history = Self {
            seed,
            follower: Store::open(copy).unwrap(),
            unfollowed: Vec::new(),
            model: Model::new(&world.view(), session),
            session,
            sequence: 0,
            block: 0,
            log: Lin::ROOT,
            sent: VecDeque::new(),
            unfinished: Vec::new(),
            full_tail: None,
            is_loaded: false,
            met: BTreeMap::new(),
            world,
        };
        history.make_files();
        history
    }

    /// Lets a tick pass, applies an entry of some requests, and now and then compares everything.
    fn step(&mut self, step: u64) {
        self.run(Operation::Tick { after: self.model.ticks });
        match self.below(12) {
            _ if self.full_tail.is_some() => self.rewrite(),
            0 => self.rewrite(),
            1 => self.change_session(),
            kind => {
                let mut requests = if kind < 4 { self.tiring() } else { Vec::new() };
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

    /// Applies one entry, and those that it takes for what is left of it; compares each answer.
    fn apply(&mut self, mut requests: Vec<Request>) {
        while !requests.is_empty() {
            self.is_loaded = requests.len() > 1 || self.world.store.has_leftovers();
            self.model.time.show(self.world.next_time());
            let entry = self.world.entry(requests.clone());
            self.unfollowed.push(entry.clone());
            let answers = self.world.store.apply(&[entry]).unwrap().remove(0);
            assert!(!answers.is_empty(), "an entry does its first request");
            let left = requests.split_off(answers.len());
            for (request, answer) in requests.into_iter().zip(answers) {
                self.follow(request, answer);
            }
            requests = left;
            if !requests.is_empty() {
                self.note(ENDED);
            }
            if self.world.store.has_leftovers() {
                self.note(LEFT);
            }
        }
    }

    /// Compares an answer, and lets the model do what the store has done.
    fn follow(&mut self, request: Request, answer: Answer) {
        if request.key.is_none() {
            return self.compare_answer(&request, &answer);
        }
        if let Some((_, first)) = self.sent.iter().find(|(sent, _)| sent.key == request.key) {
            assert_eq!(answer, *first, "what is answered to a request that comes again");
            return self.model.pass_over();
        }
        self.compare_answer(&request, &answer);
        self.sent.truncate(SENT_MAX - 1);
        self.sent.push_front((request, answer));
    }

    fn compare_answer(&mut self, request: &Request, answer: &Answer) {
        if let Operation::Change(change) = &request.operation {
            match (change, answer) {
                (Change::DropStep { snapshot, rows_max }, _) => {
                    return self.model.drop_step(*snapshot, *rows_max, answer);
                }
                (_, Ok(Outcome::Remaining(left))) if *left > 0 => return self.do_front(request.key, change, *left),
                (_, Err(refused)) => {
                    if let Some(reason) = self.reason_to_refuse(change, refused) {
                        self.note(reason);
                        self.model.pass_over();
                        return self.go_on_after(change, refused);
                    }
                }
                _ => {}
            }
        }
        let expected = self.model.request(request.key, &request.operation);
        assert_eq!(*answer, expected, "what the store and the model answer to {}", beginning(request));
    }

    /// Why the store may refuse a change that the files allow, if it may.
    fn reason_to_refuse(&self, change: &Change, refused: &OperationError) -> Option<&'static str> {
        let (may_refuse, reason) = match (change, refused) {
            (Change::Rewrite(_), OperationError::RangeChanged { lin, .. }) => (*lin == self.log, "to tire an entry"),
            (Change::Append(append), OperationError::TailFull { lin, .. }) => {
                let Content::Inline(bytes) = &append.content else { return None };
                // What was cut off and is not dropped yet may hide the tails.
                (self.is_loaded || self.in_tails(*lin) + bytes.len() > TAIL_LENGTH_MAX, "for a full tail")
            }
            (Change::Clone(clone), OperationError::NotInBlocks { .. }) => {
                let tails = self.in_tails(clone.from) + self.in_tails(clone.to);
                // In the way to a snapshot's extents may lie many that are younger.
                (self.is_loaded || clone.snapshot.is_some() || tails > 0, "for what is in no block")
            }
            _ => return None,
        };
        may_refuse.then_some(reason)
    }

    /// How many bytes of a file lie in tails.
    fn in_tails(&self, lin: Lin) -> usize {
        let Some(inode) = self.model.head.0.get(&lin) else { return 0 };
        inode.bytes.iter().filter(|byte| matches!(byte, Some(Place::Tail(_)))).count()
    }

    /// Lets the client go on whose change was refused: with the same, and with a tail that has to be cut before; or with a
    /// copy of what is in no block, and the rest.
    fn go_on_after(&mut self, change: &Change, refused: &OperationError) {
        match (change, refused) {
            (Change::Rewrite(_), _) => {}
            (Change::Clone(clone), OperationError::NotInBlocks { .. }) => {
                let copied = clone.length.min(TAIL_LENGTH_MAX as u64);
                let (_, rest) = split(change, clone.length - copied);
                let content = Content::Extents(vec![self.whole_block(clone.to_offset, copied)]);
                self.go_on_with([rest, Change::Write { lin: clone.to, content, mtime: None }]);
            }
            _ => {
                if let OperationError::TailFull { lin, from } = refused {
                    self.full_tail = Some((*lin, *from));
                }
                self.go_on_with([change.clone()]);
            }
        }
    }

    /// Lets the model do as much of a range as the store has done, and a client go on with the rest.
    fn do_front(&mut self, key: Option<RequestKey>, change: &Change, left: u64) {
        self.note("done in part");
        let (front, rest) = split(change, left);
        if let Change::ClearRange { length, .. } | Change::Clone(CloneRange { length, .. }) = &front {
            assert!(*length >= DONE_MIN, "no more than {length} bytes are done of {change:?}");
        }
        let done = self.model.request(key, &Operation::Change(front));
        assert_eq!(done, Ok(Outcome::Remaining(0)), "what the model answers to the front of {change:?}");
        if let Change::ClearRange { lin, offset, length, clearing: Clearing::Extend, .. } = change {
            // The file is as long at once as it is to be.
            let inode = Arc::make_mut(self.model.head.0.get_mut(lin).unwrap());
            let end = usize::try_from(offset + length).unwrap();
            inode.bytes.resize(inode.bytes.len().max(end), None);
        }
        self.go_on_with([rest]);
    }

    fn go_on_with<const N: usize>(&mut self, changes: [Change; N]) {
        self.unfinished.truncate(UNFINISHED_MAX);
        self.unfinished.extend(changes);
    }

    /// Lets operations come that ask for nothing, until nothing is left to do.
    fn settle(&mut self) {
        for step in 0.. {
            if !self.world.store.has_leftovers() {
                break;
            }
            assert!(step < SETTLED_IN, "what is left has no end");
            self.run(Operation::Change(Change::AcknowledgeFreed { node: NodeId(1), copies: Vec::new() }));
        }
    }

    /// Compares the files, now and in every live snapshot, and the blocks; checks every invariant, and that a second node
    /// has come to the same.
    fn compare(&mut self) {
        let view = self.world.view();
        compare_tree(&view, &self.model.head, "the head");
        for taken in self.model.live() {
            compare_tree(&view.at(taken.snapshot.id).unwrap(), &taken.tree, &taken.snapshot.name);
        }
        self.compare_freed(&view);
        self.world.check();
        let unfollowed = std::mem::take(&mut self.unfollowed);
        self.follower.apply(&unfollowed).unwrap();
        assert_eq!(self.follower.digest(), view.digest(), "what both nodes have written");
    }

    /// Nothing is freed that somebody can read, and nothing twice. What nothing uses is freed once nothing is left to do.
    fn compare_freed(&self, view: &View) {
        let copies = view.freed(NodeId(1), None, usize::MAX).unwrap();
        let freed: BTreeSet<BlockId> = copies.iter().map(|copy| copy.block).collect();
        assert_eq!(copies.len(), freed.len(), "some blocks were freed in two ticks");
        let used = &freed - &self.model.unused_blocks();
        assert!(used.is_empty(), "freed and still used: {used:?}");
        if !view.has_leftovers() {
            let forgotten = &self.model.dead_blocks() - &freed;
            assert!(forgotten.is_empty(), "dead and not freed: {forgotten:?}");
        }
    }

    /// Deletes everything in any order, and looks for rows that nobody needs.
    fn end(&mut self) {
        self.settle();
        self.compare();
        self.run(Operation::Compare(Comparison::default()));
        while let Some(removal) = self.removal() {
            self.run(removal);
        }
        self.settle();
        self.compare();
        assert!(self.model.dead_blocks() == self.model.published, "and all of them are freed");
        for node in self.world.view().nodes().unwrap() {
            let copies = self.world.view().freed(node.id, None, usize::MAX).unwrap();
            self.run(Operation::Change(Change::AcknowledgeFreed { node: node.id, copies }));
        }
        self.world.check();
        self.model.compare_rows_left(&self.world.view());
    }

    fn note(&mut self, what: &'static str) {
        *self.met.entry(what).or_default() += 1;
    }

    fn below(&self, bound: u64) -> u64 {
        self.seed.below(bound)
    }
}

/// The front of a range that is done, and the rest of so many bytes.
fn split(change: &Change, left: u64) -> (Change, Change) {
    let (mut front, mut rest) = (change.clone(), change.clone());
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
        _ => panic!("this is done as a whole: {change:?}"),
    }
    (front, rest)
}

/// What a request asks for, without its thousands of extents.
fn beginning(request: &Request) -> String {
    format!("{request:?}").chars().take(1000).collect()
}

/// Compares all files that a view has. Of each that differs it tells the first byte that does, if there is one.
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
