//! Creation and startup of a member.

use std::path::Path;
use std::sync::Arc;

use openraft::{Config, SnapshotPolicy};
use runtime::{Clock, Files, OnError, Tasks, blocking};
use tokio::sync::watch;
use types::NodeId;

use crate::apply::{Raft, Speculator, StateMachine, apply_committed};
use crate::copy::Copies;
use crate::error::stopped;
use crate::leader::{LeaderTransfer, MembershipChanger};
use crate::log::{LogDir, LogOptions, LogStore};
use crate::member::LocalMember;
use crate::member::monitor::monitor_core;
use crate::member::purge::{Flush, LogPurger};
use crate::member::rollback::{Marks, Rollback};
use crate::metrics::{LogMetrics, Metrics};
use crate::net::Network;
use crate::propose::ForwardSender;
use crate::raft::Position;
use crate::read::{Lease, ReadBatcher, leader_round};
use crate::repair::{Incomplete, Partner, record_membership};
use crate::snapshot::{LaggingMembers, SnapshotCache, SnapshotReceiver};
use crate::state::{StateError, StateStore, read_applied};
use crate::{ConsensusError, Handle, Options, Result, Timing, Transport, propose};

/// Maximum entries per replication message; the log limits their bytes.
const MESSAGE_ENTRIES: u64 = 1024;
/// Capacity of the Raft core's queue of votes, appends and reads. Proposals are limited earlier.
const CORE_QUEUE: u64 = 4096;

/// The services that a member needs from its process.
#[derive(Clone)]
pub struct Context {
    /// The parent task group. A failure of the Raft core shuts down the process through it.
    pub tasks: Tasks,
    /// The time source.
    pub clock: Clock,
    /// The file system.
    pub files: Files,
    /// The metrics registry.
    pub metrics: runtime::Metrics,
    /// The connection to other members.
    pub transport: Arc<dyn Transport>,
}

/// Creates a new member's empty log and then its marker. Blocks.
///
/// Call this before the node joins a group: from then on a missing log means that a vote may have been lost
/// (docs/protocols/storage-cluster.md#node-identity). [`start`] rejects the remains of an interrupted call; remove them
/// before retrying.
///
/// # Errors
/// A log or marker already exists, or an I/O error occurred.
pub fn create(options: &Options, files: &Files) -> Result<()> {
    for path in [&options.marker, &options.dir] {
        if files.exists(path).map_err(crate::LogError::from)? {
            return Err(ConsensusError::LogExists { path: path.clone() });
        }
    }
    files.create_dirs(&options.dir).map_err(crate::LogError::from)?;
    LogDir::new(&options.dir).create(files, options.node, options.segment_bytes)?;
    write_marker(files, &options.marker, options.node)
}

/// Starts a member whose log was made by [`create`]: opens the log and state store, replays committed entries and joins
/// the protocol.
///
/// A new node stays idle until it bootstraps a group ([`Handle::initialize`]) or a leader adds it.
///
/// # Errors
/// The log or state store is corrupt, missing, or belongs to another node.
pub async fn start(options: Options, context: Context) -> Result<Handle> {
    Stopped::open(options, context).await?.start().await
}

/// A member that has replayed its log, but takes no part in the protocol yet.
pub struct Stopped {
    pub(super) options: Options,
    pub(crate) log: LogStore,
    pub(super) machine: StateMachine,
    pub(super) incomplete: Option<Incomplete>,
    pub(super) context: Context,
    config: Config,
}

impl Stopped {
    /// Performs the first half of [`start`].
    #[runtime::boxed]
    pub async fn open(options: Options, context: Context) -> Result<Self> {
        let config = config(&options)?;
        let context = Context { tasks: context.tasks.child("consensus"), ..context };
        let log_config = options.clone();
        let log_context = context.clone();
        let (log, store) = blocking(move || open(&log_config, &log_context)).await?;
        let files = context.files.clone();
        let dir = options.dir.clone();
        let incomplete = blocking(move || Incomplete::read(&files, &dir)).await?;
        let metrics = Metrics::new(&context.metrics);
        let cache = SnapshotCache::new(context.clock.clone());
        let mut machine = StateMachine::new(store, cache, context.clock.clone(), metrics)?;
        apply_committed(&log, &mut machine).await?;
        Ok(Self { options, log, machine, incomplete, config, context })
    }

