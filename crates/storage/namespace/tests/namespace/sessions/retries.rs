//! Retries and session leases.

use namespace::LEASE_TICKS;
use types::{Change, Content, FileKind, Lin, Operation, OperationError, Outcome, RequestKey, SessionId};

use crate::fixture::{Fixture, create, extent};

fn key(session: SessionId, sequence: u64, low_water: u64) -> RequestKey {
    RequestKey { session, sequence, low_water }
}

fn make(name: &str) -> Operation {
    Operation::Change(create(Lin::ROOT, name, FileKind::File))
}

#[test]
fn retry_returns_cached_result_including_errors() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session();
    let first = fixture.run_in(key(session, 1, 1), make("a"));
    assert!(first.is_ok());
    let taken = fixture.run_in(key(session, 2, 1), make("a"));
    assert!(matches!(taken, Err(OperationError::EntryExists { .. })));
    fixture.remove(Lin::ROOT, "a").unwrap();
    assert_eq!(fixture.run_in(key(session, 1, 1), make("a")), first);
    assert_eq!(fixture.run_in(key(session, 2, 1), make("a")), taken, "it would succeed now");
    assert_eq!(fixture.view().usage().inodes, 1);
}

#[test]
fn request_below_low_water_mark_is_rejected() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session();
    fixture.run_in(key(session, 1, 1), make("a")).unwrap();
    fixture.run_in(key(session, 2, 2), make("b")).unwrap();
    let outside = |sequence| Err(OperationError::OutsideWindow { session, sequence });
    assert_eq!(fixture.run_in(key(session, 1, 1), make("c")), outside(1));
    assert_eq!(fixture.view().session(session).unwrap().unwrap().low_water, 2);
    assert_eq!(fixture.run_in(key(session, 2 + 1024, 2), make("d")), outside(1026));
    fixture.run_in(key(session, 1 + 1024, 2), make("d")).unwrap();
    assert_eq!(fixture.run_in(key(session, 3, 4), make("e")), outside(3), "a mark above the request itself");
    assert_eq!(fixture.view().session(session).unwrap().unwrap().low_water, 2);
}

#[test]
fn closed_or_unknown_session_is_rejected() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session();
    fixture.run_in(key(session, 1, 1), make("a")).unwrap();
    let close = Operation::CloseSession { session };
    assert_eq!(fixture.run_in(key(session, 2, 1), close.clone()), Ok(Outcome::Done));
    for session in [session, SessionId(12345)] {
        let rejected = fixture.run_in(key(session, 1, 1), make("a"));
        assert_eq!(rejected, Err(OperationError::NoSession { session }));
    }
    assert_eq!(fixture.run(close), Ok(Outcome::Done), "closing is idempotent");
    assert_eq!(fixture.view().session(session).unwrap(), None);
    fixture.run(Operation::RaiseBlockMark { session, mark: 3 }).unwrap_err();
}

#[test]
fn batch_reads_its_own_writes() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session();
    let request =
        |sequence, operation| types::Request { key: Some(key(session, sequence, 1)), author: None, operation };
    let snapshot = Operation::Change(Change::cluster_snapshot("between"));
    let results =
        fixture.apply(vec![request(1, make("a")), request(2, snapshot), request(3, make("b")), request(3, make("c"))]);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(results[2], results[3]);
    let Ok(Outcome::Snapshot(snapshot)) = &results[1] else { panic!("{results:?}") };
    let view = fixture.view();
    assert_eq!(fixture.names(&view.at(snapshot.id).unwrap(), Lin::ROOT), ["a"]);
    assert_eq!(fixture.names(&view, Lin::ROOT), ["a", "b"]);
    fixture.check();
}

#[test]
fn expiry_is_final() {
    let (mut fixture, session) = Fixture::with_pool();
    let file = fixture.file(Lin::ROOT, "file");
    fixture.run_in(key(session, 1, 1), make("a")).unwrap();
    fixture.tick(LEASE_TICKS);
    assert!(!fixture.view().session(session).unwrap().unwrap().has_expired);
    fixture.tick(1);
    let expired = Err(OperationError::NoSession { session });
    assert_eq!(fixture.run_in(key(session, 1, 1), make("a")), expired, "cached results are not returned");
    assert_eq!(fixture.run_in(key(session, 2, 1), make("b")), expired, "new requests do not run");
    assert_eq!(fixture.run(Operation::RaiseBlockMark { session, mark: 5 }), expired, "the lease cannot be renewed");
    let stale = fixture.write(file, Content::Extents(vec![extent(session, 1, 0, 10)]));
    assert!(matches!(stale, Err(OperationError::StaleBlock { .. })), "{stale:?}");
    assert!(
        fixture.view().session(session).unwrap().unwrap().has_expired,
        "the row remains until the session is closed"
    );
    fixture.run(Operation::CloseSession { session }).unwrap();
    assert_eq!(fixture.view().session(session).unwrap(), None);
    assert_eq!(fixture.view().usage().inodes, 3);
    fixture.check();
}

#[test]
fn every_request_renews_lease() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session();
    let first = fixture.run_in(key(session, 1, 1), make("a"));
    for _ in 0..3 {
        fixture.tick(LEASE_TICKS);
        assert_eq!(fixture.run_in(key(session, 1, 1), make("a")), first);
        fixture.tick(LEASE_TICKS);
        fixture.run_in(key(session, 2, 1), make("a")).unwrap_err();
        fixture.tick(LEASE_TICKS);
        fixture.run(Operation::RaiseBlockMark { session, mark: 0 }).unwrap();
    }
    assert_eq!(fixture.run_in(key(session, 1, 1), make("a")), first);
}

#[test]
fn duplicate_tick_is_ignored() {
    let mut fixture = Fixture::new();
    for after in [0, 0, 1, 7, 0, 1] {
        assert_eq!(fixture.run(Operation::Tick { after }), Ok(Outcome::Done));
    }
    assert_eq!(fixture.view().ticks(), 2);
}
