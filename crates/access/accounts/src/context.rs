//! The handles that the management of accounts uses.

use std::sync::Arc;

use auth::Keystore;
use cluster::ReplicatedState;
use cluster::membership::RevocationSync;
use cluster::net::Peers;
use cluster::secrets::Keyring;
use control::secrets::SiteSecrets;
use runtime::{Clock, Seed};
use types::{ClusterId, Timestamp};

use crate::Passwords;

/// What a node needs to manage accounts and to check passwords. A node creates one when it becomes a member of a cluster.
pub struct AccountContext {
    /// The ID of the cluster, which certificates name.
    pub cluster: ClusterId,
    /// The replicated state, which has the records of accounts and groups.
    pub state: ReplicatedState,
    /// The source of time.
    pub clock: Clock,
    /// The source of salts, serial numbers and the IDs of secrets.
    pub seed: Seed,
    /// The other nodes, whose addresses a user receives with a certificate.
    pub peers: Peers,
    /// The `host:port` that this node advertises.
    pub address: String,
    /// This node's keys, which on a voter include that of the certificate authority.
    pub keystore: Keystore,
    /// Distributes a new password hash to the nodes.
    pub keyring: Keyring,
    /// Reads the password hashes that this node has received.
    pub secrets: Arc<dyn SiteSecrets>,
    /// This node's list of valid and revoked certificates, which is brought up to date after a change.
    pub revocations: RevocationSync,
    /// The SMB servers, which must apply a change before its request returns.
    pub smb: smb::Smb,
    /// This node's limits on hashing and on wrong passwords.
    pub passwords: Passwords,
}

impl AccountContext {
    /// Returns the wall clock time.
    pub(crate) fn now(&self) -> Timestamp {
        control::wall_time(&self.clock)
    }
}