    /// Returns the index of the last entry that the log or the state has.
    pub fn log_end(&self) -> u64 {
        self.log.last().map_or(0, |last| last.index).max(self.machine.applied_end.borrow().saturating_sub(1))
    }

    /// Joins the protocol.
    #[runtime::boxed]
    pub async fn start(self) -> Result<Handle> {
        start_with_flush(self, |store| Arc::new(move || store.flush())).await
    }
}

/// Like [`Stopped::start`], with an injectable state store flush.
pub(crate) async fn start_with_flush(member: Stopped, flush: impl FnOnce(StateStore) -> Flush) -> Result<Handle> {
    let log_end = member.log_end();
    let log = member.log.clone();
    let cache = member.machine.cache.clone();
    let applying = member.machine.progress.clone();
    let applied_end = member.machine.applied_end.subscribe();
    let member = Arc::new(Core::start(member).await?.into_member(&log, applied_end));
    LogPurger::start(&member, log.clone(), flush(member.store.clone()), cache);
    member.spawn("stall-watch", OnError::Exit, Arc::clone(&member).watch_for_stalls(log.clone(), applying));
    member.spawn("raft-timers", OnError::Log, Arc::clone(&member).run_timers());
    member.spawn("state-flush", OnError::Log, Arc::clone(&member).flush_periodically());
    member.spawn("raft-marks", OnError::Log, Arc::clone(&member).watch_for_rollback(log, log_end));
    Ok(Handle::new(member))
}

/// A running Raft core, and what the member's other components share with it.
struct Core {
    options: Options,
    context: Context,
    raft: Raft,
    store: StateStore,
    network: Network,
    read_requested: watch::Sender<()>,
    first_applied: Option<Position>,
    marks: Marks,
    incomplete: Option<Incomplete>,
    partner: Option<Partner>,
}

impl Core {
    async fn start(member: Stopped) -> Result<Self> {
        let Stopped { options, log, machine, incomplete, config, context } = member;
        let Context { tasks, clock, files, transport, .. } = &context;
        let Options { node, timing, retention, .. } = options;
        let (marks_files, marks_path) = (files.clone(), options.dir.join("marks"));
        let marks = blocking(move || Marks::open(marks_files, marks_path)).await;
        let (partner_files, dir) = (files.clone(), options.dir.clone());
        let partner = blocking(move || incomplete.and_then(|_| Partner::read(&partner_files, &dir, node))).await;

        let store = machine.store.clone();
        let first_applied = store.applied()?.position;
        let speculator = Speculator::new(&machine);
        let lagging = LaggingMembers::new(clock.clone(), retention.catch_up_timeout);
        let (read_requested, read_requests) = watch::channel(());
        let network = Network::new(transport, timing, clock, &machine.metrics, read_requests, &log, &lagging);
        // A log that is being replayed may name this member as the only voter, which could then elect itself.
        let config = Arc::new(Config { enable_elect: incomplete.is_none(), ..config });
        let raft = Raft::new(node.get(), config, network.clone(), log.clone(), machine).await;
        // openraft takes a snapshot and searches the log here. Either may meet damage, of which it keeps only the text.
        let raft = raft.map_err(|fatal| match store.damage().or_else(|| log.scrubber().damage()) {
            Some(reason) => ConsensusError::State(StateError::Damaged { reason }),
            None => stopped(fatal),
        })?;
        speculator.start(tasks, &log);
        record_membership(tasks, &raft, files.clone(), options.dir.clone());
        Ok(Self { options, context, raft, store, network, read_requested, first_applied, marks, incomplete, partner })
    }

