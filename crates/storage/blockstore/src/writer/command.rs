//! Commands for the writer thread.

use bytes::Bytes;
use runtime::BytePermit;
use tokio::sync::oneshot;
use types::{BlockId, WritePriority};

use super::Writer;
use crate::BlockStoreError;
use crate::format::record::RecordHeader;
use crate::index::{Row, RowState};

pub(crate) enum Command {
    /// Store blocks. Consecutive puts share one sync.
    Put(Put),
    /// Run a function, after all earlier commands have finished.
    Run(Work, Reply),
    /// Quarantine a block, or release it from quarantine.
    SetState {
        id: BlockId,
        row: Row,
        state: RowState,
    },
    Close,
}

/// A function to run on the writer thread.
pub(crate) type Work = Box<dyn FnOnce(&mut Writer) -> Result<(), BlockStoreError> + Send>;

/// The blocks of one put.
pub(crate) struct Put {
    pub(crate) records: Vec<NewRecord>,
    pub(crate) priority: WritePriority,
    /// Accounts for the memory of `records`.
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
