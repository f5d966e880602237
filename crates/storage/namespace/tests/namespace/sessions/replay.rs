//! Replaying a change log after its leases have ended.

use bytes::Bytes;
use types::{
    Author, Change, Content, Create, FileKind, LeaseOperation, Lin, Lock, LockKind, LockMode, LockRange, LoggedChange,
    NewInode, NodeId, Operation, OperationError, Outcome, Precondition, Principal, RecordUpdate, Removal, RenameMode,
    Request, RequestKey, ResumedLog, Rewrite, SessionId, XattrMode,
};

use crate::fixture::{Fixture, OperationResult, extent, name, rename};

fn log(fixture: &mut Fixture, session: SessionId, change: Change, expected: Option<Precondition>) -> OperationResult {
    let position = fixture.view().session(session).unwrap().unwrap().log;
    let time = fixture.next_time();
    let logged = LoggedChange { session, position, time, subject: None, change, precondition: expected };
    fixture.run(Operation::Logged(Box::new(logged)))
}

fn reserve(fixture: &mut Fixture, session: SessionId) -> Lin {
    let Ok(Outcome::Lin(first)) = log(fixture, session, Change::ReserveLins { count: 10 }, None) else { panic!() };
    first
}

fn resume(fixture: &mut Fixture, session: SessionId, previous: SessionId, epoch: u64) -> ResumedLog {
    match fixture.run(Operation::Lease(LeaseOperation::Resume { session, previous, epoch })) {
        Ok(Outcome::ResumedLog(resumed)) => resumed,
        other => panic!("{other:?}"),
    }
}

#[test]
fn log_resumes_after_its_session_has_been_closed() {
    let (mut fixture, old) = Fixture::with_pool();
    let lin = reserve(&mut fixture, old);
    // The client never gets this answer.
    resume(&mut fixture, old, old, 0);
    fixture.run(Operation::CloseSession { session: old }).unwrap();
    let new = fixture.open_session();
    for _ in 0..2 {
        assert_eq!(
            resume(&mut fixture, new, old, 0),
            ResumedLog { epoch: 0, applied: Some(1), detects_contests: true }
        );
    }
    fixture.check();
    let mkdir = Create::new(Lin::ROOT, name("d"), NewInode::new(FileKind::Directory, 0o755));
    let mkdir = Change::Create(Create { lin: Some(lin), ..mkdir });
    log(&mut fixture, new, mkdir, Some(Precondition::default())).unwrap();
    assert_eq!(fixture.view().lease_counts().held.all, 0);
}

#[test]
fn fence_rejects_a_log_and_its_replay() {
    let (mut fixture, session) = Fixture::with_pool();
    reserve(&mut fixture, session);
    fixture.run(Operation::FenceSessions { sessions: vec![session], update: RecordUpdate::default() }).unwrap();
    let fenced = Err(OperationError::NoSession { session });
    for expected in [None, Some(Precondition::default())] {
        assert_eq!(log(&mut fixture, session, Change::ReserveLins { count: 1 }, expected), fenced);
    }
    assert_eq!(fixture.run(Operation::Lease(LeaseOperation::Resume { session, previous: session, epoch: 0 })), fenced);
}

#[test]
fn ended_logs_displace_only_those_of_their_owner() {
    let (mut fixture, other) = Fixture::with_pool();
    let open = |fixture: &mut Fixture| {
        let author = Some(Author {
            principal: Principal::Client("eve".into()),
            node: NodeId(1),
            request_id: None,
            origin: None,
        });
        let request = Request { key: None, author, operation: Operation::OpenSession { label: String::new() } };
        let Ok(Outcome::Session(session)) = fixture.apply(vec![request]).remove(0) else { panic!() };
        session
    };
    let end = |fixture: &mut Fixture, session| {
        reserve(fixture, session);
        fixture.run(Operation::CloseSession { session }).unwrap();
    };
    end(&mut fixture, other);
    let mut ended = Vec::new();
    for _ in 0..=4096 {
        let session = open(&mut fixture);
        end(&mut fixture, session);
        ended.push(session);
    }
    let new = fixture.open_session();
    assert_eq!(resume(&mut fixture, new, other, 0).applied, Some(1));
    let new = open(&mut fixture);
    for (previous, applied) in [(other, None), (ended[1023], None), (ended[1024], Some(1)), (ended[4096], Some(1))] {
        assert_eq!(resume(&mut fixture, new, previous, 0).applied, applied);
    }
}

