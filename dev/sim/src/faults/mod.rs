//! The faults of machines, disks and the network.

mod disk;
mod machine;
mod network;

pub use disk::{DiskErrors, FlippedBit, FullDisk, OlderMetadata, SlowDisk};
pub use machine::{Blackout, ClockJump, Kill, Pause, PowerLoss, Takeover};
pub use network::{CutOffClient, Isolation, Partition, SlowLink};

use crate::{Fault, Run};

/// A fault of one node. [`OnNode`] chooses the node.
pub trait NodeFault {
    /// Begins the fault.
    fn begin(&mut self, run: &Run, node: usize);

    /// Ends the fault.
    fn end(&mut self, run: &Run, node: usize);
}

/// Injects a fault into a random node that has no other.
pub struct OnNode<F> {
    fault: F,
    node: usize,
}

impl<F> OnNode<F> {
    /// Wraps a fault.
    pub fn new(fault: F) -> Self {
        Self { fault, node: 0 }
    }
}

impl<F: NodeFault> Fault for OnNode<F> {
    fn inject(&mut self, run: &Run) -> bool {
        self.node = run.any_node();
        let is_free = run.claim(self.node);
        if is_free {
            self.fault.begin(run, self.node);
        }
        is_free
    }

    fn heal(&mut self, run: &Run) {
        self.fault.end(run, self.node);
        run.release(self.node);
    }
}
