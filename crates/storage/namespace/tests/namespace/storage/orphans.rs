//! Orphaned blocks: stored on nodes but never published. Collection must never delete live data.

use std::collections::{BTreeMap, BTreeSet};

use namespace::{LEASE_TICKS, View};
use runtime::Seed;
use types::{
    BlockId, Change, Content, Create, FileKind, Lin, NewExtent, NewInode, NodeId, Operation, Outcome, ReplicaSet,
    SessionId, SnapshotState,
};

use crate::fixture::{Fixture, extent, name, new_inode};

const SEEDS: u64 = 4;
const STEPS: u64 = 400;

#[test]
fn unpublished_block_is_orphan_after_mark_or_session_end() {
    let (mut fixture, session) = Fixture::with_pool();
    let block = |sequence| BlockId { session, sequence };
    let blocks = [1, 2, 3].map(block);
    let before = fixture.view();
    let file = fixture.file(Lin::ROOT, "file");
    fixture.write(file, Content::Extents(vec![extent(session, 2, 0, 10)])).unwrap();
    assert!(fixture.view().orphaned_blocks(&blocks).unwrap().is_empty(), "all may still be published");
    fixture.run(Operation::RaiseBlockMark { session, mark: 3 }).unwrap();
    assert_eq!(fixture.view().orphaned_blocks(&blocks).unwrap(), [block(1)]);
    fixture.tick(LEASE_TICKS + 1);
    assert_eq!(fixture.view().orphaned_blocks(&blocks).unwrap(), [block(1), block(3)], "the lease has expired");
    fixture.run(Operation::CloseSession { session }).unwrap();
    assert_eq!(fixture.view().orphaned_blocks(&blocks).unwrap(), [block(1), block(3)]);
    fixture.snapshot("snapshot");
    fixture.remove(Lin::ROOT, "file").unwrap();
    assert_eq!(fixture.view().orphaned_blocks(&blocks).unwrap(), [block(1), block(3)], "a snapshot uses the second");
    assert!(before.orphaned_blocks(&blocks).unwrap().is_empty(), "a stale view answers conservatively");
    assert_eq!(blocks.map(|block| fixture.view().uses_block(block).unwrap()), [false, true, false]);
}

#[test]
fn block_is_publishable_until_published_or_abandoned() {
    let (mut fixture, session) = Fixture::with_pool();
    let may_be = |fixture: &Fixture| {
        [1, 2, 3].map(|sequence| fixture.view().may_be_published(BlockId { session, sequence }).unwrap())
    };
    assert_eq!(may_be(&fixture), [true, true, true]);
    let file = fixture.file(Lin::ROOT, "file");
    fixture.write(file, Content::Extents(vec![extent(session, 2, 0, 10)])).unwrap();
    fixture.remove(Lin::ROOT, "file").unwrap();
    assert_eq!(may_be(&fixture), [true, false, true], "a block is published only once");
    fixture.run(Operation::RaiseBlockMark { session, mark: 3 }).unwrap();
    assert_eq!(may_be(&fixture), [false, false, true]);
    fixture.tick(LEASE_TICKS + 1);
    assert_eq!(may_be(&fixture), [false, false, false], "the lease has expired");
}

#[test]
fn session_newer_than_view_is_not_ended() {
    let mut fixture = Fixture::new();
    let before = fixture.view();
    let session = fixture.open_session();
    let block = BlockId { session, sequence: 1 };
    assert!(before.orphaned_blocks(&[block]).unwrap().is_empty() && before.may_be_published(block).unwrap());
    fixture.run(Operation::CloseSession { session }).unwrap();
    assert_eq!(fixture.view().orphaned_blocks(&[block]).unwrap(), [block]);
    assert!(before.orphaned_blocks(&[block]).unwrap().is_empty());
}

#[test]
fn collection_keeps_live_blocks_and_removes_all_others() {
    for seed in testkit::seeds(SEEDS) {
        let mut simulation = Simulation::new(seed);
        for _ in 0..testkit::steps(STEPS) {
            simulation.step();
            simulation.assert_readable();
        }
        simulation.end();
    }
}

