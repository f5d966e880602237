//! The handles of a node that belongs to a cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use alerts::Alerts;
use auth::{AuthorityCertificate, Credentials, Identity, Inviter, Keystore, Token, cluster_name, token_fingerprint};
use backup::sites::SiteAdmin;
use blockstore::volumes::Volumes;
use cluster::data::{BlockMover, PreviousBlocks};
use cluster::maintenance::{MetadataScrub, RequestedScrub, ScrubContext, SpaceMeter};
use cluster::membership::RevocationSync;
use cluster::net::{Peers, Survey};
use cluster::pki::{Pki, PkiContext};
use cluster::secrets::Keyring;
use cluster::status::NodeReporter;
use cluster::{ClusterError, ReplicatedState};
use gateway::Gateway;
use parking_lot::Mutex;
use runtime::{Tasks, blocking};
use tokio::sync::{Semaphore, watch};
use types::{
    Action, AuditEvent, ErrorKind, NewNode, Node, NodeId, Operation, Outcome, Principal, Registration, Site, SiteId,
};
use wire::{ClientTls, Connection, Endpoint, ErrorCode, Failure};
use zeroize::Zeroizing;

use super::{DataDir, Platform};
use crate::Result;
use crate::backups::BackupServices;
use crate::config::Config;
use crate::imports::ImportHost;

const TOKEN_LIFETIME: Duration = Duration::from_hours(24);

/// The components of a node that belongs to a cluster, which the lifecycle assembles.
///
/// Only RPC handlers and the lifecycle hold it. Tasks, jobs and other crates receive the handles that they need, which its
/// methods select, so that a type shows what it can reach.
pub struct Member {
    pub identity: Identity,
    pub platform: Platform,
    pub config: Config,
    /// The link in notifications; `None` if the console is disabled.
    pub console_url: Option<String>,
    /// The task group of background tasks and of work that outlives its request.
    pub background: Tasks,

    pub state: ReplicatedState,
    pub space_meter: SpaceMeter,
    /// Admits one `fsck` at a time.
    pub fsck_slot: Arc<Semaphore>,

    pub volumes: Arc<Volumes>,
    /// The subgroup of `background` that maintains each volume.
    pub volume_tasks: Mutex<BTreeMap<types::VolumeId, Tasks>>,
    pub losses: cluster::repair::LossReporter,
    /// Access to tiered blocks.
    pub cloud: Arc<tiering::CloudTier>,
    pub pace: watch::Sender<cluster::pacing::Pace>,
    pub repair: Arc<cluster::repair::Lanes>,

    /// The data path, and the other handles of the gRPC services for file system clients.
    pub files: Arc<service::FileContext>,
    /// File access for NFS, share links and the `Files` service.
    pub gateway: Arc<Gateway>,
    /// The task group of the NFS server and of the listener for share links.
    pub file_servers: Tasks,
    /// The network interfaces, for floating addresses.
    pub machine: address::Machine,
    /// The SMB servers and the domain.
    pub smb: smb::Smb,
    /// The handles of the gRPC services for users and groups, and of the sign-in to the console.
    pub accounts: Arc<accounts::AccountContext>,
    /// The handles of the gRPC services for exports and permissions.
    pub exports: Arc<exports::ExportContext>,
    /// The handles of the gRPC services for the audits, and of actions that must be recorded there.
    pub audit: Arc<audit::Context>,

    pub peers: Peers,
    pub survey: Survey,
    /// The sources of this node's own status, which `survey` reports and some background tasks update.
    pub reporter: Arc<NodeReporter>,
    pub alerts: Alerts,

    pub keystore: Keystore,
    pub keyring: Keyring,
    pub secrets: Arc<backup::sites::Secrets>,
    pub revocations: RevocationSync,
    pub pki: Arc<Pki>,

    /// Set once this process has an incarnation and runs backups.
    pub backups: OnceLock<BackupServices>,
}

impl Member {
    /// Returns the blocks that a lost cluster has left on the volumes of all nodes.
    pub fn previous_blocks(&self) -> PreviousBlocks {
        PreviousBlocks { node: self.node(), peers: self.peers.clone(), volumes: Arc::clone(&self.volumes) }
    }

    /// Returns this node's ID.
    pub const fn node(&self) -> NodeId {
        self.identity.node
    }

    /// Returns the state as the crates above `cluster` take it.
    pub fn shared_state(&self) -> Arc<dyn control::State> {
        Arc::new(self.state.clone())
    }

