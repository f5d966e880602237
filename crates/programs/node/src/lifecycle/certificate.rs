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
use control::Task;
use control::secrets::SharedSecret;
use runtime::{Clock, blocking};
use types::Node;
use wire::{ClientTls, Endpoint, Failure, peer};

use crate::daemon::{Member, client_identity};
use crate::{NodeError, Result, rotation};

/// Between two looks at the local state.
const INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// Shorter, because a rotation waits for this node.
const ROTATION_RETRY_DELAY: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_secs(10);

/// The task that renews the certificate.
pub struct CertificateRenewer {
    pub member: Arc<Member>,
}

impl Task for CertificateRenewer {
    type Error = NodeError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let lifetime = self.lifetime();
        let followed = self.follow_rotation().await;
        self.renew_if_due(lifetime).await.and(followed)?;
        Ok(INTERVAL.min(lifetime / 8))
    }

    fn on_error(&self, error: &NodeError) -> Duration {
        tracing::warn!(%error, "failed to renew the node's certificate; retrying");
        let delay = if self.is_under_current_root() { RETRY_DELAY_MAX } else { ROTATION_RETRY_DELAY };
        delay.min(self.lifetime() / 8)
    }
}

impl CertificateRenewer {
    fn lifetime(&self) -> Duration {
        Duration::from_secs(self.member.config.network.certificate_seconds.into())
    }

    fn is_under_current_root(&self) -> bool {
        let trusted = self.member.pki.roots.borrow().trusted_pem();
        is_under_current_root(&self.member.pki.credentials.borrow().chain_pem, &trusted)
    }

    /// Adopts the replicated roots, and fetches the key of the next one if this node keeps the CA key.
    async fn follow_rotation(&self) -> Result<()> {
        let member = &self.member;
        let read = |view: namespace::View| {
            Ok::<_, ClusterError>((view.record::<Roots>(Roots::NAME)?, view.record::<NextRoot>(Roots::NAME)?))
        };
        let (roots, next) = member.state.read_local(read).await?;
        // A node that has just joined has newer roots than the log that it replays.
        let roots = roots.map(|stored| stored.value);
        if let Some(roots) = roots.filter(|roots| roots.supersedes(&member.pki.roots.borrow())) {
            self.adopt(roots).await?;
        }
        if let Some(next) = next.filter(|_| member.keyring.keeps_authority_key(member.node()))
            && rotation::report(member).await?.next_authority_key
                != KeyFingerprint::of_chain(&next.value.certificate)?.as_str()
        {
            member.keyring.request(SharedSecret::NextAuthority).await;
        }
        Ok(())
    }

    async fn adopt(&self, roots: Roots) -> Result<()> {
        let member = Arc::clone(&self.member);
        let rotations = roots.rotations();
        blocking(move || {
            if rotations != member.pki.roots.borrow().rotations() {
                // They pin the former root.
                member.pki.tokens.lock().withdraw(|_| true)?;
            }
            member.keystore.put_roots(&roots)?;
            member.pki.roots.send_replace(roots);
            Ok::<_, NodeError>(())
        })
        .await?;
        let credentials = self.member.pki.credentials.borrow().clone();
        self.present(credentials);
        tracing::info!(rotations, "adopted the roots of the CA");
        Ok(())
    }

    /// Makes all later handshakes use these credentials and the member's roots.
    fn present(&self, credentials: Credentials) {
        let member = &self.member;
        let identity = client_identity(&credentials, &member.pki.introductions_pem);
        identity.trust(&wire::Authority(member.pki.roots.borrow().trusted_pem()));
        member.peers.set_identity(&identity.with_known_servers(known_servers(&member.peers.registry)));
        member.pki.credentials.send_replace(credentials);
    }

    async fn renew_if_due(&self, lifetime: Duration) -> Result<()> {
        let member = &self.member;
        let current = member.pki.credentials.borrow().clone();
        if self.is_under_current_root() && !current.needs_renewal(lifetime, member.platform.wall())? {
            return Ok(());
        }
        let key = NodeKey::from_pem(&current.key_pem)?;
        let renewed = Credentials::of_chain(self.obtain(key.signing_request()?, lifetime).await?, &key)?;
        // Use it before storing it, so that a full disk does not cut the node off.
        self.present(renewed.clone());
        tracing::info!(?lifetime, "renewed the node's certificate");
        let keystore = member.keystore.clone();
        Ok(blocking(move || keystore.put_node(&renewed)).await?)
    }

    async fn obtain(&self, request: String, lifetime: Duration) -> Result<String> {
        let mut result = self.member.certify(&request, self.member.node(), lifetime).await;
        let request = peer::RenewRequest { certificate_request_pem: request, lifetime_seconds: lifetime.as_secs() };
        let mut peers = self.member.peers.others();
        peers.sort_by_cached_key(|peer| !self.member.peers.is_online(peer.id));
        for peer in peers {
            if result.is_ok() {
                break;
            }
            result = self.ask(peer, request.clone()).await.map_err(|failure| ClusterError::from(failure).into());
        }
        result
    }

    async fn ask(&self, peer: Node, request: peer::RenewRequest) -> Result<String, Failure> {
        let authority = wire::Authority(self.member.pki.roots.borrow().trusted_pem());
        let tls =
            ClientTls { server_name: auth::cluster_name(self.member.identity.cluster), authority, identity: None };
        let mut client = Endpoint::Tcp { address: peer.address, tls }.connect_lazily()?.enrolment();
        let chain = self.member.peers.call(peer.id, PEER_TIMEOUT, client.renew(request)).await?.certificate_pem;
        if is_under_current_root(&chain, &self.member.pki.roots.borrow().trusted_pem()) {
            return Ok(chain);
        }
        Err(NodeError::NotAuthority { node: peer.id }.into())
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
