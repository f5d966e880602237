//! Snapshot pins.

use namespace::LEASE_TICKS;
use types::{Change, ErrorKind, Operation, OperationError, Outcome, SessionId, SnapshotId, SnapshotState};

use crate::clients::Clients;
use crate::fixture::OperationResult;

impl Clients {
    fn pin(&mut self, session: SessionId, snapshot: SnapshotId) -> OperationResult {
        self.call(session, Change::PinSnapshot { snapshot, label: "a reader".into() })
    }

    fn unpin(&mut self, session: SessionId, snapshot: SnapshotId) {
        assert_eq!(self.call(session, Change::UnpinSnapshot { snapshot }), Ok(Outcome::Done));
    }

    fn delete(&mut self, snapshot: SnapshotId) -> OperationResult {
        self.fixture.change(Change::DeleteSnapshot { snapshot })
    }
}

fn pinned(session: SessionId) -> OperationResult {
    Err(OperationError::SnapshotPinned { name: "s".into(), session, label: "a reader".into() })
}

#[test]
fn pinned_snapshot_cannot_be_deleted() {
    let (mut clients, first) = Clients::new();
    let second = clients.fixture.open_session();
    let snapshot = clients.fixture.snapshot("s").id;
    for session in [first, first, second] {
        assert!(matches!(clients.pin(session, snapshot), Ok(Outcome::Snapshot(pinned)) if pinned.id == snapshot));
    }
    assert_eq!(clients.fixture.view().pin_counts().unwrap().get(&snapshot), Some(&2));
    let rejected = clients.delete(snapshot);
    assert_eq!(rejected.as_ref().map_err(OperationError::kind), Err(ErrorKind::Conflict));
    assert_eq!(rejected, pinned(first));
    clients.unpin(first, snapshot);
    clients.unpin(first, snapshot);
    assert_eq!(clients.delete(snapshot), pinned(second), "a repeated unpin must not drop another session's pin");
    clients.fixture.check();
    clients.fixture.run(Operation::CloseSession { session: second }).unwrap();
    assert_eq!(clients.fixture.view().pin_counts().unwrap().len(), 0);
    clients.delete(snapshot).unwrap();
    clients.fixture.check();
    let rejected = clients.pin(first, snapshot).map_err(|rejected| rejected.kind());
    assert_eq!(rejected, Err(ErrorKind::NotFound), "it is dying");
}

#[test]
fn pin_expires_with_session_lease() {
    let (mut clients, session) = Clients::new();
    let snapshot = clients.fixture.snapshot("s").id;
    clients.pin(session, snapshot).unwrap();
    clients.fixture.tick(LEASE_TICKS);
    assert_eq!(clients.delete(snapshot), pinned(session));
    clients.fixture.tick(1);
    assert_eq!(clients.fixture.view().pin_counts().unwrap().len(), 0);
    clients.fixture.drop_snapshot(snapshot, 100);
    clients.fixture.check();
    clients.fixture.run(Operation::CloseSession { session }).unwrap();
    clients.fixture.check();
}

#[test]
fn pin_needs_session_and_live_snapshot() {
    let (mut clients, session) = Clients::new();
    let missing = clients.pin(session, SnapshotId(99)).map_err(|rejected| rejected.kind());
    assert_eq!(missing, Err(ErrorKind::NotFound));
    let snapshot = clients.fixture.snapshot("s").id;
    let change = Change::PinSnapshot { snapshot, label: String::new() };
    assert!(matches!(clients.fixture.change(change), Err(OperationError::NoSession { .. })));
    let long = Change::PinSnapshot { snapshot, label: "x".repeat(256) };
    assert_eq!(clients.call(session, long).map_err(|rejected| rejected.kind()), Err(ErrorKind::InvalidRequest));
    assert_eq!(clients.fixture.view().snapshot(snapshot).unwrap().state, SnapshotState::Live);
    clients.fixture.check();
}
