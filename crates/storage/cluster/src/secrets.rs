//! Distributes shared secrets between nodes. Secrets never enter the Raft log
//! (docs/protocols/storage-cluster.md#secrets).
//!
//! The replicated state lists the secrets that exist. A node that joined late, was offline or has become a voter
//! fetches those it lacks from its peers, and verifies each against the recorded fingerprint or the CA certificate
//! before storing it.

use std::sync::Arc;
use std::time::Duration;

use auth::{Authority, AuthorityCertificate, Keystore, KeystoreError, NextRoot, Roots, SecretText};
use consensus::{Status, Vote};
use control::Task;
use control::secrets::{Distributor, SharedSecret, SiteSecrets};
use futures::future::{BoxFuture, join_all};
use namespace::View;
use runtime::{Clock, blocking};
use types::{ClusterId, Node, NodeId};
use wire::{Failure, peer, v1};

use crate::net::{Peers, Traffic};
use crate::{ClusterError, ReplicatedState, Result};

const INTERVAL: Duration = Duration::from_secs(2);
/// The first retry delay: a peer that does not yet know this node as a voter soon will.
const DELAY_MIN: Duration = Duration::from_millis(50);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const INSTALL_TIMEOUT: Duration = Duration::from_secs(10);

/// This node's shared secrets.
#[derive(Clone, derive_more::Constructor)]
pub struct Keyring {
    state: ReplicatedState,
    peers: Peers,
    keystore: Keystore,
    sites: Arc<dyn SiteSecrets>,
    cluster: ClusterId,
}

impl Keyring {
    /// Returns the secrets that this node should have but lacks.
    pub(crate) async fn missing(&self) -> Result<Vec<SharedSecret>> {
        let is_keeper = self.keeps_authority_key(self.state.node);
        let this = self.clone();
        let read = move |view: View| {
            let mut missing = Vec::new();
            if is_keeper && !this.keystore.has_authority_key()? {
                missing.push(SharedSecret::Authority);
            }
            missing.extend(this.sites.missing(&view)?);
            Ok::<_, ClusterError>(missing)
        };
        self.state.read_local(read).await
    }

    /// Stores a secret on this node and all reachable ones; the others fetch it when they return.
    pub async fn distribute(&self, name: SharedSecret, bytes: Vec<u8>) -> Result<()> {
        let secret = peer::Secret { name: name.to_string(), bytes: bytes.into() };
        self.install(vec![secret.clone()]).await?;
        let peers = self.peers.others();
        let results = join_all(peers.iter().map(|peer| self.send(peer, secret.clone()))).await;
        for (peer, result) in peers.iter().zip(results) {
            if let Err(error) = result {
                tracing::warn!(node = %peer.id, %name, %error, "failed to send secret; the node will fetch it");
            }
        }
        Ok(())
    }

    /// Asks all online peers for a secret, and stores it if one has it.
    pub async fn request(&self, name: SharedSecret) {
        for peer in self.peers.others().iter().filter(|peer| self.peers.is_online(peer.id)) {
            if let Err(error) = self.fetch(peer, &[name]).await {
                tracing::debug!(peer = %peer.id, %name, %error, "failed to fetch a secret from peer");
            }
        }
    }

    /// Returns a secret from this node or else from an online peer, without storing it.
    pub async fn read(&self, name: SharedSecret) -> Option<Vec<u8>> {
        let mut found = self.export(self.state.node, vec![name.to_string()]).await;
        for peer in self.peers.others().iter().filter(|peer| self.peers.is_online(peer.id)) {
            if found.as_ref().is_ok_and(|secrets| !secrets.is_empty()) {
                break;
            }
            found = self.ask(peer, &[name]).await;
        }
        Some(found.ok()?.pop()?.bytes.to_vec())
    }

    /// Verifies and stores secrets.
    ///
    /// # Errors
    /// A secret is unknown or does not match the cluster's. Those before it are stored.
    pub async fn install(&self, secrets: Vec<peer::Secret>) -> Result<()> {
        let this = self.clone();
        self.state.read_local(move |view| secrets.iter().try_for_each(|secret| this.install_one(&view, secret))).await
    }

