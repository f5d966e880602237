//! What is recorded.

use namespace::{Family, OpenHandle};
use types::{
    Account, AttributeChanges, Change, Condition, Content, Create, Credentials, EventPlace, Expected, FileAction,
    FileEvent, FileEventFilter, FileKind, Guarded, Limits, Lin, LogPosition, LoggedChange, NewInode, Operation,
    OperationError, PlacementRule, PoolId, QuotaOperation, RecordUpdate, Removal, RemovedDirectory, RenameMode,
    Request, RequestKey, Rewrite, Subject, Timestamp, XattrMode,
};

use super::{ALICE, BOB, actor, all_events, author, by, chmod, observed, run, set_size, write};
use crate::fixture::{Fixture, attributes, create, extent, name, new_inode, rename};

fn make(fixture: &mut Fixture, parent: Lin, name: &str, kind: FileKind) -> Lin {
    attributes(run(fixture, ALICE, create(parent, name, kind))).lin
}

/// Returns each event as its UID, action and paths.
fn lines(fixture: &Fixture) -> Vec<String> {
    let path = |place: &EventPlace| format!(" {}", String::from_utf8_lossy(&place.path));
    let line = |event: &FileEvent| {
        let user = event.actor.origin.uid.map_or_else(|| "-".to_owned(), |uid| uid.to_string());
        format!("{user} {}{}{}", event.action, path(&event.place), event.to.as_ref().map(path).unwrap_or_default())
    };
    all_events(&fixture.view()).iter().map(line).collect()
}

#[test]
fn each_change_has_one_event() {
    let mut fixture = Fixture::new();
    let dir = make(&mut fixture, Lin::ROOT, "d", FileKind::Directory);
    let [a, b, c] = ["a", "b", "c"].map(|name| make(&mut fixture, dir, name, FileKind::File));
    let truncation = AttributeChanges { size: Some(0), ..AttributeChanges::default() };
    let changes = [
        write(a),
        Change::SetAttributes { lin: b, changes: truncation },
        Change::SetXattr { lin: c, name: "user.x".into(), value: "1".into(), mode: XattrMode::Any },
        chmod(Lin::ROOT),
        Change::Link { lin: a, parent: dir, name: name("z") },
        rename((dir, "a"), (dir, "z"), RenameMode::Replace),
        Change::MarkRead { lin: a },
        rename((dir, "a"), (dir, "b"), RenameMode::Exchange),
        rename((Lin::ROOT, "d"), (Lin::ROOT, "e"), RenameMode::Replace),
        rename((dir, "a"), (dir, "c"), RenameMode::Replace),
        Change::Create(Create { replace: true, ..Create::new(dir, name("c"), new_inode(FileKind::File)) }),
    ];
    for change in changes {
        run(&mut fixture, BOB, change).unwrap();
    }
    run(&mut fixture, BOB, create(dir, "c", FileKind::File)).unwrap_err();
    fixture.remove(dir, "z").unwrap();
    let expected = [
        "1 create /d",
        "1 create /d/a",
        "1 create /d/b",
        "1 create /d/c",
        "2 write /d/a",
        "2 write /d/b",
        "2 setattr /d/c",
        "2 setattr /",
        "2 link /d/z",
        "2 exchange /d/a /d/b",
        "2 rename /d /e",
        "2 rename /e/a /e/c",
        "2 create /e/c",
        "- delete /e/z",
    ];
    assert_eq!(lines(&fixture), expected);
    let events = all_events(&fixture.view());
    assert_eq!(events.iter().filter_map(|event| event.displaced).collect::<Vec<_>>(), [b, c, b]);
    assert_eq!((events[13].lin, events[13].place.parent, events[10].kind), (a, dir, FileKind::Directory));
    assert_eq!(events[4].actor, actor(BOB));
    fixture.check();
}

#[test]
fn retries_have_no_event() {
    let (mut fixture, session) = Fixture::with_pool();
    let file = make(&mut fixture, Lin::ROOT, "f", FileKind::File);
    let key = Some(RequestKey { session, sequence: 1, low_water: 1 });
    let keyed = Request { key, ..by(BOB, chmod(file)) };
    let position = LogPosition::default();
    let time = fixture.next_time();
    let logged = LoggedChange { session, position, time, subject: None, change: write(file), precondition: None };
    let logged = Request { key: None, author: Some(author(ALICE)), operation: Operation::Logged(Box::new(logged)) };
    let results = fixture.apply(vec![keyed.clone(), logged.clone(), keyed, by(BOB, write(file)), logged]);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(lines(&fixture), ["1 create /f", "2 setattr /f", "1 write /f", "2 write /f"]);
}

