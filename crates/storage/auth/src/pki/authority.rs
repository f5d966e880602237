//! The cluster's certificate authority.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use rustls::pki_types::CertificateDer;
use time::{Duration, OffsetDateTime};
use types::{ClusterId, NodeId, Timestamp, User, UserRole};

use super::error::{generating, malformed};
use super::{Credentials, NextRoot, NodeKey, PkiError, Principal, Role, Roots, cluster_name, node_name, sha256};
use crate::SecretText;

/// Certificates are backdated to tolerate clock skew between nodes.
pub(super) const BACKDATED: Duration = Duration::days(1);
/// Longer than the certificates that it signs.
const AUTHORITY_LIFETIME: Duration = Duration::days(30 * 365);
/// The lifetime of a node's first certificate, and of the first admin's.
pub const CERTIFICATE_LIFETIME_MAX: std::time::Duration = std::time::Duration::from_hours(10 * 365 * 24);

/// The lifetime of a user's certificates, unless an administrator chooses another.
pub const USER_CERTIFICATE_LIFETIME: std::time::Duration = std::time::Duration::from_hours(365 * 24);

/// The public CA certificate.
#[derive(Clone, derive_more::Debug, PartialEq, Eq)]
#[debug("AuthorityCertificate({})", hex::encode(self.pin()))]
pub struct AuthorityCertificate {
    der: CertificateDer<'static>,
    pem: String,
    expires: Timestamp,
}

impl AuthorityCertificate {
    /// Parses a DER certificate.
    pub fn from_der(der: &[u8]) -> Result<Self, PkiError> {
        let (_, not_after) = super::principal::validity(der)?;
        let expires = Timestamp { seconds: not_after, nanoseconds: 0 };
        Ok(Self { der: der.to_vec().into(), pem: super::certificate_pem(der), expires })
    }

    /// Parses a PEM certificate.
    pub fn from_pem(pem: &str) -> Result<Self, PkiError> {
        Self::from_der(&super::certificate_of_pem(pem)?)
    }

    /// Returns the DER encoding.
    pub const fn der(&self) -> &CertificateDer<'static> {
        &self.der
    }

    /// Returns the PEM encoding.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns the last second in which it is valid.
    pub const fn expires(&self) -> Timestamp {
        self.expires
    }

    /// Returns the SHA-256 of the DER encoding, which join tokens pin.
    pub fn pin(&self) -> [u8; 32] {
        sha256(&self.der)
    }
}

/// The CA, including its private key. Only voters hold it.
#[derive(derive_more::Debug)]
#[debug("Authority({certificate:?})")]
pub struct Authority {
    cluster: ClusterId,
    certificate: AuthorityCertificate,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates the CA of a new cluster.
    pub fn create(cluster: ClusterId, now: Timestamp) -> Result<Self, PkiError> {
        Self::self_signed(cluster, root_params(cluster, "authority", now)?)
    }

    /// Creates the CA that replaces this one in the rotation with this number.
    pub fn successor(&self, rotation: u64, now: Timestamp) -> Result<(Self, NextRoot), PkiError> {
        let mut params = root_params(self.cluster, &format!("authority-{rotation}"), now)?;
        // Unlike a node's certificate, a link is never renewed. If this clock is ahead, the link must still be valid for all others.
        let not_before = super::principal::parse(&self.certificate.der)?.validity().not_before;
        params.not_before = params.not_before.min(not_before.to_datetime());
        let successor = Self::self_signed(self.cluster, params.clone())?;
        params.use_authority_key_identifier_extension = true;
        let link = params.signed_by(successor.issuer.key(), &self.issuer).map_err(generating("the CA certificate"))?;
        let next =
            NextRoot { certificate: successor.certificate.pem.clone(), link: super::certificate_pem(link.der()) };
        Ok((successor, next))
    }

    fn self_signed(cluster: ClusterId, params: CertificateParams) -> Result<Self, PkiError> {
        let key = NodeKey::generate()?.into_pair();
        let certificate = params.self_signed(&key).map_err(generating("the CA certificate"))?;
        let certificate = AuthorityCertificate::from_der(certificate.der())?;
        Ok(Self { cluster, certificate, issuer: Issuer::new(params, key) })
    }

    /// Loads a CA from its certificate and private key, which must match.
    pub fn load(cluster: ClusterId, certificate: AuthorityCertificate, key_pem: &SecretText) -> Result<Self, PkiError> {
        let key = NodeKey::from_pem(key_pem)?;
        if super::KeyFingerprint::of_certificate(&certificate.der)? != key.fingerprint() {
            return Err(PkiError::KeyMismatch { what: "the CA certificate" });
        }
        let issuer =
            Issuer::from_ca_cert_der(&certificate.der, key.into_pair()).map_err(generating("the CA issuer"))?;
        Ok(Self { cluster, certificate, issuer })
    }