    /// Starts the components that serve requests.
    fn into_member(self, log: &LogStore, applied_end: watch::Receiver<u64>) -> LocalMember {
        let Self { options, raft, network, store, .. } = self;
        let Context { tasks, clock, files, transport, .. } = self.context;
        let Options { timing, batching, reserve_bytes, .. } = options;
        let leader = monitor_core(&tasks, &raft);
        let forward_sender = ForwardSender { raft: raft.clone(), leader: leader.clone(), network: network.clone() };
        LocalMember {
            receiver: Arc::new(SnapshotReceiver::new(files.clone(), store.clone(), clock.clone(), reserve_bytes)),
            verified: SnapshotCache::new(clock.clone()),
            leader_transfer: LeaderTransfer::new(raft.clone(), clock.clone(), tasks.clone(), timing),
            proposer: propose::start(&tasks, raft.clone(), clock.clone(), batching, network.metrics.clone()),
            forwarder: forward_sender.start(&tasks, &clock, batching),
            leader_rounds: leader_rounds(&tasks, &raft, &clock, timing),
            changes: MembershipChanger::start(raft.clone(), &tasks, &clock, timing),
            lease: Lease::new(raft.clone(), clock.clone(), timing.election_min, network.read_floor),
            metrics: network.metrics,
            lagging: network.lagging,
            election_gate: network.election_gate,
            history: network.history,
            first_applied: self.first_applied,
            marks: Arc::new(self.marks),
            incomplete: self.incomplete,
            partner: self.partner,
            log_scrubber: log.scrubber(),
            copies: Copies::new(log.downgrade()),
            rollback: parking_lot::Mutex::new(self.incomplete.map(|_| Rollback::CatchingUp)),
            votes_from: clock.now() + timing.election_min,
            read_requested: self.read_requested,
            store,
            applied_end,
            options,
            clock,
            files,
            tasks,
            transport,
            raft,
            leader,
        }
    }
}

/// The core times a round out after `election_max`. One that takes twice as long never reached the core, which must be
/// blocked in a log write.
fn leader_rounds(tasks: &Tasks, raft: &Raft, clock: &Clock, timing: Timing) -> ReadBatcher {
    let raft = raft.clone();
    ReadBatcher::start(tasks, "leader-reads", clock.clone(), timing.election_max * 2, move |_| {
        let raft = raft.clone();
        async move { leader_round(&raft).await }
    })
}

/// Builds the openraft configuration.
fn config(options: &Options) -> Result<Config> {
    let timing = &options.timing;
    let milliseconds = |duration: std::time::Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: "holdfast".to_owned(),
        // This is also a heartbeat's timeout. `run_timers` sends them more often.
        heartbeat_interval: milliseconds(timing.election_min * 9 / 10),
        election_timeout_min: milliseconds(timing.election_min),
        election_timeout_max: milliseconds(timing.election_max),
        install_snapshot_timeout: milliseconds(timing.snapshot_deadline),
        max_payload_entries: MESSAGE_ENTRIES,
        // Send a snapshot only if the entries a member needs were purged.
        replication_lag_threshold: u64::MAX,
        // `LogPurger` triggers snapshots and purges.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        api_channel_size: Some(CORE_QUEUE),
        enable_pre_vote: Some(true),
        // A leader replicates entries before syncing them, so after a crash its followers may hold entries of its term
        // that it lost. Resuming that term would reuse their log ids. Its commit index may also be stale.
        enable_leader_restore: Some(false),
        // Followers that hear a leader grant no votes, so a leader without a quorum pauses long enough for an election.
        quorum_loss_probe_interval: Some(milliseconds(timing.election_max * 2)),
        // A follower whose disk was rolled back must be repaired quickly. Otherwise openraft
        // would send it nothing usable until the next term, or panic in a debug build.
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    config.validate().map_err(|error| ConsensusError::Options { reason: error.to_string() })
}

/// Opens the log and the state store, creating the latter if needed. Blocks.
fn open(options: &Options, context: &Context) -> Result<(LogStore, StateStore)> {
    let Context { tasks, clock, files, metrics, .. } = context.clone();
    let state = options.dir.join("state");
    StateStore::free_space_for_log(&files, &state, options.reserve_bytes)?;
    let Options { node, segment_bytes, .. } = *options;
    let log_options = LogOptions { node, segment_bytes, files, clock, tasks, metrics: LogMetrics::new(&metrics) };
    let log = LogStore::open(&check_log(options, &context.files)?, log_options)?;
    check_state_reaches_log(&log, &context.files, &state, options)?;
    let store = StateStore::open_with(&context.files, &state, options.state_damage.as_deref())?;
    store.current().resize_cache(options.cache_bytes);
    Ok((log, store))
}

