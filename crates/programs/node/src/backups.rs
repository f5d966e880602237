//! Connects the `backup` crate to this node by implementing its traits.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backup::jobs::Rebuilder;
use backup::sites::Secrets;
use backup::{BlockExcerpt, BlockReadError, BlockSource, PeerError, Peers, Sites, Work, WorkClient};
use bytes::Bytes;
use cluster::data::BlockReader;
use cluster::net::Traffic;
use cluster::{ClusterError, ReplicatedState};
use control::secrets::SharedSecret;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use runtime::{Clock, Files};
use site::{Operation, Site, SiteError, Veto};
use types::problem::{Problem, Text};
use types::{BlockLocation, BlockPart, BlockRange, ErrorKind, Extent, NodeId};
use wire::{Connection, ErrorCode, Failure, peer, v1};

const LIST_KEYS_TIMEOUT: Duration = Duration::from_secs(5);
/// Long, because the peer probes the site, which may be a hung mount.
const SITE_TEST_TIMEOUT: Duration = Duration::from_mins(2);

/// The parts of the node that backups use.
#[derive(Clone)]
pub struct BackupHost {
    pub state: ReplicatedState,
    pub peers: cluster::net::Peers,
    pub reader: BlockReader,
    pub secrets: Arc<Secrets>,
    pub keyring: cluster::secrets::Keyring,
}

/// What the RPC services use of the backup runner.
pub struct BackupServices {
    pub maintainer: backup::Maintainer,
    pub rebuilder: Rebuilder,
    pub heal_kits: control::job::Secrets<Heal>,
    pub incidents: backup::Incidents,
    /// The names of all kinds of job that this node runs.
    pub job_kinds: BTreeSet<&'static str>,
}

/// The parameters of the job that heals all blocks which are known to be lost, as far as one site has them.
#[derive(serde::Serialize, serde::Deserialize)]
pub struct Heal {
    pub site: types::SiteId,
    pub site_name: String,
    /// A job that may reveal further losses, or that waits for their healing.
    pub after: Option<String>,
    /// Identifies its recovery kit in [`BackupServices::heal_kits`].
    pub kit: u64,
}

/// Waits for a while if a forced cluster has yet to adopt a repository, because that abandons the backups which have begun.
#[runtime::boxed]
pub async fn until_sites_are_adopted(state: &ReplicatedState, clock: &Clock) {
    const WAIT: Duration = Duration::from_secs(10);
    const POLL: Duration = Duration::from_millis(100);
    let adopted = async {
        while state
            .read_local(|view| view.records::<backup::sites::UnfencedSite>())
            .await
            .is_ok_and(|sites| !sites.is_empty())
        {
            clock.sleep(POLL).await;
        }
    };
    // A site that is unreachable must not hold up the backups to the others.
    let _may_be_late = clock.timeout(WAIT, adopted).await;
}

impl BackupServices {
    /// Fails unless there is a kind of job with this name.
    pub fn check_job_kind(&self, name: &str) -> Result<(), Failure> {
        if self.job_kinds.contains(name) {
            return Ok(());
        }
        let kinds = Vec::from_iter(self.job_kinds.iter().copied()).join(", ");
        Err(wire::invalid_setting(format!("unknown kind of job: use one of {kinds}")))
    }
}

impl Peers for BackupHost {
    fn work(&self, node: NodeId) -> Result<Box<dyn Work>, PeerError> {
        Ok(Box::new(WorkClient { node, connection: self.connection(node)? }))
    }

    fn has_keys(&self, node: NodeId, site: types::Site) -> BoxFuture<'_, Result<bool, PeerError>> {
        Box::pin(async move {
            let mut client = self.connection(node)?.keys();
            let response = self.peers.call(node, LIST_KEYS_TIMEOUT, client.list(peer::ListKeysRequest {})).await;
            let keys = response.map_err(|failure| PeerError::new(node, failure))?.keys;
            let name = SharedSecret::Repository(site.repository).to_string();
            Ok(keys.iter().any(|key| key.name == name && key.fingerprint == site.keys_fingerprint[..]))
        })
    }

    fn site_problem(&self, node: NodeId, site: types::Site) -> BoxFuture<'_, Result<Option<Problem>, PeerError>> {
        Box::pin(async move {
            let mut client = self.connection(node)?.sites();
            let response =
                self.peers.call(node, SITE_TEST_TIMEOUT, client.test(v1::TestSiteRequest { site: site.id.0 })).await;
            let tests = response.map_err(|failure| PeerError::new(node, failure))?.nodes;
            let untested = || unavailable(node, ErrorCode::NoAnswer, "no site test result");
            let test = tests.into_iter().find(|test| test.node == node.0).ok_or_else(untested)?;
            Ok(test.problem.map(Into::into))
        })
    }

    fn secret(&self, name: SharedSecret) -> BoxFuture<'_, Option<Vec<u8>>> {
        self.keyring.read(name).boxed()
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.peers.is_online(node)
    }
}