#[test]
fn replayed_changes_yield_to_those_of_others() {
    let (mut fixture, session) = Fixture::with_pool();
    let [own, contested, _] = ["own", "contested", "other"].map(|text| fixture.file(Lin::ROOT, text));
    reserve(&mut fixture, session);
    resume(&mut fixture, session, session, 0);
    fixture.write(contested, Content::Inline(Bytes::from_static(b"theirs"))).unwrap();
    let write = |lin| Change::WriteInline { lin, bytes: Bytes::from_static(b"our data"), mtime: None };
    let remove = |text| Change::Remove { parent: Lin::ROOT, name: name(text), expect: Removal::NotDirectory };
    let expect = |source| {
        Some(Precondition { source: Some(source), replaced: Some(contested), is_unchanged: true, ..Default::default() })
    };
    // The replay's own changes are no conflict, also after it has been interrupted.
    for epoch in 1..3 {
        log(&mut fixture, session, write(own), expect(own)).unwrap();
        assert_eq!(resume(&mut fixture, session, session, epoch).applied, Some(1));
    }
    let xattr = Change::SetXattr { lin: contested, name: "user.a".into(), value: Bytes::new(), mode: XattrMode::Any };
    for change in [write(contested), remove("contested"), xattr] {
        let changed = OperationError::RangeChanged { lin: contested, offset: 0 };
        assert_eq!(log(&mut fixture, session, change, expect(contested)), Err(changed));
    }
    let removed = log(&mut fixture, session, remove("other"), expect(own));
    assert!(matches!(removed, Err(OperationError::NoEntry { .. })), "{removed:?}");
    for target in ["contested", "other"] {
        let change = rename((Lin::ROOT, "own"), (Lin::ROOT, target), RenameMode::Replace);
        let renamed = log(&mut fixture, session, change, expect(own));
        assert!(matches!(renamed, Err(OperationError::EntryExists { .. })), "{renamed:?}");
    }
    log(&mut fixture, session, remove("own"), expect(own)).unwrap();
    fixture.check();
}

/// Replays the removal of a file, and returns whether that is a conflict.
fn removal_conflicts(fixture: &mut Fixture, session: SessionId, text: &str, lin: Lin) -> bool {
    let remove = Change::Remove { parent: Lin::ROOT, name: name(text), expect: Removal::NotDirectory };
    let expected = Precondition { source: Some(lin), replaced: None, is_unchanged: true, ..Default::default() };
    match log(fixture, session, remove, Some(expected)) {
        Ok(_) => false,
        Err(OperationError::RangeChanged { .. }) => true,
        Err(other) => panic!("{other:?}"),
    }
}

#[test]
fn rewrite_is_no_conflict_and_hides_none() {
    let (mut fixture, session) = Fixture::with_pool();
    let writer = fixture.open_session();
    let mut blocks = (1..).map(|sequence| vec![extent(writer, sequence, 0, 10)]);
    let files = ["replaced", "before", "after"].map(|text| fixture.file(Lin::ROOT, text));
    let [replaced, before, after] = files;
    let new = fixture.file(Lin::ROOT, "new");
    for lin in files {
        fixture.write(lin, Content::Extents(blocks.next().unwrap())).unwrap();
    }
    reserve(&mut fixture, session);
    resume(&mut fixture, session, session, 0);
    fixture.write(before, Content::Extents(blocks.next().unwrap())).unwrap();
    for lin in [replaced, replaced, before, after] {
        let as_of = fixture.view().revision();
        let rewrite = Rewrite { lin, offset: 0, length: 10, as_of, extents: blocks.next().unwrap() };
        fixture.change(Change::Rewrite(rewrite)).unwrap();
    }
    fixture.write(after, Content::Extents(blocks.next().unwrap())).unwrap();

    let replace = rename((Lin::ROOT, "new"), (Lin::ROOT, "replaced"), RenameMode::Replace);
    let expected =
        Precondition { source: Some(new), replaced: Some(replaced), is_unchanged: true, ..Default::default() };
    log(&mut fixture, session, replace, Some(expected)).unwrap();
    assert!(removal_conflicts(&mut fixture, session, "before", before));
    assert!(removal_conflicts(&mut fixture, session, "after", after));
    fixture.check();
}

