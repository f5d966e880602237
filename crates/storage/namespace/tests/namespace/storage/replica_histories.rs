//! Randomized test of replica loss, repair and reassignment while files are created and deleted.
//!
//! The model tracks each node's disk. Nodes report losses immediately and repairs only after fetching. Every replica
//! that the state counts must therefore exist at all times, and eventually all replicas must be active and complete. A
//! failure prints its seed; rerun it with `HOLDFAST_SEED=<seed>`.

use std::collections::BTreeSet;

use runtime::Seed;
use types::{
    BlockId, Content, GroupChange, Lin, Node, NodeId, Operation, PgId, PoolOperation, ReplicaChange, ReplicaOperation,
    ReplicaSet, ReplicaState, SessionId,
};

use crate::fixture::{Fixture, extent};

const SEEDS: u64 = 2;
const STEPS: u64 = 150;
/// Nodes in addition to the three initial replica nodes.
const SPARE_NODES: u128 = 2;

#[test]
fn state_never_counts_a_missing_replica() {
    let mut reassigned = 0;
    for seed in testkit::seeds(SEEDS) {
        let mut history = History::new(seed);
        (0..testkit::steps(STEPS)).for_each(|_| history.step());
        history.end();
        reassigned += history.reassigned;
    }
    println!("reassigned replicas: {reassigned}");
    assert!(reassigned > 0 || !testkit::uses_fixed_seeds(), "no replica was reassigned");
}

struct History {
    seed: Seed,
    fixture: Fixture,
    session: SessionId,
    /// The last block sequence number, also used as the file name.
    sequence: u64,
    /// Live blocks.
    blocks: Vec<(BlockId, PgId)>,
    /// The replicas that exist on disk.
    disks: BTreeSet<(NodeId, BlockId)>,
    reassigned: usize,
}

impl History {
    fn new(seed: Seed) -> Self {
        let (mut fixture, session) = Fixture::with_pool();
        for number in 0..SPARE_NODES {
            fixture.add_node(10 + number);
        }
        let blocks = Vec::new();
        let disks = BTreeSet::new();
        Self { seed, fixture, session, sequence: 0, blocks, disks, reassigned: 0 }
    }

    fn step(&mut self) {
        match self.below(12) {
            0..=3 => self.write(),
            4 => self.remove(),
            5 => self.lose(),
            6 | 7 => self.fetch(),
            8 => self.delete_strays(),
            9 | 10 => drop(self.backfill()),
            _ => self.replace(),
        }
        self.compare();
    }

    /// Writes a one-block file to a random set of replicas. It succeeds if two of them are active.
    fn write(&mut self) {
        self.sequence += 1;
        let mut new = extent(self.session, self.sequence, 0, 10);
        let block = new.extent.block;
        let pg = new.extent.pg;
        let name = self.sequence.to_string();
        let group = self.fixture.view().placement_group(pg).unwrap();
        let put: Vec<usize> = (0..group.replicas.len()).filter(|_| self.below(4) > 0).collect();
        let active = put.iter().filter(|replica| group.replicas[**replica].state.counts_towards_quorum()).count();
        new.pg_version = group.version;
        new.acknowledged = put.iter().fold(ReplicaSet(0), |set, replica| set.with(*replica));
        let file = self.fixture.file(Lin::ROOT, &name);
        let result = self.fixture.write(file, Content::Extents(vec![new]));
        assert_eq!(result.is_ok(), active >= 2, "{active} active replicas have {block}: {result:?}");
        if result.is_err() {
            self.fixture.remove(Lin::ROOT, &name).unwrap();
            return;
        }
        self.blocks.push((block, pg));
        self.disks.extend(put.into_iter().map(|replica| (group.replicas[replica].node, block)));
    }

    /// Removes a file. Deletion of its replicas is not modelled.
    fn remove(&mut self) {
        if self.blocks.is_empty() {
            return;
        }
        let index = self.below(self.blocks.len() as u64) as usize;
        let (block, _) = self.blocks.swap_remove(index);
        self.fixture.remove(Lin::ROOT, &block.sequence.to_string()).unwrap();
        self.disks.retain(|(_, other)| *other != block);
    }

    /// Makes a node lose some replicas, but never a block's last.
    fn lose(&mut self) {
        let node = self.node().id;
        let mut lost = Vec::new();
        for block in self.blocks_on(node) {
            let copies = self.disks.iter().filter(|(_, other)| *other == block).count();
            if copies > 1 && self.below(3) == 0 {
                self.disks.remove(&(node, block));
                lost.push(block);
            }
        }
        self.report(ReplicaOperation::Lost { node, blocks: lost });
    }

