use types::{AuditRecord, ErrorKind, Occurrences, Principal, Revision};

use crate::v1::principal::Principal as Kind;
use crate::{ErrorCode, Failure, v1};

impl From<Principal> for v1::Principal {
    fn from(principal: Principal) -> Self {
        let kind = match principal {
            Principal::Admin(name) => Kind::Admin(name),
            Principal::Operator(name) => Kind::Operator(name),
            Principal::Viewer(name) => Kind::Viewer(name),
            Principal::Client(name) => Kind::Client(name),
            Principal::User(uid) => Kind::User(uid),
            Principal::Token(fingerprint) => Kind::Token(fingerprint),
            Principal::Node(node) => Kind::Node(node.0),
            Principal::Anonymous => Kind::Anonymous(true),
        };
        Self { principal: Some(kind) }
    }
}

impl From<(Revision, AuditRecord)> for v1::AuditRecord {
    fn from((revision, record): (Revision, AuditRecord)) -> Self {
        let AuditRecord { at, author, event, error, observed } = record;
        let Occurrences { count, address, denial } =
            observed.unwrap_or(Occurrences { count: 1, address: None, denial: None });
        let denial = denial.map(|reason| Failure::new(ErrorKind::Denied, ErrorCode::Denied, reason));
        let node = author.as_ref().map_or(0, |author| author.node.0);
        let (principal, request_id) = author.map(|author| (author.principal, author.request_id)).unzip();
        Self {
            revision: revision.0,
            at: Some(at.into()),
            principal: principal.map(Into::into),
            node,
            request_id: request_id.flatten().unwrap_or_default(),
            action: event.action.name().to_owned(),
            resource: event.resource,
            error: error.map(Failure::from).or(denial).map(Into::into),
            count,
            address: address.unwrap_or_default(),
        }
    }
}
