//! The state of the process that RPC handlers and the lifecycle share.

mod certificates;
mod command;
mod data_dir;
mod limits;
mod links;
mod member;
mod repair;
mod requests;

use std::sync::{Arc, OnceLock};

use accounts::AccountContext;
use audit::{Accesses, Observations};
use auth::{Keystore, KeystoreError};
use blockstore::volumes::Opener;
use blockstore::{BlockStoreMetrics, Context};
use cluster::ClusterError;
use exports::ExportContext;
use runtime::{Clock, Files, Metrics, Seed, Tasks};
use service::{AuditContext, FileContext, Provider};
use tokio::sync::{mpsc, watch};
use types::problem::Remedy;
use types::{ErrorKind, Timestamp};
use wire::{ErrorCode, Failure};

use self::certificates::ListenerCertificates;
use self::limits::Limits;
use self::links::LinkListener;
use self::repair::RepairState;
use crate::cli::Arguments;
use crate::config::{Config, mebibytes};
use crate::{NodeError, Result};

pub use self::command::{COMMAND_QUEUE, Command, NewVolume};
pub use self::data_dir::DataDir;
pub use self::links::LinkSwitch;
pub use self::member::{Member, client_identity, connect_to_issuer};
pub use self::requests::RequestTracker;

/// The process, whether or not it has joined a cluster.
pub struct Daemon {
    pub platform: Platform,
    pub config: Config,
    pub config_file: Option<std::path::PathBuf>,
    /// Whether `--force-new-cluster` was given.
    pub force_new_cluster: bool,
    /// Whether `--reuse-volumes` was given.
    pub reuse_volumes: bool,
    pub dir: DataDir,
    /// The queue of the task that changes the identity file.
    pub commands: mpsc::Sender<Command>,
    pub requests: Arc<RequestTracker>,
    pub limits: Limits,
    /// Denials, logins and other events on their way to the audit log.
    pub observations: Arc<Observations>,
    /// Reads and denials on their way to the file audit.
    pub accesses: Arc<Accesses>,
    /// Whether the node is a member that accepts requests; reported by the health service.
    pub serving: watch::Sender<bool>,
    /// The task group of the gRPC servers.
    pub listeners: Tasks,
    /// The subgroup that serves the TLS port.
    pub network: Tasks,
    /// Serves backup workers, once the backup runner has started.
    pub work: backup::WorkService,
    /// Issues login links, once the console has started.
    pub console: console::Console,
    pub certificates: ListenerCertificates,
    pub links: LinkListener,
    pub repair: RepairState,
    /// Registered once, because volumes are opened again if a join is retried.
    block_metrics: BlockStoreMetrics,
    volume_cache: blockstore::Cache,
    stage: Stage,
}

/// Whether the process is starting, unjoined, a member or removed.
#[derive(Default)]
struct Stage {
    member: OnceLock<Arc<Member>>,
    /// What a starting node is waiting for, if that may need an administrator.
    waiting: parking_lot::Mutex<Option<String>>,
    /// Set once the data directory is known to hold no membership.
    is_unjoined: OnceLock<()>,
    /// The answer to every request once the node has been removed.
    removed: OnceLock<Failure>,
    /// The answer of a node that was removed before this process started, until it has joined again.
    was_removed: OnceLock<Failure>,
}

impl Stage {
    fn member(&self) -> Result<&Arc<Member>, Failure> {
        if let Some(removed) = self.removed.get() {
            return Err(removed.clone());
        }
        if let (None, Some(removed)) = (self.member.get(), self.was_removed.get()) {
            return Err(removed.clone());
        }
        self.member.get().ok_or_else(|| match self.is_unjoined.get() {
            // Opening the state store can take minutes, so this error is retryable.
            None => {
                let waiting = self.waiting.lock().clone();
                let upgrade = waiting.is_some().then(Remedy::upgrade_nodes);
                let message = waiting.unwrap_or_else(|| "node is starting: try again shortly".to_owned());
                Failure::new(ErrorKind::Unavailable, ErrorCode::Starting, message).with_remedies(upgrade)
            }
            Some(()) => {
                Failure::new(ErrorKind::Conflict, ErrorCode::NoCluster, "this node does not belong to a cluster yet")
                    .with_remedies([Remedy::create_cluster(), Remedy::join_cluster()])
            }
        })
    }
}

impl Daemon {
    /// Creates a daemon in the starting stage.
    pub fn new(
        platform: Platform,
        config: Config,
        arguments: &Arguments,
        dir: DataDir,
        commands: mpsc::Sender<Command>,
    ) -> Self {
        let block_metrics = BlockStoreMetrics::new(&platform.metrics);
        let requests = Arc::new(RequestTracker::new(&platform.metrics, &platform.seed));
        let listeners = platform.tasks.child("listeners");
        Self {
            limits: Limits::new(&config.limits, &platform.metrics),
            observations: Arc::new(Observations::new(platform.clock.clone(), &platform.metrics)),
            accesses: Arc::new(Accesses::new(platform.clock.clone())),
            volume_cache: crate::config::memory::volume_cache(&platform.files),
            links: LinkListener::new(&config),
            platform,
            config,
            config_file: arguments.config.clone(),
            force_new_cluster: arguments.force_new_cluster,
            reuse_volumes: arguments.reuse_volumes,
            dir,
            commands,
            requests,
            serving: watch::Sender::new(false),
            network: listeners.child("network"),
            listeners,
            work: backup::WorkService::default(),
            console: console::Console::default(),
            certificates: ListenerCertificates::default(),
            repair: RepairState::default(),
            block_metrics,
            stage: Stage::default(),
        }
    }

