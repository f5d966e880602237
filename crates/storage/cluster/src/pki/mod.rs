//! A member's part in the cluster's public key infrastructure: its certificate, the roots that it trusts, and the CA.

pub mod rotation;

use std::sync::Arc;
use std::time::Duration;

use auth::{Credentials, Keystore, Roots, TokenStore};
use control::wall_time;
use parking_lot::Mutex;
use runtime::{Seed, blocking};
use tokio::sync::watch;
use types::{ClusterId, NodeId};

use crate::net::Peers;
use crate::secrets::Keyring;
use crate::{ClusterError, ReplicatedState, Result};

/// What a member holds in memory of the cluster's public key infrastructure. It changes with renewals and rotations of the CA.
pub struct Pki {
    /// This node's current TLS certificate and key.
    pub credentials: watch::Sender<Credentials>,
    /// The roots of the CA, as in the keystore.
    pub roots: watch::Sender<Roots>,
    /// See [`auth::introduce`].
    pub introductions_pem: String,
    /// The join tokens that this node has issued. Each pins the current root.
    pub tokens: Mutex<TokenStore>,
}

/// The handles with which a node signs certificates, renews its own and rotates the CA.
#[derive(Clone)]
pub struct PkiContext {
    /// The cluster that every certificate names.
    pub cluster: ClusterId,
    /// The replicated state, which has the roots.
    pub state: ReplicatedState,
    /// The other nodes.
    pub peers: Peers,
    /// Stores this node's certificate, the roots and the CA key.
    pub keystore: Keystore,
    /// Fetches the CA key, and knows which nodes keep it.
    pub keyring: Keyring,
    /// The certificate and the roots that are in use.
    pub pki: Arc<Pki>,
    /// The source of serial numbers.
    pub seed: Seed,
}

impl PkiContext {
    /// Signs a certificate for `node`, whose key the caller has authenticated, and returns it with its chain.
    ///
    /// # Errors
    /// This node lacks the CA key, or `request` is not a valid signing request in PEM form.
    pub async fn certify(&self, request: &str, node: NodeId, lifetime: Duration) -> Result<String> {
        let (keystore, cluster) = (self.keystore.clone(), self.cluster);
        let authority = blocking(move || keystore.authority(cluster)).await?;
        let (authority, roots) = authority.ok_or(ClusterError::NotAuthority { node: self.state.node })?;
        let certificate =
            authority.renew_node(request, node, self.seed.bytes(), wall_time(&self.state.clock), lifetime);
        Ok(certificate? + &roots.chain_pem())
    }

    /// Returns the state with the errors that jobs expect.
    fn shared_state(&self) -> Arc<dyn control::State> {
        Arc::new(self.state.clone())
    }
}
