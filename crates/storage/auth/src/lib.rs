//! Authentication and authorization: the cluster's certificate authority (CA), node identity and secrets, join tokens
//! and per-method access control.
//!
//! - `pki`: the [`Authority`] issues [`Credentials`] to nodes and users. A [`Principal`] is the subject of a verified
//!   certificate. The [`Roots`] record the rotations of the CA.
//! - `join`: a one-time [`Token`], tracked in the [`TokenStore`], admits one node. [`fetch_authority`] authenticates
//!   the cluster from the token alone.
//! - `tls`: the [`Acceptor`] performs handshakes and limits unauthenticated peers.
//! - `local_connection`: a [`LocalConnection`] identifies the process at the other end of the admin socket.
//! - `authz`: the [`Authorizer`] rejects every RPC that the [`RolePolicy`] does not allow.
//! - `keystore`: the [`Keystore`] holds secrets, which never enter Raft, logs or metrics.
//! - `identity`: the [`Identity`] binds a data directory to a node.
//! - `mirror`: [`heal_file`] restores these files from their second copies.
//! - `local_nodes`: [`LocalNodes`] remembers the nodes of this host outside their data directories.
//!
//! The crate does not depend on Raft or block storage, so it can be audited on its own.

mod authz;
mod credentials_file;
mod identity;
mod join;
mod keystore;
mod local_connection;
mod local_nodes;
mod mirror;
mod pki;
mod secret;
mod tls;

pub use authz::{
    Access, Authorizer, AuthorizerLayer, Caller, Delegation, KnownKey, Listener, Membership, Revocations, RolePolicy,
    Rule, is_removal,
};
pub use credentials_file::{CredentialsFile, CredentialsFileError};
pub use identity::{AddedVolume, IDENTITY_FILE, Identity, IdentityError, IdentityFile, MembershipState};
pub use join::{
    Inviter, PinnedError, Token, TokenError, TokenStore, TokenStoreError, fetch_authority, is_member_at,
    next_calling_node, token_fingerprint,
};
pub use keystore::{Acquaintances, Keystore, KeystoreError, RepositoryKeys};
pub use local_connection::LocalConnection;
pub use local_nodes::{DEFAULT_SOCKET, LocalNode, LocalNodes};
pub use mirror::{heal_file, heal_files_in, heal_required_file};
pub use pki::{
    Authority, AuthorityCertificate, CERTIFICATE_LIFETIME_MAX, Credentials, KeyFingerprint, NextRoot, NodeKey,
    PkiError, Principal, Role, Roots, USER_CERTIFICATE_LIFETIME, Validity, cluster_name, expiry, expiry_notice_seconds,
    introduce, is_expiring, is_under_current_root, node_name, node_of_name,
};
pub use secret::{Secret, SecretText};
pub use tls::{
    Acceptor, AcceptorLimits, Allowance, ConnectionQueues, FormerClusters, FormerCredentials, PeerCertificate,
    TlsConnection, UserLimits, UserShares,
};

/// Names and versions of the persistent formats, for `--version`.
pub const FORMATS: [(&str, u32); 3] = [
    ("identity", identity::FORMAT),
    ("token store", join::token_store::FORMAT),
    ("join token", join::token::VERSION as u32),
];