    /// Makes a node repair some of its missing replicas.
    fn fetch(&mut self) {
        let node = self.node().id;
        let limit = 1 + self.below(8) as usize;
        self.fetch_some(node, limit);
    }

    /// Returns the number of replicas repaired.
    fn fetch_some(&mut self, node: NodeId, limit: usize) -> usize {
        let repairs = self.fixture.view().repairs(node, None, limit).unwrap();
        let blocks: Vec<BlockId> = repairs.into_iter().map(|repair| repair.block).collect();
        let fetched = blocks.len();
        self.disks.extend(blocks.iter().map(|block| (node, *block)));
        self.report(ReplicaOperation::Repaired { node, volume: self.fixture.volume(node).volume, blocks });
        fetched
    }

    /// Makes a node delete its stray replicas.
    fn delete_strays(&mut self) {
        let node = self.node().id;
        for block in self
            .fixture
            .view()
            .stray_replicas(self.fixture.volume(node).volume, &self.blocks_on(node), |_| true)
            .unwrap()
        {
            self.disks.remove(&(node, block));
        }
    }

    /// Advances a backfill and returns whether there was one.
    fn backfill(&mut self) -> bool {
        let groups = self.fixture.view().next_backfills(u64::MAX).unwrap();
        if groups.is_empty() {
            return false;
        }
        let blocks_max = 1 + u32::try_from(self.below(8)).unwrap();
        self.report(ReplicaOperation::Backfill { groups, blocks_max });
        true
    }

    /// Tries a random change to the replicas of a random group.
    fn replace(&mut self) {
        let group = self.fixture.view().placement_group(PgId(1 + self.below(4) as u32)).unwrap();
        let from = group.replicas[self.below(group.replicas.len() as u64) as usize].node;
        let to = self.fixture.volume(self.node().id);
        let change = match self.below(4) {
            0 => ReplicaChange::Add { to, replaces: None },
            1 if group.replicas.len() == 3 => ReplicaChange::Add { to, replaces: Some(from) },
            1 | 2 => ReplicaChange::Remove { node: from },
            _ => ReplicaChange::Replace { from, to },
        };
        let change = GroupChange { pg: group.id, version: group.version, change };
        self.reassigned += usize::from(self.fixture.run(Operation::Pool(PoolOperation::Change(change))).is_ok());
    }

    /// Asserts that no block is lost and that every counted replica exists.
    fn compare(&self) {
        let view = self.fixture.view();
        for &(block, pg) in &self.blocks {
            assert!(self.disks.iter().any(|(_, other)| *other == block), "no node has {block}");
            let lacking = view.nodes_missing(pg, block).unwrap();
            for replica in view.placement_group(pg).unwrap().replicas {
                let counts = replica.state == ReplicaState::Active && !lacking.contains(&replica.node);
                let on_disk = self.disks.contains(&(replica.node, block));
                assert!(on_disk || !counts, "state wrongly counts {block} on node {}", replica.node);
            }
        }
        self.fixture.check();
    }

    /// Repairs everything and asserts that all replicas become active.
    fn end(&mut self) {
        let nodes = self.fixture.view().nodes().unwrap();
        // Only a backfill step removes the repairs of a node that has left a group, so the two must alternate.
        for _ in 0..10_000 {
            let fetched: usize = nodes.iter().map(|node| self.fetch_some(node.id, 100)).sum();
            if !self.backfill() && fetched == 0 {
                break;
            }
        }
        self.compare();
        let view = self.fixture.view();
        assert_eq!(view.backlogs().unwrap(), []);
        for group in view.placement_groups().unwrap() {
            assert!(group.replicas.iter().all(|replica| replica.state == ReplicaState::Active), "{group:#?}");
        }
    }

    fn report(&mut self, operation: ReplicaOperation) {
        self.fixture.run(Operation::Replicas(operation)).unwrap();
    }

    fn blocks_on(&self, node: NodeId) -> Vec<BlockId> {
        self.disks.iter().filter(|(owner, _)| *owner == node).map(|(_, block)| *block).collect()
    }

    fn node(&self) -> Node {
        let mut nodes = self.fixture.view().nodes().unwrap();
        nodes.swap_remove(self.below(nodes.len() as u64) as usize)
    }

    fn below(&self, bound: u64) -> u64 {
        self.seed.below(bound)
    }
}
