//! Directory leases, where the random histories do not reach: limits, exports, restores, costs and the apply budget.

use namespace::{Accessor, ChangeFlags};
use types::{
    Anchor, AttributeChanges, Change, Condition, Content, Create, Credentials, FileKind, Headroom, Import, ImportLock,
    ImportStep, LEASES_MAX, LeaseMode, LeaseOperation, Limits, Lin, LoggedChange, NewInode, Operation, OperationError,
    Outcome, QuotaOperation, RecordUpdate, RenameMode, Request, RequestKey, SessionId, Subject,
};

use crate::fixture::{Fixture, OperationResult, attributes, create, iterator_seeks, name, request, set_level};

/// The owner of the fixture's inodes.
const OWNER: Credentials = Credentials { uid: 1, gid: 2, groups: Vec::new() };

/// Returns the requests that continue a session's log.
fn log(fixture: &Fixture, session: SessionId, subject: Option<&Subject>, changes: Vec<Change>) -> Vec<Request> {
    let next = fixture.view().session(session).unwrap().unwrap().log;
    let logged = |(index, change)| {
        let position = types::LogPosition { index, ..next };
        let logged = LoggedChange {
            session,
            position,
            time: fixture.next_time(),
            subject: subject.cloned(),
            change,
            precondition: None,
        };
        request(Operation::Logged(Box::new(logged)))
    };
    (next.index..).zip(changes).map(logged).collect()
}

fn logged(fixture: &mut Fixture, session: SessionId, subject: Option<&Subject>, change: Change) -> OperationResult {
    fixture.apply(log(fixture, session, subject, vec![change])).remove(0)
}

fn acquire(fixture: &mut Fixture, session: SessionId, directories: &[Lin], mode: LeaseMode) -> Vec<Lin> {
    match logged(fixture, session, None, Change::AcquireLeases { directories: directories.to_vec(), mode }) {
        Ok(Outcome::Leases(granted)) => granted,
        other => panic!("{other:?}"),
    }
}

fn reserve(fixture: &mut Fixture, session: SessionId, count: u32) -> u64 {
    match logged(fixture, session, None, Change::ReserveLins { count }) {
        Ok(Outcome::Lin(first)) => first.0,
        other => panic!("{other:?}"),
    }
}

fn create_reserved(lin: u64, kind: FileKind) -> Change {
    let create = Create::new(Lin::ROOT, name(&lin.to_string()), NewInode::new(kind, 0o755));
    Change::Create(Create { lin: Some(Lin(lin)), ..create })
}

fn chmod(lin: Lin, mode: u32) -> Change {
    Change::SetAttributes { lin, changes: AttributeChanges { mode: Some(mode), ..AttributeChanges::default() } }
}

fn subject(root: Lin, credentials: Credentials) -> Subject {
    Subject {
        root,
        read_only: false,
        credentials,
        principal: None,
        skips_ancestors: false,
        hides_snapshots: false,
        unconfirmed_groups: Vec::new(),
    }
}

const fn is_leased(result: &OperationResult) -> bool {
    matches!(result, Err(OperationError::Leased(_)))
}

#[test]
fn inode_with_lin_reserved_before_a_snapshot_is_new_in_the_diff() {
    let (mut fixture, session) = Fixture::with_pool();
    fixture.snapshot("older");
    let first = reserve(&mut fixture, session, 2);
    let base = fixture.snapshot("base").id;
    for lin in [first, first + 1] {
        logged(&mut fixture, session, None, create_reserved(lin, FileKind::File)).unwrap();
    }
    fixture.remove(Lin::ROOT, &first.to_string()).unwrap();
    let to = fixture.snapshot("to").id;
    let changes = fixture.view().changed_since(Some(base), to, None, usize::MAX).unwrap().changes;
    let found: Vec<_> = changes.iter().map(|it| (it.lin, it.flags.contains(ChangeFlags::CREATED))).collect();
    assert_eq!(found, [(Lin::ROOT, false), (Lin(first + 1), true)]);
    fixture.check();
    fixture.drop_snapshot(base, 100);
    fixture.check();
}