/// A state machine and the blocks stored on its three nodes.
struct Simulation {
    seed: Seed,
    fixture: Fixture,
    nodes: Vec<NodeId>,
    stored: BTreeMap<NodeId, BTreeSet<BlockId>>,
    /// The nodes that acknowledged each block.
    acknowledged: BTreeMap<BlockId, BTreeSet<NodeId>>,
    /// Stale views for slow collectors.
    views: Vec<View>,
    sessions: Vec<SessionId>,
    blocks: u64,
}

impl Simulation {
    fn new(seed: Seed) -> Self {
        let (fixture, session) = Fixture::with_pool();
        let nodes: Vec<_> = fixture.view().nodes().unwrap().into_iter().map(|node| node.id).collect();
        Self {
            seed,
            stored: nodes.iter().map(|&node| (node, BTreeSet::new())).collect(),
            views: vec![fixture.view()],
            fixture,
            nodes,
            acknowledged: BTreeMap::new(),
            sessions: vec![session],
            blocks: 0,
        }
    }

    fn step(&mut self) {
        match self.below(24) {
            0..=5 => self.put(),
            6..=10 => self.publish(),
            11 | 12 => drop(self.fixture.remove(Lin::ROOT, &self.file())),
            13 => drop(self.fixture.change(Change::cluster_snapshot(format!("s{}", self.below(3))))),
            14 => self.drop_snapshot(),
            15 => {
                let session = self.session();
                let mark = self.below(self.blocks + 1);
                drop(self.fixture.run(Operation::RaiseBlockMark { session, mark }));
            }
            16 => drop(self.fixture.run(Operation::CloseSession { session: self.session() })),
            17 => {
                let opened = self.fixture.open_session();
                self.sessions.push(opened);
            }
            18 => self.fixture.tick([1, 7, LEASE_TICKS, LEASE_TICKS + 1][self.seed.below(4) as usize]),
            19 => self.reclaim(),
            20 => self.views.push(self.fixture.view()),
            _ => self.collect(),
        }
    }

    /// Stores a new block on some nodes, or delivers an old one late.
    fn put(&mut self) {
        if self.below(4) == 0 && !self.acknowledged.is_empty() {
            let index = self.below(self.acknowledged.len() as u64) as usize;
            let block = *self.acknowledged.keys().nth(index).unwrap();
            let node = self.node();
            self.stored.get_mut(&node).unwrap().insert(block);
            return;
        }
        self.blocks += 1;
        let block = BlockId { session: self.session(), sequence: self.blocks };
        let missing = self.node();
        let to: BTreeSet<_> =
            self.nodes.iter().copied().filter(|&node| node != missing || self.below(2) == 0).collect();
        for node in &to {
            self.stored.get_mut(node).unwrap().insert(block);
        }
        self.acknowledged.insert(block, to);
    }

    /// Tries to publish a recent block in a new or existing file, ignoring rejections.
    fn publish(&mut self) {
        let last: Vec<BlockId> = self.acknowledged.keys().rev().take(8).copied().collect();
        if last.is_empty() {
            return;
        }
        let block = last[self.below(last.len() as u64) as usize];
        let new = self.extent(block, self.below(3) * 10);
        let change = match self.fixture.view().lookup(Lin::ROOT, &name(&self.file())) {
            Ok(entry) if self.below(2) == 0 => {
                Change::Write { lin: entry.lin, content: Content::Extents(vec![new]), mtime: None }
            }
            _ => {
                let inode = NewInode { content: Content::Extents(vec![new]), size: 100, ..new_inode(FileKind::File) };
                let parent = Lin::ROOT;
                let name = name(&self.file());
                Change::Create(Create { replace: true, ..Create::new(parent, name, inode) })
            }
        };
        drop(self.fixture.change(change));
    }

