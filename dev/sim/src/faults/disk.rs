//! Faults of disks.
//!
//! Only [`Run::fragile_node`] ever loses durable data. A write is acknowledged with two copies, so a second such node could
//! destroy data without any bug.

use std::time::Duration;

use super::NodeFault;
use crate::disk::{DATA, RAFT_LOG, VOLUME};
use crate::{Fault, Image, Run, Trouble};

const RAFT: &str = "data/raft";
/// The start of a table holds rows. Its end holds times and identifiers that no seed decides.
const TABLE_BYTES: u64 = 16;

/// Fails some or all operations on a node's data directory or volume.
pub struct DiskErrors;

impl NodeFault for DiskErrors {
    fn begin(&mut self, run: &Run, node: usize) {
        let trouble = Trouble::Errors { dir: run.pick(&[DATA, VOLUME]), one_in: run.pick(&[1, 5, 30]) };
        run.drive(node).set_trouble(Some(trouble));
    }

    fn end(&mut self, run: &Run, node: usize) {
        run.drive(node).set_trouble(None);
    }
}

/// Leaves no space for a node's data directory or volume.
pub struct FullDisk;

impl NodeFault for FullDisk {
    fn begin(&mut self, run: &Run, node: usize) {
        run.drive(node).set_trouble(Some(Trouble::Full { dir: run.pick(&[DATA, VOLUME]) }));
    }

    fn end(&mut self, run: &Run, node: usize) {
        run.drive(node).set_trouble(None);
    }
}

/// Delays a node's blocking work.
pub struct SlowDisk;

impl NodeFault for SlowDisk {
    fn begin(&mut self, run: &Run, node: usize) {
        run.nodes.machine(node).set_disk_delay(Duration::from_millis(run.pick(&[20, 200, 3000])));
        run.world.count("slow-disk");
    }

    fn end(&mut self, run: &Run, node: usize) {
        run.nodes.machine(node).set_disk_delay(run.disk_delay());
    }
}

/// Flips a bit in a segment, the Raft log or the state store of the fragile node.
pub struct FlippedBit;

impl Fault for FlippedBit {
    fn inject(&mut self, run: &Run) -> bool {
        let node = run.fragile_node();
        if !run.claim(node) {
            return false;
        }
        let drive = run.drive(node);
        let has_flipped = if run.seed.below(2) == 0 {
            drive.flip_bit(VOLUME, "segment", |length| length)
        } else {
            // A node verifies its metadata when it starts, and otherwise only after weeks.
            run.kill(node);
            match run.seed.below(2) {
                // Damage to the last record cannot be told from a torn write.
                0 => drive.flip_bit(RAFT_LOG, "log", |length| length / 2),
                _ => drive.flip_bit("data/raft/state", "sst", |_| TABLE_BYTES),
            }
        };
        if has_flipped {
            run.world.count("flipped-bit");
        }
        true
    }

    fn heal(&mut self, run: &Run) {
        run.nodes.start(run.fragile_node());
        run.release(run.fragile_node());
    }
}

/// Copies the fragile node's metadata, and puts the copy back when it is healed. The volume stays.
///
/// No other fault may overlap it. The node forgets entries that it has acknowledged, so the others must have them all.
#[derive(Default)]
pub struct OlderMetadata {
    image: Option<Image>,
}

impl Fault for OlderMetadata {
    fn inject(&mut self, run: &Run) -> bool {
        self.image = Some(run.copy_files(run.fragile_node()));
        true
    }

    fn heal(&mut self, run: &Run) {
        let Some(image) = self.image.take() else { return };
        let node = run.fragile_node();
        run.kill(node);
        // The other nodes elect a leader, which gives each of them all committed entries.
        run.world.advance(Duration::from_secs(10));
        run.drive(node).put_back(&image, RAFT);
        run.world.count("older-metadata");
        run.nodes.start(node);
    }
}