impl Sites for BackupHost {
    fn meter(&self) -> backup::Meter {
        self.secrets.meter()
    }

    /// The site is unusable while the metadata is reverted. The right metadata would take a commit made now for another
    /// cluster's.
    fn open(&self, record: &types::Site) -> Result<Site, SiteError> {
        let state = self.state.clone();
        let cause = control::hold::Cause::MetadataReverted;
        Ok(self.secrets.open(record)?.guarded(move |operation| match state.peek(|view| cause.is_held(&view)) {
            _ if operation == Operation::GetLock => None,
            Ok(is_held) => {
                is_held.then(|| Veto { kind: ErrorKind::Conflict, reason: cause.pauses("all use of the sites") })
            }
            Err(error) => Some(Veto { kind: ErrorKind::Unavailable, reason: error.to_string().into() }),
        }))
    }
}

impl BackupHost {
    /// Returns the node's access to tiered blocks. The host's reader must not read those itself.
    pub fn into_cloud_tier(self, clock: Clock, files: Files, dir: PathBuf, cache_bytes: u64) -> tiering::CloudTier {
        let host = Arc::new(self);
        tiering::CloudTier::new(tiering::TierContext {
            state: Arc::new(host.state.clone()),
            blocks: host.clone(),
            keys: host.secrets.clone(),
            sites: host.secrets.clone(),
            clock,
            files,
            dir,
            cache_bytes,
        })
    }

    fn connection(&self, node: NodeId) -> Result<Connection, PeerError> {
        let unknown = || unavailable(node, ErrorCode::NoNode, format!("node {node} is not registered here yet"));
        let known = self.peers.registry.node(node).ok_or_else(unknown)?;
        self.peers.channel(&known, Traffic::Log).map_err(|error| PeerError::new(node, error))
    }
}

fn unavailable(node: NodeId, code: ErrorCode, message: impl Into<Text>) -> PeerError {
    PeerError::new(node, Failure::new(ErrorKind::Unavailable, code, message))
}

/// Tells erasure coding which files have a verified backup.
#[derive(Default)]
pub struct VerifiedBackups(backup::VerifiedCoverage);

impl cluster::erasure::BackedUp for VerifiedBackups {
    fn observe(&self, view: &namespace::View) -> Result<Vec<types::Revision>, ClusterError> {
        self.0.observe(view).map_err(|error| coverage_failure(&error))
    }

    fn contains(&self, view: &namespace::View, lin: types::Lin) -> Result<bool, ClusterError> {
        self.0.contains(view, lin).map_err(|error| coverage_failure(&error))
    }
}

pub fn coverage_failure(error: &backup::PlanError) -> ClusterError {
    Failure::new(error.kind(), ErrorCode::Backup, error.to_string()).into()
}

impl BlockSource for BackupHost {
    fn read(&self, extent: &Extent) -> BoxFuture<'_, Result<Bytes, BlockReadError>> {
        let Extent { pg, block, digest, .. } = *extent;
        let reader = self.reader.expecting(digest);
        Box::pin(async move {
            let read = reader.read(pg, block.into()).await;
            let failed = |error: ClusterError| BlockReadError { block, kind: error.kind(), reason: error.to_string() };
            Ok(read.map_err(failed)?.stored)
        })
    }

    fn excerpt(&self, extent: &Extent, length: u32) -> BoxFuture<'_, Option<BlockExcerpt>> {
        let Extent { pg, block: id, block_offset: offset, .. } = *extent;
        Box::pin(async move {
            // Reading a tiered block would cost a download.
            let location = self.state.read_local(move |view| view.block_location(id)).await.ok()?;
            location.filter(|location| !matches!(location, BlockLocation::Cloud(_)))?;
            let part = BlockPart { id, range: Some(BlockRange { offset, length }) };
            let excerpt = self.reader.read(pg, part).await.ok()?.stored;
            let stored_length = block::FrameTable::parse(&excerpt).ok()?.stored_length();
            Some(BlockExcerpt { bytes: block::decode_excerpt(&excerpt, offset, length).ok()?, stored_length })
        })
    }
}
