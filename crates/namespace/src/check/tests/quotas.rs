//! Quota corruption. Writes accumulate within a test, so a later one may undo an earlier one.

use bytes::Bytes;
use rocksdb::WriteBatch;
use tempfile::TempDir;
use types::{
    Account, Batch, Change, Create, FileKind, Limits, Lin, Name, NewInode, Operation, Outcome, QuotaOperation, Request,
    Revision,
};

use super::world::{Rows, World};
use crate::check::check;
use crate::database::Database;
use crate::family::Family;
use crate::keys::{Key as _, QuotaWayKey};
use crate::meta;
use crate::rows::{Present, QuotaRow, RecountRow, Used, encode};
use crate::store::{Entry, Store};
use crate::tables::{Quotas, Recounts, Usages};

const MISSING: Lin = Lin(99);

fn run(store: &Store, operation: Operation) -> Outcome {
    let index = store.applied().index + 1;
    let batch = Batch { requests: vec![Request { key: None, author: None, operation }], ..Batch::default() };
    let entry = Entry { index, position: Bytes::from(index.to_string()), membership: None, batch: Some(batch) };
    store.apply(&[entry]).unwrap().remove(0).remove(0).unwrap()
}

fn create(store: &Store, parent: Lin, kind: FileKind, size: u64) -> Lin {
    let inode = NewInode { uid: 7, gid: 7, size, ..NewInode::new(kind, 0o644) };
    let create = Create::new(parent, Name::new("a").unwrap(), inode);
    match run(store, Operation::Change(Change::Create(create))) {
        Outcome::Inode(attributes) => attributes.lin,
        other => panic!("{other:?}"),
    }
}

/// Creates a store with one file under a directory quota. Also returns the directory and the file.
fn prepared() -> (TempDir, Database, Lin, Lin) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let store = Store::open(&path).unwrap();
    let directory = create(&store, Lin::ROOT, FileKind::Directory, 0);
    let set = QuotaOperation::Set { account: Account::Directory(directory), limits: Limits::default() };
    run(&store, Operation::Quota(set));
    let file = create(&store, directory, FileKind::File, 10);
    store.flush().unwrap();
    drop(store);
    let database = Database::open(&path).unwrap();
    assert_eq!(check(&database).unwrap(), []);
    (dir, database, directory, file)
}

/// Writes or deletes a raw row and returns the check's report.
fn damaged(database: &Database, family: Family, key: Vec<u8>, value: Option<Vec<u8>>) -> String {
    let mut batch = WriteBatch::default();
    match value {
        Some(value) => batch.put_cf(database.family(family), key, value),
        None => batch.delete_cf(database.family(family), key),
    }
    database.write(batch).unwrap();
    check(database).unwrap().iter().map(|fault| format!("{fault}\n")).collect()
}

#[test]
fn detects_wrong_usage() {
    let (_dir, database, directory, _) = prepared();
    let (user, account) = (Account::User(7), Account::Directory(directory));
    let more = encode(&Used { inodes: 2, bytes: 11 });
    let faults = damaged(&database, Family::Usage, user.encode(), Some(more));
    assert!(faults.contains("user 7 has recorded usage"), "{faults}");
    let faults = damaged(&database, Family::Usage, account.encode(), None);
    assert!(faults.contains(&format!("{account} has no usage row")), "{faults}");
}

#[test]
fn detects_wrong_scope() {
    let (_dir, database, directory, file) = prepared();
    let faults = damaged(&database, Family::Scope, file.encode(), None);
    assert!(faults.contains("scope does not match the inode's location"), "{faults}");
    let ahead = encode(&RecountRow::default());
    let faults = damaged(&database, Family::Recount, directory.encode(), Some(ahead));
    assert!(!faults.contains("scope does not match the inode's location"), "recount has not reached it: {faults}");
    assert!(faults.contains("inode is not counted by an enforced quota above it"), "{faults}");
    let mut progress = meta::progress(&database).unwrap();
    (progress.quotas.recounts, progress.quotas.recounting_since) = (1, Revision(1));
    let faults = damaged(&database, Family::Meta, meta::PROGRESS_KEY.to_vec(), Some(encode(&progress)));
    assert!(!faults.contains("scope row"), "the quota is not enforced yet: {faults}");
    let passed = encode(&RecountRow { after: Some(Name::new("a").unwrap()) });
    let faults = damaged(&database, Family::Recount, directory.encode(), Some(passed));
    assert!(faults.contains("scope does not match the inode's location"), "{faults}");
}