    /// Returns the CA certificate.
    pub const fn certificate(&self) -> &AuthorityCertificate {
        &self.certificate
    }

    /// Returns the private key, for distribution to voters.
    pub fn key_pem(&self) -> SecretText {
        SecretText::new(self.issuer.key().serialize_pem())
    }

    /// Verifies the signature of a certificate signing request (PKCS#10, PEM) and returns its key's fingerprint.
    pub fn verify_request(request: &str) -> Result<super::KeyFingerprint, PkiError> {
        parse_request(request)
            .map(|request| super::KeyFingerprint::of_public_key(&request.public_key.subject_public_key_info()))
    }

    /// Signs a node's request (PKCS#10, PEM) and returns the PEM certificate. Only the public key is taken from the
    /// request; the CA chooses the names and key usages.
    pub fn sign_node(&self, request: &str, node: NodeId, serial: [u8; 16], now: Timestamp) -> Result<String, PkiError> {
        self.renew_node(request, node, serial, now, CERTIFICATE_LIFETIME_MAX)
    }

    /// Like [`Self::sign_node`], with a lifetime of at most [`CERTIFICATE_LIFETIME_MAX`].
    pub fn renew_node(
        &self,
        request: &str,
        node: NodeId,
        serial: [u8; 16],
        now: Timestamp,
        lifetime: std::time::Duration,
    ) -> Result<String, PkiError> {
        let expires = now.plus(lifetime.min(CERTIFICATE_LIFETIME_MAX));
        self.sign(&parse_request(request)?.public_key, &Role::Node(node), serial, (now, expires))
    }

    /// Like [`Self::sign_node`], for a user. The certificate is valid until [`User::expires`].
    pub fn sign_user(&self, request: &str, user: &User, serial: [u8; 16], now: Timestamp) -> Result<String, PkiError> {
        let role = Role::User { name: user.name.clone(), role: user.role, generation: user.generation };
        self.sign(&parse_request(request)?.public_key, &role, serial, (now, user.expires))
    }

    /// Generates a key and certificate for the first admin of a cluster.
    pub fn issue_admin(&self, name: &str, serial: [u8; 16], now: Timestamp) -> Result<Credentials, PkiError> {
        let key = NodeKey::generate()?;
        let role = Role::User { name: name.to_owned(), role: UserRole::Admin, generation: 1 };
        let certificate = self.sign(key.pair(), &role, serial, (now, now.plus(CERTIFICATE_LIFETIME_MAX)))?;
        Credentials::new(&certificate, &self.certificate, &key)
    }

    /// Generates a key and certificate that serve clients under the cluster's name for as long as the CA is valid. They
    /// grant no role, and name no node.
    pub fn issue_server(&self, roots: &Roots) -> Result<Credentials, PkiError> {
        let key = NodeKey::generate()?;
        let validity = super::principal::parse(&self.certificate.der)?.validity().clone();
        let mut params = leaf_params(subject(self.cluster, "server", "server"), ExtendedKeyUsagePurpose::ServerAuth);
        params.not_before = validity.not_before.to_datetime();
        params.not_after = validity.not_after.to_datetime();
        params.subject_alt_names = vec![dns_name(cluster_name(self.cluster))?];
        let certificate = params.signed_by(key.pair(), &self.issuer).map_err(generating("a certificate"))?;
        Credentials::of_chain(certificate.pem() + &roots.chain_pem(), &key)
    }

    fn sign(
        &self,
        public_key: &impl PublicKeyData,
        role: &Role,
        serial: [u8; 16],
        (now, expires): (Timestamp, Timestamp),
    ) -> Result<String, PkiError> {
        let (unit, name) = Principal::subject_of(role);
        let mut params = leaf_params(subject(self.cluster, &unit, &name), ExtendedKeyUsagePurpose::ClientAuth);
        params.serial_number = Some(positive_serial(serial));
        let lifetime = Duration::seconds(expires.seconds.saturating_sub(now.seconds));
        (params.not_before, params.not_after) = validity(now, lifetime)?;
        if let Role::Node(node) = role {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            params.subject_alt_names =
                vec![dns_name(cluster_name(self.cluster))?, dns_name(node_name(self.cluster, *node))?];
        }
        Ok(params.signed_by(public_key, &self.issuer).map_err(generating("a certificate"))?.pem())
    }
}

/// The length of a path is unconstrained, because each rotation adds a link to it.
fn root_params(cluster: ClusterId, name: &str, now: Timestamp) -> Result<CertificateParams, PkiError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject(cluster, "authority", name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    (params.not_before, params.not_after) = validity(now, AUTHORITY_LIFETIME)?;
    Ok(params)
}