    /// Returns an opener with the configured volume settings.
    pub fn volume_opener(&self) -> Opener {
        let Platform { clock, files, tasks, seed, .. } = self.platform.clone();
        let blocks = &self.config.blocks;
        let metrics = self.block_metrics.clone();
        Opener {
            clock,
            segment_bytes: mebibytes(blocks.segment_mib),
            reserve_bytes: mebibytes(blocks.reserve_mib),
            capacity_bytes: blocks.capacity_mib.map(mebibytes),
            context: Context { files, tasks, seed, metrics, cache: self.volume_cache.clone() },
        }
    }

    /// Returns the member.
    ///
    /// # Errors
    /// The node is starting, does not belong to a cluster yet, or has been removed.
    pub fn member(&self) -> Result<&Arc<Member>, Failure> {
        self.stage.member()
    }

    /// Fails if the node is already a member, or has been removed.
    pub fn ensure_unjoined(&self) -> Result<()> {
        match self.member() {
            Ok(member) => Err(NodeError::AlreadyMember { identity: member.identity.to_string() }),
            Err(removed) if removed.code == ErrorCode::NodeRemoved => Err(ClusterError::from(removed).into()),
            Err(_) => Ok(()),
        }
    }

    /// Returns the member if one was started, even if the node has been removed since.
    pub fn started_member(&self) -> Option<&Arc<Member>> {
        self.stage.member.get()
    }

    /// Returns what is needed to audit the result of a call.
    pub fn audit(&self) -> AuditContext<'_> {
        AuditContext { auditor: &*self.observations, state: self.started_member().map(|member| &member.state) }
    }

    /// Rejects all further requests, because the node has been removed from its cluster.
    pub fn set_removed(&self, identity: &auth::Identity) {
        let (answer, step) = match self.started_member() {
            Some(_) => (&self.stage.removed, "restart holdfastd"),
            None => (&self.stage.was_removed, "create a token on a member"),
        };
        let message = format!(
            "{identity} has been removed, or fenced (shut out) when a new cluster was forced: to reuse this \
             machine, {step} and join it again. Keep its volumes: the cluster takes their blocks back"
        );
        tracing::error!("{message}");
        answer.get_or_init(|| {
            Failure::new(ErrorKind::Conflict, ErrorCode::NodeRemoved, message).remedy(Remedy::join_cluster())
        });
        self.serving.send_replace(false);
    }

    /// Runs `work`, which may access the data directory, on a blocking thread.
    pub async fn blocking<T: Send + 'static>(self: &Arc<Self>, work: impl FnOnce(&Self) -> T + Send + 'static) -> T {
        let daemon = Arc::clone(self);
        runtime::blocking(move || work(&daemon)).await
    }

    /// Opens the keystore, and creates it if necessary. Blocks the calling thread.
    pub fn open_keystore(&self) -> Result<Keystore, KeystoreError> {
        Keystore::open(self.platform.files.clone(), self.dir.keystore.clone())
    }

    /// Returns the identity file.
    pub fn identity_file(&self) -> auth::IdentityFile {
        auth::IdentityFile::new(self.platform.files.clone(), self.dir.path.clone())
    }

    /// Answers every request with `reason` until the node has started, and logs it if it is new.
    pub fn set_waiting(&self, reason: String) {
        let mut waiting = self.stage.waiting.lock();
        if waiting.as_ref() != Some(&reason) {
            tracing::warn!("{reason}");
            *waiting = Some(reason);
        }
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

impl Provider<FileContext> for Daemon {
    fn context(&self) -> Result<&Arc<FileContext>, Failure> {
        Ok(&self.member()?.files)
    }
}

impl Provider<AccountContext> for Daemon {
    fn context(&self) -> Result<&Arc<AccountContext>, Failure> {
        Ok(&self.member()?.accounts)
    }
}

impl Provider<audit::Context> for Daemon {
    fn context(&self) -> Result<&Arc<audit::Context>, Failure> {
        Ok(&self.member()?.audit)
    }
}

impl Provider<ExportContext> for Daemon {
    fn context(&self) -> Result<&Arc<ExportContext>, Failure> {
        Ok(&self.member()?.exports)
    }
}

/// The clock, randomness, file system, metrics and tasks of the process. Clones share them.
#[derive(Clone)]
pub struct Platform {
    pub clock: Clock,
    pub seed: Seed,
    pub files: Files,
    pub metrics: Metrics,
    /// The root task group. Cancelling it shuts the process down.
    pub tasks: Tasks,
}

impl Platform {
    /// Returns the platform backed by the operating system.
    pub fn real() -> Self {
        Self {
            clock: Clock::real(),
            seed: Seed::from_os(),
            files: Files::real(),
            metrics: Metrics::new(),
            tasks: Tasks::new("holdfastd"),
        }
    }

    /// Returns the wall clock time.
    pub fn wall(&self) -> Timestamp {
        control::wall_time(&self.clock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starting_is_retryable_and_unjoined_is_not() {
        let stage = Stage::default();
        let starting = stage.member().map(drop).unwrap_err();
        assert_eq!((starting.code.as_str(), starting.is_transient()), ("starting", true));
        stage.is_unjoined.get_or_init(|| ());
        let unjoined = stage.member().map(drop).unwrap_err();
        assert_eq!((unjoined.code.as_str(), unjoined.is_transient()), ("no_cluster", false));
        assert!(unjoined.remedies.contains(&Remedy::create_cluster()), "{unjoined}");
    }
}
