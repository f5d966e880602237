//! Durability, determinism and corruption detection.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use namespace::{DatabaseFault, Entry, MembershipChange, Store, StoreError};
use runtime::Files;
use types::{Batch, Content, FileKind, Lin, Operation, Request};

use crate::fixture::{Fixture, create, name};

fn make(name: &str) -> Vec<Request> {
    vec![Request { key: None, author: None, operation: Operation::Change(create(Lin::ROOT, name, FileKind::File)) }]
}

#[test]
fn state_is_independent_of_batching() {
    let mut fixture = Fixture::new();
    let other = Store::open(fixture.dir.path().join("other")).unwrap();
    let entries: Vec<Entry> = (0..20).map(|number| fixture.entry(make(&format!("f{}", number % 13)))).collect();
    for entry in &entries {
        fixture.store.apply(std::slice::from_ref(entry)).unwrap();
    }
    for batch in entries.chunks(7) {
        other.apply(batch).unwrap();
    }
    let one = fixture.view();
    let two = other.view().unwrap();
    assert_eq!(one.digest(), two.digest());
    assert_eq!(one.dump_digest().unwrap(), two.dump_digest().unwrap());
    let more = fixture.entry(make("g"));
    other.apply(&[more]).unwrap();
    assert_ne!(one.digest(), other.view().unwrap().digest());
    assert_ne!(one.dump_digest().unwrap(), other.view().unwrap().dump_digest().unwrap());
}

#[test]
fn prepared_entry_has_no_effect_until_it_is_applied() {
    let mut fixture = Fixture::new();
    let reference = Store::open(fixture.dir.path().join("reference")).unwrap();
    let state = |store: &Store| (store.digest(), store.applied(), store.view().unwrap().dump_digest().unwrap());
    for number in 0..20 {
        let entry = fixture.entry(make(&format!("f{}", number % 13)));
        let batch = entry.batch.clone().map(|batch| Batch { requests: make("rival"), ..batch });
        let rival = Entry { batch, ..entry.clone() };
        let store = &fixture.store;
        assert!(store.prepare(&Entry { index: entry.index + 1, ..rival.clone() }).is_none());
        let rival = store.prepare(&rival).unwrap();
        let prepared = store.prepare(&entry).unwrap();
        assert_eq!(state(store), state(&reference));

        assert_eq!(store.apply_prepared(prepared).unwrap(), reference.apply(&[entry]).unwrap().pop());
        assert_eq!(store.apply_prepared(rival).unwrap(), None);
        assert_eq!(state(store), state(&reference));
    }
}

#[test]
fn reopened_store_has_flushed_entries() {
    let mut fixture = Fixture::new();
    fixture.file(Lin::ROOT, "a");
    let flushed = fixture.store.flush().unwrap();
    assert_eq!(flushed, fixture.store.applied().index);
    let copy = fixture.dir.path().join("copy");
    let applied = fixture.store.checkpoint(&copy).unwrap();
    fixture.file(Lin::ROOT, "b");
    let reopened = Store::open(&copy).unwrap();
    assert_eq!(reopened.applied(), applied);
    assert_eq!(fixture.names(&reopened.view().unwrap(), Lin::ROOT), ["a"]);
    let dir = fixture.dir.path().join("state");
    let applied = fixture.store.applied();
    let Fixture { store, dir: _kept, .. } = fixture;
    drop(store);
    let store = Store::open(dir).unwrap();
    assert_eq!(store.applied(), applied, "a clean close flushes");
    assert_eq!(store.applied().position, Some(Bytes::from_static(b"2")));
}

#[test]
fn rejects_out_of_order_entries() {
    let mut fixture = Fixture::new();
    let first = fixture.entry(make("a"));
    let second = fixture.entry(make("b"));
    fixture.store.apply(std::slice::from_ref(&second)).unwrap();
    let rejected = fixture.store.apply(&[first]);
    assert!(matches!(rejected, Err(StoreError::OutOfOrder { index: 1, applied: 2 })), "{rejected:?}");
    assert!(matches!(fixture.store.apply(&[second]), Err(StoreError::Stopped)));
}

#[test]
fn membership_persists_until_replaced() {
    let fixture = Fixture::new();
    let entry = |index, membership: Option<&'static [u8]>| Entry {
        index,
        position: Bytes::from(index.to_string()),
        membership: membership
            .map(|record| MembershipChange { record: Bytes::from_static(record), ..MembershipChange::default() }),
        batch: None,
    };
    fixture.store.apply(&[entry(0, Some(b"one")), entry(1, None)]).unwrap();
    let applied = fixture.store.applied();
    assert_eq!((applied.index, applied.membership), (1, Some(Bytes::from_static(b"one"))));
    assert_eq!(fixture.view().revision(), namespace::GENESIS, "an entry without operations consumes no revision");
}

#[test]
fn view_is_immutable_and_shareable() {
    let mut fixture = Fixture::new();
    let f = fixture.file(Lin::ROOT, "f");
    let view = fixture.view();
    fixture.write(f, Content::Inline(Bytes::from_static(b"x"))).unwrap();
    fixture.remove(Lin::ROOT, "f").unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            let view = view.clone();
            scope.spawn(move || {
                assert_eq!(view.attributes(f).unwrap().size, 0);
                assert_eq!(view.lookup(Lin::ROOT, &name("f")).unwrap().lin, f);
            });
        }
    });
    let Fixture { store, .. } = fixture;
    drop(store);
    assert_eq!(view.attributes(f).unwrap().size, 0, "a view keeps its store open");
}

