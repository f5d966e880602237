//! Startup replay of committed entries that the state store had not flushed.
//!
//! openraft can do this itself, but reads 64 entries at a time regardless of size, up to 512 MiB. Replaying first, in
//! bounded chunks, leaves it nothing to do.

use std::io;

use futures::stream;
use openraft::storage::{RaftLogStorage, RaftStateMachine};

use crate::apply::StateMachine;
use crate::error::stopped;
use crate::log::LogStore;
use crate::state::StateError;
use crate::{ConsensusError, Result};

/// Applies all entries known to be committed. If the state is ahead of the log, purges the log up to the state.
pub(crate) async fn apply_committed(log: &LogStore, machine: &mut StateMachine) -> Result<()> {
    let applied = machine.store.applied()?;
    // openraft compares terms first, so uncommitted entries from a later term would make it leave a gap.
    if let Some(ahead) = applied.position.filter(|applied| log.last().is_none_or(|last| last.index < applied.index)) {
        log.clone().purge(ahead.into()).await.map_err(unwrap_io_error)?;
    }
    let mut from = applied.end();
    machine.publish_applied(from);
    let until = log.applicable().map_or(0, |last| last.index + 1);
    loop {
        let entries = log.chunk(from, until).await?;
        match (entries.first(), entries.last()) {
            (Some(first), Some(last)) if first.log_id.index == from => from = last.log_id.index + 1,
            // Done, or there is a gap, which openraft will report.
            _ => return Ok(()),
        }
        let entries = entries.into_iter().map(|entry| Ok((entry, None)));
        machine.apply(stream::iter(entries)).await.map_err(unwrap_io_error)?;
    }
}

/// Recovers the [`StateError`] that openraft's interface wrapped in an [`io::Error`].
fn unwrap_io_error(error: io::Error) -> ConsensusError {
    error.downcast::<StateError>().map_or_else(stopped, Into::into)
}

#[cfg(test)]
mod tests {
    use openraft::StorageHelper;
    use openraft::entry::RaftEntry;
    use openraft::testing::log::StoreBuilder;
    use types::{Operation, Request, Timestamp};

    use super::*;
    use crate::apply::conformance::TestStores;
    use crate::raft::payload::{self, EncodedRequests};
    use crate::raft::position::Position;
    use crate::raft::{Entry, EntryPayload, IoFlushed, LogId, Payload};

    fn id(index: u64) -> LogId {
        Position { term: 1, leader: 1, index }.into()
    }

    /// Returns a 1 MiB entry. The state machine rejects its oversized label.
    fn entry(index: u64) -> Entry {
        let operation = Operation::OpenSession { label: "x".repeat(1 << 20) };
        let requests = EncodedRequests::new(&[Request { key: None, author: None, operation }]);
        let payload = payload::assemble(Timestamp::default(), [requests].iter());
        Entry::new(id(index), EntryPayload::Normal(Payload(payload)))
    }

    #[tokio::test]
    async fn replays_committed_entries_exactly_once() {
        let (_dir, mut log, mut machine) = TestStores.build().await.unwrap();
        let entries: Vec<_> = (0..20).map(entry).collect();
        log.append(entries, IoFlushed::noop()).await.unwrap();
        log.save_committed(Some(id(17))).await.unwrap();
        assert!(log.chunk(0, 18).await.unwrap().len() < 18, "must span several chunks");
        for _ in 0..2 {
            apply_committed(&log, &mut machine).await.unwrap();
            assert_eq!(machine.store.applied().unwrap().end(), 18);
            assert_eq!(machine.metrics.applied_entries.get(), 18);
        }
    }

    #[tokio::test]
    async fn stops_before_an_entry_of_a_newer_release() {
        let (_dir, mut log, mut machine) = TestStores.build().await.unwrap();
        // A request without key and author, whose operation has the tag 127.
        let unknown = EncodedRequests { count: 1, bytes: vec![0b111, 0, 0, 127].into(), is_quick: true };
        let payload = Payload(payload::assemble(Timestamp::default(), [unknown].iter()));
        let entries = [Entry::new(id(0), EntryPayload::Normal(payload)), Entry::new(id(1), EntryPayload::Blank)];
        log.append(entries, IoFlushed::noop()).await.unwrap();
        log.save_committed(Some(id(1))).await.unwrap();
        let error = apply_committed(&log, &mut machine).await.unwrap_err().to_string();
        assert!(error.contains("entry 0: Operation has an unknown") && error.contains("upgrade Holdfast"), "{error}");
        assert_eq!(machine.store.applied().unwrap().end(), 0);
    }

    /// Simulates power loss between installing a snapshot and purging the log.
    #[tokio::test]
    async fn purges_log_behind_state_despite_later_term() {
        let (_dir, mut log, mut machine) = TestStores.build().await.unwrap();
        let never_committed = Entry::new(Position { term: 2, leader: 2, index: 1 }.into(), EntryPayload::Blank);
        log.append([entry(0), never_committed], IoFlushed::noop()).await.unwrap();
        machine.apply(stream::iter([Ok((entry(9), None))])).await.unwrap();
        apply_committed(&log, &mut machine).await.unwrap();
        let state = StorageHelper::new(&mut log, &mut machine).with_id(1).get_initial_state().await.map(drop);
        assert_eq!((state, log.last()), (Ok(()), Some(id(9).into())));
    }
}