#[test]
fn only_a_clients_rewrite_is_recorded() {
    let (mut fixture, session) = Fixture::with_pool();
    let content = Content::Extents(vec![extent(session, 1, 0, 9000)]);
    let inode = NewInode { content, size: 9000, ..NewInode::new(FileKind::File, 0o666) };
    let lin = attributes(run(&mut fixture, ALICE, Change::Create(Create::new(Lin::ROOT, name("f"), inode)))).lin;
    for (sequence, user, principal) in [(2, 3, None), (3, BOB, Some(author(BOB).principal))] {
        let extents = vec![extent(session, sequence, 0, 9000)];
        let as_of = fixture.view().revision();
        let change = Change::Rewrite(Rewrite { lin, offset: 0, length: 9000, as_of, extents });
        let credentials = Credentials::NOBODY;
        let subject = Subject {
            root: Lin::ROOT,
            read_only: false,
            credentials,
            principal,
            skips_ancestors: false,
            hides_snapshots: false,
            unconfirmed_groups: Vec::new(),
        };
        let key = Some(RequestKey { session, sequence, low_water: sequence });
        let operation = Operation::ChangeAs { subject: Box::new(subject), change };
        fixture.apply(vec![Request { key, author: Some(author(user)), operation }]).remove(0).unwrap();
    }
    assert_eq!(lines(&fixture), ["1 create /f", "2 rewrite /f"]);
}

#[test]
fn merging_stops_at_another_writer_a_snapshot_a_gap_and_a_minute() {
    let mut fixture = Fixture::new();
    let file = make(&mut fixture, Lin::ROOT, "f", FileKind::File);
    let added = |fixture: &mut Fixture, user: u8, change: Change| {
        let before = all_events(&fixture.view()).len();
        run(fixture, user, change).unwrap();
        all_events(&fixture.view()).len() - before
    };
    assert_eq!(added(&mut fixture, ALICE, write(file)), 0);
    assert_eq!(added(&mut fixture, BOB, write(file)), 1);
    assert_eq!(added(&mut fixture, ALICE, write(file)), 1);
    assert_eq!(added(&mut fixture, ALICE, write(file)), 0);
    let changes = AttributeChanges { mtime: Some(Timestamp::default()), ..AttributeChanges::default() };
    assert_eq!(added(&mut fixture, ALICE, Change::SetAttributes { lin: file, changes }), 0);
    assert_eq!(added(&mut fixture, ALICE, chmod(file)), 1);
    assert_eq!(added(&mut fixture, ALICE, write(file)), 1);
    fixture.snapshot("monday");
    assert_eq!(added(&mut fixture, ALICE, write(file)), 1);
    set_size(&mut fixture, 0);
    assert_eq!(added(&mut fixture, BOB, write(file)), 0);
    set_size(&mut fixture, 1 << 20);
    assert_eq!(added(&mut fixture, ALICE, write(file)), 1);
    // Each entry takes a second.
    fixture.tick(60);
    assert_eq!(added(&mut fixture, ALICE, write(file)), 1);
}

#[test]
fn accesses_name_missing_and_deleted_files() {
    let mut fixture = Fixture::new();
    let dir = make(&mut fixture, Lin::ROOT, "d", FileKind::Directory);
    let file = make(&mut fixture, dir, "f", FileKind::File);
    fixture.apply(vec![observed(BOB, true, Lin::ROOT, "d//f"), observed(BOB, true, dir, "no/such")]);
    fixture.remove(dir, "f").unwrap();
    fixture.apply(vec![observed(BOB, false, file, ""), observed(BOB, false, Lin(999), "")]);
    let expected = ["2 denied /d/f", "2 denied /d/no/such", "- delete /d/f", "2 read /d/f", "2 read /<inode 999>"];
    assert_eq!(lines(&fixture)[2..], expected);
    let denial = all_events(&fixture.view()).remove(2);
    assert_eq!((denial.lin, denial.place.parent, denial.count), (file, dir, 3));
}

#[test]
fn nothing_is_written_without_an_origin() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.view().file_audit().unwrap().complete_since, None);
    let dir = fixture.directory(Lin::ROOT, "d");
    fixture.file(dir, "f");
    let view = fixture.view();
    assert!(view.row_counts().unwrap().contains(&(Family::AuditClass, 0)));
    assert_eq!(view.file_audit().unwrap().complete_after, view.revision());
    make(&mut fixture, dir, "g", FileKind::File);
    let status = fixture.view().file_audit().unwrap();
    assert_eq!((status.complete_after, status.complete_since.is_some()), (view.revision(), true));
    assert_eq!(lines(&fixture), ["1 create /d/g"]);
}