    /// Returns the backup services, or a transient error while the node is starting.
    pub fn backups(&self) -> Result<&BackupServices, Failure> {
        let starting = || Failure::new(ErrorKind::Unavailable, ErrorCode::Starting, "the node is still starting");
        self.backups.get().ok_or_else(starting)
    }

    /// Reads the current record of a site.
    pub async fn site(&self, id: SiteId) -> Result<Site, ClusterError> {
        self.state.read(move |view| view.site(id)).await
    }

    /// Returns the handle with which `principal` changes sites, or a transient error while the node is starting.
    pub fn site_admin(&self, principal: Principal) -> Result<SiteAdmin, Failure> {
        let (maintainer, keyring) = (self.backups()?.maintainer.clone(), Arc::new(self.keyring.clone()));
        Ok(SiteAdmin { maintainer, keystore: self.keystore.clone(), keyring, principal })
    }

    /// Returns the handle that starts and cancels jobs.
    pub fn jobs(&self) -> control::job::Jobs {
        control::job::Jobs { node: self.node(), state: self.shared_state(), clock: self.platform.clock.clone() }
    }

    /// Returns a handle to the billing records.
    pub fn billing(&self) -> billing::Billing {
        billing::Billing { state: self.shared_state(), survey: self.survey.clone() }
    }

    /// Returns whether billing is enabled, as far as the local state knows.
    pub fn has_billing(&self) -> bool {
        self.state.peek(|view| billing::currency(&view)).is_ok_and(|currency| currency.is_some())
    }

    /// Returns a handle to the floating addresses.
    pub fn addresses(&self) -> address::Addresses {
        let state = self.state.clone();
        let clock = self.platform.clock.clone();
        address::Addresses { state, peers: self.peers.clone(), machine: self.machine.clone(), clock }
    }

    /// Returns a handle to the notifications.
    pub fn notifications(&self) -> notify::Notifications {
        notify::Notifications {
            cluster: self.identity.cluster,
            console_url: self.console_url.clone(),
            state: self.shared_state(),
            secrets: self.secrets.clone(),
            distributor: Arc::new(self.keyring.clone()),
            clock: self.platform.clock.clone(),
            seed: self.platform.seed.clone(),
        }
    }

    /// Returns a handle for tiering and recalling files.
    pub fn tiering(&self) -> tiering::Tiering {
        tiering::Tiering { state: self.shared_state(), cloud: Arc::clone(&self.cloud), mover: Arc::new(self.mover()) }
    }

    /// Returns a handle for managing tiering keys.
    pub fn tiering_keys(&self) -> tiering::TieringKeys {
        let distributor = Arc::new(self.keyring.clone());
        tiering::TieringKeys { tiering: self.tiering(), distributor, seed: self.platform.seed.clone() }
    }

    /// Returns a handle for managing share links. `url` is that of this node's listener.
    pub fn links(&self, url: Option<String>) -> link::Links {
        let Platform { clock, seed, .. } = self.platform.clone();
        link::Links { state: self.state.clone(), survey: self.survey.clone(), url, clock, seed }
    }

    /// Returns a handle for moving blocks.
    pub fn mover(&self) -> BlockMover {
        BlockMover::new(self.state.clone(), self.files.reader.clone(), self.files.writer.clone(), self.survey.clone())
    }

    /// Adds a node to the replicated state, which assigns its ID.
    pub async fn register(&self, principal: Principal, new: NewNode) -> Result<Node, ClusterError> {
        match self.state.propose_for(principal, Operation::Register(Registration::AddNode(new))).await? {
            Outcome::Node(node) => Ok(node),
            other => Err(ClusterError::unexpected("AddNode", &other)),
        }
    }

    /// Returns the handles for signing certificates and rotating the CA.
    pub fn pki_context(&self) -> PkiContext {
        PkiContext {
            cluster: self.identity.cluster,
            state: self.state.clone(),
            peers: self.peers.clone(),
            keystore: self.keystore.clone(),
            keyring: self.keyring.clone(),
            pki: Arc::clone(&self.pki),
            seed: self.platform.seed.clone(),
        }
    }

    /// Returns a handle for scrubbing this node's metadata.
    pub fn metadata_scrub(&self) -> MetadataScrub {
        MetadataScrub {
            state: self.state.clone(),
            peers: self.peers.clone(),
            survey: self.survey.clone(),
            space: self.files.metadata_space.clone(),
            pace: self.pace.subscribe(),
            files: self.platform.files.clone(),
            data_dir: self.config.data_dir.clone(),
            heal_identity_files: DataDir::heal_identity_files,
        }
    }

