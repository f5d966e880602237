//! Random histories of copies: they are lost and fetched, and replicas pass from node to node while files come and go.
//!
//! The model is what lies on which node's disk. Nodes are honest: they say at once what they have lost, and of a copy that
//! they have it once they have fetched it from whoever has one, with a replica or without. So what the state counts as a copy
//! has to be one at any time, and in the end every replica is full and has everything.
//! A failure prints the seed; `HOLDFAST_SEED=<seed>` runs it alone.

use std::collections::BTreeSet;

use runtime::Seed;
use types::{
    BlockId, Content, CopyOperation, Lin, Node, NodeId, Operation, PgId, PlacementGroup, Registration, ReplicaChange,
    ReplicaSet, ReplicaState, SessionId,
};

use crate::world::{World, extent};

const SEEDS: u64 = 8;
const STEPS: u64 = 150;
/// Nodes besides the three that have all replicas in the beginning.
const SPARE_NODES: u128 = 2;

#[test]
fn random_histories_of_copies_count_none_that_is_not_there() {
    let seeds = testkit::seeds(SEEDS);
    let is_replay = seeds.len() == 1;
    let mut passed = 0;
    for seed in seeds {
        let mut history = History::new(seed);
        (0..testkit::steps(STEPS)).for_each(|_| history.step());
        history.end();
        passed += history.passed;
    }
    println!("replicas that passed to other nodes: {passed}");
    assert!(passed > 0 || is_replay, "no replica has passed to another node");
}

struct History {
    seed: Seed,
    world: World,
    session: SessionId,
    /// The number of the last block, which is the name of its file.
    sequence: u64,
    /// The blocks in use.
    blocks: Vec<(BlockId, PgId)>,
    /// Who has which of them.
    disks: BTreeSet<(NodeId, BlockId)>,
    /// How many replicas have passed to other nodes.
    passed: usize,
}

impl History {
    fn new(seed: Seed) -> Self {
        let (mut world, session) = World::with_pool();
        for number in 0..SPARE_NODES {
            world.add_node(10 + number);
        }
        let (blocks, disks) = (Vec::new(), BTreeSet::new());
        Self { seed, world, session, sequence: 0, blocks, disks, passed: 0 }
    }

    fn step(&mut self) {
        match self.below(12) {
            0..=3 => self.write(),
            4 => self.remove(),
            5 => self.lose(),
            6 | 7 => self.fetch(),
            8 => self.give_up(),
            9 | 10 => drop(self.join()),
            _ => self.replace(),
        }
        self.compare();
    }

    /// Writes a file of one block, which some replicas have by then: two full ones are enough, others do not help.
    fn write(&mut self) {
        self.sequence += 1;
        let mut new = extent(self.session, self.sequence, 0, 10);
        let (block, pg, name) = (new.extent.block, new.extent.pg, self.sequence.to_string());
        let group = self.world.view().placement_group(pg).unwrap();
        let put: Vec<usize> = (0..group.replicas.len()).filter(|_| self.below(4) > 0).collect();
        let full = put.iter().filter(|replica| group.replicas[**replica].state == ReplicaState::Full).count();
        new.pg_version = group.version;
        new.acknowledged = put.iter().fold(ReplicaSet(0), |set, replica| set.with(*replica));
        let file = self.world.file(Lin::ROOT, &name);
        let answer = self.world.write(file, Content::Extents(vec![new]));
        assert_eq!(answer.is_ok(), full >= 2, "{full} full replicas have {block}: {answer:?}");
        if answer.is_err() {
            self.world.remove(Lin::ROOT, &name).unwrap();
            return;
        }
        self.blocks.push((block, pg));
        self.disks.extend(put.into_iter().map(|replica| (group.replicas[replica].node, block)));
    }

    /// Removes a file. What becomes of its copies is another story.
    fn remove(&mut self) {
        if self.blocks.is_empty() {
            return;
        }
        let place = self.below(self.blocks.len() as u64) as usize;
        let (block, _) = self.blocks.swap_remove(place);
        self.world.remove(Lin::ROOT, &block.sequence.to_string()).unwrap();
        self.disks.retain(|(_, other)| *other != block);
    }

    /// A node loses some of its copies, none of which is the last one.
    fn lose(&mut self) {
        let node = self.node().id;
        let mut lost = Vec::new();
        for block in self.copies_of(node) {
            let copies = self.disks.iter().filter(|(_, other)| *other == block).count();
            if copies > 1 && self.below(3) == 0 {
                self.disks.remove(&(node, block));
                lost.push(block);
            }
        }
        self.tell(CopyOperation::Lost { node, blocks: lost });
    }

