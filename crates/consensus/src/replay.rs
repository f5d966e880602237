//! What is known to be committed and was lost from the state store with the process, applied again.
//!
//! openraft does that itself when it starts, and reads 64 entries at once for it, however long they are: half a GiB at the
//! worst. So it is done before, in the pieces in which the log is read otherwise, and openraft finds nothing left to do.

use std::io;

use futures::stream;
use openraft::storage::{RaftLogStorage, RaftStateMachine};

use crate::ConsensusError;
use crate::log::LogStore;
use crate::state::{Machine, StateError};

/// Applies what is known to be committed, and shows how far that is. A log that ends before the state goes on behind it.
pub(crate) async fn apply_committed(log: &LogStore, machine: &mut Machine) -> Result<(), ConsensusError> {
    let applied = machine.stores.applied()?;
    // Rule P5. openraft goes by terms first, and would leave a gap behind entries of a later one that were never committed.
    if let Some(ahead) = applied.position.filter(|applied| log.last().is_none_or(|last| last.index < applied.index)) {
        log.clone().purge(ahead.into()).await.map_err(failure)?;
    }
    let mut from = applied.end();
    machine.show_applied(from);
    let until = log.applicable().map_or(0, |last| last.index + 1);
    loop {
        let entries = log.chunk(from, until).await?;
        match (entries.first(), entries.last()) {
            (Some(first), Some(last)) if first.log_id.index == from => from = last.log_id.index + 1,
            // Nothing is left, or there is a gap, which openraft refuses.
            _ => return Ok(()),
        }
        let entries = entries.into_iter().map(|entry| Ok((entry, None)));
        machine.apply(stream::iter(entries)).await.map_err(failure)?;
    }
}

/// What the state machine said before it was put into the words of openraft's interface.
fn failure(error: io::Error) -> ConsensusError {
    match error.downcast::<StateError>() {
        Ok(error) => error.into(),
        Err(error) => ConsensusError::Stopped { reason: error.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use openraft::StorageHelper;
    use openraft::entry::RaftEntry;
    use openraft::testing::log::StoreBuilder;
    use types::{Operation, Request, Timestamp};

    use super::*;
    use crate::conformance::Builder;
    use crate::payload::{self, EncodedRequests};
    use crate::position::Position;
    use crate::raft_types::{Entry, EntryPayload, IoFlushed, LogId, Payload};

    fn id(index: u64) -> LogId {
        Position { term: 1, leader: 1, index }.into()
    }

    /// An entry of a MiB. What it asks for is refused, for a label is not as long.
    fn entry(index: u64) -> Entry {
        let operation = Operation::OpenSession { label: "x".repeat(1 << 20) };
        let requests = EncodedRequests::new(&[Request { key: None, author: None, operation }]);
        let payload = payload::assemble(Timestamp::default(), [requests].iter());
        Entry::new(id(index), EntryPayload::Normal(Payload(payload)))
    }

    #[tokio::test]
    async fn all_that_is_known_to_be_committed_is_applied_once_and_nothing_after_it() {
        let (_dir, mut log, mut machine) = Builder.build().await.expect("a log and a state store");
        let entries: Vec<_> = (0..20).map(entry).collect();
        log.append(entries, IoFlushed::noop()).await.expect("written");
        log.save_committed(Some(id(17))).await.expect("noted");
        assert!(log.chunk(0, 18).await.expect("read").len() < 18, "more than one piece");
        for _ in 0..2 {
            apply_committed(&log, &mut machine).await.expect("applied");
            assert_eq!(machine.stores.applied().expect("a place").end(), 18);
            assert_eq!(machine.metrics.applied_entries.get(), 18);
        }
    }

    /// The power went between the installation of a state and the purge behind it.
    #[tokio::test]
    async fn a_log_that_ends_before_the_state_is_purged_though_its_end_is_of_a_later_term() {
        let (_dir, mut log, mut machine) = Builder.build().await.expect("a log and a state store");
        let never_committed = Entry::new(Position { term: 2, leader: 2, index: 1 }.into(), EntryPayload::Blank);
        log.append([entry(0), never_committed], IoFlushed::noop()).await.expect("written");
        machine.apply(stream::iter([Ok((entry(9), None))])).await.expect("applied");
        apply_committed(&log, &mut machine).await.expect("applied");
        let state = StorageHelper::new(&mut log, &mut machine).with_id(1).get_initial_state().await.map(drop);
        assert_eq!((state, log.last()), (Ok(()), Some(id(9).into())));
    }
}
