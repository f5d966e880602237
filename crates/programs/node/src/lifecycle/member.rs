//! Assembles a [`Member`] from the data directory and starts it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use accounts::{AccountContext, Passwords};
use alerts::Alerts;
use auth::{Acquaintances, Identity, Keystore, TokenStore};
use blockstore::volumes::{Volumes, metadata_dir};
use cluster::data::{Acknowledgements, BlockReader, BlockWriter, Uploads};
use cluster::maintenance::{MetadataSpace, SpaceMeter, StateSamples};
use cluster::membership::RevocationSync;
use cluster::net::{Channels, Peers, Registry, Survey};
use cluster::pki::Pki;
use cluster::secrets::Keyring;
use cluster::status::NodeReporter;
use cluster::time::ClockTracker;
use cluster::{ReplicatedState, format_level};
use consensus::{Context, Options, Retention, Stopped};
use exports::ExportContext;
use parking_lot::Mutex;
use runtime::OnError;
use runtime::net::TcpListener;
use service::{FileContext, IoHistory, SessionCharges};
use tiering::CloudTier;
use tokio::sync::watch;
use types::NodeId;

use super::{background, certificate, file_access, force, member_keys, repair};
use crate::backups::BackupHost;
use crate::config::{Config, mebibytes};
use crate::daemon::{Daemon, DataDir, Member, Platform, client_identity};
use crate::{NodeError, Result, rpc};

/// The contents of the keystore that a member needs at startup.
pub struct Keys {
    keystore: Keystore,
    pub pki: Pki,
    /// See [`Acquaintances::members`].
    first_members: Vec<(NodeId, String)>,
    gear_seed: u64,
}

/// The components that [`open`] has started, from which the contexts of the services are made.
struct Started {
    identity: Identity,
    keys: Keys,
    revocations: RevocationSync,
    reporter: Arc<NodeReporter>,
    /// Its reader reads only replicas.
    host: BackupHost,
}

/// Opens the data directory and starts Raft.
///
/// # Errors
/// A file is missing, corrupt, or belongs to another node.
pub async fn open(daemon: &Arc<Daemon>, identity: Identity, volumes: Volumes) -> Result<Arc<Member>> {
    let Platform { tasks, clock, files, metrics, .. } = &daemon.platform;
    let config = &daemon.config;
    let node = identity.node;
    let volumes = Arc::new(volumes);
    let (keys, peers) = connect(daemon, &identity).await?;
    let clock_tracker = Arc::new(daemon.blocking(open_clock_tracker).await);
    let state = start_raft(daemon, node, &peers, &volumes).await?;
    let revocations = RevocationSync::load(state.clone()).await?;

    let background = tasks.child("background");
    let secrets = Arc::new(backup::sites::Secrets::new(Arc::new(state.clone()), keys.keystore.clone(), clock.clone()));
    Box::pin(force::fence_sites(&state, &secrets, identity.cluster, clock)).await?;
    let keyring = Keyring::new(state.clone(), peers.clone(), keys.keystore.clone(), secrets.clone(), identity.cluster);
    let reserve = mebibytes(config.metadata.reserve_mib);
    let reporter = Arc::new(NodeReporter {
        credentials: keys.pki.credentials.subscribe(),
        expiring_certificates: daemon.certificates.expiry_check(),
        consensus: state.consensus.clone(),
        data_dir: config.data_dir.clone(),
        devices: cluster::device::DeviceCache::default(),
        metadata_space: MetadataSpace::new(files.clone(), config.data_dir.clone(), reserve, metrics),
        activity: cluster::repair::Activity::new(clock.clone()),
        volumes: Arc::clone(&volumes),
        keyring: keyring.clone(),
        clock: clock_tracker,
        samples: Arc::new(StateSamples::default()),
        tasks: background,
        nfs_address: config.nfs_address(),
        share_url: daemon.links.url.subscribe(),
        format_level: crate::format_level(),
    });
    let reader = BlockReader::new(state.clone(), peers.clone(), volumes);
    let host = BackupHost { state, peers, reader, secrets, keyring };
    Ok(Arc::new(assemble(daemon, Started { identity, keys, revocations, reporter, host })))
}

