//! State time, tested through the store.

use namespace::{Entry, Store, TIME_SLACK, TimeJump};
use types::{FileKind, Lin, Operation, OperationError, Outcome, Request, Timestamp};

use crate::fixture::{Fixture, OperationResult, create};

const YEAR: i64 = 31_536_000;
const SLACK: i64 = TIME_SLACK.as_secs() as i64;

fn at(seconds: i64) -> Timestamp {
    Timestamp { seconds, nanoseconds: 0 }
}

/// Builds the next entry with the given leader clock in seconds.
fn entry(fixture: &mut Fixture, shown: i64, operation: Operation) -> Entry {
    let mut entry = fixture.entry(vec![Request { key: None, author: None, operation }]);
    entry.batch.as_mut().unwrap().proposed_at = at(shown);
    entry
}

fn run(fixture: &mut Fixture, shown: i64, operation: Operation) -> OperationResult {
    let entry = entry(fixture, shown, operation);
    fixture.store.apply(&[entry]).unwrap().remove(0).remove(0)
}

fn make(name: String) -> Operation {
    Operation::Change(create(Lin::ROOT, &name, FileKind::File))
}

#[test]
fn clock_jump_is_reported_until_accepted() {
    let mut fixture = Fixture::new();
    run(&mut fixture, YEAR, make("first".into())).unwrap();
    assert_eq!(
        (fixture.view().state_time(), fixture.view().time_jump()),
        (at(YEAR), None),
        "the first batch sets state time"
    );
    let jumped = 3 * YEAR;
    for number in 0..10 {
        let Ok(Outcome::Inode(made)) = run(&mut fixture, jumped + number, make(format!("{number}"))) else { panic!() };
        assert_eq!(made.ctime, at(YEAR + SLACK));
    }
    let jump = Some(TimeJump { from: at(YEAR), leader_clock: at(jumped + 9) });
    assert_eq!(fixture.view().time_jump(), jump);
    fixture.store.flush().unwrap();
    let reopened = fixture.dir.path().join("copy");
    fixture.store.checkpoint(&reopened).unwrap();
    assert_eq!(Store::open(reopened).unwrap().view().unwrap().time_jump(), jump, "the jump is persisted");

    let early = run(&mut fixture, jumped + 10, Operation::AcceptTime { shown: at(2 * YEAR) });
    assert_eq!(early, Err(OperationError::TimeNotAccepted { seconds: jumped + 10 }));
    assert_eq!(fixture.view().state_time(), at(YEAR + SLACK));
    assert_eq!(run(&mut fixture, jumped + 20, Operation::AcceptTime { shown: at(jumped + 9) }), Ok(Outcome::Done));
    assert_eq!((fixture.view().state_time(), fixture.view().time_jump()), (at(jumped + 20), None));
}

#[test]
fn only_count_time_confirms_time() {
    let mut fixture = Fixture::new();
    let count = |seconds, length_ms| Operation::CountTime { after: at(seconds), length_ms };
    run(&mut fixture, 1000, count(1000, 60_000)).unwrap();
    run(&mut fixture, 900, count(1000, 3_600_000)).unwrap();
    assert_eq!(fixture.view().confirmed_time(), at(1060));
    run(&mut fixture, 900, Operation::Tick { after: 0 }).unwrap();
    run(&mut fixture, 1061 + SLACK, make("a".into())).unwrap();
    assert_eq!(fixture.view().state_time(), at(1060 + SLACK));
}

/// Leader clocks jump at random; a follower with different batching must reach the same time.
#[test]
fn state_time_is_deterministic() {
    let random = testkit::seed();
    let mut fixture = Fixture::new();
    let follower = Store::open(fixture.dir.path().join("follower")).unwrap();
    let mut real_time = YEAR;
    let mut offset = 0;
    let mut entries = Vec::new();
    for number in 0..400 {
        real_time += random.below(30) as i64;
        if random.below(15) == 0 {
            offset = [0, YEAR, -YEAR, SLACK / 2, -SLACK][random.below(5) as usize];
        }
        let operation = match random.below(10) {
            0 => Operation::AcceptTime { shown: at(real_time) },
            1..5 => Operation::CountTime { after: fixture.view().confirmed_time(), length_ms: 60_000 },
            _ => make(format!("{number}")),
        };
        let before = fixture.view().state_time();
        let entry = entry(&mut fixture, real_time + offset, operation);
        let result = fixture.store.apply(std::slice::from_ref(&entry)).unwrap().remove(0).remove(0);
        entries.push(entry);
        assert!(
            result.is_ok() || matches!(result, Err(OperationError::TimeNotAccepted { .. })),
            "only AcceptTime may be rejected: {result:?}"
        );
        let now = fixture.view().state_time();
        assert!(now >= before && now <= fixture.view().confirmed_time().plus(TIME_SLACK), "{before:?}, {now:?}");
    }
    let mut rest = &entries[..];
    while !rest.is_empty() {
        let (batch, after) = rest.split_at((1 + random.below(20) as usize).min(rest.len()));
        follower.apply(batch).unwrap();
        rest = after;
    }
    let one = fixture.view();
    let two = follower.view().unwrap();
    assert_eq!((one.state_time(), one.time_jump()), (two.state_time(), two.time_jump()));
    assert_eq!(one.dump_digest().unwrap(), two.dump_digest().unwrap());
}

#[test]
fn snapshot_lock_ends_only_with_measured_time() {
    let mut fixture = Fixture::new();
    let mut clock = YEAR;
    let create = Operation::Change(types::Change::cluster_snapshot("monday"));
    let Ok(Outcome::Snapshot(types::Snapshot { id: snapshot, .. })) = run(&mut fixture, clock, create) else {
        panic!()
    };
    let lock = |minutes| Operation::LockSnapshot { snapshot, period: std::time::Duration::from_mins(minutes) };
    let delete = || Operation::Change(types::Change::DeleteSnapshot { snapshot });
    run(&mut fixture, clock, lock(30)).unwrap();
    assert!(run(&mut fixture, clock, lock(29)).is_err());
    assert_eq!(fixture.view().snapshot(snapshot).unwrap().locked_until, Some(at(YEAR + 1800)));
    for minute in 0..30 {
        // Steps that raise no alert, an accepted jump, and a rewind.
        let (step, operation) = match minute {
            10 => (YEAR, Operation::AcceptTime { shown: at(clock + YEAR) }),
            20 => (-2 * YEAR, Operation::RewindTime { actual: at(clock - 2 * YEAR) }),
            _ => (SLACK - 1, Operation::Tick { after: 0 }),
        };
        clock += step;
        run(&mut fixture, clock, operation).unwrap();
        assert!(matches!(run(&mut fixture, clock, delete()), Err(OperationError::InUse { .. })), "minute {minute}");
        let count = Operation::CountTime { after: fixture.view().confirmed_time(), length_ms: 60_000 };
        run(&mut fixture, clock, count).unwrap();
    }
    assert_eq!(fixture.view().snapshot(snapshot).unwrap().locked_until, None);
    run(&mut fixture, clock, delete()).unwrap();
}