#[test]
fn cooldown_of_exclusive_leases_is_shortened_once_a_minute() {
    let (mut fixture, session) = Fixture::with_pool();
    let parent = fixture.directory(Lin::ROOT, "parent");
    let child = fixture.directory(parent, "child");
    let run = |fixture: &mut Fixture, operation| fixture.run(Operation::Lease(operation)).unwrap();
    // Each entry advances the fixture's clock by a second.
    let recall_and_shorten = |fixture: &mut Fixture| {
        let conflict =
            types::LeaseConflict { directories: vec![parent], keep_shared: false, requester: None, moved: None };
        run(fixture, LeaseOperation::Recall(conflict));
        let recalls = vec![types::Recall { directory: Some(parent), keep_shared: false }];
        logged(fixture, session, None, Change::ReleaseLeases { recalls }).unwrap();
        assert_eq!(acquire(fixture, session, &[parent], LeaseMode::Shared), []);
        run(fixture, LeaseOperation::ShortenCooldowns(vec![parent]));
        run(fixture, LeaseOperation::EndCooldowns(vec![parent]));
    };
    assert_eq!(acquire(&mut fixture, session, &[parent], LeaseMode::Exclusive), [parent]);
    recall_and_shorten(&mut fixture);
    assert_eq!(acquire(&mut fixture, session, &[parent], LeaseMode::Exclusive), [parent]);

    recall_and_shorten(&mut fixture);
    assert_eq!(acquire(&mut fixture, session, &[parent], LeaseMode::Shared), [parent]);
    assert_eq!(acquire(&mut fixture, session, &[parent, child], LeaseMode::Exclusive), [child]);
    fixture.check();

    for _ in 0..60 {
        run(&mut fixture, LeaseOperation::EndCooldowns(Vec::new()));
    }
    assert_eq!(fixture.view().finished_cooldowns(1).unwrap(), [parent]);
    recall_and_shorten(&mut fixture);
    assert_eq!(acquire(&mut fixture, session, &[parent], LeaseMode::Exclusive), [parent]);
}

#[test]
fn recall_of_a_session_spares_the_other_holders() {
    let (mut fixture, slow) = Fixture::with_pool();
    let other = fixture.open_session();
    let own = fixture.directory(Lin::ROOT, "own");
    acquire(&mut fixture, slow, &[own], LeaseMode::Exclusive);
    for session in [slow, other] {
        acquire(&mut fixture, session, &[Lin::ROOT], LeaseMode::Shared);
    }
    fixture.run(Operation::Lease(LeaseOperation::RecallSession(slow))).unwrap();
    let view = fixture.view();
    let recalled: Vec<_> = view.recalls(None).map(Result::unwrap).map(|it| (it.session, it.recall.directory)).collect();
    assert_eq!(recalled, [(slow, Some(Lin::ROOT)), (slow, Some(own))]);
    fixture.check();
}

#[test]
fn leases_are_limited_per_session_and_per_directory() {
    let (mut fixture, session) = Fixture::with_pool();
    let first = reserve(&mut fixture, session, 65_536);
    let mkdir =
        |lins: std::ops::Range<u64>| lins.map(|lin| create_reserved(first + lin, FileKind::Directory)).collect();
    let results = fixture.apply_all(log(&fixture, session, None, mkdir(0..LEASES_MAX)));
    assert!(results.iter().all(Result::is_ok));
    assert_eq!(acquire(&mut fixture, session, &[Lin::ROOT, Lin(first)], LeaseMode::Shared), [Lin(first)]);
    let results = fixture.apply_all(log(&fixture, session, None, mkdir(LEASES_MAX..2 * LEASES_MAX + 1)));
    assert_eq!(results.iter().position(Result::is_err), Some(LEASES_MAX as usize));
    assert_eq!(fixture.run(Operation::Lease(LeaseOperation::Reset { session, epoch: 0 })), Ok(Outcome::LeaseEpoch(1)));

    let granted = (0..257).map(|_| {
        let session = fixture.open_session();
        acquire(&mut fixture, session, &[Lin::ROOT], LeaseMode::Shared).len()
    });
    assert_eq!(granted.sum::<usize>(), 256);
    assert_eq!(fixture.view().lease_counts().held.all, 256);
}

