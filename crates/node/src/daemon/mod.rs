//! The state of the process that RPC handlers and the lifecycle share.

mod command;
mod data_dir;
mod member;
mod platform;
mod requests;
mod tokens;

use std::sync::{Arc, OnceLock};

use blockstore::volumes::Opener;
use blockstore::{BlockStoreMetrics, Context};
use runtime::Tasks;
use tokio::sync::{mpsc, watch};
use types::ErrorKind;
use wire::{Failure, code};

use crate::config::{Config, mebibytes};

pub use self::command::{Bootstrapped, COMMAND_QUEUE, Command, Joined};
pub use self::data_dir::DataDir;
pub use self::member::Member;
pub use self::platform::Platform;
pub use self::requests::RequestTracker;

/// The process, whether or not it has joined a cluster.
pub struct Daemon {
    pub platform: Platform,
    pub config: Config,
    pub dir: DataDir,
    /// The queue of the task that bootstraps or joins a cluster.
    pub commands: mpsc::Sender<Command>,
    pub requests: RequestTracker,
    /// Whether the node is a member that accepts requests; reported by the health service.
    pub serving: watch::Sender<bool>,
    /// The task group of the gRPC servers.
    pub listeners: Tasks,
    /// Serves backup workers, once the backup runner has started.
    pub work: backup::WorkService,
    /// Registered once, because volumes are opened again if a join is retried.
    block_metrics: BlockStoreMetrics,
    stage: Stage,
}

/// Whether the process is starting, unjoined or a member.
#[derive(Default)]
struct Stage {
    member: OnceLock<Arc<Member>>,
    /// Set once the data directory is known to hold no membership.
    is_unjoined: OnceLock<()>,
}

impl Stage {
    fn member(&self) -> Result<&Arc<Member>, Failure> {
        self.member.get().ok_or_else(|| match self.is_unjoined.get() {
            // Opening the state store can take minutes, so this error is retryable.
            None => Failure::new(ErrorKind::Unavailable, code::STARTING, "node is starting: try again shortly"),
            Some(()) => Failure::new(
                ErrorKind::Conflict,
                code::NO_CLUSTER,
                "this node does not belong to a cluster yet: run `holdfast cluster init` or \
                 `holdfast cluster join TOKEN`",
            ),
        })
    }
}

impl Daemon {
    /// Creates a daemon in the starting stage.
    pub fn new(platform: Platform, config: Config, dir: DataDir, commands: mpsc::Sender<Command>) -> Self {
        let block_metrics = BlockStoreMetrics::new(&platform.metrics);
        let requests = RequestTracker::new(&platform.metrics, &platform.seed);
        let listeners = platform.tasks.child("listeners");
        Self {
            platform,
            config,
            dir,
            commands,
            requests,
            serving: watch::Sender::new(false),
            listeners,
            work: backup::WorkService::default(),
            block_metrics,
            stage: Stage::default(),
        }
    }

    /// Returns an opener with the configured volume settings.
    pub fn volume_opener(&self) -> Opener {
        let Platform { clock, files, tasks, seed, .. } = self.platform.clone();
        let blocks = &self.config.blocks;
        Opener {
            clock,
            segment_bytes: mebibytes(blocks.segment_mib),
            reserve_bytes: mebibytes(blocks.reserve_mib),
            capacity_bytes: blocks.capacity_mib.map(mebibytes),
            context: Context { files, tasks, seed, metrics: self.block_metrics.clone() },
        }
    }

    /// Returns the member.
    ///
    /// # Errors
    /// The node is starting, or does not belong to a cluster yet.
    pub fn member(&self) -> Result<&Arc<Member>, Failure> {
        self.stage.member()
    }

    /// Records that the node is waiting for `cluster init` or `cluster join`.
    pub fn set_unjoined(&self) {
        self.stage.is_unjoined.get_or_init(|| ());
    }

    /// Publishes the member. Called once per process.
    pub fn set_member(&self, member: Arc<Member>) {
        if self.stage.member.set(member).is_err() {
            tracing::error!("a second member was started in one process");
        }
        self.serving.send_replace(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starting_is_retryable_and_unjoined_is_not() {
        let stage = Stage::default();
        let starting = stage.member().map(drop).unwrap_err();
        assert_eq!((starting.code.as_str(), starting.is_transient()), (code::STARTING, true));
        stage.is_unjoined.get_or_init(|| ());
        let unjoined = stage.member().map(drop).unwrap_err();
        assert_eq!((unjoined.code.as_str(), unjoined.is_transient()), (code::NO_CLUSTER, false));
        assert!(unjoined.message.contains("cluster init"), "{unjoined}");
    }
}
