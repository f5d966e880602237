//! A fixture that assigns request sequence numbers.

use types::{Change, Operation, RequestKey, SessionId};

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
        self.sequence += 1;
        let key = RequestKey { session, sequence: self.sequence, low_water: self.sequence };
        self.fixture.run_in(key, Operation::Change(change))
    }
}