#[test]
fn export_grants_leases_by_permission_and_ignores_those_outside() {
    let (mut fixture, session) = Fixture::with_pool();
    let [root, outside] = ["export", "outside"].map(|name| fixture.directory(Lin::ROOT, name));
    let [open, readable, closed] = ["open", "readable", "closed"].map(|name| fixture.directory(root, name));
    for (lin, mode) in [(root, 0o755), (outside, 0o777), (open, 0o777), (readable, 0o755), (closed, 0o744)] {
        fixture.change(chmod(lin, mode)).unwrap();
    }
    let nobody = subject(root, Credentials::NOBODY);
    let read_only = Subject { read_only: true, ..nobody.clone() };
    for (subject, mode, granted) in [
        (&read_only, LeaseMode::Exclusive, vec![]),
        (&read_only, LeaseMode::Shared, vec![open, readable]),
        (&nobody, LeaseMode::Exclusive, vec![open]),
    ] {
        let change = Change::AcquireLeases { directories: vec![outside, open, readable, closed, Lin(1 << 40)], mode };
        assert_eq!(logged(&mut fixture, session, Some(subject), change), Ok(Outcome::Leases(granted)));
    }

    let holder = fixture.open_session();
    assert_eq!(acquire(&mut fixture, holder, &[outside, closed], LeaseMode::Exclusive), [outside, closed]);
    let mut create_in = |parent| logged(&mut fixture, session, Some(&nobody), create(parent, "x", FileKind::File));
    assert_eq!(create_in(outside), Err(OperationError::NoInode { lin: outside }), "a guessed LIN recalls nothing");
    assert!(is_leased(&create_in(closed)), "the holder may have changed the mode");
    fixture.view().check_leases(Accessor { session: None, root: Some(root) }, [outside]).unwrap();
}

#[test]
fn move_out_of_an_export_recalls_the_leases_below_for_a_limited_time() {
    let (mut fixture, session) = Fixture::with_pool();
    let [root, other] = ["export", "other"].map(|name| fixture.directory(Lin::ROOT, name));
    let [moved, stays] = ["moved", "stays"].map(|name| fixture.directory(root, name));
    let [leased, wanted] = ["leased", "wanted"].map(|name| fixture.directory(moved, name));
    let client = subject(root, Credentials::ROOT);
    let acquire = |fixture: &mut Fixture, directories| {
        logged(fixture, session, Some(&client), Change::AcquireLeases { directories, mode: LeaseMode::Exclusive })
    };
    assert_eq!(acquire(&mut fixture, vec![leased]), Ok(Outcome::Leases(vec![leased])));
    fixture.rename((root, "moved"), (stays, "moved"), RenameMode::Replace).expect("it stays in the export");
    fixture.rename((stays, "moved"), (root, "moved"), RenameMode::Replace).unwrap();
    fixture.rename((Lin::ROOT, "export"), (other, "export"), RenameMode::Replace).expect("the export moves along");

    let conflict =
        types::LeaseConflict { directories: vec![leased], keep_shared: false, requester: None, moved: Some(moved) };
    let rejection = Err(OperationError::Leased(conflict.clone()));
    fixture.file(Lin::ROOT, "file");
    assert_eq!(fixture.rename((Lin::ROOT, "file"), (root, "moved"), RenameMode::Exchange), rejection);
    let move_out = |fixture: &mut Fixture| fixture.rename((root, "moved"), (Lin::ROOT, "moved"), RenameMode::Replace);
    assert_eq!(move_out(&mut fixture), rejection);
    // Each entry advances the fixture's clock by a second.
    let recall = Operation::Lease(LeaseOperation::Recall(conflict));
    fixture.run(recall.clone()).unwrap();
    assert_eq!(acquire(&mut fixture, vec![wanted, stays]), Ok(Outcome::Leases(vec![stays])));
    assert_eq!(move_out(&mut fixture), rejection);
    fixture.run(recall).unwrap();
    assert_eq!(move_out(&mut fixture), rejection);
    move_out(&mut fixture).expect("the holder has had five seconds");
    fixture.check();
}