/// Rejects a state that ends before the log begins, or that lacks committed entries which the log has lost. Blocks.
///
/// This must precede an open for writing. RocksDB takes a truncated manifest for an interrupted write, returns to an earlier
/// state, and deletes the later tables. That is harmless only if the log can rebuild them.
fn check_state_reaches_log(log: &LogStore, files: &Files, state: &Path, options: &Options) -> Result<()> {
    let purged = log.purged().map(|purged| purged.index);
    if purged.is_none() && check_committed(log, None, options).is_ok() {
        return Ok(());
    }
    let store = StateStore::locate(files, state)?.current;
    let applied = read_applied(files, &store)?.position.map(|position| position.index);
    if let Some(purged) = purged.filter(|purged| applied < Some(*purged)) {
        let data_dir = options.data_dir();
        return Err(ConsensusError::StateBehindLog { node: options.node, applied, purged, data_dir });
    }
    check_committed(log, applied, options)
}

/// Rejects a log that lost synced entries. The commit hint is written after its entries are synced, and committed
/// entries are never truncated, so the hint is ahead only if the disk lost data.
fn check_committed(log: &LogStore, applied: Option<u64>, options: &Options) -> Result<()> {
    let last = log.last().map(|last| last.index).max(applied);
    match log.committed() {
        Some(committed) if last.is_none_or(|last| last < committed.index) => {
            let hint = LogDir::new(&options.dir).committed;
            Err(ConsensusError::EntriesLost { last, committed: committed.index, hint, data_dir: options.data_dir() })
        }
        _ => Ok(()),
    }
}

/// Checks the log against the marker, and returns its paths. Blocks.
///
/// Both were created before the node could vote, so a member that lacks either may have lost a vote
/// (docs/protocols/storage-cluster.md#node-identity).
pub(crate) fn check_log(options: &Options, files: &Files) -> Result<LogDir> {
    let dir = LogDir::new(&options.dir);
    dir.finish_replacement(files)?;
    restore_marker(options, files, &dir)?;
    files.reinstate_mirrored(&dir.vote).map_err(crate::LogError::from)?;
    let missing = dir.missing(files)?.map(Path::to_owned);
    let node = options.node;
    let marker = options.marker.clone();
    match (read_marker(files, &marker)?, missing) {
        (Some(found), _) if found != node => Err(ConsensusError::ForeignDir { node, found, marker }),
        (_, Some(missing)) => Err(ConsensusError::LogLost { node, missing, data_dir: options.data_dir() }),
        (Some(_), None) => Ok(dir),
        (None, None) => Err(ConsensusError::MarkerLost { marker }),
    }
}

/// Rewrites a marker that is missing, or contradicts the log. It has no checksum, whereas the segments' headers do.
fn restore_marker(options: &Options, files: &Files, dir: &LogDir) -> Result<()> {
    let is_wrong = match read_marker(files, &options.marker) {
        Ok(found) => found != Some(options.node),
        Err(error) => error.is_damage(),
    };
    if is_wrong && dir.belongs_to(files, options.node) {
        tracing::error!(path = %options.marker.display(), "rewriting a damaged file");
        write_marker(files, &options.marker, options.node)?;
    }
    Ok(())
}

const MARKER: &str = "this node has a Raft log; node ";

fn read_marker(files: &Files, path: &Path) -> Result<Option<NodeId>> {
    let bytes = match files.read_durable(path) {
        Err(error) if error.is_not_found() => return Ok(None),
        other => other.map_err(crate::LogError::from)?,
    };
    let foreign = || crate::LogError::Foreign { path: path.to_owned(), what: "marker" };
    Ok(Some(decode_marker(&bytes).ok_or_else(foreign)?))
}

fn write_marker(files: &Files, path: &Path, node: NodeId) -> Result<()> {
    Ok(files.write_atomic(path, encode_marker(node).as_bytes(), 0o600).map_err(crate::LogError::from)?)
}

pub(crate) fn encode_marker(node: NodeId) -> String {
    format!("{MARKER}{node}\n")
}

/// Returns the node id in a marker file.
pub(crate) fn decode_marker(bytes: &[u8]) -> Option<NodeId> {
    std::str::from_utf8(bytes).ok()?.strip_prefix(MARKER)?.trim_end().parse().ok()
}
