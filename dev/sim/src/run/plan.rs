//! What a seed chooses from. Each run gets a subset of the faults, because a fault that is always present can hide a bug that
//! needs its absence (Groce et al., *Swarm Testing*, ISSTA 2012).

use runtime::Seed;

use super::pick;
use crate::checkers::replicas::Replicas;
use crate::faults::{
    Blackout, ClockJump, CutOffClient, DiskErrors, FlippedBit, FullDisk, Kill, OnNode, Partition, Pause, PowerLoss,
    SlowDisk, SlowLink, Takeover,
};
use crate::services::{SiteFault, SiteProblem, Sites};
use crate::workloads::{Admin, Backups, Deletions, Files, Nfs, Overwrites, Registers, Rotations, Snapshots, Undo};
use crate::world::STALL;
use crate::{Fault, Run, Workload, World};

/// The names under which faults, and events that must meet them, are counted. A search reports those that have never fired.
pub const FAULT_NAMES: &[&str] = &[
    "backup",
    "blackout",
    "ca-rotation",
    "clock-jump",
    "clone",
    "clone-of-silent-node",
    "conflict-copy",
    "cut-link",
    "cut-off-client",
    "disk-error",
    "diverged-history",
    "drain",
    "dropped-idle-connection",
    EAGER_DIVISION,
    "erasure-coded-file",
    "flipped-bit",
    "full-disk",
    "kill",
    "killed-mount",
    "lost-quorum",
    "lost-response",
    "lost-site-reply",
    "older-metadata",
    "one-way-partition",
    "partition",
    "pause",
    "paused-mount",
    "power-loss",
    "prune",
    "reverted-cluster",
    "reverted-disks",
    "reverted-memory",
    "reverted-system-disk",
    "revoked-mount",
    "site-error",
    "slow-disk",
    "slow-link",
    SLOW_REWRITE,
    "snapshot",
    "staggered-images",
    STALL,
    "swapped-disks",
    "takeover",
    "tree-deletion",
    "undo",
    "wrong-site-bytes",
    "wrong-site-status",
];

/// Delays every batch of the defragmenter before it commits, and so counts them.
pub(super) const SLOW_REWRITE: &str = "slow-rewrite";
/// The start of a table with which files go cold, and are defragmented, between their writes.
pub(crate) const SOON_COLD: &str = "[blocks]\ndefragment_after_seconds = 2\n";

/// The places in product code that can take a rare but legal path.
pub(super) const FAULT_POINTS: &[&str] = &["dropped-idle-connection", "lost-response"];

/// The fault point at which the leader divides any placement group that is well above the mean, however small.
pub(super) const EAGER_DIVISION: &str = "eager-division";

/// Creates a workload for a formed cluster.
pub(super) type NewWorkload = fn(&Run) -> Box<dyn Workload>;

/// The choices of one run.
pub(super) struct Plan {
    pub(super) nodes: usize,
    /// The end of each node's configuration.
    pub(super) tables: String,
    pub(super) workloads: Vec<NewWorkload>,
    pub(super) faults: Vec<Box<dyn Fault>>,
}

impl Plan {
    pub(super) fn draw(world: &World, seed: &Seed) -> Self {
        let mut plan = Self {
            nodes: pick(seed, &[3, 3, 3, 4, 5]),
            tables: tables(seed),
            workloads: Vec::new(),
            faults: subset(seed, 40, faults()),
        };
        // The certificates of the other workloads' clients do not follow a rotation.
        if seed.below(4) == 0 {
            plan.workloads.push(|run| Box::new(Rotations::new(run)));
        } else {
            plan.workloads = subset(seed, 75, workloads());
            // It has a seed of its own, so that it does not change the other choices.
            if world.seed("has-undo").below(3) == 0 {
                plan.workloads.push(|run| Box::new(Undo::new(run)));
            }
            if world.seed("has-deletions").below(3) == 0 {
                plan.workloads.push(|run| Box::new(Deletions::new(run)));
            }
            if world.seed("has-overwrites").below(2) == 0 {
                plan.workloads.push(|run| Box::new(Overwrites::new(run)));
            }
        }
        if seed.below(3) == 0 {
            plan.tables.push_str(Nfs::TABLES);
            plan.faults.push(Box::new(Takeover::default()));
            plan.workloads.push(|run| Box::new(Nfs::new(run)));
        }
        if seed.below(3) == 0 {
            plan.faults.extend(subset(seed, 50, site_faults(&Sites::install(world))));
            plan.workloads.push(|run| Box::new(Backups::new(run)));
        }
        if seed.below(2) == 0 {
            plan.workloads.push(|run| Box::new(Replicas::new(run)));
        }
        if seed.below(2) == 0 {
            plan.workloads.push(|run| Box::new(Snapshots::new(run)));
        }
        // It comes last, because its healing waits for the cluster. Drains and erasure coding need a fourth node.
        let admin_percent = if plan.nodes > 3 { 70 } else { 25 };
        if seed.below(100) < admin_percent {
            plan.workloads.push(|run| Box::new(Admin::new(run)));
        }
        plan
    }
}

fn workloads() -> Vec<NewWorkload> {
    let all: [NewWorkload; 2] = [|_| Box::new(Registers::default()), |run| Box::new(Files::new(run))];
    all.into()
}

pub(super) fn site_faults(sites: &Sites) -> Vec<Box<dyn Fault>> {
    vec![Box::new(SiteFault::new(sites, SiteProblem::Error)), Box::new(SiteFault::new(sites, SiteProblem::LostReply))]
}

fn faults() -> Vec<Box<dyn Fault>> {
    vec![
        Box::new(Partition::default()),
        Box::new(CutOffClient::default()),
        Box::new(SlowLink::default()),
        Box::new(OnNode::new(Kill)),
        Box::new(OnNode::new(Pause)),
        Box::new(OnNode::new(PowerLoss)),
        Box::new(Blackout::default()),
        Box::new(OnNode::new(ClockJump::default())),
        Box::new(OnNode::new(DiskErrors)),
        Box::new(OnNode::new(FullDisk)),
        Box::new(OnNode::new(SlowDisk)),
        Box::new(FlippedBit),
    ]
}

/// Small segments and logs make a short run reach compaction and Raft snapshots. The lease also sets the length of a quarantine.
pub(super) fn tables(seed: &Seed) -> String {
    format!(
        "{SOON_COLD}segment_mib = {}\n[metadata]\n{}\n[sessions]\nlease_seconds = {}\n",
        pick(seed, &[1, 1, 4]),
        pick(
            seed,
            &["log_entries = 1000\nkeep_log_for_absent_nodes = false", "log_entries = 1000", "log_entries = 50000"]
        ),
        pick(seed, &[120, 180]),
    )
}

/// Keeps one of `all`, and each other one with a probability of `percent`.
fn subset<T>(seed: &Seed, percent: u64, all: Vec<T>) -> Vec<T> {
    let certain = seed.below(all.len() as u64);
    let kept = (0_u64..).zip(all).filter(|(index, _)| *index == certain || seed.below(100) < percent);
    kept.map(|(_, item)| item).collect()
}