#[test]
fn move_out_of_an_export_does_not_wait_in_the_log_of_level_3() {
    let (mut fixture, session) = Fixture::with_pool();
    let root = fixture.directory(Lin::ROOT, "export");
    let moved = fixture.directory(root, "moved");
    let leased = fixture.directory(moved, "leased");
    let client = subject(root, Credentials::ROOT);
    let acquire = Change::AcquireLeases { directories: vec![leased], mode: LeaseMode::Exclusive };
    assert_eq!(logged(&mut fixture, session, Some(&client), acquire), Ok(Outcome::Leases(vec![leased])));
    let move_out = |fixture: &mut Fixture| fixture.rename((root, "moved"), (Lin::ROOT, "moved"), RenameMode::Replace);
    assert!(is_leased(&move_out(&mut fixture)));
    set_level(&mut fixture, 3);
    move_out(&mut fixture).expect("release 0.4.0 acknowledged it");
}

#[test]
fn restore_waits_for_leases_and_recovery_cancels_reservations() {
    let (mut fixture, session) = Fixture::with_pool();
    acquire(&mut fixture, session, &[Lin::ROOT], LeaseMode::Shared);
    fixture.run(RecordUpdate::default().put("1", &ImportLock, Condition::Absent).into()).unwrap();
    let import = |step| {
        request(Operation::Import(Box::new(Import {
            lock: "1".into(),
            step,
            tiered: Vec::new(),
            overwrite: false,
            coded: Vec::new(),
        })))
    };
    let Ok(Outcome::Lin(before)) = fixture.apply(vec![import(ImportStep::ReserveLins { count: 2 })]).remove(0) else {
        panic!("no reservation")
    };
    let mkdir = |parent, lin| {
        let inode = NewInode::new(FileKind::Directory, 0o755);
        import(ImportStep::Create {
            lin,
            inode,
            ctime: fixture.next_time(),
            anchor: Anchor::Entry(parent, name("d")),
            shared: Vec::new(),
        })
    };
    let steps = vec![mkdir(Lin::ROOT, before.next()), mkdir(before.next(), before.next().next())];
    let results = fixture.apply(steps.clone());
    assert!(is_leased(&results[0]) && results[1] == Err(OperationError::Deferred), "{results:?}");
    fixture.run(Operation::Lease(LeaseOperation::Reset { session, epoch: 0 })).unwrap();
    assert_eq!(fixture.apply(steps), [Ok(Outcome::Done), Ok(Outcome::Done)]);

    fixture.run(RecordUpdate::default().put(ImportLock::RECOVERY, &ImportLock, Condition::Absent).into()).unwrap();
    assert_eq!(acquire(&mut fixture, session, &[Lin::ROOT], LeaseMode::Shared), []);
    // The backup may contain an inode with this LIN.
    let lin = reserve(&mut fixture, session, 1);
    fixture.apply(vec![import(ImportStep::ReserveLins { count: 100 })]).remove(0).unwrap();
    fixture.run(RecordUpdate::default().delete::<ImportLock>(ImportLock::RECOVERY, Condition::Any).into()).unwrap();
    let created = logged(&mut fixture, session, None, create_reserved(lin, FileKind::File));
    assert_eq!(created, Err(OperationError::LinNotReserved { lin: Lin(lin) }));
    fixture.check();
}

/// An entry that stopped after the conflict would leave the rest of the request to a later one, which would apply it.
#[test]
fn changes_after_a_conflict_are_deferred_even_beyond_the_budget() {
    let (mut fixture, session) = Fixture::with_pool();
    let leased = fixture.directory(Lin::ROOT, "leased");
    let holder = fixture.open_session();
    acquire(&mut fixture, holder, &[leased], LeaseMode::Shared);
    let expensive = crate::bounds::budget::expensive(&mut fixture, session);
    let affordable = fixture.apply(vec![expensive.clone(); 2000]).len();
    let keyed = |sequence, change| Request {
        key: Some(RequestKey { session, sequence, low_water: 1 }),
        ..request(Operation::Change(change))
    };
    // The first is quick, so it is attempted although the budget is spent.
    let own = vec![keyed(1, chmod(leased, 0o700)), keyed(2, create(Lin::ROOT, "later", FileKind::Directory))];
    let results = fixture.apply([vec![expensive; affordable], own.clone()].concat());
    assert!(is_leased(&results[affordable]));
    assert_eq!(results[affordable + 1..], [Err(OperationError::Deferred)]);
    fixture.run(Operation::CloseSession { session: holder }).unwrap();
    assert!(fixture.apply(own).iter().all(Result::is_ok), "neither rejection is cached");
}