/// Reads the node's keys, and creates its connections to the other nodes.
pub async fn connect(daemon: &Arc<Daemon>, identity: &Identity) -> Result<(Keys, Peers)> {
    let node = identity.node;
    let keys = daemon.blocking(move |daemon| read_keys(daemon, node)).await?;
    let registry = Registry::new(keys.first_members.clone());
    registry.set_recorded_keys(daemon.blocking(member_keys::read).await);
    let channels = Arc::new(channels(identity, &keys.pki, &registry));
    let peers = Peers::new(node, channels, registry, daemon.platform.clock.clone(), &daemon.platform.seed);
    Ok((keys, peers))
}

/// Creates the handles of the file services, and the access to tiered blocks.
fn file_context(daemon: &Arc<Daemon>, started: &Started) -> (Arc<FileContext>, Arc<CloudTier>) {
    let Started { identity, keys, reporter, host, .. } = started;
    let Platform { clock, files, .. } = &daemon.platform;
    let BackupHost { state, peers, reader, .. } = host;
    let NodeReporter { volumes, tasks, .. } = &**reporter;
    let gateway = Arc::new(file_access::new_gateway(daemon, state.clone()));
    let cache_bytes = mebibytes(daemon.config.tiering.cache_mib);
    let cache_dir = daemon.dir.scratch.join("tier");
    let cloud = Arc::new(host.clone().into_cloud_tier(clock.clone(), files.clone(), cache_dir, cache_bytes));
    let context = FileContext {
        state: state.clone(),
        clock: clock.clone(),
        peers: peers.clone(),
        reader: reader.clone().with_cloud(Arc::new(tiering::CloudReader(Arc::clone(&cloud)))),
        reads: Arc::new(tiering::Reads::new(Arc::new(state.clone()), Arc::clone(&cloud), tasks.clone(), cache_bytes)),
        writer: BlockWriter::new(state.clone(), peers.clone(), Arc::clone(volumes), tasks.clone()),
        survey: Survey::new(state.clone(), peers.clone(), Arc::clone(reporter) as _),
        metadata_space: reporter.metadata_space.clone(),
        volumes: Arc::clone(volumes),
        revert_guard: cluster::gc::RevertGuard::new(
            state.clone(),
            Arc::clone(volumes),
            peers.processes.clone(),
            daemon.config.name.clone(),
            DataDir::repair_report(&daemon.config.data_dir),
        ),
        acknowledgements: Acknowledgements::default(),
        uploads: Uploads::new(mebibytes(daemon.config.sessions.unpublished_mib)),
        io_history: IoHistory::new(clock.clone()),
        gateway,
        auditor: Arc::clone(&daemon.observations) as _,
        sessions: SessionCharges::default(),
        session_lease: Duration::from_secs(daemon.config.sessions.lease_seconds.into()),
        cluster: identity.cluster,
        gear_seed: keys.gear_seed,
        bootstrap_expect: identity.bootstrap_expect,
        is_formed: tokio::sync::OnceCell::new(),
        network: daemon.network.clone(),
        background: tasks.clone(),
    };
    (Arc::new(context), cloud)
}

fn account_context(
    daemon: &Daemon,
    Started { identity, keys, revocations, host, .. }: &Started,
) -> Arc<AccountContext> {
    let Platform { clock, seed, .. } = &daemon.platform;
    let BackupHost { state, peers, secrets, keyring, .. } = host;
    let smb = smb::Smb {
        state: state.clone(),
        secrets: secrets.clone(),
        distributor: Arc::new(keyring.clone()),
        clock: clock.clone(),
        seed: seed.clone(),
        running: smb::RunningServers::default(),
    };
    Arc::new(AccountContext {
        cluster: identity.cluster,
        state: state.clone(),
        clock: clock.clone(),
        seed: seed.clone(),
        peers: peers.clone(),
        address: daemon.config.network.advertise.clone(),
        keystore: keys.keystore.clone(),
        keyring: keyring.clone(),
        secrets: secrets.clone(),
        revocations: revocations.clone(),
        smb,
        passwords: Passwords::default(),
    })
}

fn export_context(accounts: &AccountContext, files: &Arc<FileContext>) -> Arc<ExportContext> {
    let AccountContext { state, clock, .. } = accounts;
    Arc::new(ExportContext {
        cluster: accounts.cluster,
        state: state.clone(),
        seed: accounts.seed.clone(),
        address: accounts.address.clone(),
        files: Arc::clone(files),
        jobs: control::job::Jobs { node: state.node, state: Arc::new(state.clone()), clock: clock.clone() },
        smb: accounts.smb.clone(),
    })
}