    /// Returns those of the named secrets that this node has. The keys of the CA are returned only if `to` may keep them.
    ///
    /// # Errors
    /// A name is unknown, or the keystore cannot be read.
    pub async fn export(&self, to: NodeId, names: Vec<String>) -> Result<Vec<peer::Secret>> {
        let to_keeper = self.keeps_authority_key(to);
        let Self { keystore, sites, cluster, .. } = self.clone();
        blocking(move || {
            let mut secrets = Vec::new();
            for name in names {
                let bytes = match name.parse()? {
                    SharedSecret::Authority if to_keeper => keystore
                        .authority(cluster)?
                        .map(|(authority, _)| authority.key_pem().expose().as_bytes().to_vec()),
                    SharedSecret::NextAuthority if to_keeper => {
                        keystore.next_authority_key()?.map(|key| key.to_pem().expose().as_bytes().to_vec())
                    }
                    SharedSecret::Authority | SharedSecret::NextAuthority => None,
                    SharedSecret::Server(id) if id == cluster => issue_server(&keystore, cluster)?,
                    other => sites.export(other)?,
                };
                secrets.extend(bytes.map(|bytes| peer::Secret { name, bytes: bytes.into() }));
            }
            Ok(secrets)
        })
        .await
    }

    /// Returns whether a node votes, as far as this one knows.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.state.consensus.status().voters().any(|voter| voter == node)
    }

    /// Returns whether a node should have the CA key, as far as this one knows.
    pub fn keeps_authority_key(&self, node: NodeId) -> bool {
        keeps_authority_key(&self.state.consensus.status(), node)
    }

    async fn send(&self, peer: &Node, secret: peer::Secret) -> Result<()> {
        let mut client = self.peers.channel(peer, Traffic::Urgent)?.keys();
        let request = peer::InstallKeysRequest { secrets: vec![secret] };
        self.peers.call(peer.id, INSTALL_TIMEOUT, client.install(request)).await?;
        Ok(())
    }

    /// Fetches missing secrets from the peers and returns whether none is missing afterwards.
    async fn fetch_missing(&self) -> Result<bool> {
        let mut missing = self.missing().await?;
        for peer in self.peers.others() {
            if missing.is_empty() {
                break;
            }
            match self.fetch(&peer, &missing).await {
                Ok(()) => missing = self.missing().await?,
                Err(error) => tracing::debug!(peer = %peer.id, %error, "failed to fetch secrets from peer"),
            }
        }
        Ok(missing.is_empty())
    }

    async fn fetch(&self, peer: &Node, secrets: &[SharedSecret]) -> Result<()> {
        self.install(self.ask(peer, secrets).await?).await
    }

    async fn ask(&self, peer: &Node, secrets: &[SharedSecret]) -> Result<Vec<peer::Secret>> {
        let mut client = self.peers.channel(peer, Traffic::Urgent)?.keys();
        let request = peer::FetchKeysRequest { names: secrets.iter().map(ToString::to_string).collect() };
        Ok(self.peers.call(peer.id, FETCH_TIMEOUT, client.fetch(request)).await?.secrets)
    }

    /// Deletes the CA key if this node no longer needs it, once a voter reports that it has the key.
    async fn drop_authority_key(&self) -> Result<()> {
        let node = self.state.node;
        let keystore = self.keystore.clone();
        if self.keeps_authority_key(node) || !blocking(move || keystore.has_authority_key()).await? {
            return Ok(());
        }
        for voter in self.peers.others() {
            if self.is_voter(voter.id) && self.has_authority_key(&voter).await && !self.keeps_authority_key(node) {
                let keystore = self.keystore.clone();
                blocking(move || keystore.remove_authority_key()).await?;
                tracing::info!("deleted the CA key, which the voters keep");
                break;
            }
        }
        Ok(())
    }

    async fn has_authority_key(&self, peer: &Node) -> bool {
        // A node reports the key as missing only if it knows that it votes.
        let own = self.peers.status_of(peer, FETCH_TIMEOUT).await.filter(|own| own.role() == v1::NodeRole::Voter);
        own.is_some_and(|status| !status.missing_secrets.contains(&SharedSecret::Authority.to_string()))
    }

    fn install_one(&self, view: &View, secret: &peer::Secret) -> Result<()> {
        let keystore = &self.keystore;
        let name: SharedSecret = secret.name.parse()?;
        let key_of = |root: &str| {
            let key = SecretText::new(String::from_utf8(secret.bytes.to_vec()).map_err(|_| name.mismatch())?);
            let loaded =
                AuthorityCertificate::from_pem(root).and_then(|root| Authority::load(self.cluster, root, &key));
            loaded.map(|_| key).map_err(|_| name.mismatch())
        };
        let own_roots = || Ok::<_, ClusterError>(keystore.roots()?.ok_or_else(|| name.mismatch())?);
        match name {
            SharedSecret::Authority => keystore.put_authority_key(&key_of(&own_roots()?.trusted_pem())?)?,
            SharedSecret::NextAuthority => {
                let next = view.record::<NextRoot>(Roots::NAME)?.ok_or_else(|| name.mismatch())?;
                let roots = view.record::<Roots>(Roots::NAME)?.map_or_else(own_roots, |stored| Ok(stored.value))?;
                keystore.put_next_authority_key(&roots, &key_of(&next.value.certificate)?)?;
            }
            _ => self.sites.install(view, name, &secret.bytes)?,
        }
        tracing::info!(%name, "stored shared secret");
        Ok(())
    }
}

