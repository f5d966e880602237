//! Allowances.

use namespace::Coverage;
use types::{
    Account, AllowanceOperation, AllowanceRequest, AttributeChanges, Change, FileOwner, Headroom, LeaseOperation,
    Limits, Lin, LoggedChange, Operation, OperationError, Place, QuotaOperation, RequestKey, SessionId,
};

use crate::fixture::{Fixture, OperationResult};

/// The owner of the fixture's inodes.
const OWNER: FileOwner = FileOwner { uid: 1, gid: 2 };

fn perform(fixture: &mut Fixture, operation: AllowanceOperation) {
    fixture.run(Operation::Lease(LeaseOperation::Allowance(Box::new(operation)))).unwrap();
}

fn grant(fixture: &mut Fixture, session: SessionId, generation: u64, lin: Lin) -> Coverage {
    let place = Some(Place { lin, owner: OWNER, wanted: Headroom { bytes: 100, inodes: 0 } });
    let request = AllowanceRequest { session, generation, terms: None, place };
    perform(fixture, AllowanceOperation::Grant(request.clone()));
    fixture.view().coverage(&request).unwrap().unwrap()
}

fn granted_bytes(coverage: Coverage) -> Vec<u64> {
    let Coverage::Granted(reservations) = coverage else { panic!("{coverage:?}") };
    reservations.iter().map(|reservation| reservation.granted.bytes).collect()
}

fn limit(fixture: &mut Fixture, account: Account, bytes: u64) {
    let limits = Limits { bytes: Some(bytes), inodes: None };
    fixture.run(Operation::Quota(QuotaOperation::Set { account, limits })).unwrap();
}

fn resize(lin: Lin, size: u64) -> Change {
    Change::SetAttributes { lin, changes: AttributeChanges { size: Some(size), ..AttributeChanges::default() } }
}

fn log(fixture: &mut Fixture, session: SessionId, change: Change) -> OperationResult {
    let position = fixture.view().session(session).unwrap().unwrap().log;
    let logged =
        LoggedChange { precondition: None, session, position, time: fixture.next_time(), subject: None, change };
    fixture.run(Operation::Logged(Box::new(logged)))
}

fn is_over_quota(result: &OperationResult) -> bool {
    matches!(result, Err(OperationError::OverQuota { .. }))
}

#[test]
fn reserved_room_is_kept_until_it_is_returned() {
    let (mut fixture, holder) = Fixture::with_pool();
    let top = fixture.directory(Lin::ROOT, "top");
    let account = Account::Directory(top);
    limit(&mut fixture, account, 1000);
    let logged = fixture.file(top, "logged");
    let cloned = fixture.file(top, "cloned");
    for _ in 0..2 {
        assert_eq!(granted_bytes(grant(&mut fixture, holder, 1, top)), [500]);
    }
    let second = fixture.open_session();
    assert_eq!(granted_bytes(grant(&mut fixture, second, 1, top)), [250]);
    perform(&mut fixture, AllowanceOperation::Release { session: second, generation: 2 });
    assert_eq!(grant(&mut fixture, second, 1, top), Coverage::Outdated, "a delayed request has no effect");

    // Not even the holder's own synchronous changes take the room.
    let key = RequestKey { session: holder, sequence: 1, low_water: 1 };
    let large = Operation::Change(resize(cloned, 700));
    assert_eq!(fixture.run_in(key, large.clone()), Err(OperationError::Reserved { account }));
    assert!(is_over_quota(&fixture.change(resize(cloned, 1001))));
    fixture.change(resize(cloned, 500)).unwrap();
    log(&mut fixture, holder, resize(logged, 300)).unwrap();

    perform(&mut fixture, AllowanceOperation::Recall(account));
    assert_eq!(grant(&mut fixture, holder, 1, top), Coverage::Outdated);
    assert!(fixture.view().is_reserved(account).unwrap());
    perform(&mut fixture, AllowanceOperation::Revoke(account));
    assert_eq!(grant(&mut fixture, second, 3, top), Coverage::Refused, "the room is for the request that waits");
    assert!(fixture.run_in(key, large).is_ok(), "the rejection was not cached");
    assert!(is_over_quota(&log(&mut fixture, holder, resize(logged, 301))));
    fixture.check();
}

#[test]
fn later_limits_spare_what_was_granted_and_no_more() {
    let (mut fixture, holder) = Fixture::with_pool();
    let top = fixture.directory(Lin::ROOT, "top");
    let other = fixture.directory(Lin::ROOT, "other");
    limit(&mut fixture, Account::Directory(top), 1000);
    limit(&mut fixture, Account::Directory(other), 10);
    let file = fixture.file(top, "file");
    let elsewhere = fixture.file(other, "file");
    assert_eq!(granted_bytes(grant(&mut fixture, holder, 1, top)), [500]);
    assert!(is_over_quota(&log(&mut fixture, holder, resize(elsewhere, 11))), "this quota was never reserved");

    limit(&mut fixture, Account::Directory(top), 10);
    limit(&mut fixture, Account::User(OWNER.uid), 10);
    assert_eq!(grant(&mut fixture, holder, 1, top), Coverage::Outdated);
    log(&mut fixture, holder, resize(file, 500)).unwrap();
    assert!(is_over_quota(&log(&mut fixture, holder, resize(file, 501))));
    assert_eq!(grant(&mut fixture, holder, 2, top), Coverage::Refused);
    assert!(is_over_quota(&log(&mut fixture, holder, resize(elsewhere, 1))), "the user's quota applies now");
    fixture.check();
}
