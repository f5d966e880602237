//! The root certificates that the CA has had (docs/protocols/storage-cluster.md#ca-rotation).

use serde::{Deserialize, Serialize};
use types::Record;

use super::error::malformed;
use super::{AuthorityCertificate, PkiError};

/// The rotations that a node or client can miss. `webpki` follows at most six intermediate certificates.
const LINKS_MAX: usize = 5;

/// The roots of a cluster's CA, in PEM. The replicated record exists from the first rotation on, and each node keeps a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Roots {
    rotations: u64,
    /// Whether the first of `former` is still trusted.
    is_overlapping: bool,
    current: String,
    /// Newest first. The cluster's first root stays last for good.
    former: Vec<String>,
    /// The key of each recent root, certified by its predecessor; newest first.
    links: Vec<String>,
}

impl Record for Roots {
    const KIND: &'static str = "authority";
}

/// The root that a rotation will switch to, once enough voters have its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextRoot {
    /// Its certificate in PEM.
    pub certificate: String,
    /// Its key, certified by the current root, in PEM.
    pub link: String,
}

impl Record for NextRoot {
    const KIND: &'static str = "next authority";
}

impl Roots {
    /// The name of this record, and of the [`NextRoot`].
    pub const NAME: &str = "roots";

    /// Returns the roots of a cluster that has never rotated its CA.
    pub fn new(first: &AuthorityCertificate) -> Self {
        let current = first.pem().to_owned();
        Self { rotations: 0, is_overlapping: false, current, former: Vec::new(), links: Vec::new() }
    }

    /// Parses the output of [`Self::to_toml`].
    pub fn from_toml(text: &str) -> Result<Self, PkiError> {
        toml::from_str(text).map_err(malformed("list of roots"))
    }

    /// Returns the form in which nodes store the roots.
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("the fields are representable in TOML")
    }

    /// Returns how often the CA has been rotated.
    pub const fn rotations(&self) -> u64 {
        self.rotations
    }

    /// Returns whether these roots are a later state than `other`.
    pub const fn supersedes(&self, other: &Self) -> bool {
        self.rotations > other.rotations
            || (self.rotations == other.rotations && other.is_overlapping && !self.is_overlapping)
    }

    /// Returns the root that signs.
    pub fn current(&self) -> Result<AuthorityCertificate, PkiError> {
        AuthorityCertificate::from_pem(&self.current)
    }

    /// Returns the cluster's first root.
    pub fn first_pem(&self) -> &str {
        self.former.last().unwrap_or(&self.current)
    }

    /// Returns the roots that servers are verified against, starting with the current one.
    pub fn trusted_pem(&self) -> String {
        let previous = self.former.first().filter(|_| self.is_overlapping);
        std::iter::once(&self.current).chain(previous).map(String::as_str).collect()
    }

    /// Returns what follows a new certificate in its chain, so that a peer that knows only a former root can verify it.
    pub fn chain_pem(&self) -> String {
        self.links.iter().chain([&self.current]).chain(&self.former).map(String::as_str).collect()
    }

    /// Returns the current root and the former ones. A client may present a certificate of any of them, because it is
    /// admitted by its key.
    pub fn all(&self) -> Result<Vec<AuthorityCertificate>, PkiError> {
        std::iter::once(&self.current).chain(&self.former).map(|pem| AuthorityCertificate::from_pem(pem)).collect()
    }

    /// Returns the roots after the switch to `next`, with the present one still trusted.
    #[must_use]
    pub fn switched_to(mut self, next: NextRoot) -> Self {
        self.former.insert(0, self.current);
        if self.former.len() > LINKS_MAX + 1 {
            self.former.remove(LINKS_MAX);
        }
        self.links.insert(0, next.link);
        self.links.truncate(LINKS_MAX);
        Self { rotations: self.rotations + 1, is_overlapping: true, current: next.certificate, ..self }
    }

    /// Returns the roots with only the current one trusted.
    #[must_use]
    pub fn without_overlap(self) -> Self {
        Self { is_overlapping: false, ..self }
    }
}

/// Returns whether a chain was issued since the first root in `trusted_pem` became the current one.
pub fn is_under_current_root(chain_pem: &str, trusted_pem: &str) -> bool {
    AuthorityCertificate::from_pem(trusted_pem).is_ok_and(|current| chain_pem.contains(current.pem()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::UnixTime;
    use rustls::{CertificateError, RootCertStore};
    use types::{ClusterId, Timestamp};

    use super::super::certificates_of_pem;
    use super::*;
    use crate::{Authority, Credentials, cluster_name};

    const CLUSTER: ClusterId = ClusterId(uuid::Uuid::from_u128(1));
    const NOW: Timestamp = Timestamp { seconds: 1_800_000_000, nanoseconds: 0 };

    fn verify(server: &Credentials, roots: &Roots) -> Result<(), rustls::Error> {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(certificates_of_pem(&roots.trusted_pem()).unwrap());
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(store.into(), provider).build().unwrap();
        let chain = certificates_of_pem(&server.chain_pem).unwrap();
        let name = cluster_name(CLUSTER).try_into().unwrap();
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(NOW.seconds.unsigned_abs()));
        verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], now).map(drop)
    }

    #[test]
    fn rotation_on_a_node_whose_clock_is_ahead_leaves_a_valid_chain() {
        let first = Authority::create(CLUSTER, NOW).unwrap();
        let known = Roots::new(first.certificate());
        let (second, next) = first.successor(1, NOW.plus(std::time::Duration::from_hours(30 * 24))).unwrap();
        let roots = known.clone().switched_to(next).without_overlap();
        let server = second.issue_server(&roots).unwrap();
        verify(&server, &known).unwrap();

        // A node that misses the next rotation is recognized by its key, but only after this error.
        let (_, next) = second.successor(2, NOW).unwrap();
        let later = roots.switched_to(next).without_overlap();
        assert_eq!(verify(&server, &later), Err(CertificateError::UnknownIssuer.into()));
    }

    #[test]
    fn recent_roots_verify_a_new_server_and_a_retired_root_signs_none() {
        let mut authority = Authority::create(CLUSTER, NOW).unwrap();
        let mut history = vec![Roots::new(authority.certificate())];
        for rotation in 1..=8 {
            let before = history.last().unwrap().clone();
            let old_server = authority.issue_server(&before).unwrap();
            let (successor, next) = authority.successor(rotation, NOW).unwrap();
            authority = successor;
            let overlapping = before.switched_to(next);
            verify(&old_server, &overlapping).unwrap();
            let roots = overlapping.clone().without_overlap();
            assert!(roots.supersedes(&overlapping) && !overlapping.supersedes(&roots));
            assert_eq!(verify(&old_server, &roots), Err(CertificateError::UnknownIssuer.into()));
            assert_eq!(roots.first_pem(), history[0].first_pem());
            assert_eq!(Roots::from_toml(&roots.to_toml()).unwrap(), roots);
            let server = authority.issue_server(&roots).unwrap();
            history.push(roots);
            history.iter().rev().take(LINKS_MAX + 1).for_each(|known| verify(&server, known).unwrap());
        }
    }
}