/// Passes the store directory to the child process that aborts.
const CRASH_DIR: &str = "HOLDFAST_TEST_DOOMED_STORE";

#[test]
fn crash_loses_only_unflushed_entries() {
    let mut fixture = Fixture::new();
    let entries: Vec<Entry> = (0..30).map(|number| fixture.entry(make(&format!("f{number}")))).collect();
    if let Ok(dir) = std::env::var(CRASH_DIR) {
        apply_and_die(&Store::open(dir).unwrap(), &entries);
    }
    let dir = fixture.dir.path().join("killed");
    let this_test = "durability::crash_loses_only_unflushed_entries";
    let died = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", this_test])
        .env(CRASH_DIR, &dir)
        .output()
        .unwrap();
    assert_eq!(died.status.code(), None, "expected death by signal: {died:?}");
    let recovered = Store::open(&dir).unwrap();
    assert_eq!(recovered.applied().index, 25, "the last flush");
    assert_eq!(
        fixture.names(&recovered.view().unwrap(), Lin::ROOT).len(),
        25,
        "all families must be flushed atomically"
    );
    assert_eq!(recovered.view().unwrap().check().unwrap(), []);
    recovered.apply(&entries[25..]).unwrap();
    fixture.store.apply(&entries).unwrap();
    let reference = fixture.view();
    let recovered = recovered.view().unwrap();
    assert_eq!(reference.digest(), recovered.digest());
    assert_eq!(reference.dump_digest().unwrap(), recovered.dump_digest().unwrap());
}

fn apply_and_die(store: &Store, entries: &[Entry]) -> ! {
    for (number, entry) in entries.iter().enumerate() {
        store.apply(std::slice::from_ref(entry)).unwrap();
        if number % 10 == 4 {
            assert_eq!(store.flush().unwrap(), entry.index);
        }
    }
    std::process::abort()
}

#[test]
fn flipped_byte_is_reported_as_corruption() {
    let mut fixture = Fixture::new();
    for number in 0..100 {
        fixture.file(Lin::ROOT, &format!("f{number}"));
    }
    fixture.store.flush().unwrap();
    let Fixture { store, dir, .. } = fixture;
    drop(store);
    let dir = dir.path().join("state");
    let files = std::fs::read_dir(&dir).unwrap().map(|file| file.unwrap().path());
    let tables: Vec<_> = files.filter(|file| file.extension().is_some_and(|extension| extension == "sst")).collect();
    assert!(tables.len() > 3, "{tables:?}");
    for (number, table) in tables.iter().enumerate() {
        let damaged = dir.with_file_name(format!("damaged{number}"));
        copy_dir(&dir, &damaged);
        flip_byte(&damaged.join(table.file_name().unwrap()), 10);
        assert_corruption_reported(&damaged, &damaged.join(table.file_name().unwrap()));
    }
    assert_eq!(Store::open(&dir).unwrap().view().unwrap().check().unwrap(), [], "the original must be intact");
}

#[test]
fn missing_or_overwritten_file_is_reported_with_remedy() {
    let mut fixture = Fixture::new();
    fixture.file(Lin::ROOT, "file");
    let Fixture { store, dir, .. } = fixture;
    drop(store);
    let files = Files::real();
    let dir = dir.path().join("state");
    let manifest = String::from_utf8(files.read(&dir.join("CURRENT")).unwrap()).unwrap();
    let names = files.list(&dir).unwrap().into_iter().map(|file| file.name.into_string().unwrap());
    let needed: Vec<_> = names.filter(|name| name.ends_with(".sst") || name == manifest.trim()).collect();
    assert!(needed.len() > 3, "{needed:?}");
    for name in needed {
        let gone = dir.with_file_name(format!("without-{name}"));
        copy_dir(&dir, &gone);
        files.remove(&gone.join(&name)).unwrap();
        assert_corruption_reported(&gone, &gone.join(&name));

        let overwritten = dir.with_file_name(format!("overwritten-{name}"));
        copy_dir(&dir, &overwritten);
        let garbage = vec![0xA5; files.read(&overwritten.join(&name)).unwrap().len()];
        files.write_atomic(&overwritten.join(&name), &garbage, 0o600).unwrap();
        assert_corruption_reported(&overwritten, &overwritten.join(&name));
    }
}

/// Reads an entire damaged store and asserts that the error names the file.
fn assert_corruption_reported(dir: &Path, file: &Path) {
    let result = Store::open(dir).and_then(|store| store.view()?.check());
    let error = result.expect_err("every row is read");
    assert!(matches!(error, StoreError::Database { fault: DatabaseFault::Corruption, .. }), "{error:?}");
    let text = error.to_string();
    assert!(text.contains(&format!("{} is corrupt", dir.display())), "{text}");
    assert!(text.contains(file.to_str().unwrap()) && error.damage().is_some(), "{text}");
}

/// Copies a closed store.
fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for file in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

/// Inverts a byte of a file.
fn flip_byte(path: &Path, offset: u64) {
    let file = OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[!byte[0]], offset).unwrap();
}
