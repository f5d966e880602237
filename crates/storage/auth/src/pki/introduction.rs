//! Introductions: certificates that a node signs with its own key for the node that it admits
//! (docs/protocols/storage-cluster.md#registered-keys).
//!
//! A node presents its introduction after its chain, followed by that of its introducer, and so on. Each supplies the
//! public key that verifies the one before. The last is any certificate for the key of the last introducer.

use rcgen::{CertificateParams, Issuer};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls::pki_types::CertificateDer;
use types::{ClusterId, NodeId};

use super::authority::{parse_request, subject};
use super::error::generating;
use super::principal::parse;
use super::{Credentials, KeyFingerprint, NodeKey, PkiError, Principal, Role, certificate_pem, certificates_of_pem};

/// The most certificates that a node presents, and that another verifies.
const LENGTH_MAX: usize = 16;

/// Returns the introductions of the node that made `request` (PKCS#10), in PEM. `own` are those of the introducer.
pub fn introduce(
    cluster: ClusterId,
    node: NodeId,
    request: &str,
    introducer: &Credentials,
    own: &str,
) -> Result<String, PkiError> {
    let mut earlier = certificates_of_pem(own)?;
    if earlier.is_empty() {
        earlier.push(introducer.certificate()?);
    }
    let key = NodeKey::from_pem(&introducer.key_pem)?;
    let mut params = CertificateParams::default();
    let (unit, name) = Principal::subject_of(&Role::Node(node));
    params.distinguished_name = subject(cluster, &unit, &name);
    let issuer = Issuer::new(CertificateParams::default(), key.pair());
    let signed = params.signed_by(&parse_request(request)?.public_key, &issuer);
    let first = signed.map_err(generating("an introduction"))?.pem();
    Ok(std::iter::once(first).chain(earlier.iter().take(LENGTH_MAX - 1).map(|der| certificate_pem(der))).collect())
}

/// Returns the node that has introduced `subject`, the one that has introduced that, and so on, as far as the signatures
/// in `chain` prove it.
pub(crate) fn introducers(
    cluster: ClusterId,
    subject: &Principal,
    chain: &[CertificateDer<'_>],
) -> Vec<(NodeId, KeyFingerprint)> {
    let of_node = |der| match Principal::of_certificate(der, cluster) {
        Ok(Principal { role: Role::Node(node), fingerprint, .. }) => Some((der, node, fingerprint)),
        _ => None,
    };
    let mut nodes = chain.iter().map(|der| der.as_ref()).filter_map(of_node).take(LENGTH_MAX);
    let own = nodes.next().filter(|(_, node, key)| subject.role == Role::Node(*node) && subject.fingerprint == *key);
    let Some((mut signed, ..)) = own else { return Vec::new() };
    let verify = |(der, node, key)| is_signed_by(std::mem::replace(&mut signed, der), der).then_some((node, key));
    nodes.map_while(verify).collect()
}

fn is_signed_by(certificate: &[u8], signer: &[u8]) -> bool {
    let (Ok(certificate), Ok(signer)) = (parse(certificate), parse(signer)) else { return false };
    let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &signer.public_key().subject_public_key.data);
    key.verify(certificate.tbs_certificate.as_ref(), &certificate.signature_value.data).is_ok()
}
