//! The client certificate of a connection.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use rustls::pki_types::CertificateDer;
use types::{ClusterId, NodeId};

use crate::pki::introduction;
use crate::{Allowance, KeyFingerprint, Principal, Role};

/// A connection's client certificate, if any. Clones share a cache, so it is parsed once per connection.
#[derive(Clone, Debug, Default)]
pub struct PeerCertificate {
    certificate: Option<Arc<Certificate>>,
    /// The address that the connection came from.
    pub address: Option<IpAddr>,
    /// The former cluster whose authority the certificate was verified against, instead of this cluster's.
    pub(crate) former_cluster: Option<ClusterId>,
    /// The accounts of a user. Nodes have none, and are not limited.
    pub allowance: Option<Arc<Allowance>>,
}

#[derive(Debug)]
struct Certificate {
    der: CertificateDer<'static>,
    /// The rest of the chain, which TLS has not necessarily verified.
    rest: Vec<CertificateDer<'static>>,
    principal: OnceLock<Result<Principal, String>>,
    introducers: OnceLock<Vec<(NodeId, KeyFingerprint)>>,
}

impl PeerCertificate {
    /// Takes the chain that the client presented.
    pub fn new(chain: Option<&[CertificateDer<'_>]>) -> Self {
        let certificate = chain.and_then(<[_]>::split_first).map(|(leaf, rest)| Certificate {
            der: leaf.clone().into_owned(),
            rest: rest.iter().map(|der| der.clone().into_owned()).collect(),
            principal: OnceLock::new(),
            introducers: OnceLock::new(),
        });
        Self { certificate: certificate.map(Arc::new), ..Self::default() }
    }

    /// Returns whom the certificate names, even if it has been revoked. Valid once a request has been authorized or rejected.
    pub fn subject(&self) -> types::Principal {
        let parsed = self.certificate.as_ref().and_then(|certificate| certificate.principal.get()?.as_ref().ok());
        match parsed.map(|principal| &principal.role) {
            Some(Role::User { name, role, .. }) => role.principal(name.clone()),
            Some(Role::Node(node)) => types::Principal::Node(*node),
            None => types::Principal::Anonymous,
        }
    }

    /// Returns the certificate's principal in `cluster` or the reason it is invalid, or `None` if there is no
    /// certificate.
    pub(crate) fn principal(&self, cluster: ClusterId) -> Option<Result<&Principal, &str>> {
        let Certificate { der, principal, .. } = &**self.certificate.as_ref()?;
        let read = || Principal::of_certificate(der, cluster).map_err(|error| error.to_string());
        Some(principal.get_or_init(read).as_ref().map_err(String::as_str))
    }

    /// Returns the nodes that vouch for `principal`, which is this certificate's; each vouches for the one before.
    pub(crate) fn introducers(&self, cluster: ClusterId, principal: &Principal) -> &[(NodeId, KeyFingerprint)] {
        let Some(Certificate { rest, introducers, .. }) = self.certificate.as_deref() else { return &[] };
        introducers.get_or_init(|| introduction::introducers(cluster, principal, rest))
    }
}

#[cfg(test)]
mod tests {
    use types::Timestamp;

    use super::*;
    use crate::{Authority, Role};

    const CLUSTER: ClusterId = ClusterId(uuid::Uuid::from_u128(1));

    #[test]
    fn certificate_is_parsed_once_per_connection() {
        let authority = Authority::create(CLUSTER, Timestamp::default()).unwrap();
        let admin = authority.issue_admin("ada", [2; 16], Timestamp::default()).unwrap();
        let connection = PeerCertificate::new(Some(&[admin.certificate().unwrap()]));
        let read = |call: &PeerCertificate| std::ptr::from_ref(call.principal(CLUSTER).unwrap().unwrap());
        let one = connection.clone();
        let other = connection.clone();
        assert!(matches!(&one.principal(CLUSTER).unwrap().unwrap().role, Role::User { name, .. } if name == "ada"));
        assert_eq!(read(&one), read(&other));
    }

    #[test]
    fn handles_missing_and_malformed_certificates() {
        assert!(PeerCertificate::new(None).principal(CLUSTER).is_none());
        let malformed = PeerCertificate::new(Some(&[CertificateDer::from(vec![1, 2, 3])]));
        assert!(malformed.principal(CLUSTER).unwrap().is_err());
    }
}
