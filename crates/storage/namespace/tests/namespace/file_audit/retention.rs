//! Sealed blocks: queries, pruning and determinism.

use namespace::{Entry, Family, Store, View};
use types::{
    ActorFilter, Condition, Export, FileAction, FileEvent, FileEventFilter, FileKind, Lin, RecordUpdate, RenameMode,
    Request, Revision,
};

use super::{ALICE, BOB, actor, all_events, by, observed, run, set_size, write};
use crate::fixture::{Fixture, attributes, create, rename};

const MIB: u64 = 1 << 20;

/// Returns a name that shares no long prefix with its neighbours.
fn long_name(number: usize) -> String {
    format!("{number:x<250}")
}

fn create_long_names(fixture: &mut Fixture, count: usize) {
    let requests = (0..count).map(|number| by(ALICE, create(Lin::ROOT, &long_name(number), FileKind::File)));
    fixture.apply_all(requests.collect());
}

/// Applies several blocks of both streams, in which each user keeps to one directory and directories move. Returns the entries.
fn mixed_history(fixture: &mut Fixture) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut apply = |requests: Vec<Request>| {
        let entry = fixture.entry(requests);
        let results = fixture.store.apply(std::slice::from_ref(&entry)).unwrap().remove(0);
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        entries.push(entry);
        results
    };
    let mut mkdir = |parent: Lin, name: &str| {
        attributes(apply(vec![by(ALICE, create(parent, name, FileKind::Directory))]).remove(0)).lin
    };
    let shallow = [mkdir(Lin::ROOT, "a"), mkdir(Lin::ROOT, "b")];
    let deep = (0..6).fold(shallow[1], |parent, level| mkdir(parent, &long_name(level)));
    for round in 0..30_u8 {
        let (user, parent) = if round % 2 == 0 { (ALICE, shallow[0]) } else { (BOB, deep) };
        let user = if round == 17 { 9 } else { user };
        let created =
            apply((0..20).map(|n| by(user, create(parent, &format!("{round}-{n}"), FileKind::File))).collect());
        let file = attributes(created[0].clone()).lin;
        apply((0..20).map(|n| observed(user, n == 0 && round == 4, file, "")).collect());
        let (from, to) = if round % 2 == 0 { ("b", "c") } else { ("c", "b") };
        apply(vec![by(3, write(file)), by(3, rename((Lin::ROOT, from), (Lin::ROOT, to), RenameMode::Replace))]);
    }
    entries
}

fn query(view: &View, filter: &FileEventFilter, limit: usize) -> Vec<FileEvent> {
    let mut events = Vec::new();
    let mut before = None;
    loop {
        let page = view.file_events(filter, before, limit).unwrap();
        assert!(page.events.len() <= limit && (page.next.is_none() || page.next != before));
        events.extend(page.events);
        before = page.next;
        if before.is_none() {
            return events;
        }
    }
}

#[test]
fn queries_equal_a_naive_filter() {
    let mut fixture = Fixture::new();
    mixed_history(&mut fixture);
    let view = fixture.view();
    let all = all_events(&view);
    assert_eq!(all.len(), 8 + 30 * 42);
    let actors = [
        ActorFilter::default(),
        ActorFilter { uid: Some(9), ..ActorFilter::default() },
        ActorFilter { uid: Some(77), client: Some("user2".to_owned()), network: None },
        ActorFilter { network: Some("192.0.2.2/31".parse().unwrap()), ..ActorFilter::default() },
    ];
    for actor in actors {
        let any = FileEventFilter { actor, ..FileEventFilter::default() };
        let at = |path: &'static str| FileEventFilter { path: Some(path.into()), ..any.clone() };
        let doing = |action| FileEventFilter { action: Some(action), ..any.clone() };
        let recent = FileEventFilter { since: Some(all[900].at), ..any.clone() };
        let paths = ["/", "/a", "/c/", "/a/4-0", "/absent"].map(at);
        for filter in paths.into_iter().chain([doing(FileAction::Denied), doing(FileAction::Rename), recent]) {
            let expected: Vec<_> = all.iter().rev().filter(|event| filter.matches(event)).cloned().collect();
            assert!(query(&view, &filter, 97) == expected, "{filter:?}");
        }
    }
    for (index, limit) in [(0, 1), (255, 300), (700, 1000)] {
        let expected: Vec<_> = all.iter().skip(index + 1).take(limit).cloned().collect();
        assert!(view.file_events_after(all[index].revision, limit).unwrap() == expected, "{index}");
    }
    fixture.check();
}

