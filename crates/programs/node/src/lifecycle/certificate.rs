//! Renews this node's certificate, keeping its key, and follows the rotations of the CA
//! (docs/protocols/storage-cluster.md#ca-rotation).
//!
//! A node that has the CA key signs for itself, and any other asks its peers. Neither needs a valid certificate or a
//! leader, so a node, or a whole cluster, can return after its certificates have expired.

use std::sync::Arc;
use std::time::Duration;

use auth::{Credentials, KeyFingerprint, KnownKey, Membership as _, NextRoot, NodeKey, Roots, is_under_current_root};
use cluster::ClusterError;
use cluster::net::Registry;
use cluster::pki::{PkiContext, rotation};
use control::secrets::SharedSecret;
use control::{Task, wall_time};
use runtime::{Clock, blocking};
use types::Node;
use wire::{ClientTls, Endpoint, Failure, peer};

use crate::daemon::client_identity;
use crate::{NodeError, Result};

/// Between two looks at the local state.
const INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// Shorter, because a rotation waits for this node.
const ROTATION_RETRY_DELAY: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_secs(10);

/// The task that renews the certificate.
pub struct CertificateRenewer {
    pub context: PkiContext,
    /// The validity of each new certificate.
    pub lifetime: Duration,
}

impl Task for CertificateRenewer {
    type Error = NodeError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let followed = self.follow_rotation().await;
        self.renew_if_due(clock).await.and(followed)?;
        Ok(INTERVAL.min(self.lifetime / 8))
    }

    fn on_error(&self, error: &NodeError) -> Duration {
        tracing::warn!(%error, "failed to renew the node's certificate; retrying");
        let delay = if self.is_under_current_root() { RETRY_DELAY_MAX } else { ROTATION_RETRY_DELAY };
        delay.min(self.lifetime / 8)
    }
}

impl CertificateRenewer {
    fn is_under_current_root(&self) -> bool {
        let trusted = self.context.pki.roots.borrow().trusted_pem();
        is_under_current_root(&self.context.pki.credentials.borrow().chain_pem, &trusted)
    }

    /// Adopts the replicated roots, and fetches the key of the next one if this node keeps the CA key.
    async fn follow_rotation(&self) -> Result<()> {
        let context = &self.context;
        let read = |view: namespace::View| {
            Ok::<_, ClusterError>((view.record::<Roots>(Roots::NAME)?, view.record::<NextRoot>(Roots::NAME)?))
        };
        let (roots, next) = context.state.read_local(read).await?;
        // A node that has just joined has newer roots than the log that it replays.
        let roots = roots.map(|stored| stored.value);
        if let Some(roots) = roots.filter(|roots| roots.supersedes(&context.pki.roots.borrow())) {
            self.adopt(roots).await?;
        }
        if let Some(next) = next.filter(|_| context.keyring.keeps_authority_key(context.state.node))
            && rotation::report(context).await?.next_authority_key
                != KeyFingerprint::of_chain(&next.value.certificate)?.as_str()
        {
            context.keyring.request(SharedSecret::NextAuthority).await;
        }
        Ok(())
    }

    async fn adopt(&self, roots: Roots) -> Result<()> {
        let context = self.context.clone();
        let rotations = roots.rotations();
        blocking(move || {
            if rotations != context.pki.roots.borrow().rotations() {
                // They pin the former root.
                context.pki.tokens.lock().withdraw(|_| true)?;
            }
            context.keystore.put_roots(&roots)?;
            context.pki.roots.send_replace(roots);
            Ok::<_, NodeError>(())
        })
        .await?;
        let credentials = self.context.pki.credentials.borrow().clone();
        self.present(credentials);
        tracing::info!(rotations, "adopted the roots of the CA");
        Ok(())
    }

    /// Makes all later handshakes use these credentials and this node's roots.
    fn present(&self, credentials: Credentials) {
        let context = &self.context;
        let identity = client_identity(&credentials, &context.pki.introductions_pem);
        identity.trust(&wire::Authority(context.pki.roots.borrow().trusted_pem()));
        context.peers.set_identity(&identity.with_known_servers(known_servers(&context.peers.registry)));
        context.pki.credentials.send_replace(credentials);
    }

    async fn renew_if_due(&self, clock: &Clock) -> Result<()> {
        let lifetime = self.lifetime;
        let context = &self.context;
        let current = context.pki.credentials.borrow().clone();
        if self.is_under_current_root() && !current.needs_renewal(lifetime, wall_time(clock))? {
            return Ok(());
        }
        let key = NodeKey::from_pem(&current.key_pem)?;
        let renewed = Credentials::of_chain(self.obtain(key.signing_request()?, lifetime).await?, &key)?;
        // Use it before storing it, so that a full disk does not cut the node off.
        self.present(renewed.clone());
        tracing::info!(?lifetime, "renewed the node's certificate");
        let keystore = context.keystore.clone();
        Ok(blocking(move || keystore.put_node(&renewed)).await?)
    }

    async fn obtain(&self, request: String, lifetime: Duration) -> Result<String, ClusterError> {
        let mut result = self.context.certify(&request, self.context.state.node, lifetime).await;
        let request = peer::RenewRequest { certificate_request_pem: request, lifetime_seconds: lifetime.as_secs() };
        let mut peers = self.context.peers.others();
        peers.sort_by_cached_key(|peer| !self.context.peers.is_online(peer.id));
        for peer in peers {
            if result.is_ok() {
                break;
            }
            result = self.ask(peer, request.clone()).await.map_err(ClusterError::from);
        }
        result
    }

    async fn ask(&self, peer: Node, request: peer::RenewRequest) -> Result<String, Failure> {
        let authority = wire::Authority(self.context.pki.roots.borrow().trusted_pem());
        let tls = ClientTls { server_name: auth::cluster_name(self.context.cluster), authority, identity: None };
        let mut client = Endpoint::Tcp { address: peer.address, tls }.connect_lazily()?.enrolment();
        let chain = self.context.peers.call(peer.id, PEER_TIMEOUT, client.renew(request)).await?.certificate_pem;
        if is_under_current_root(&chain, &self.context.pki.roots.borrow().trusted_pem()) {
            return Ok(chain);
        }
        Err(ClusterError::NotAuthority { node: peer.id }.into())
    }
}

/// Lets outgoing connections recognize the registered nodes by their keys.
pub fn known_servers(registry: &Registry) -> wire::KnownServers {
    let registry = registry.clone();
    Arc::new(move |name, certificate| {
        let KnownKey::Registered(key) = registry.key_of(auth::node_of_name(name)?) else { return None };
        Some(KeyFingerprint::of_certificate(certificate).is_ok_and(|found| found.as_str() == key))
    })
}
