//! The apply budget: an expensive entry stops early, and its remaining requests have no effect.

use types::{
    Append, AttributeChanges, BLOCK_LENGTH_MAX, Change, CloneRange, ConsistencyCheck, Content, FileKind, Lin, Lock,
    LockKind, LockMode, LockRange, Operation, OperationError, Outcome, Removal, Request, RequestKey, Rewrite,
    SessionId, TAIL_LENGTH_MAX,
};

use crate::fixture::{Fixture, attributes, create, extent, name, part, request};

/// Enough expensive requests to exhaust the budget.
const TOO_MANY: usize = 1300;

fn change(change: Change) -> Request {
    request(Operation::Change(change))
}

fn chmod(lin: Lin, mode: u32) -> Request {
    let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
    change(Change::SetAttributes { lin, changes })
}

/// Returns a rewrite that scans a full tail (weight 272) and is then rejected because its range is too long.
pub fn expensive(fixture: &mut Fixture, session: SessionId) -> Request {
    let lin = fixture.file(Lin::ROOT, "tiring");
    fixture.append(lin, Content::Inline(vec![7; TAIL_LENGTH_MAX].into())).unwrap();
    let length = TAIL_LENGTH_MAX as u64 + 1;
    let extents = vec![extent(session, 1 << 20, 0, u32::try_from(length).unwrap())];
    change(Change::Rewrite(Rewrite { lin, offset: 0, length, as_of: fixture.view().revision(), extents }))
}

#[test]
fn budget_never_causes_rejections() {
    let (mut fixture, session) = Fixture::with_pool();
    let [short, tail, clone] = ["short", "tail", "clone"].map(|name| fixture.file(Lin::ROOT, name));
    let extents = (0..66).map(|index| extent(session, index, index * 10, 10)).collect();
    fixture.write(short, Content::Extents(extents)).unwrap();
    fixture.append(tail, Content::Inline(vec![7; 20_000].into())).unwrap();
    let mut requests = vec![expensive(&mut fixture, session); TOO_MANY];
    let to = clone;
    let to_offset = 0;
    let mtime = None;
    let range = CloneRange { from: tail, snapshot: None, from_offset: 0, to, to_offset, length: 8192, mtime };
    let as_of = fixture.view().revision();
    let extents = vec![extent(session, 101, 0, 20_000)];
    requests.extend([
        change(Change::Write { lin: short, content: Content::Extents(vec![extent(session, 100, 0, 660)]), mtime }),
        change(Change::Clone(range)),
        change(Change::Rewrite(Rewrite { lin: tail, offset: 0, length: 20_000, as_of, extents })),
    ]);
    let results = fixture.apply_all(requests);
    let [written, cloned, rewritten] = &results[TOO_MANY..] else { panic!("{} results", results.len()) };
    assert_eq!(attributes(written.clone()).size, 660);
    assert_eq!(
        *cloned,
        Err(OperationError::NotInBlocks { lin: tail, offset: 0 }),
        "the client must fall back to copying"
    );
    assert_eq!(attributes(rewritten.clone()).size, 20_000);
    fixture.check();
}

#[test]
fn unapplied_request_has_no_revision_or_cached_result() {
    let (mut fixture, session) = Fixture::with_pool();
    let mut requests = vec![expensive(&mut fixture, session); TOO_MANY];
    let key = RequestKey { session, sequence: 1, low_water: 1 };
    let make = Operation::Change(create(Lin::ROOT, "d", FileKind::Directory));
    requests.push(Request { key: Some(key), ..request(make.clone()) });
    let before = fixture.view().revision();
    let done = fixture.apply(requests).len();
    assert!((1..TOO_MANY).contains(&done), "{done} requests are done");
    assert_eq!(fixture.view().revision().0, before.0 + done as u64);
    assert_eq!(fixture.names(&fixture.view(), Lin::ROOT), ["tiring"]);
    fixture.check();
    let made = fixture.run_in(key, make.clone());
    assert_eq!(attributes(made.clone()).kind, FileKind::Directory);
    assert_eq!(fixture.run_in(key, make), made);
}