#[test]
fn query_reads_only_the_blocks_that_may_match() {
    let mut fixture = Fixture::new();
    create_long_names(&mut fixture, 8 * 256);
    let view = fixture.view();
    let rows_read = |filter: FileEventFilter| {
        view.take_rows_read(Family::AuditClass);
        query(&view, &filter, 10_000);
        view.take_rows_read(Family::AuditClass)
    };
    assert_eq!(rows_read(FileEventFilter::default()), 16);
    let one_file = FileEventFilter { path: Some(format!("/{}", long_name(700)).into()), ..FileEventFilter::default() };
    assert!((9..=10).contains(&rows_read(one_file)));
    let actor = ActorFilter { uid: Some(BOB.into()), ..ActorFilter::default() };
    assert!(rows_read(FileEventFilter { actor, ..FileEventFilter::default() }) <= 9);
}

#[test]
fn query_skips_blocks_in_which_its_conditions_never_meet() {
    let mut fixture = Fixture::new();
    let [a, b] = ["a", "b"].map(|name| fixture.directory(Lin::ROOT, name));
    fixture.file(b, "0");
    let pair = |number: usize| {
        let [old, new] = [number, number + 1].map(|number| number.to_string());
        let change = rename((b, old.as_str()), (b, new.as_str()), RenameMode::Replace);
        [by(ALICE, create(a, &old, FileKind::File)), by(BOB, change)]
    };
    fixture.apply_all((0..4 * 256).flat_map(pair).collect());
    let view = fixture.view();
    let alice = ActorFilter { network: "192.0.2.1".parse().ok(), ..ActorFilter::default() };
    for (actor, path, action) in [
        (alice.clone(), "/b", None),
        (alice.clone(), "/", Some(FileAction::Rename)),
        (ActorFilter { uid: Some(BOB.into()), ..alice }, "/", None),
        (ActorFilter::default(), "/a", Some(FileAction::Rename)),
    ] {
        let filter = FileEventFilter { actor, path: Some(path.into()), action, since: None };
        view.take_rows_read(Family::AuditClass);
        assert!(query(&view, &filter, 100).is_empty());
        // Eight summaries, and at most one false positive.
        assert!(view.take_rows_read(Family::AuditClass) <= 9, "{filter:?}");
    }
}

#[test]
fn events_of_one_entry_share_their_rows() {
    let mut fixture = Fixture::new();
    create_long_names(&mut fixture, 256 + 20);
    let view = fixture.view();
    // A block, its summary, its share and two parts of the open block.
    assert!(view.row_counts().unwrap().contains(&(Family::AuditClass, 5)));
    assert_eq!(all_events(&view).len(), 256 + 20);
    fixture.check();
}

#[test]
fn rows_depend_on_neither_batching_nor_caches() {
    let mut fixture = Fixture::new();
    let entries = mixed_history(&mut fixture);
    let path = fixture.dir.path().join("other");
    for batch in entries.chunks(23) {
        let store = Store::open(&path).unwrap();
        store.apply(batch).unwrap();
        store.flush().unwrap();
    }
    let store = Store::open(&path).unwrap();
    let other = store.view().unwrap();
    assert_eq!(other.digest(), fixture.view().digest());
    assert_eq!(other.dump_digest().unwrap(), fixture.view().dump_digest().unwrap());
}

