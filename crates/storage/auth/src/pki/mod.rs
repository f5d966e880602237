//! The cluster's public key infrastructure: one CA, and one certificate per node and per user (all network
//! traffic uses mutual TLS; see docs/protocols/storage-cluster.md#authorization).
//!
//! Keys are ECDSA P-256 with SHA-256. `ring` always uses system randomness for key generation and signing; everything
//! else here is deterministic.
//!
//! A node's certificate is renewed halfway through its life and must match its node record (see [`crate::Membership`]). A user's carries its role
//! and generation, and must match the user record (see [`crate::Revocations`]).

mod authority;
mod credentials;
mod error;
pub(crate) mod introduction;
mod node_key;
mod principal;
mod roots;

pub use authority::{Authority, AuthorityCertificate, CERTIFICATE_LIFETIME_MAX, USER_CERTIFICATE_LIFETIME};
pub use credentials::{Credentials, Validity, expiry, expiry_notice_seconds, is_expiring};
pub use error::PkiError;
pub use introduction::introduce;
pub use node_key::{KeyFingerprint, NodeKey};
pub use principal::{Principal, Role};
pub use roots::{NextRoot, Roots, is_under_current_root};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use types::{ClusterId, NodeId};

use self::error::malformed;

/// Returns the DNS name in every node's certificate, for clients that accept any node.
pub fn cluster_name(cluster: ClusterId) -> String {
    format!("{cluster}.holdfast")
}

/// Inverts [`cluster_name`].
pub(crate) fn cluster_of_name(name: &str) -> Option<ClusterId> {
    name.strip_suffix(".holdfast")?.parse().ok()
}

/// Returns the DNS name specific to one node.
pub fn node_name(cluster: ClusterId, node: NodeId) -> String {
    format!("node-{node}.{cluster}.holdfast")
}

/// Inverts [`node_name`].
pub fn node_of_name(name: &str) -> Option<NodeId> {
    name.strip_prefix("node-")?.split_once('.')?.0.parse().ok()
}

/// Encodes a DER certificate as PEM, with 64-character lines (RFC 7468).
fn certificate_pem(der: &[u8]) -> String {
    use base64::Engine as _;
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    let lines: Vec<&str> =
        text.as_bytes().chunks(64).map(|line| std::str::from_utf8(line).expect("base64 is ASCII")).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

/// Parses the first certificate in `pem`.
fn certificate_of_pem(pem: &str) -> Result<CertificateDer<'static>, PkiError> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(malformed("certificate"))
}

/// Parses all certificates in `pem`.
fn certificates_of_pem(pem: &str) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().map_err(malformed("certificate"))
}

pub(crate) fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref());
    hash
}