    /// Returns the handles that the scrub of a pool uses.
    pub fn scrub_context(&self) -> Arc<ScrubContext> {
        let volumes = RequestedScrub {
            state: self.state.clone(),
            volumes: Arc::clone(&self.volumes),
            losses: self.losses.clone(),
            activity: self.reporter.activity.clone(),
            pace: self.pace.subscribe(),
        };
        Arc::new(ScrubContext {
            state: self.state.clone(),
            peers: self.peers.clone(),
            survey: self.survey.clone(),
            volumes,
            metadata: self.metadata_scrub(),
            shutdown: self.background.shutdown(),
        })
    }

    /// Returns the handles that restore jobs use.
    pub fn imports(&self) -> import::ImportContext {
        let Platform { clock, seed, files, .. } = self.platform.clone();
        let previous = self.previous_blocks();
        import::ImportContext {
            meter: backup::Sites::meter(&*self.secrets),
            cluster: self.identity.cluster,
            state: self.shared_state(),
            node: self.node(),
            host: Arc::new(ImportHost { files: Arc::clone(&self.files), keyring: self.keyring.clone(), previous }),
            tiering: self.tiering(),
            keystore: self.keystore.clone(),
            clock,
            seed,
            files,
        }
    }

    /// Returns a handle for restoring from snapshots.
    pub fn snapshot_restorer(&self) -> rollback::SnapshotRestorer {
        let seed = self.platform.seed.clone();
        let client = self.gateway.client_options().clone();
        rollback::SnapshotRestorer { state: self.state.clone(), jobs: self.jobs(), seed, client }
    }

    /// Issues join tokens and returns them once the audit log records them.
    ///
    /// # Errors
    /// This node lacks the CA key that it needs to redeem them, or they could not be stored or audited.
    pub async fn issue_tokens(
        self: &Arc<Self>,
        principal: Principal,
        inviter: Option<Inviter>,
        count: u32,
    ) -> Result<Vec<String>> {
        let member = Arc::clone(self);
        let tokens = blocking(move || member.create_tokens(inviter.as_ref(), count)).await?;
        if !tokens.is_empty() {
            let fingerprints: Vec<_> = tokens.iter().map(|token| token_fingerprint(token.secret.expose())).collect();
            let event = AuditEvent { action: Action::CreateTokens, resource: fingerprints.join(", ") };
            self.state.propose_for(principal, Operation::Audit(event)).await?;
        }
        Ok(tokens.iter().map(Token::encode).collect())
    }

    fn create_tokens(&self, inviter: Option<&Inviter>, count: u32) -> Result<Vec<Token>> {
        let cluster = self.identity.cluster;
        let address = &self.config.network.advertise;
        let (authority, _) =
            self.keystore.authority(cluster)?.ok_or(ClusterError::NotAuthority { node: self.node() })?;
        let now = self.platform.wall();
        let mut store = self.pki.tokens.lock();
        // Otherwise a revoked admin could leave the store full.
        let is_gone = |admin: &Inviter| self.revocations.list.has_lost_access(&admin.name, admin.generation, now);
        store.withdraw(|inviter| inviter.is_some_and(is_gone))?;
        let mut tokens = Vec::new();
        for _ in 0..count {
            let secret = store.issue(now, TOKEN_LIFETIME, inviter.cloned(), &self.platform.seed)?;
            let authority_pin = authority.certificate().pin();
            tokens.push(Token { cluster, address: address.clone(), authority_pin, secret });
        }
        Ok(tokens)
    }
}

/// Returns the credentials in the form that outgoing connections need.
pub fn client_identity(credentials: &Credentials, introductions_pem: &str) -> wire::Identity {
    let key_pem = Zeroizing::new(credentials.key_pem.expose().to_owned());
    wire::Identity::new([&credentials.chain_pem, introductions_pem].concat(), key_pem)
}

/// Connects to the node that issued a token, without a client certificate.
pub async fn connect_to_issuer(token: &Token, authority: &AuthorityCertificate) -> Result<Connection> {
    let authority = wire::Authority(authority.pem().to_owned());
    let tls = ClientTls { server_name: cluster_name(token.cluster), authority, identity: None };
    Ok(Endpoint::Tcp { address: token.address.clone(), tls }.connect().await?)
}