#[test]
fn pruning_and_turning_off_raise_the_gap() {
    let mut fixture = Fixture::new();
    create_long_names(&mut fixture, 5000);
    let before = all_events(&fixture.view());
    let status = fixture.view().file_audit().unwrap();
    assert_eq!((status.complete_after, status.complete_since, status.is_pruned), (Revision(0), None, false));
    set_size(&mut fixture, MIB);
    let status = fixture.view().file_audit().unwrap();
    assert!(
        status.is_pruned && status.complete_since.is_some() && (MIB / 2..MIB).contains(&status.bytes),
        "{status:?}"
    );
    let kept: Vec<_> = before.into_iter().filter(|event| event.revision > status.complete_after).collect();
    assert!(all_events(&fixture.view()) == kept);
    fixture.check();

    set_size(&mut fixture, 0);
    run(&mut fixture, BOB, create(Lin::ROOT, "unrecorded", FileKind::File)).unwrap();
    let missed = fixture.view().revision();
    assert_eq!(fixture.view().file_audit().unwrap().complete_after, missed);
    set_size(&mut fixture, 2 * MIB);
    run(&mut fixture, BOB, create(Lin::ROOT, "recorded", FileKind::File)).unwrap();
    let status = fixture.view().file_audit().unwrap();
    assert_eq!((status.complete_after, status.is_pruned), (missed, false));
    assert_eq!(all_events(&fixture.view()).len(), kept.len() + 1);
}

#[test]
fn flood_of_denials_keeps_the_changes() {
    let mut fixture = Fixture::new();
    set_size(&mut fixture, MIB);
    create_long_names(&mut fixture, 300);
    fixture.apply_all((0..5000).map(|number| observed(BOB, true, Lin::ROOT, &long_name(number))).collect());
    let view = fixture.view();
    let status = view.file_audit().unwrap();
    assert!(status.complete_since.is_none() && status.bytes < MIB / 4, "{status:?}");
    assert_eq!(all_events(&view).iter().filter(|event| event.action == FileAction::Create).count(), 300);
    fixture.check();
}

/// Returns a full audit in which Bob has flooded both streams in `/scratch`. Before and during that, both users have made
/// ten changes in `/finance`, and Alice has made ten changes and ten reads in `/scratch`.
fn flooded() -> Fixture {
    let mut fixture = Fixture::new();
    set_size(&mut fixture, MIB);
    let [finance, scratch] = ["finance", "scratch"].map(|name| {
        let root = fixture.directory(Lin::ROOT, name);
        let export = Export { root, path: format!("/{name}"), ..Export::default() };
        fixture.run(RecordUpdate::default().put(name, &export, Condition::Any).into()).unwrap();
        root
    });
    for round in 0..10 {
        let work = |(user, parent)| by(user, create(parent, &format!("kept-{user}-{round}"), FileKind::File));
        let mut requests = Vec::from([(ALICE, finance), (BOB, finance), (ALICE, scratch)].map(work));
        requests.push(observed(ALICE, false, scratch, "kept-read"));
        for name in (0..500).map(|number| long_name(500 * round + number)) {
            requests.extend([by(BOB, create(scratch, &name, FileKind::File)), observed(BOB, true, scratch, &name)]);
        }
        fixture.apply_all(requests);
    }
    fixture
}

fn kept_events(view: &View) -> usize {
    all_events(view).iter().filter(|event| event.place.name().unwrap().as_bytes().starts_with(b"kept-")).count()
}

#[test]
fn flood_costs_only_the_events_of_its_user_in_its_export() {
    let fixture = flooded();
    let view = fixture.view();
    assert_eq!(kept_events(&view), 40);
    let gaps = view.file_audit_gaps(Revision(0)).unwrap();
    let [gap] = &gaps[..] else { panic!("{gaps:?}") };
    assert!(gap.path == "/scratch" && gap.actor == Some(actor(BOB)), "{gap:?}");
    let status = view.file_audit().unwrap();
    assert!(status.is_pruned && status.complete_after == gap.until && status.bytes < MIB + MIB / 4, "{status:?}");
    assert!(query(&view, &FileEventFilter::default(), 97).into_iter().rev().eq(all_events(&view)));
    fixture.check();
}
