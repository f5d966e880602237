//! A second machine that runs a node from a copy of its disks.

use crate::disk::{DATA, VOLUME};
use crate::{Drive, Image, Machine, Nodes, Run};

/// A copy of a node. A run has at most one at a time.
#[derive(Clone)]
pub(super) struct Twin {
    /// The index of the original.
    node: usize,
    /// Has only the copy.
    copy: Nodes,
}

impl Run {
    /// Starts a copy of a node under another address, as a cloned virtual machine does. Returns it as the only one of its
    /// [`Nodes`].
    pub fn start_clone(&self, node: usize, image: &Image) -> Nodes {
        let copy = self.add_twin(node, image);
        copy.reconfigure(0, &self.nodes.address(node), &copy.address(0));
        copy.start(0);
        copy
    }

    /// Takes a snapshot of a node with its memory, for [`Run::revert_with_memory`].
    ///
    /// A process cannot be copied, so the paused process *is* the snapshot. A twin takes its address, and continues from a
    /// copy of its disks. To the cluster, the node has thus restarted directly after the snapshot.
    pub fn snapshot_with_memory(&self, node: usize) {
        let original = self.nodes.machine(node);
        self.nodes.pause(node);
        original.reset_connections(original.ip());
        let copy = self.add_twin(node, &self.drive(node).image());
        copy.machine(0).add_address(original.ip());
        copy.start(0);
    }

    /// Discards all that a node has done since [`Run::snapshot_with_memory`]. Its old process continues on its old disks.
    /// Unlike under some hypervisors, its monotonic clock has kept running.
    pub fn revert_with_memory(&self, node: usize) {
        self.delete_twin();
        self.nodes.resume(node);
    }

    /// Switches the copy of a node off for good, if there is one. What only its disks have is lost.
    pub fn delete_twin(&self) {
        if let Some(Twin { copy, .. }) = self.shared.twin.take() {
            copy.machine(0).set_powered(false);
            copy.kill(0, || ());
            self.shared.reverted_at.set(self.world.now());
        }
    }

    /// Returns the machine that has a copy of a node, if there is one.
    pub(crate) fn twin_of(&self, node: usize) -> Option<Machine> {
        self.shared.twin.borrow().as_ref().filter(|twin| twin.node == node).map(|twin| twin.copy.machine(0).clone())
    }

    fn add_twin(&self, node: usize, image: &Image) -> Nodes {
        let name = format!("{}-twin-{}", self.nodes.machine(node).name(), self.world.now().as_millis());
        let copy = self.nodes.prepare_copy(node, &name);
        let drive = Drive::attach(&self.world, copy.machine(0));
        [DATA, VOLUME].into_iter().for_each(|dir| drive.put_back(image, dir));
        let previous = self.shared.twin.replace(Some(Twin { node, copy: copy.clone() }));
        assert!(previous.is_none(), "a run has one twin at a time");
        copy
    }
}