fn leaf_params(subject: DistinguishedName, purpose: ExtendedKeyUsagePurpose) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![purpose];
    params.use_authority_key_identifier_extension = true;
    params
}

pub(super) fn parse_request(request: &str) -> Result<CertificateSigningRequestParams, PkiError> {
    CertificateSigningRequestParams::from_pem(request).map_err(malformed("signing request"))
}

pub(super) fn subject(cluster: ClusterId, unit: &str, name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::OrganizationName, cluster.to_string());
    subject.push(DnType::OrganizationalUnitName, unit);
    subject.push(DnType::CommonName, name);
    subject
}

fn dns_name(name: String) -> Result<SanType, PkiError> {
    name.try_into().map(SanType::DnsName).map_err(generating("a DNS name"))
}

fn validity(now: Timestamp, lifetime: Duration) -> Result<(OffsetDateTime, OffsetDateTime), PkiError> {
    let out_of_range = || PkiError::Malformed { what: "clock", reason: format!("second {}", now.seconds) };
    let now = OffsetDateTime::from_unix_timestamp(now.seconds).map_err(|_| out_of_range())?;
    let from = now.checked_sub(BACKDATED).ok_or_else(out_of_range)?;
    let until = now.checked_add(lifetime).ok_or_else(out_of_range)?;
    Ok((from, until))
}

/// Clears the top bit, since serial numbers must be positive (RFC 5280, section 4.1.2.2), and sets the next for a fixed
/// length.
fn positive_serial(mut serial: [u8; 16]) -> SerialNumber {
    if let Some(first) = serial.first_mut() {
        *first = (*first & 0x7f) | 0x40;
    }
    SerialNumber::from_slice(&serial)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp { seconds: 1_800_000_000, nanoseconds: 0 };

    fn cluster(number: u128) -> ClusterId {
        ClusterId(uuid::Uuid::from_u128(number))
    }

    #[test]
    fn node_certificate_carries_role_and_key() {
        let authority = Authority::create(cluster(1), NOW).unwrap();
        let key = NodeKey::generate().unwrap();
        let request = key.signing_request().unwrap();
        assert_eq!(Authority::verify_request(&request).unwrap(), key.fingerprint());
        let certificate = authority.sign_node(&request, NodeId(7), [0xff; 16], NOW).unwrap();
        let certificate = super::super::certificate_of_pem(&certificate).unwrap();
        let principal = Principal::of_certificate(&certificate, cluster(1)).unwrap();
        assert_eq!(principal.role, Role::Node(NodeId(7)));
        assert_eq!(principal.fingerprint, key.fingerprint());
    }

    #[test]
    fn loaded_authority_can_sign() {
        let created = Authority::create(cluster(1), NOW).unwrap();
        let loaded = Authority::load(cluster(1), created.certificate().clone(), &created.key_pem()).unwrap();
        let admin = loaded.issue_admin("root", [1; 16], NOW).unwrap();
        let principal = Principal::of_certificate(&admin.certificate().unwrap(), cluster(1)).unwrap();
        assert_eq!(principal.role, Role::User { name: "root".to_owned(), role: UserRole::Admin, generation: 1 });
        assert!(admin.chain_pem.contains(created.certificate().pem()));
    }

    #[test]
    fn load_rejects_mismatched_key() {
        let one = Authority::create(cluster(1), NOW).unwrap();
        let other = Authority::create(cluster(1), NOW).unwrap();
        let mixed = Authority::load(cluster(1), one.certificate().clone(), &other.key_pem());
        assert!(matches!(mixed, Err(PkiError::KeyMismatch { .. })));
    }

    #[test]
    fn rejects_request_with_bad_signature() {
        let authority = Authority::create(cluster(1), NOW).unwrap();
        let requests = [(); 2].map(|()| NodeKey::generate().unwrap().signing_request().unwrap());
        let [body, other] = requests.each_ref().map(|request| request.lines().collect::<Vec<_>>());
        // The signature comes last, so splice in the other request's final lines.
        let mixed = [&body[..body.len() - 2], &other[other.len() - 2..]].concat().join("\n");
        let signed = authority.sign_node(&mixed, NodeId(1), [1; 16], NOW);
        assert!(matches!(signed, Err(PkiError::Malformed { .. })), "{signed:?}");
    }

    #[test]
    fn rejects_certificate_of_other_cluster() {
        let authority = Authority::create(cluster(1), NOW).unwrap();
        let admin = authority.issue_admin("root", [1; 16], NOW).unwrap();
        let principal = Principal::of_certificate(&admin.certificate().unwrap(), cluster(2));
        assert!(matches!(principal, Err(PkiError::OtherCluster { .. })));
    }
}