    fn extent(&self, block: BlockId, offset: u64) -> NewExtent {
        let mut new = extent(block.session, block.sequence, offset, 15);
        let pg = self.fixture.view().placement_group(new.extent.pg).unwrap();
        let replicas =
            pg.replicas.iter().enumerate().filter(|(_, replica)| self.acknowledged[&block].contains(&replica.node));
        new.acknowledged = replicas.fold(ReplicaSet::default(), |replicas, (index, _)| replicas.with(index));
        new
    }

    fn drop_snapshot(&mut self) {
        let snapshots = self.fixture.view().snapshots().unwrap();
        if let Some(snapshot) = snapshots.first() {
            drop(self.fixture.change(Change::DeleteSnapshot { snapshot: snapshot.id }));
            let rows_max = 1 + u32::try_from(self.below(5)).unwrap();
            drop(self.fixture.change(Change::DropStep { snapshot: snapshot.id, rows_max }));
        }
    }

    /// Makes a node delete its freed replicas.
    fn reclaim(&mut self) {
        let node = self.node();
        let replicas = self.fixture.view().freed(node, None, 10).unwrap();
        let on_disk = self.stored.get_mut(&node).unwrap();
        on_disk.retain(|block| !replicas.iter().any(|replica| replica.block == *block));
        self.fixture.change(Change::AcknowledgeFreed { node, replicas }).unwrap();
    }

    /// Makes a node delete orphans according to a possibly stale view.
    fn collect(&mut self) {
        self.views.push(self.fixture.view());
        let view = self.views.swap_remove(self.below(self.views.len() as u64) as usize);
        let node = self.node();
        let on_disk = self.stored.get_mut(&node).unwrap();
        let blocks: Vec<_> = on_disk.iter().copied().collect();
        for orphan in view.orphaned_blocks(&blocks).unwrap() {
            on_disk.remove(&orphan);
        }
    }

    /// Asserts that every readable block is on all nodes that acknowledged it.
    fn assert_readable(&self) {
        let view = self.fixture.view();
        let live = |snapshot: &types::Snapshot| snapshot.state == SnapshotState::Live;
        let snapshots = view.snapshots().unwrap().into_iter().filter(live);
        let views = snapshots.map(|snapshot| view.at(snapshot.id).unwrap()).chain([view.clone()]);
        for state in views {
            for entry in state.read_directory(Lin::ROOT, None, usize::MAX).unwrap() {
                for published in state.extents(entry.lin, 0, usize::MAX).unwrap() {
                    let block = published.extent.block;
                    for node in &self.acknowledged[&block] {
                        assert!(self.stored[node].contains(&block), "node {node} has lost block {block}");
                    }
                }
            }
        }
    }

    /// Deletes everything and asserts that all stored blocks become orphans.
    fn end(&mut self) {
        for session in self.sessions.clone() {
            self.fixture.run(Operation::CloseSession { session }).unwrap();
        }
        let files = self.fixture.view().read_directory(Lin::ROOT, None, usize::MAX).unwrap();
        for file in files {
            self.fixture.remove(Lin::ROOT, &file.name.to_string()).unwrap();
        }
        for snapshot in self.fixture.view().snapshots().unwrap() {
            self.fixture.change(Change::DeleteSnapshot { snapshot: snapshot.id }).unwrap();
            let step = Change::DropStep { snapshot: snapshot.id, rows_max: 10_000 };
            while self.fixture.change(step.clone()) != Ok(Outcome::Remaining(0)) {}
        }
        self.fixture.check();
        let view = self.fixture.view();
        for (node, on_disk) in &self.stored {
            let blocks: Vec<_> = on_disk.iter().copied().collect();
            assert_eq!(view.orphaned_blocks(&blocks).unwrap(), blocks, "node {node} would leak blocks");
        }
    }

    fn session(&self) -> SessionId {
        self.sessions[self.below(self.sessions.len() as u64) as usize]
    }

    fn node(&self) -> NodeId {
        self.nodes[self.below(self.nodes.len() as u64) as usize]
    }

    fn file(&self) -> String {
        format!("f{}", self.below(4))
    }

    fn below(&self, bound: u64) -> u64 {
        self.seed.below(bound)
    }
}