#[test]
fn guarded_change_needs_all_its_conditions() {
    let mut fixture = Fixture::new();
    let file = attributes(run(&mut fixture, ALICE, create(Lin::ROOT, "f", FileKind::File)));
    let lin = file.lin;
    let remove = |fixture: &mut Fixture, expected: Vec<Expected>| {
        let change = Change::Remove { parent: Lin::ROOT, name: name("f"), expect: Removal::NotDirectory };
        fixture.run(Operation::Guarded(Box::new(Guarded { expected, change })))
    };
    let entry = |text: &str, lin: Option<Lin>| Expected::Entry { parent: Lin::ROOT, name: name(text), lin };
    let revision = attributes(run(&mut fixture, ALICE, write(lin))).revision;
    let stale = [
        Expected::Revision { lin, revision: file.revision },
        Expected::Revision { lin: Lin(999), revision },
        entry("f", None),
        entry("f", Some(Lin(999))),
        entry("g", Some(lin)),
    ];
    for condition in stale {
        let result = remove(&mut fixture, vec![entry("f", Some(lin)), condition]);
        assert!(matches!(result, Err(OperationError::RangeChanged { .. })), "{result:?}");
    }
    remove(&mut fixture, vec![Expected::Revision { lin, revision }, entry("f", Some(lin)), entry("g", None)]).unwrap();
    assert_eq!(lines(&fixture), ["1 create /f", "- delete /f"]);
}

#[test]
fn handles_name_their_opener() {
    let (mut fixture, session) = Fixture::with_pool();
    let [first, second] = ["a", "b"].map(|name| fixture.file(Lin::ROOT, name));
    let key = |sequence| RequestKey { session, sequence, low_water: sequence };
    fixture.run_in(key(1), Operation::Change(Change::OpenHandle { lin: first })).unwrap();
    fixture.apply(vec![Request { key: Some(key(2)), ..by(BOB, Change::OpenHandle { lin: second }) }]);
    let view = fixture.view();
    assert_eq!(view.open_handles(None, 1).unwrap(), [OpenHandle { lin: first, session, actor: None }]);
    let rest = view.open_handles(Some((first, session)), 9).unwrap();
    assert_eq!(rest, [OpenHandle { lin: second, session, actor: Some(actor(BOB)) }]);
    fixture.check();
}

#[test]
fn removed_directory_leaves_its_quota_and_rule() {
    let mut fixture = Fixture::new();
    let top = make(&mut fixture, Lin::ROOT, "top", FileKind::Directory);
    let [limited, ruled, _] = ["limited", "ruled", "plain"].map(|name| fixture.directory(top, name));
    let limits = Limits { bytes: Some(1 << 20), inodes: None };
    fixture.run(Operation::Quota(QuotaOperation::Set { account: Account::Directory(limited), limits })).unwrap();
    let rule = PlacementRule { pool: PoolId::DEFAULT, best_effort: false, is_suspended: false };
    fixture.run(RecordUpdate::default().put(&ruled.to_string(), &rule, Condition::Any).into()).unwrap();
    for name in ["limited", "ruled", "plain"] {
        fixture.remove_directory(top, name).unwrap();
    }
    let view = fixture.view();
    let removed = |lin: Lin| view.record::<RemovedDirectory>(&lin.to_string()).unwrap().unwrap().value;
    assert_eq!(removed(limited), RemovedDirectory { path: b"/top/limited".to_vec(), limits: Some(limits), rule: None });
    assert_eq!(removed(ruled), RemovedDirectory { path: b"/top/ruled".to_vec(), limits: None, rule: Some(rule) });
    assert_eq!(view.records::<RemovedDirectory>().unwrap().len(), 2);
}

#[test]
fn change_through_another_hard_link_is_found_under_each_name() {
    // Links in the root come first among a file's names, so the many hide the one in `books`.
    for decoys in [0, 20] {
        let mut fixture = Fixture::new();
        let [books, other] = ["books", "other"].map(|name| make(&mut fixture, Lin::ROOT, name, FileKind::Directory));
        let ledger = make(&mut fixture, books, "ledger", FileKind::File);
        let names = Vec::from_iter((0..=decoys).map(|number| format!("a{number}")));
        for link in &names {
            run(&mut fixture, BOB, Change::Link { lin: ledger, parent: Lin::ROOT, name: name(link) }).unwrap();
        }
        for change in [write(ledger), chmod(ledger)] {
            run(&mut fixture, BOB, change).unwrap();
        }
        fixture.apply(vec![observed(BOB, false, ledger, "")]).remove(0).unwrap();
        for link in &names {
            fixture.remove(Lin::ROOT, link).unwrap();
        }
        if decoys == 0 {
            fixture.remove(books, "ledger").unwrap();
        }
        for is_sealed in [false, true] {
            let found = |path: &'static str, action| {
                let filter = FileEventFilter { path: Some(path.into()), action: Some(action), ..Default::default() };
                fixture.view().file_events(&filter, None, 100).unwrap().events.len()
            };
            let actions = [FileAction::Link, FileAction::Write, FileAction::SetAttributes, FileAction::Read];
            for (path, counts) in [("/books", [decoys + 1, 1, 1, 1]), ("/other", [0; 4]), ("/none", [0; 4])] {
                assert_eq!(actions.map(|action| found(path, action)), counts, "{path}, {decoys}, {is_sealed}");
            }
            let fillers = (0..256).map(|number| create(other, &format!("{is_sealed}{number}"), FileKind::File));
            fixture.apply_all(fillers.map(|change| by(ALICE, change)).collect());
        }
        fixture.check();
    }
}