    /// A node fetches some of what it is said to lack.
    fn fetch(&mut self) {
        let (node, limit) = (self.node().id, 1 + self.below(8) as usize);
        self.fetch_some(node, limit);
    }

    /// Gives how many copies that were.
    fn fetch_some(&mut self, node: NodeId, limit: usize) -> usize {
        let repairs = self.world.view().repairs(node, None, limit).unwrap();
        let blocks: Vec<BlockId> = repairs.into_iter().map(|repair| repair.block).collect();
        let fetched = blocks.len();
        self.disks.extend(blocks.iter().map(|block| (node, *block)));
        self.tell(CopyOperation::Made { node, blocks });
        fetched
    }

    /// A node deletes the copies that it need not have any more.
    fn give_up(&mut self) {
        let node = self.node().id;
        for block in self.world.view().surplus_copies(node, &self.copies_of(node), |_| true).unwrap() {
            self.disks.remove(&(node, block));
        }
    }

    /// Goes on with replicas that have passed to others; tells whether there was anything to go on with.
    fn join(&mut self) -> bool {
        let Some(since) = self.world.view().next_joining(u64::MAX).unwrap() else { return false };
        let blocks_max = 1 + u32::try_from(self.below(8)).unwrap();
        self.tell(CopyOperation::Join { since, blocks_max });
        true
    }

    /// Gives some replicas of a node to another one.
    fn replace(&mut self) {
        let (from, to) = (self.node().id, self.node());
        let groups = self.world.view().placement_groups().unwrap().into_iter();
        let groups = groups.filter(|group| group.replica_of(from).is_some() && group.replica_of(to.id).is_none());
        let groups: Vec<PlacementGroup> = groups.filter(|_| self.below(3) > 0).collect();
        let has_another = |group: &PlacementGroup| {
            group.replicas.iter().any(|replica| replica.node != from && replica.state == ReplicaState::Full)
        };
        let is_allowed = groups.iter().all(has_another);
        let (to, volume) = (to.id, to.volumes[0]);
        let change = |group: &PlacementGroup| ReplicaChange { pg: group.id, version: group.version, from, to, volume };
        let replicas = groups.iter().map(change).collect();
        let answer = self.world.run(Operation::Register(Registration::ReassignReplicas { replicas }));
        assert_eq!(answer.is_ok(), is_allowed, "{answer:?} to {groups:#?}");
        self.passed += if is_allowed { groups.len() } else { 0 };
    }

    /// Every block is somewhere, and what counts as a copy is one.
    fn compare(&self) {
        let view = self.world.view();
        for &(block, pg) in &self.blocks {
            assert!(self.disks.iter().any(|(_, other)| *other == block), "nobody has {block} any more");
            let lacking = view.short_of(pg, block).unwrap();
            for replica in view.placement_group(pg).unwrap().replicas {
                let counts = replica.state == ReplicaState::Full && !lacking.contains(&replica.node);
                let is_there = self.disks.contains(&(replica.node, block));
                assert!(is_there || !counts, "node {} is said to have {block}", replica.node);
            }
        }
        self.world.check();
    }

    /// Nothing is lost any more, and so every replica comes to have everything.
    fn end(&mut self) {
        let nodes = self.world.view().nodes().unwrap();
        loop {
            for node in &nodes {
                while self.fetch_some(node.id, 100) > 0 {}
            }
            if !self.join() {
                break;
            }
        }
        self.compare();
        let view = self.world.view();
        assert_eq!(view.backlogs().unwrap(), []);
        for group in view.placement_groups().unwrap() {
            assert!(group.replicas.iter().all(|replica| replica.state == ReplicaState::Full), "{group:#?}");
        }
    }

    fn tell(&mut self, operation: CopyOperation) {
        self.world.run(Operation::Copies(operation)).unwrap();
    }

    fn copies_of(&self, node: NodeId) -> Vec<BlockId> {
        self.disks.iter().filter(|(holder, _)| *holder == node).map(|(_, block)| *block).collect()
    }

    fn node(&self) -> Node {
        let mut nodes = self.world.view().nodes().unwrap();
        nodes.swap_remove(self.below(nodes.len() as u64) as usize)
    }

    fn below(&self, bound: u64) -> u64 {
        self.seed.below(bound)
    }
}