fn audit_context(daemon: &Daemon, accounts: &Arc<AccountContext>, files: &FileContext) -> Arc<audit::Context> {
    Arc::new(audit::Context {
        state: accounts.state.clone(),
        peers: accounts.peers.clone(),
        smb: accounts.smb.clone(),
        accounts: Arc::clone(accounts),
        observations: Arc::clone(&daemon.observations),
        accesses: Arc::clone(&daemon.accesses),
        background: files.background.clone(),
    })
}

/// Creates the contexts of all services.
fn assemble(daemon: &Arc<Daemon>, started: Started) -> Member {
    let config = &daemon.config;
    let (files, cloud) = file_context(daemon, &started);
    let accounts = account_context(daemon, &started);
    let Started { identity, keys, revocations, reporter, host } = started;
    let BackupHost { state, peers, secrets, keyring, .. } = host;
    let alerts = Alerts {
        state: state.clone(),
        survey: files.survey.clone(),
        identity: identity.clone(),
        clock: daemon.platform.clock.clone(),
        roots: keys.pki.roots.subscribe(),
        history: notify::History::default(),
        backup_cache: Arc::default(),
        secrets: Arc::clone(&secrets),
        name: config.name.clone(),
    };
    let pace = watch::Sender::new(cluster::pacing::Pace::from(&config.blocks));
    Member {
        identity,
        platform: daemon.platform.clone(),
        config: config.clone(),
        console_url: daemon.console.url(),
        background: files.background.clone(),
        space_meter: SpaceMeter::new(state.clone()),
        fsck_slot: Arc::new(tokio::sync::Semaphore::new(1)),
        volumes: Arc::clone(&files.volumes),
        volume_tasks: Mutex::default(),
        losses: cluster::repair::LossReporter::new(state.clone(), Arc::clone(&files.volumes)),
        cloud,
        repair: Arc::new(cluster::repair::Lanes::new(pace.subscribe(), &daemon.platform.metrics)),
        pace,
        gateway: Arc::clone(&files.gateway),
        file_servers: files.gateway.tasks().child("file servers"),
        machine: address::Machine::new(config.nfs.as_ref().map(|nfs| nfs.listen)),
        survey: files.survey.clone(),
        exports: export_context(&accounts, &files),
        audit: audit_context(daemon, &accounts, &files),
        state,
        files,
        smb: accounts.smb.clone(),
        accounts,
        peers,
        reporter,
        alerts,
        keystore: keys.keystore,
        keyring,
        secrets,
        revocations,
        pki: Arc::new(keys.pki),
        backups: OnceLock::new(),
    }
}

async fn start_raft(daemon: &Arc<Daemon>, node: NodeId, peers: &Peers, volumes: &Volumes) -> Result<ReplicatedState> {
    let Platform { tasks, clock, files, metrics, .. } = daemon.platform.clone();
    let transport = Arc::new(peers.clone());
    let context = Context { tasks, clock: clock.clone(), files, metrics, transport };
    let copies = volumes.dirs().iter().map(|(_, dir)| metadata_dir(dir)).collect();
    let options = Options { copies, ..raft_options(&daemon.config, &daemon.dir, node) };
    Box::pin(repair::before_resuming(daemon, &options, &context)).await?;
    let state_damage = daemon.repair.state_damage.get().cloned();
    let cache_bytes = daemon.config.metadata.cache_bytes(&daemon.platform.files);
    tracing::info!(mib = cache_bytes >> 20, "sized the metadata cache");
    let options = Options { cache_bytes, state_damage, ..options };
    let mut raft = Stopped::open(options, context).await?;
    format_level::check_state(&raft.view()?, crate::format_level())?;
    peers.registry.load(&raft.view()?)?;
    use_configured_addresses(daemon, peers);
    Box::pin(force::apply(daemon, node, &mut raft, peers)).await?;
    Box::pin(check_only_voter(&mut raft, peers)).await?;
    peers.liveness.restart_grace_period();
    let rate =
        cluster::ActionRate::new(daemon.config.limits.actions_per_hour, daemon.limits.metrics.exceeded("actions"));
    Ok(ReplicatedState::new(node, raft.start().await?, clock).with_action_rate(rate))
}