#[test]
fn detects_wrong_quota_counters() {
    let (_dir, database, directory, _) = prepared();
    let account = Account::Directory(directory);
    let later = encode(&QuotaRow { limits: Limits::default(), since: Revision(999) });
    let faults = damaged(&database, Family::Quota, account.encode(), Some(later));
    assert!(faults.contains("quota was set at a future revision"), "{faults}");
    let quota = encode(&QuotaRow { limits: Limits::default(), since: Revision(3) });
    let faults = damaged(&database, Family::Quota, Account::User(7).encode(), Some(quota));
    assert!(faults.contains("found QuotaCounts { directories: 1, users: 1"), "{faults}");
}

#[test]
fn detects_usage_without_quota() {
    let (_dir, database, directory, _) = prepared();
    let faults = damaged(&database, Family::Quota, Account::Directory(directory).encode(), None);
    assert!(faults.contains("usage row without a quota or a pending recount"), "{faults}");
}

#[test]
fn detects_scope_cycle() {
    let (_dir, database, directory, _) = prepared();
    let faults = damaged(&database, Family::Scope, directory.encode(), Some(encode(&directory)));
    assert!(faults.contains("scope chain contains a cycle"), "{faults}");
}

#[test]
fn detects_ancestor_index_mismatch() {
    let (_dir, database, directory, file) = prepared();
    let ancestor = |directory, levels, child| QuotaWayKey { directory, levels, child }.encode();
    let put = |key| damaged(&database, Family::QuotaWay, key, Some(encode(&Present)));
    let delete = |key| damaged(&database, Family::QuotaWay, key, None);
    let faults = delete(ancestor(Lin::ROOT, 1, directory));
    assert!(faults.contains("quota row") && faults.contains("quota is missing from the ancestor index"), "{faults}");
    assert_eq!(put(ancestor(Lin::ROOT, 1, directory)), "");
    for wrong in [ancestor(Lin::ROOT, 2, directory), ancestor(Lin::ROOT, 1, file), ancestor(directory, 0, file)] {
        let faults = put(wrong.clone());
        assert!(faults.contains("no quota at the recorded depth"), "{faults}");
        assert_eq!(delete(wrong), "");
    }
    let faults = put(ancestor(directory, 1, file));
    assert!(faults.contains("parent's ancestor index row is missing"), "the root's row has depth 1, not 2: {faults}");
}

#[test]
fn detects_quota_rows_without_directory() {
    let (_dir, database, directory, _) = prepared();
    let faults = damaged(&database, Family::Scope, MISSING.encode(), Some(encode(&directory)));
    assert!(faults.contains("inode or scope directory does not exist"), "{faults}");
    let quota = encode(&QuotaRow { limits: Limits::default(), since: Revision(2) });
    let faults = damaged(&database, Family::Quota, Account::Directory(MISSING).encode(), Some(quota));
    assert!(faults.contains("quota row") && faults.contains("directory does not exist"), "{faults}");
    assert!(faults.contains("found QuotaCounts { directories: 2"), "{faults}");
    let faults = damaged(&database, Family::Recount, MISSING.encode(), Some(encode(&RecountRow::default())));
    assert!(faults.contains("recount row"), "{faults}");
}

#[test]
fn detects_zero_usage_row() {
    let world = World::new();
    let nothing = |rows: &mut Rows<'_>| rows.put::<Usages>(&Account::User(8), &Used::default());
    world.break_rows(nothing, Family::Usage, "usage row is zero");
}

#[test]
fn detects_unlinked_quota_directory_and_future_recount() {
    let world = World::new();
    let (removed, reason) = (world.removed, "directory does not exist or is unlinked");
    let quota = QuotaRow { limits: Limits::default(), since: Revision(2) };
    let limited = |rows: &mut Rows<'_>| rows.put::<Quotas>(&Account::Directory(removed), &quota);
    world.break_rows(limited, Family::Quota, reason);
    let counted = |rows: &mut Rows<'_>| rows.put::<Recounts>(&removed, &RecountRow::default());
    world.break_rows(counted, Family::Recount, reason);
    let ahead = |rows: &mut Rows<'_>| {
        rows.edit_progress(|progress| progress.quotas.recounting_since = Revision(999));
    };
    world.break_rows(ahead, Family::Meta, "recount started at a future revision");
}