impl Distributor for Keyring {
    fn distribute(&self, name: SharedSecret, bytes: Vec<u8>) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move { Ok(Self::distribute(self, name, bytes).await?) })
    }
}

/// The task that fetches missing secrets and deletes those that this node no longer needs.
pub struct KeySync {
    keyring: Keyring,
    delay: Duration,
}

impl KeySync {
    /// Creates the task.
    pub fn new(keyring: Keyring) -> Self {
        Self { keyring, delay: DELAY_MIN }
    }
}

impl Task for KeySync {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let node = self.keyring.state.node;
        let is_keeper = self.keyring.keeps_authority_key(node);
        let fetched = self.keyring.fetch_missing().await;
        self.delay = if matches!(fetched, Ok(false)) { (self.delay * 2).min(INTERVAL) } else { INTERVAL };
        let Keyring { state, sites, .. } = &self.keyring;
        let swept = sites.sweep().await.map_err(ClusterError::from);
        let dropped = self.keyring.drop_authority_key().await;
        fetched.and(swept).and(dropped)?;
        if is_keeper {
            return Ok(self.delay);
        }
        // A learner wakes as soon as it needs the CA key.
        let promoted = state.consensus.wait_status(move |status: &Status| keeps_authority_key(status, node));
        if let Ok(promoted) = clock.timeout(self.delay, promoted).await {
            promoted?;
            self.delay = DELAY_MIN;
        }
        Ok(Duration::ZERO)
    }
}

/// Voters keep the CA key. With fewer than three, so do the learners: one failure can leave a learner as the only survivor,
/// which needs the key to admit nodes and to renew its certificate.
fn keeps_authority_key(status: &Status, node: NodeId) -> bool {
    let has_few_voters = status.voters().count() < 3;
    status.members.iter().any(|member| member.node == node && (has_few_voters || member.vote == Vote::Voter))
}

/// Returns a new [`SharedSecret::Server`] for this cluster, if this node has the CA key. Blocks.
fn issue_server(keystore: &Keystore, cluster: ClusterId) -> Result<Option<Vec<u8>>, KeystoreError> {
    let Some((authority, roots)) = keystore.authority(cluster)? else { return Ok(None) };
    Ok(Some(authority.issue_server(&roots)?.to_pem().expose().as_bytes().to_vec()))
}