#[test]
fn sole_holder_does_not_search_for_conflicts() {
    let (mut fixture, session) = Fixture::with_pool();
    let file = fixture.file(Lin::ROOT, "file");
    let seeks = |fixture: &mut Fixture| {
        let requests = log(fixture, session, None, vec![chmod(file, 0o600); 10]);
        iterator_seeks(|| assert!(fixture.apply(requests).iter().all(Result::is_ok)))
    };
    assert_eq!(seeks(&mut fixture), 0);
    acquire(&mut fixture, session, &[Lin::ROOT], LeaseMode::Exclusive);
    assert_eq!(seeks(&mut fixture), 0);
}

#[test]
fn only_unprivileged_writes_clear_set_id_bits() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "program");
    let write = Change::Write { lin, content: Content::Inline("code".into()), mtime: None };
    let set = |changes| Change::SetAttributes { lin, changes };
    let truncate = set(AttributeChanges { size: Some(1), ..AttributeChanges::default() });
    let chown = set(AttributeChanges { gid: Some(2), ..AttributeChanges::default() });
    for (who, written) in [(None, 0o6755), (Some(Credentials::ROOT), 0o6755), (Some(OWNER), 0o755)] {
        let subject = who.map(|who| subject(Lin::ROOT, who));
        for (change, mode) in [(&write, written), (&truncate, written), (&chown, 0o755)] {
            fixture.change(chmod(lin, 0o6755)).unwrap();
            let found = attributes(logged(&mut fixture, session, subject.as_ref(), change.clone())).mode;
            assert_eq!(found, mode, "{change:?} as {subject:?}");
        }
    }
}

#[test]
fn headroom_is_the_least_of_all_quotas() {
    let owner = |uid, gid| types::FileOwner { uid, gid };
    let (mut fixture, _) = Fixture::with_pool();
    let outer = fixture.directory(Lin::ROOT, "outer");
    let inner = fixture.directory(outer, "inner");
    let file = fixture.file(inner, "file");
    fixture.write(file, Content::Inline("ten bytes.".into())).unwrap();
    assert_eq!(
        fixture.view().quota_headroom(file, owner(1, 9)).unwrap(),
        Headroom { bytes: u64::MAX, inodes: u64::MAX }
    );
    for (account, bytes, inodes) in [
        (types::Account::Directory(outer), Some(100), Some(50)),
        (types::Account::Directory(inner), Some(200), Some(5)),
        (types::Account::User(1), Some(40), None),
        (types::Account::Group(2), Some(25), None),
    ] {
        fixture.run(Operation::Quota(QuotaOperation::Set { account, limits: Limits { bytes, inodes } })).unwrap();
    }
    assert_eq!(
        fixture.view().quota_headroom(inner, owner(1, 9)).unwrap(),
        Headroom::default(),
        "usage is not counted yet"
    );
    while fixture.view().has_pending_recount() {
        fixture.run(Operation::Quota(QuotaOperation::Count { entries_max: 100 })).unwrap();
    }
    for lin in [inner, file] {
        assert_eq!(fixture.view().quota_headroom(lin, owner(7, 9)).unwrap(), Headroom { bytes: 90, inodes: 4 });
        assert_eq!(fixture.view().quota_headroom(lin, owner(1, 9)).unwrap(), Headroom { bytes: 30, inodes: 4 });
        assert_eq!(fixture.view().quota_headroom(lin, owner(1, 2)).unwrap(), Headroom { bytes: 15, inodes: 4 });
    }
}

#[test]
fn move_between_quotas_recalls_exclusive_leases_below() {
    let (mut fixture, session) = Fixture::with_pool();
    let [limited, tree] = ["limited", "tree"].map(|text| fixture.directory(Lin::ROOT, text));
    let account = types::Account::Directory(limited);
    fixture
        .run(Operation::Quota(QuotaOperation::Set { account, limits: Limits { bytes: Some(1), inodes: None } }))
        .unwrap();
    let below = fixture.directory(tree, "below");
    assert_eq!(acquire(&mut fixture, session, &[below], LeaseMode::Exclusive), [below]);
    assert!(is_leased(&fixture.rename((Lin::ROOT, "tree"), (limited, "tree"), RenameMode::Replace)));
}
