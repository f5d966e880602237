//! Deliberate bugs, which show that random runs can fail.

use clap::ValueEnum;

use crate::{Nodes, Run};

/// A bug to plant. All but the first two need a build with `dev/sim/planted/bugs.patch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Bug {
    /// Nodes acknowledge writes before they make them
    EarlyAck,
    /// Nodes do not sync their Raft logs
    UnsyncedLog,
    /// A mount that has lost its leases discards its change log
    DiscardedLog,
    /// A cluster that has lost the end of its history issues the same IDs again
    RepeatedIds,
    /// A resumed CA rotation can lose its new key
    RotationRace,
    /// A node keeps serving at a floating address that it has lost
    NoFence,
}

impl Bug {
    /// Takes the step that must precede the nodes' start.
    pub(super) fn prepare(self, nodes: &Nodes) {
        if self == Self::EarlyAck {
            (0..nodes.count()).for_each(|node| nodes.set_variable(node, "HOLDFAST_TEST_EARLY_ACK", "1"));
        }
    }

    pub(super) fn plant(self, run: &Run) {
        let enable = |name| run.world.enable_fault_point(name, 1);
        match self {
            Self::EarlyAck => {}
            Self::UnsyncedLog => (0..run.nodes.count()).for_each(|node| run.drive(node).ignore_log_syncs()),
            Self::DiscardedLog => enable("planted-discarded-log"),
            Self::RepeatedIds => enable("planted-repeated-ids"),
            Self::RotationRace => enable("planted-rotation-race"),
            Self::NoFence => enable("planted-no-fence"),
        }
    }
}
