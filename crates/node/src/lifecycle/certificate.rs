//! Renews this node's certificate, keeping its key.
//!
//! A node that has the CA key signs for itself, and any other asks its peers. Neither needs a valid certificate or a
//! leader, so a node, or a whole cluster, can return after its certificates have expired.

use std::sync::Arc;
use std::time::Duration;

use auth::{AuthorityCertificate, Credentials, NodeKey, cluster_name};
use cluster::ClusterError;
use control::Task;
use runtime::{Clock, blocking};
use types::Node;
use wire::{ClientTls, Endpoint, Failure, peer};
use zeroize::Zeroizing;

use crate::NodeError;
use crate::daemon::Member;

const INTERVAL_MAX: Duration = Duration::from_secs(10);
const PEER_TIMEOUT: Duration = Duration::from_secs(10);

/// The task that renews the certificate.
pub struct CertificateRenewer {
    pub member: Arc<Member>,
}

impl Task for CertificateRenewer {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        let lifetime = Duration::from_secs(self.member.config.network.certificate_seconds.into());
        if let Err(error) = self.renew_if_due(lifetime).await {
            tracing::warn!(%error, "failed to renew the node's certificate; retrying");
        }
        Ok(INTERVAL_MAX.min(lifetime / 8))
    }
}

impl CertificateRenewer {
    async fn renew_if_due(&self, lifetime: Duration) -> Result<(), NodeError> {
        let member = &self.member;
        let current = member.credentials.borrow().clone();
        if !current.needs_renewal(lifetime, member.platform.wall())? {
            return Ok(());
        }
        let request = NodeKey::from_pem(&current.key_pem)?.signing_request()?;
        let certificate = self.obtain(request, lifetime).await?;
        let authority = AuthorityCertificate::from_pem(&member.authority_pem)?;
        let renewed = Credentials::new(&certificate, &authority, &NodeKey::from_pem(&current.key_pem)?)?;
        // Use it before storing it, so that a full disk does not cut the node off.
        member.peers.set_identity(&client_identity(&renewed));
        member.credentials.send_replace(renewed.clone());
        tracing::info!(?lifetime, "renewed the node's certificate");
        let keystore = member.keystore.clone();
        Ok(blocking(move || keystore.put_node(&renewed)).await?)
    }

    async fn obtain(&self, request: String, lifetime: Duration) -> Result<String, NodeError> {
        let member = Arc::clone(&self.member);
        let own_request = request.clone();
        let mut result = blocking(move || member.certify(&own_request, member.node(), lifetime)).await;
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
        let tls = ClientTls {
            server_name: cluster_name(self.member.identity.cluster),
            authority: wire::Authority(self.member.authority_pem.clone()),
            identity: None,
        };
        let mut client = Endpoint::Tcp { address: peer.address, tls }.connect_lazily()?.enrolment();
        Ok(self.member.peers.call(peer.id, PEER_TIMEOUT, client.renew(request)).await?.certificate_pem)
    }
}

/// Returns the credentials in the form that outgoing connections need.
pub fn client_identity(credentials: &Credentials) -> wire::Identity {
    wire::Identity::new(credentials.chain_pem.clone(), Zeroizing::new(credentials.key_pem.expose().to_owned()))
}
