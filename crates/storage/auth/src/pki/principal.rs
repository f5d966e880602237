//! The mapping between certificate subjects and roles.

use types::{ClusterId, NodeId, UserRole};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::{KeyFingerprint, PkiError};

/// The role that a certificate grants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// A cluster node.
    Node(NodeId),
    /// A user.
    User {
        /// The user's name.
        name: String,
        /// What the user may do.
        role: UserRole,
        /// See [`types::User::generation`].
        generation: u64,
    },
}

/// The subject of a certificate that TLS has verified against the cluster's CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// The subject's role.
    pub role: Role,
    /// The fingerprint of its public key.
    pub fingerprint: KeyFingerprint,
    /// The last second in which the certificate is valid, since the Unix epoch.
    pub not_after: i64,
}

const UNIT_NODE: &str = "node";
const NODE_PREFIX: &str = "node-";

impl Principal {
    /// Parses the subject of a DER certificate. The caller must already have verified the certificate.
    pub fn of_certificate(der: &[u8], cluster: ClusterId) -> Result<Self, PkiError> {
        let certificate = parse(der)?;
        let subject = certificate.subject();
        let text = |attribute: Option<&x509_parser::x509::AttributeTypeAndValue<'_>>| {
            attribute.and_then(|value| value.as_str().ok()).unwrap_or_default().to_owned()
        };
        let organization = text(subject.iter_organization().next());
        if organization != cluster.to_string() {
            return Err(PkiError::OtherCluster { expected: cluster, found: organization });
        }
        let unit = text(subject.iter_organizational_unit().next());
        let name = text(subject.iter_common_name().next());
        let role = Self::role_of(&unit, &name).ok_or_else(|| PkiError::NoRole { subject: subject.to_string() })?;
        let fingerprint = KeyFingerprint::of_public_key(certificate.public_key().raw);
        Ok(Self { role, fingerprint, not_after: certificate.validity().not_after.timestamp() })
    }

    /// Like [`Self::of_certificate`], for the leaf of a PEM chain.
    pub fn of_chain(pem: &str, cluster: ClusterId) -> Result<Self, PkiError> {
        Self::of_certificate(&super::certificate_of_pem(pem)?, cluster)
    }

    /// Returns the organizational unit and common name for a role.
    pub(super) fn subject_of(role: &Role) -> (String, String) {
        match role {
            Role::Node(node) => (UNIT_NODE.to_owned(), format!("{NODE_PREFIX}{node}")),
            Role::User { name, role, generation } => (format!("{role}-{generation}"), name.clone()),
        }
    }

    fn role_of(unit: &str, name: &str) -> Option<Role> {
        if unit == UNIT_NODE {
            return name.strip_prefix(NODE_PREFIX)?.parse().ok().map(Role::Node);
        }
        let (role, generation) = unit.split_once('-')?;
        Some(Role::User { name: name.to_owned(), role: role.parse().ok()?, generation: generation.parse().ok()? })
    }
}

/// Returns the first and the last second in which a DER certificate is valid, since the Unix epoch.
pub(super) fn validity(der: &[u8]) -> Result<(i64, i64), PkiError> {
    let certificate = parse(der)?;
    Ok((certificate.validity().not_before.timestamp(), certificate.validity().not_after.timestamp()))
}

pub(super) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, PkiError> {
    let malformed = |reason: String| PkiError::Malformed { what: "certificate", reason };
    let (rest, certificate) = X509Certificate::from_der(der).map_err(|error| malformed(error.to_string()))?;
    if rest.is_empty() { Ok(certificate) } else { Err(malformed(format!("{} trailing bytes", rest.len()))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn role_round_trips_through_subject() {
        let user = Role::User { name: "node-3".to_owned(), role: UserRole::Viewer, generation: 2 };
        for role in [Role::Node(NodeId(u64::MAX)), user] {
            let (unit, name) = Principal::subject_of(&role);
            assert_eq!(Principal::role_of(&unit, &name), Some(role));
        }
        assert_eq!(Principal::role_of("node", "admin"), None);
        assert_eq!(Principal::role_of("authority", "authority"), None);
    }

    #[test]
    fn rejects_malformed_certificate() {
        assert!(matches!(parse(b"no certificate"), Err(PkiError::Malformed { .. })));
    }
}
