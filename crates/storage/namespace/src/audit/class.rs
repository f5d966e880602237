//! The classes of audit records. Each is bounded on its own, so that no role can push out the records of a higher one.

use types::{AuditRecord, Principal};

use crate::schema::keys::{FILE_AUDIT_START, Key, KeyRange};

/// Who can cause a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Class {
    /// The actions of admins, and of the nodes that they let join.
    Admin = b'a',
    /// What nodes do by themselves, some of which other roles can provoke.
    Node = b'n',
    Operator = b'o',
    /// The actions of viewers and clients.
    User = b'u',
    /// The denials of authenticated callers.
    Denied = b'd',
    /// The denials of everybody else.
    Anonymous = b'x',
}

impl Class {
    pub const ALL: [Self; 6] = [Self::Admin, Self::Node, Self::Operator, Self::User, Self::Denied, Self::Anonymous];

    /// Returns the keys of all classes. The rest of their family belongs to the file audit.
    pub fn keys() -> KeyRange {
        KeyRange { start: Vec::new(), end: Some(vec![FILE_AUDIT_START]) }
    }

    pub fn of(record: &AuditRecord) -> Self {
        let is_denial = record.observed.as_ref().is_some_and(|observed| observed.denial.is_some());
        match record.author.as_ref().map(|author| &author.principal) {
            Some(Principal::Anonymous) => Self::Anonymous,
            _ if is_denial => Self::Denied,
            Some(Principal::Admin(_) | Principal::User(_) | Principal::Token(_)) => Self::Admin,
            Some(Principal::Node(_)) | None => Self::Node,
            Some(Principal::Operator(_)) => Self::Operator,
            Some(Principal::Viewer(_) | Principal::Client(_)) => Self::User,
        }
    }
}

impl Key for Class {
    fn encode(&self) -> Vec<u8> {
        vec![*self as u8]
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|class| bytes == [*class as u8])
    }
}
