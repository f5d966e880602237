//! A fixture that assigns request sequence numbers.

use namespace::Results;
use types::{Change, Operation, Request, RequestKey, SessionId};

use crate::fixture::{Fixture, OperationResult};

pub struct Clients {
    pub fixture: Fixture,
    sequence: u64,
}

impl Clients {
    /// Creates a store with a pool and a session.
    pub fn new() -> (Self, SessionId) {
        let (fixture, session) = Fixture::with_pool();
        (Self { fixture, sequence: 0 }, session)
    }

    /// Applies a change as a session request.
    pub fn call(&mut self, session: SessionId, change: Change) -> OperationResult {
        self.call_all(session, [change]).remove(0)
    }

    /// Applies changes as session requests, in as few entries as possible.
    pub fn call_all(&mut self, session: SessionId, changes: impl IntoIterator<Item = Change>) -> Results {
        let requests = changes.into_iter().map(|change| {
            self.sequence += 1;
            let key = RequestKey { session, sequence: self.sequence, low_water: self.sequence };
            Request { key: Some(key), author: None, operation: Operation::Change(change) }
        });
        let requests = requests.collect();
        self.fixture.apply_all(requests)
    }
}