/// Refuses to start the only voter with a log that lacks what another node has applied. It would elect itself, and overwrite the
/// only copy of those changes.
async fn check_only_voter(raft: &mut Stopped, peers: &Peers) -> Result<()> {
    // During a repair, the membership may be any earlier one.
    if peers.others().is_empty() || raft.is_incomplete() || !raft.is_only_voter().await? {
        return Ok(());
    }
    let log_end = raft.log_end();
    peers.find_node_beyond(log_end).await.map_or(Ok(()), |node| Err(NodeError::OlderCopy { newer: node.name }))
}

/// Treats `network.peers` like announcements, which the nodes' own replace.
pub fn use_configured_addresses(daemon: &Daemon, peers: &Peers) {
    let nodes = peers.registry.nodes();
    for (name, address) in &daemon.config.network.peers {
        match nodes.iter().find(|node| node.name == *name) {
            Some(node) if node.name == daemon.config.name => {}
            Some(node) => peers.registry.announce(node.id, address),
            None => tracing::warn!(name, "ignoring an entry of network.peers: no node has that name"),
        }
    }
}

/// Publishes the member to the RPC handlers, serves the TLS port, and starts the background tasks.
pub fn start(daemon: &Arc<Daemon>, member: &Arc<Member>, listener: TcpListener) {
    daemon.set_member(Arc::clone(member));
    let serving = rpc::serve_network(Arc::clone(daemon), Arc::clone(member), listener);
    daemon.listeners.spawn("network", OnError::Exit, serving);
    background::spawn(daemon, member);
    let cluster = member.identity.cluster;
    let address = &member.config.network.advertise;
    tracing::info!(node = %member.node(), %cluster, %address, "running as a cluster member");
}

/// Creates the empty Raft log of a node that is about to become a member. Blocks the calling thread.
pub fn create_log(daemon: &Daemon, node: NodeId) -> Result<()> {
    Ok(consensus::create(&raft_options(&daemon.config, &daemon.dir, node), &daemon.platform.files)?)
}

/// Returns the settings of a node's Raft member.
pub fn raft_options(config: &Config, dir: &DataDir, node: NodeId) -> Options {
    /// The typical size of an entry that batches a few clients' operations.
    const ENTRY_BYTES: u64 = 2 << 10;
    let metadata = &config.metadata;
    let keeps_for_absent = metadata.keep_log_for_absent_nodes;
    let retention = Retention { keeps_for_absent, ..Retention::of_entries(metadata.log_entries.into()) };
    let defaults = Options::new(node, config.network.advertise.clone(), dir.raft.clone(), dir.raft_marker.clone());
    // Space is freed a segment at a time, so a short log needs small segments.
    let segment_bytes = defaults.segment_bytes.min(retention.keep_entries * ENTRY_BYTES);
    Options { retention, segment_bytes, reserve_bytes: mebibytes(metadata.reserve_mib), ..defaults }
}

fn open_clock_tracker(daemon: &Daemon) -> ClockTracker {
    ClockTracker::open(daemon.platform.files.clone(), daemon.dir.clock.clone(), daemon.platform.clock.clone())
}

fn read_keys(daemon: &Daemon, node: NodeId) -> Result<Keys> {
    let keystore = daemon.open_keystore()?;
    let missing = |what| NodeError::MissingSecret { node, what };
    let roots = keystore.roots()?.ok_or_else(|| missing("the CA certificate"))?;
    // A crash may have interrupted the switch to a new root.
    keystore.put_roots(&roots)?;
    let credentials = watch::Sender::new(keystore.node()?.ok_or_else(|| missing("its certificate or key"))?);
    let Acquaintances { introductions_pem, members } = keystore.acquaintances()?;
    let gear_seed = u64::from_be_bytes(*keystore.gear_seed()?.ok_or_else(|| missing("the gear seed"))?.expose());
    let tokens = Mutex::new(TokenStore::open(daemon.platform.files.clone(), daemon.dir.tokens.clone())?);
    let pki = Pki { credentials, roots: watch::Sender::new(roots), introductions_pem, tokens };
    Ok(Keys { keystore, pki, first_members: members, gear_seed })
}

fn channels(identity: &Identity, pki: &Pki, registry: &Registry) -> Channels {
    let own = client_identity(&pki.credentials.borrow(), &pki.introductions_pem);
    let authority = wire::Authority(pki.roots.borrow().trusted_pem());
    Channels::new(identity.cluster, &authority, &own.with_known_servers(certificate::known_servers(registry)))
}