#[test]
fn quick_requests_run_after_budget_is_spent_in_order() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "f");
    let expensive = expensive(&mut fixture, session);
    let enough = fixture.apply(vec![expensive.clone(); TOO_MANY]).len();
    let mut requests = vec![expensive; enough];
    let make = |name, kind| change(create(Lin::ROOT, name, kind));
    // Clients use an empty append to read a file's size before cloning it.
    let length = change(Change::Append(Append { lin, content: Content::Empty, mtime: None }));
    // Renewals must be quick, because ticks are and would expire the session.
    let renewal = request(Operation::RaiseBlockMark { session, mark: 0 });
    requests.extend([chmod(lin, 0o600), make("g", FileKind::File), length, renewal]);
    requests.extend([make("d", FileKind::Directory), chmod(lin, 0o640)]);
    let done = fixture.apply(requests.clone());
    assert_eq!(done.len(), enough + 4, "mkdir is not quick: it walks all ancestors");
    assert!(done[enough..].iter().all(Result::is_ok), "{:?}", &done[enough..]);
    assert_eq!(fixture.view().attributes(lin).unwrap().mode, 0o600);
    assert!(fixture.apply(requests.split_off(done.len())).iter().all(Result::is_ok));
    assert_eq!(fixture.view().attributes(lin).unwrap().mode, 0o640);
    fixture.check();
}

#[test]
fn unapplied_consistency_check_is_not_captured() {
    let (mut fixture, session) = Fixture::with_pool();
    let compare = request(Operation::CheckConsistency(ConsistencyCheck::default()));
    let requests = [vec![expensive(&mut fixture, session); TOO_MANY], vec![compare.clone()]].concat();
    fixture.apply(requests);
    assert!(fixture.store.take_pending_check().is_none());
    assert_eq!(fixture.apply(vec![compare]), [Ok(Outcome::Done)]);
    assert!(fixture.store.take_pending_check().is_some());
}

#[test]
fn deferred_work_keeps_pace_with_operations() {
    const FILES: u64 = 40;
    let (mut fixture, session) = Fixture::with_pool();
    let removals = (0..FILES).map(|block| {
        let lin = fixture.file(Lin::ROOT, &block.to_string());
        let name = name(&block.to_string());
        // A removal drops 1024 extents immediately.
        let fragments = (0..1100).map(|at| part(session, block, at.into(), (at, 1, BLOCK_LENGTH_MAX)));
        fixture.write(lin, Content::Extents(fragments.collect())).unwrap();
        change(Change::Remove { parent: Lin::ROOT, name, expect: Removal::NotDirectory })
    });
    let removals: Vec<_> = removals.collect();
    assert!(fixture.apply(removals).iter().all(Result::is_ok));
    assert!(!fixture.store.has_deferred_work(), "the backlog must not grow");
    fixture.check();
}

#[test]
fn lock_scans_count_toward_budget() {
    const LOCKS: u64 = 400;
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "locked");
    let kind = LockKind::Range;
    let owner = 1;
    let keyed =
        |sequence, what| Request { key: Some(RequestKey { session, sequence, low_water: sequence }), ..change(what) };
    let byte = |number: u64| LockRange { start: 2 * number, end: 2 * number + 1 };
    let lock = |number| Change::Lock { lin, lock: Lock { kind, owner, range: byte(number), mode: LockMode::Shared } };
    let locked = fixture.apply_all((1..=LOCKS).map(|number| keyed(number, lock(number))).collect());
    assert!(locked.iter().all(Result::is_ok));

    let nothing = Change::Unlock { lin, kind, owner: owner + 1, range: byte(0) };
    let requests = (LOCKS + 1..).take(TOO_MANY).map(|sequence| keyed(sequence, nothing.clone()));
    let done = fixture.apply(requests.collect()).len();
    assert!((1..TOO_MANY).contains(&done), "{done} requests are done");
}
