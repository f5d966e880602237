//! Rows of the file audit.

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use types::{Actor, FileAction, FileAuditGap, FileKind, Lin, Revision, Timestamp};

use crate::schema::keys::Stream;

/// The settings and counters of the file audit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileAuditRow {
    /// The size limit; 0 while the audit is off.
    pub bytes_max: u64,
    /// Every change after this revision is recorded, unless the audit is off or a share has lost it.
    pub complete_after: Revision,
    /// The same point in state time; `None` if no change is missing.
    pub complete_since: Option<Timestamp>,
    /// Whether changes have been pruned since the limit was last raised.
    pub is_pruned: bool,
    pub changes: StreamCounts,
    pub accesses: StreamCounts,
    /// The end of the newest gap of any share.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub share_gap: Option<GapEnd>,
}

/// The last change that is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GapEnd {
    pub revision: Revision,
    pub time: Timestamp,
}

/// The sealed events of one user in one export.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareRow {
    /// Their estimated size before packing.
    pub bytes: u64,
    /// No block at or before this revision has any of them.
    pub searched: Revision,
    /// The changes that were dropped because this was the largest share.
    pub gap: Option<FileAuditGap>,
}

impl FileAuditRow {
    /// Returns the state as if the gaps of shares concerned everyone.
    pub fn with_widest_gap(self) -> Self {
        match self.share_gap.filter(|end| end.revision > self.complete_after) {
            Some(end) => Self { complete_after: end.revision, complete_since: Some(end.time), ..self },
            None => self,
        }
    }

    pub const fn counts(&self, stream: Stream) -> StreamCounts {
        match stream {
            Stream::Changes => self.changes,
            Stream::Accesses => self.accesses,
        }
    }

    pub const fn counts_mut(&mut self, stream: Stream) -> &mut StreamCounts {
        match stream {
            Stream::Changes => &mut self.changes,
            Stream::Accesses => &mut self.accesses,
        }
    }
}

/// The counters of one stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamCounts {
    /// The events in the open block. The slots beyond them hold stale events.
    pub open: u8,
    /// Their estimated size.
    pub open_bytes: u64,
    /// The size of the sealed blocks and their summaries.
    pub sealed_bytes: u64,
    /// The revision of the newest event.
    pub newest: Revision,
    /// No block remains at or before this revision. Scans start after it, to avoid the tombstones.
    pub pruned: Revision,
}

impl StreamCounts {
    pub const fn bytes(&self) -> u64 {
        self.open_bytes + self.sealed_bytes
    }
}

/// What a query needs to know in order to skip a sealed block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SummaryRow {
    /// The revision of the first event.
    pub first: Revision,
    /// The greatest time. It need not be the last event's, because state time can be set back.
    pub latest: Timestamp,
    /// The size of the block's row.
    pub block_bytes: u64,
    /// The block's actors.
    pub actors: Vec<Actor>,
    /// A Bloom filter of path prefixes, combined with actors and actions.
    pub filter: Bytes,
    /// Whether an event lacks some names of its file, and so may concern any path.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub has_more_links: bool,
}

/// A sealed block, or a part of the open one. It uses no compression library, because its bytes enter the state digest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventBlockRow {
    pub actors: Vec<Actor>,
    pub events: Vec<PackedEvent>,
    /// The paths of the exports that had the events when the block was sealed, with `/` for those in none. It is empty
    /// unless the block counts toward shares.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub exports: Vec<Bytes>,
}

/// A [`types::FileEvent`], relative to the previous one in its block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedEvent {
    /// The difference from the previous revision, or from 0.
    pub step: u64,
    /// `None` if it is the previous time.
    pub at: Option<Timestamp>,
    /// An index into the block's actors.
    pub actor: usize,
    pub action: FileAction,
    pub lin: Lin,
    pub kind: FileKind,
    pub place: PackedPlace,
    pub to: Option<PackedPlace>,
    pub displaced: Option<Lin>,
    pub count: u32,
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub links: Vec<PackedPlace>,
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub has_more_links: bool,
}

/// A [`types::EventPlace`], relative to the previous path in its block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedPlace {
    pub parent: Lin,
    /// The length of the prefix that it shares with that path.
    pub shared: usize,
    pub rest: Bytes,
}

/// A handle in the session index. Without an opener it has no bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HandleRow {
    /// Who last opened the inode in the session.
    pub opener: Option<Actor>,
}

impl Serialize for HandleRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.opener {
            Some(opener) => serializer.serialize_some(opener),
            None => serializer.serialize_unit(),
        }
    }
}

impl<'de> Deserialize<'de> for HandleRow {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Serde reports the end of the input only as an error.
        Ok(Self { opener: Option::<Actor>::deserialize(deserializer).unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::rows::{Present, decode, encode};

    #[test]
    fn handle_without_opener_is_an_empty_row() {
        assert_eq!(encode(&HandleRow::default()), encode(&Present));
        for row in [HandleRow::default(), HandleRow { opener: Some(Actor::of(None)) }] {
            assert_eq!(decode::<HandleRow>(&encode(&row)), Ok(row));
        }
    }
}
