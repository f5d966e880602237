//! Deliberate bugs, which show that random runs can fail.

use clap::ValueEnum;

use crate::{Nodes, Run};

/// A bug to plant. The last five need a build with `dev/sim/planted/bugs.patch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Bug {
    /// Nodes acknowledge writes before they make them
    EarlyAck,
    /// Nodes do not sync their Raft logs
    UnsyncedLog,
    /// Nodes do not notice that their volumes are newer than the metadata
    UnnoticedRevert,
    /// Nodes take a clone, or a process that was resumed from a snapshot, for the original
    UnnoticedClone,
    /// The backup planner does not walk a directory that has moved
    UnwalkedDirectory,
    /// A prune does not mark the backups that were committed while it ran
    UnmarkedBackup,
    /// A prune does not notice the blocks that were tiered while it ran
    StaleTieredBlocks,
    /// The sweep deletes the objects of an unfinished backup
    SweptOpenJob,
    /// A replay applies changes that were made under a lock which another client has held since
    IgnoredLock,
    /// A mount removes a name that it has lost to another client
    LateRemoval,
    /// A node commits an NFS client's buffered writes after that client has lost its locks
    UnfencedWrite,
    /// A standby keeps the settings that were made during its test
    KeptTestSettings,
    /// A rewrite ignores a write that came after it had read the range
    BlindRewrite,
    /// Blocks are deleted before the copies of the metadata know that they are unused
    UncopiedDeletion,
    /// A mount that has lost its leases discards its change log
    DiscardedLog,
    /// A cluster that has lost the end of its history issues the same IDs again
    RepeatedIds,
    /// A resumed CA rotation can lose its new key
    RotationRace,
    /// A node keeps serving at a floating address that it has lost
    NoFence,
    /// A directory snapshot loses the rows of a file that has been removed
    TrimmedCoveredRow,
}

impl Bug {
    /// Takes the step that must precede the nodes' start.
    pub(super) fn prepare(self, nodes: &Nodes) {
        if self == Self::EarlyAck {
            (0..nodes.count()).for_each(|node| nodes.set_variable(node, "HOLDFAST_TEST_EARLY_ACK", "1"));
        }
    }

    pub(super) fn plant(self, run: &Run) {
        if self == Self::UnsyncedLog {
            (0..run.nodes.count()).for_each(|node| run.drive(node).ignore_log_syncs());
        }
        if let Some(point) = self.fault_point() {
            run.world.enable_fault_point(point, 1);
        }
    }

    /// Returns the fault point that enables this bug. It fires, and is counted, whenever it is asked.
    pub const fn fault_point(self) -> Option<&'static str> {
        match self {
            // The state machine cannot ask for fault points, so its patch reads the command line.
            Self::EarlyAck | Self::UnsyncedLog | Self::TrimmedCoveredRow => None,
            Self::UnnoticedRevert => Some("planted-unnoticed-revert"),
            Self::UnnoticedClone => Some("planted-unnoticed-clone"),
            Self::UnwalkedDirectory => Some("planted-unwalked-directory"),
            Self::UnmarkedBackup => Some("planted-unmarked-backup"),
            Self::StaleTieredBlocks => Some("planted-stale-tiered-blocks"),
            Self::SweptOpenJob => Some("planted-swept-open-job"),
            Self::IgnoredLock => Some("planted-ignored-lock"),
            Self::LateRemoval => Some("planted-late-removal"),
            Self::UnfencedWrite => Some("planted-unfenced-write"),
            Self::KeptTestSettings => Some("planted-kept-test-settings"),
            Self::BlindRewrite => Some("planted-blind-rewrite"),
            Self::UncopiedDeletion => Some("planted-uncopied-deletion"),
            Self::DiscardedLog => Some("planted-discarded-log"),
            Self::RepeatedIds => Some("planted-repeated-ids"),
            Self::RotationRace => Some("planted-rotation-race"),
            Self::NoFence => Some("planted-no-fence"),
        }
    }
}
