//! A certificate chain with its private key.

use std::time::Duration;

use rustls::pki_types::CertificateDer;
use types::Timestamp;

use super::authority::BACKDATED;
use super::{AuthorityCertificate, KeyFingerprint, NodeKey, PkiError, principal};
use crate::SecretText;

const EXPIRY_NOTICE_SECONDS: u64 = 30 * 86_400;

/// Returns how long before its end a certificate counts as expiring: 30 days, or a quarter of its life if that is less.
pub fn expiry_notice_seconds(lifetime_seconds: u64) -> u64 {
    EXPIRY_NOTICE_SECONDS.min(lifetime_seconds / 4)
}

/// Returns whether a certificate has expired, or will within [`expiry_notice_seconds`].
pub fn is_expiring(expires: Timestamp, lifetime_seconds: u64, now: Timestamp) -> bool {
    expires.seconds_after(now) <= expiry_notice_seconds(lifetime_seconds)
}

/// Returns the last second in which the leaf of a chain is valid.
pub fn expiry(chain_pem: &str) -> Result<Timestamp, PkiError> {
    Ok(Validity::of_chain(chain_pem)?.not_after)
}

/// The period in which a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// Its first second.
    pub not_before: Timestamp,
    /// Its last second.
    pub not_after: Timestamp,
}

impl Validity {
    /// Reads the period of a DER certificate.
    pub fn of_certificate(der: &[u8]) -> Result<Self, PkiError> {
        let (not_before, not_after) = principal::validity(der)?;
        let time = |seconds| Timestamp { seconds, nanoseconds: 0 };
        Ok(Self { not_before: time(not_before), not_after: time(not_after) })
    }

    /// Reads the period of the leaf of a PEM chain.
    pub fn of_chain(pem: &str) -> Result<Self, PkiError> {
        Self::of_certificate(&super::certificate_of_pem(pem)?)
    }

    /// Returns whether the certificate is valid at `now`.
    pub const fn contains(self, now: Timestamp) -> bool {
        self.not_before.seconds <= now.seconds && now.seconds <= self.not_after.seconds
    }

    /// Returns the lifetime for which a cluster's CA has issued the certificate, without the time by which it is backdated.
    pub const fn lifetime_seconds(self) -> u64 {
        self.not_after.seconds.abs_diff(self.not_before.seconds + BACKDATED.whole_seconds())
    }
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
        let validity = Validity::of_chain(&self.chain_pem)?;
        let is_half_over = now.plus(lifetime / 2).seconds >= validity.not_after.seconds;
        Ok(validity.lifetime_seconds() != lifetime.as_secs() || !validity.contains(now) || is_half_over)
    }

    /// Returns when the leaf expires, if [`is_expiring`] holds for it.
    pub fn imminent_expiry(&self, now: Timestamp) -> Result<Option<Timestamp>, PkiError> {
        let validity = Validity::of_chain(&self.chain_pem)?;
        Ok(is_expiring(validity.not_after, validity.lifetime_seconds(), now).then_some(validity.not_after))
    }

    /// Returns the fingerprint of the leaf's public key.
    pub fn fingerprint(&self) -> Result<KeyFingerprint, PkiError> {
        KeyFingerprint::of_chain(&self.chain_pem)
    }
}
