//! Faults of processes, power and clocks.

use std::time::Duration;

use super::NodeFault;
use crate::{Fault, Run, Trouble};

/// The sizes of clock jumps. They lie on both sides of the limits for skew and for plausible jumps.
const JUMP_SECONDS: [i64; 6] = [1, 20, 300, 3600, 2 * 86_400, 30 * 86_400];

/// Kills a node, as SIGKILL does.
pub struct Kill;

impl NodeFault for Kill {
    fn begin(&mut self, run: &Run, node: usize) {
        run.kill(node);
        run.world.count("kill");
    }

    fn end(&mut self, run: &Run, node: usize) {
        run.nodes.start(node);
    }
}

/// Stops a node, as SIGSTOP does.
pub struct Pause;

impl NodeFault for Pause {
    fn begin(&mut self, run: &Run, node: usize) {
        run.nodes.pause(node);
        run.world.count("pause");
    }

    fn end(&mut self, run: &Run, node: usize) {
        run.nodes.resume(node);
    }
}

/// Pauses a node that has a floating address, until another one has served there. Few other faults last that long.
#[derive(Default)]
pub struct Takeover {
    node: usize,
}

impl Fault for Takeover {
    fn inject(&mut self, run: &Run) -> bool {
        let first = run.any_node();
        let can_pause = |node: &usize| run.nodes.machine(*node).addresses().len() > 1 && run.claim(*node);
        let Some(node) = (first..run.nodes.count()).chain(0..first).find(can_pause) else { return false };
        self.node = node;
        run.nodes.pause(node);
        run.world.count("takeover");
        true
    }

    fn heal(&mut self, run: &Run) {
        run.nodes.resume(self.node);
        run.release(self.node);
    }

    fn min_duration(&self) -> Duration {
        Duration::from_secs(12)
    }
}

/// Cuts a node's power between two of its file operations. It may restart the node first, so that the cut interrupts its recovery.
pub struct PowerLoss;

impl NodeFault for PowerLoss {
    fn begin(&mut self, run: &Run, node: usize) {
        if run.seed.below(4) == 0 {
            run.drive(node).cut_power();
            run.reboot(node);
        }
        run.drive(node).set_trouble(Some(Trouble::PowerCut { changes: run.seed.below(40) }));
    }

    fn end(&mut self, run: &Run, node: usize) {
        run.drive(node).cut_power();
        run.reboot(node);
    }
}

/// Cuts the power of all nodes that have no other fault, at the same moment.
#[derive(Default)]
pub struct Blackout {
    nodes: Vec<usize>,
}

impl Fault for Blackout {
    fn inject(&mut self, run: &Run) -> bool {
        self.nodes = (0..run.nodes.count()).filter(|node| run.claim(*node)).collect();
        self.nodes.iter().for_each(|node| run.drive(*node).cut_power());
        if self.nodes.len() == run.nodes.count() {
            run.world.count("blackout");
        }
        !self.nodes.is_empty()
    }

    fn heal(&mut self, run: &Run) {
        for node in self.nodes.drain(..) {
            run.reboot(node);
            run.release(node);
        }
    }
}

/// Steps a node's wall clock forward or back.
#[derive(Default)]
pub struct ClockJump {
    nanoseconds: i64,
}

impl NodeFault for ClockJump {
    fn begin(&mut self, run: &Run, node: usize) {
        self.nanoseconds = run.pick(&JUMP_SECONDS) * run.pick(&[-1_000_000_000_i64, 1_000_000_000]);
        run.nodes.machine(node).jump_clock(self.nanoseconds);
        run.world.count("clock-jump");
    }

    fn end(&mut self, run: &Run, node: usize) {
        run.nodes.machine(node).jump_clock(-self.nanoseconds);
    }
}
