//! Key pairs and certificate signing requests.

use rcgen::{CertificateParams, KeyPair, PublicKeyData};

use super::error::{generating, malformed};
use super::{PkiError, sha256};
use crate::SecretText;

/// The hex SHA-256 of a public key's `SubjectPublicKeyInfo`.
#[derive(Clone, derive_more::Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[debug("{_0}")]
pub struct KeyFingerprint(String);

impl KeyFingerprint {
    /// Computes the fingerprint of a DER `SubjectPublicKeyInfo`.
    pub fn of_public_key(subject_public_key_info: &[u8]) -> Self {
        Self(hex::encode(sha256(subject_public_key_info)))
    }

    /// Computes the fingerprint of the key in a DER certificate.
    pub fn of_certificate(der: &[u8]) -> Result<Self, PkiError> {
        Ok(Self::of_public_key(super::principal::parse(der)?.public_key().raw))
    }

    /// Computes the fingerprint of the key in the first certificate of a PEM chain.
    pub fn of_chain(pem: &str) -> Result<Self, PkiError> {
        Self::of_certificate(&super::certificate_of_pem(pem)?)
    }

    /// Returns the hex string, as stored in the node record.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A node's key pair. The private key never leaves the node.
#[derive(derive_more::Debug)]
#[debug("NodeKey({})", self.fingerprint())]
pub struct NodeKey(KeyPair);

impl NodeKey {
    /// Generates a key pair.
    pub fn generate() -> Result<Self, PkiError> {
        KeyPair::generate().map(Self).map_err(generating("a key pair"))
    }

    /// Parses a PKCS#8 PEM private key.
    pub fn from_pem(pem: &SecretText) -> Result<Self, PkiError> {
        KeyPair::from_pem(pem.expose()).map(Self).map_err(malformed("private key"))
    }

    /// Returns the private key in PKCS#8 PEM.
    pub fn to_pem(&self) -> SecretText {
        SecretText::new(self.0.serialize_pem())
    }

    /// Returns the fingerprint of the public key.
    pub fn fingerprint(&self) -> KeyFingerprint {
        KeyFingerprint::of_public_key(&self.0.subject_public_key_info())
    }

    /// Creates a certificate signing request (PKCS#10, PEM). It contains no names, because the CA assigns them.
    pub fn signing_request(&self) -> Result<String, PkiError> {
        let request = CertificateParams::default().serialize_request(&self.0);
        request.and_then(|request| request.pem()).map_err(generating("a signing request"))
    }

    pub(super) const fn pair(&self) -> &KeyPair {
        &self.0
    }

    pub(super) fn into_pair(self) -> KeyPair {
        self.0
    }
}