#[test]
fn own_change_outside_the_log_is_no_conflict_and_hides_none() {
    let (mut fixture, session) = Fixture::with_pool();
    let [early, late, contested] = ["early", "late", "contested"].map(|text| fixture.file(Lin::ROOT, text));
    let write = |lin| Change::WriteInline { lin, bytes: Bytes::from_static(b"data"), mtime: None };
    let write_unlogged = |fixture: &mut Fixture, sequence, lin| {
        fixture.run_in(RequestKey { session, sequence, low_water: 0 }, Operation::Change(write(lin))).unwrap();
    };
    reserve(&mut fixture, session);
    fixture.run(Operation::Lease(LeaseOperation::Reset { session, epoch: 0 })).unwrap();
    fixture.change(write(contested)).unwrap();
    write_unlogged(&mut fixture, 1, early);
    write_unlogged(&mut fixture, 2, contested);
    resume(&mut fixture, session, session, 0);
    write_unlogged(&mut fixture, 3, late);
    write_unlogged(&mut fixture, 4, contested);

    assert!(!removal_conflicts(&mut fixture, session, "early", early));
    assert!(!removal_conflicts(&mut fixture, session, "late", late));
    assert!(removal_conflicts(&mut fixture, session, "contested", contested));
    fixture.check();
}

fn uncontested() -> Option<Precondition> {
    Some(Precondition { is_uncontested: true, ..Default::default() })
}

fn create(text: &str) -> Change {
    Change::Create(Create::new(Lin::ROOT, name(text), NewInode::new(FileKind::File, 0o644)))
}

#[test]
fn used_name_is_contested_and_so_are_all_once_it_is_forgotten() {
    let (mut fixture, session) = Fixture::with_pool();
    reserve(&mut fixture, session);
    assert!(resume(&mut fixture, session, session, 0).detects_contests);
    for count in 1..=9 {
        let used = count.to_string();
        fixture.file(Lin::ROOT, &used);
        fixture.change(Change::Remove { parent: Lin::ROOT, name: name(&used), expect: Removal::NotDirectory }).unwrap();
        log(&mut fixture, session, create("1"), uncontested()).unwrap_err();
        let unused = log(&mut fixture, session, create(&format!("unused {count}")), uncontested());
        assert_eq!(unused.is_ok(), count <= 8, "{count}: {unused:?}");
    }
    fixture.check();
}

#[test]
fn lock_that_is_granted_before_an_expired_session_is_closed_contests_its_log() {
    let (mut fixture, old) = Fixture::with_pool();
    let [taken, kept] = ["taken", "kept"].map(|text| fixture.file(Lin::ROOT, text));
    let lock = Lock { kind: LockKind::Whole, owner: 1, range: LockRange::ALL, mode: LockMode::Exclusive };
    for lin in [taken, kept] {
        log(&mut fixture, old, Change::Lock { lin, lock }, None).unwrap();
    }
    for after in 0..=60 {
        fixture.run(Operation::Tick { after }).unwrap();
    }
    let [other, new] = [(); 2].map(|()| fixture.open_session());
    log(&mut fixture, other, Change::Lock { lin: taken, lock }, None).unwrap();
    fixture.run(Operation::CloseSession { session: other }).unwrap();
    fixture.run(Operation::CloseSession { session: old }).unwrap();
    assert_eq!(resume(&mut fixture, new, old, 0).applied, Some(2));
    log(&mut fixture, new, Change::Lock { lin: taken, lock }, uncontested()).unwrap_err();
    log(&mut fixture, new, Change::Lock { lin: kept, lock }, uncontested()).unwrap();
    fixture.check();
}
