//! A certificate chain with its private key.

use std::time::Duration;

use rustls::pki_types::CertificateDer;
use types::Timestamp;

use super::authority::BACKDATED;
use super::{AuthorityCertificate, KeyFingerprint, NodeKey, PkiError, principal};
use crate::SecretText;

const EXPIRY_NOTICE_SECONDS: u64 = 30 * 86_400;

/// Returns whether a certificate has expired or is in its last 30 days, or in the last quarter of its life if that is less.
pub fn is_expiring(expires: Timestamp, lifetime_seconds: u64, now: Timestamp) -> bool {
    expires.seconds_after(now) <= EXPIRY_NOTICE_SECONDS.min(lifetime_seconds / 4)
}

/// Returns the last second in which the leaf of a chain is valid.
pub fn expiry(chain_pem: &str) -> Result<Timestamp, PkiError> {
    let (_, not_after) = principal::validity(&super::certificate_of_pem(chain_pem)?)?;
    Ok(Timestamp { seconds: not_after, nanoseconds: 0 })
}

/// The TLS identity of a node or admin.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The leaf certificate followed by those of the CA, in PEM. A joining node needs the latter, because it knows
    /// only the hash of one.
    pub chain_pem: String,
    /// The leaf's private key, in PKCS#8 PEM.
    pub key_pem: SecretText,
}

impl Credentials {
    /// Combines a PEM certificate with its CA and private key. Fails if the key does not match.
    pub fn new(certificate: &str, authority: &AuthorityCertificate, key: &NodeKey) -> Result<Self, PkiError> {
        let leaf = super::certificate_of_pem(certificate)?;
        Self::of_chain(super::certificate_pem(&leaf) + authority.pem(), key)
    }

    /// Combines a chain in PEM with its private key. Fails if the key does not match.
    pub fn of_chain(chain_pem: String, key: &NodeKey) -> Result<Self, PkiError> {
        if KeyFingerprint::of_chain(&chain_pem)? != key.fingerprint() {
            return Err(PkiError::KeyMismatch { what: "the node certificate" });
        }
        Ok(Self { chain_pem, key_pem: key.to_pem() })
    }

    /// Returns the chain followed by the key.
    pub fn to_pem(&self) -> SecretText {
        SecretText::new([&self.chain_pem, self.key_pem.expose()].concat())
    }

    /// Parses the output of [`Self::to_pem`].
    pub fn from_pem(pem: &str) -> Result<Self, PkiError> {
        let missing = || PkiError::Malformed { what: "credentials", reason: "no private key".to_owned() };
        let (chain, key) = pem.split_at(pem.find("-----BEGIN PRIVATE KEY-----").ok_or_else(missing)?);
        Self::of_chain(chain.to_owned(), &NodeKey::from_pem(&SecretText::new(key.to_owned()))?)
    }

    /// Returns the CA certificates in the chain.
    pub fn authorities(&self) -> Result<Vec<AuthorityCertificate>, PkiError> {
        let chain = super::certificates_of_pem(&self.chain_pem)?;
        chain.iter().skip(1).map(|der| AuthorityCertificate::from_der(der)).collect()
    }

    /// Returns the leaf certificate in DER.
    pub fn certificate(&self) -> Result<CertificateDer<'static>, PkiError> {
        super::certificate_of_pem(&self.chain_pem)
    }

    /// Returns whether the leaf is past the middle of its life, is not valid yet, or has another lifetime than `lifetime`.
    pub fn needs_renewal(&self, lifetime: Duration, now: Timestamp) -> Result<bool, PkiError> {
        let (not_before, not_after) = principal::validity(&self.certificate()?)?;
        let issued_for = not_after.abs_diff(not_before + BACKDATED.whole_seconds());
        Ok(issued_for != lifetime.as_secs() || now.seconds < not_before || now.plus(lifetime / 2).seconds >= not_after)
    }

    /// Returns when the leaf expires, if [`is_expiring`] holds for it.
    pub fn imminent_expiry(&self, now: Timestamp) -> Result<Option<Timestamp>, PkiError> {
        let (not_before, not_after) = principal::validity(&self.certificate()?)?;
        let lifetime_seconds = not_after.abs_diff(not_before + BACKDATED.whole_seconds());
        let expires = Timestamp { seconds: not_after, nanoseconds: 0 };
        Ok(is_expiring(expires, lifetime_seconds, now).then_some(expires))
    }

    /// Returns the fingerprint of the leaf's public key.
    pub fn fingerprint(&self) -> Result<KeyFingerprint, PkiError> {
        KeyFingerprint::of_chain(&self.chain_pem)
    }
}
