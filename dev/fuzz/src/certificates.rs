//! Targets for certificates, signing requests and private keys.

use std::sync::LazyLock;

use auth::{Authority, AuthorityCertificate, NodeKey, Principal, SecretText};
use types::{NodeId, Timestamp};

use crate::samples;

/// The authority that fuzzed keys are loaded against.
static AUTHORITY: LazyLock<Authority> =
    LazyLock::new(|| Authority::create(samples::cluster(), Timestamp::default()).expect("an authority"));

/// Parses the input as a peer's certificate or signing request, and as a stored private key.
pub(crate) fn read(bytes: &[u8]) {
    let _ = Principal::of_certificate(bytes, samples::cluster());
    if let Ok(certificate) = AuthorityCertificate::from_der(bytes) {
        let again = AuthorityCertificate::from_pem(certificate.pem());
        assert_eq!(again.ok(), Some(certificate));
    }
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let _ = Authority::verify_request(text);
    if let Ok(certificate) = AuthorityCertificate::from_pem(text) {
        let _ = Principal::of_certificate(certificate.der(), samples::cluster());
    }
    private_key(&SecretText::new(text.to_owned()));
}

/// Parses a node or authority key.
fn private_key(pem: &SecretText) {
    let Ok(key) = NodeKey::from_pem(pem) else { return };
    let again = NodeKey::from_pem(&key.to_pem()).map(|again| again.fingerprint());
    assert_eq!(again.ok(), Some(key.fingerprint()), "the key round-trips");
    if let Ok(authority) = Authority::load(samples::cluster(), AUTHORITY.certificate().clone(), pem) {
        assert_eq!(authority.certificate(), AUTHORITY.certificate());
    }
}

/// Returns one example of each kind.
pub(crate) fn examples() -> Vec<Vec<u8>> {
    let certificate = AUTHORITY.certificate();
    let key = NodeKey::generate().expect("a key");
    let request = key.signing_request().expect("a request");
    let node = AUTHORITY.sign_node(&request, NodeId(3), [1; 16], Timestamp::default());
    let keys = [key.to_pem(), AUTHORITY.key_pem()].map(|key| key.expose().as_bytes().to_vec());
    let texts = [certificate.pem().to_owned(), request, node.expect("a certificate")].map(String::into_bytes);
    [certificate.der().to_vec()].into_iter().chain(texts).chain(keys).collect()
}
