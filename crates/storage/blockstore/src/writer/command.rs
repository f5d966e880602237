//! Commands for the writer thread.

use bytes::Bytes;
use runtime::BytePermit;
use tokio::sync::oneshot;
use types::{BlockId, WritePriority};

use crate::BlockStoreError;
use crate::format::record::RecordHeader;
use crate::format::segment::SegmentNumber;
use crate::index::{ReconcileEvent, Row, RowState};

pub(crate) enum Command {
    /// Store blocks.
    Put(Put),
    /// Check that a put of this many bytes would fit.
    CheckRoom {
        bytes: u64,
        priority: WritePriority,
        reply: Reply,
    },
    /// Remove blocks.
    Remove {
        ids: Vec<BlockId>,
        reply: Reply,
    },
    /// Copy live records out of a segment.
    Relocate(Relocation),
    /// Drop a retired segment's dead records from the index.
    DropDeadRecords {
        segment: SegmentNumber,
        ids: Vec<BlockId>,
        reply: Reply,
    },
    /// Drop a retired segment from the index.
    Forget {
        segment: SegmentNumber,
        reply: Reply,
    },
    /// Quarantine a block, or release it from quarantine.
    SetState {
        id: BlockId,
        row: Row,
        state: RowState,
    },
    /// Update the reconciliation state.
    Reconcile {
        event: ReconcileEvent,
        reply: Reply,
    },
    /// Check for missing or truncated segments.
    DetectLostSegments {
        reply: Reply,
    },
    /// Recover after a failed write or sync.
    Reopen {
        reply: Reply,
    },
    Close,
}

/// The blocks of one put.
pub(crate) struct Put {
    pub(crate) records: Vec<NewRecord>,
    pub(crate) priority: WritePriority,
    /// Accounts for the memory of `records`.
    pub(crate) permit: BytePermit,
    pub(crate) reply: Reply,
}

/// Live records to copy out of a segment.
pub(crate) struct Relocation {
    pub(crate) from: SegmentNumber,
    /// Each with the row that it was read from. A block whose row has since changed is skipped.
    pub(crate) blocks: Vec<(Row, NewRecord)>,
    /// Blocks whose live tombstones are in the segment.
    pub(crate) tombstones: Vec<BlockId>,
    /// Accounts for the memory of `blocks`.
    pub(crate) permit: BytePermit,
    pub(crate) reply: Reply,
}

/// A validated block, ready to append.
#[derive(Debug)]
pub(crate) struct NewRecord {
    pub(crate) header: RecordHeader,
    pub(crate) payload: Bytes,
}

/// The response channel of a command.
pub(crate) struct Reply(pub(crate) oneshot::Sender<Result<(), BlockStoreError>>);

impl Put {
    pub(crate) fn ids(&self) -> impl Iterator<Item = BlockId> {
        self.records.iter().map(|record| record.header.id)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.records.iter().map(|record| record.header.record_length()).sum()
    }
}

impl Reply {
    pub(crate) fn send(self, result: Result<(), BlockStoreError>) {
        // The caller may have been cancelled.
        let _ = self.0.send(result);
    }
}
