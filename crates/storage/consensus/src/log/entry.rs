//! Conversion between openraft entries and log records.

use bytes::Bytes;
use openraft::entry::RaftEntry;

use super::record::{Kind, Record};
use crate::raft::{Entry, EntryPayload, MembershipRecord, Payload, position};

pub(super) fn to_record(entry: &Entry) -> Record {
    let (kind, body) = match &entry.payload {
        EntryPayload::Blank => (Kind::Blank, Bytes::new()),
        EntryPayload::Normal(payload) => (Kind::Batch, payload.0.clone()),
        EntryPayload::Membership(membership) => {
            (Kind::Membership, position::encode(&MembershipRecord::new(None, membership)).into())
        }
    };
    Record { position: entry.log_id().into(), kind, body }
}

/// Returns `None` if the record holds an invalid membership.
pub(super) fn from_record(record: Record) -> Option<Entry> {
    let payload = match record.kind {
        Kind::Blank => EntryPayload::Blank,
        Kind::Batch => EntryPayload::Normal(Payload(record.body)),
        Kind::Membership => EntryPayload::Membership(position::decode::<MembershipRecord>(&record.body)?.membership()?),
    };
    Some(Entry::new(record.position.into(), payload))
}
