//! A certificate chain with its private key.

use rustls::pki_types::CertificateDer;

use super::{AuthorityCertificate, KeyFingerprint, NodeKey, PkiError, principal};
use crate::SecretText;

/// The TLS identity of a node or admin.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The leaf certificate followed by the CA certificate, in PEM. A joining node needs the latter, because it knows
    /// only its hash.
    pub chain_pem: String,
    /// The leaf's private key, in PKCS#8 PEM.
    pub key_pem: SecretText,
}

impl Credentials {
    /// Combines a PEM certificate with its CA and private key. Fails if the key does not match.
    pub fn new(certificate: &str, authority: &AuthorityCertificate, key: &NodeKey) -> Result<Self, PkiError> {
        let leaf = super::certificate_of_pem(certificate)?;
        if principal::key_fingerprint(&leaf)? != key.fingerprint() {
            return Err(PkiError::KeyMismatch { what: "the node certificate" });
        }
        let chain_pem = format!("{}{}", super::certificate_pem(&leaf), authority.pem());
        Ok(Self { chain_pem, key_pem: key.to_pem() })
    }

    /// Returns the leaf certificate in DER.
    pub fn certificate(&self) -> Result<CertificateDer<'static>, PkiError> {
        super::certificate_of_pem(&self.chain_pem)
    }

    /// Returns the fingerprint of the leaf's public key.
    pub fn fingerprint(&self) -> Result<KeyFingerprint, PkiError> {
        principal::key_fingerprint(&self.certificate()?)
    }
}
