use types::{AuditRecord, Principal, Revision};

use crate::v1::principal::Principal as Kind;
use crate::{Failure, v1};

impl From<Principal> for v1::Principal {
    fn from(principal: Principal) -> Self {
        let kind = match principal {
            Principal::Admin(name) => Kind::Admin(name),
            Principal::User(uid) => Kind::User(uid),
            Principal::Token(fingerprint) => Kind::Token(fingerprint),
            Principal::Node(node) => Kind::Node(node.0),
        };
        Self { principal: Some(kind) }
    }
}

impl From<(Revision, AuditRecord)> for v1::AuditRecord {
    fn from((revision, record): (Revision, AuditRecord)) -> Self {
        let AuditRecord { at, author, act, refused } = record;
        let through = author.as_ref().map_or(0, |author| author.through.0);
        let (principal, request) = author.map(|author| (author.principal, author.request)).unzip();
        Self {
            revision: revision.0,
            at: Some(at.into()),
            principal: principal.map(Into::into),
            through,
            request: request.flatten().unwrap_or_default(),
            action: act.action.name().to_owned(),
            object: act.object,
            refused: refused.map(|refused| Failure::from(refused).into()),
        }
    }
}
