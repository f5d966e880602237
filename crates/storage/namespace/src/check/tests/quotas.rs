//! Quota corruption. Writes accumulate within a test, so a later one may undo an earlier one.

use bytes::Bytes;
use rocksdb::WriteBatch;
use tempfile::TempDir;
use types::{
    Account, Batch, Change, Create, FileKind, Limits, Lin, Name, NewInode, Operation, Outcome, QuotaOperation, Request,
    Revision,
};

use super::fixture::{Fixture, Rows};
use crate::apply::{Entry, Store};
use crate::check::check;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, QuotaAncestorKey};
use crate::schema::rows::{AccountUsage, Present, QuotaRow, RecountRow, encode};
use crate::schema::tables::{Quotas, Recounts, Usages};
use crate::storage::database::Database;
use crate::storage::meta;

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
    check(database).unwrap().iter().map(|found| format!("{found}\n")).collect()
}

#[test]
fn detects_wrong_usage() {
    let (_dir, database, directory, _) = prepared();
    let user = Account::User(7);
    let account = Account::Directory(directory);
    let more = encode(&AccountUsage { inodes: 2, bytes: 11 });
    let inconsistencies = damaged(&database, Family::Usage, user.encode(), Some(more));
    assert!(inconsistencies.contains("user 7 has recorded usage"), "{inconsistencies}");
    let inconsistencies = damaged(&database, Family::Usage, account.encode(), None);
    assert!(inconsistencies.contains(&format!("{account} has no usage row")), "{inconsistencies}");
}

#[test]
fn detects_wrong_scope() {
    let (_dir, database, directory, file) = prepared();
    let inconsistencies = damaged(&database, Family::Scope, file.encode(), None);
    assert!(inconsistencies.contains("scope does not match the inode's location"), "{inconsistencies}");
    let ahead = encode(&RecountRow::default());
    let inconsistencies = damaged(&database, Family::Recount, directory.encode(), Some(ahead));
    assert!(
        !inconsistencies.contains("scope does not match the inode's location"),
        "recount has not reached it: {inconsistencies}"
    );
    assert!(inconsistencies.contains("inode is not counted by an enforced quota above it"), "{inconsistencies}");
    let mut progress = meta::progress(&database).unwrap();
    (progress.quotas.recounts, progress.quotas.recounting_since) = (1, Revision(1));
    let inconsistencies = damaged(&database, Family::Meta, meta::PROGRESS_KEY.to_vec(), Some(encode(&progress)));
    assert!(!inconsistencies.contains("scope row"), "the quota is not enforced yet: {inconsistencies}");
    let passed = encode(&RecountRow { after: Some(Name::new("a").unwrap()) });
    let inconsistencies = damaged(&database, Family::Recount, directory.encode(), Some(passed));
    assert!(inconsistencies.contains("scope does not match the inode's location"), "{inconsistencies}");
}

#[test]
fn detects_wrong_quota_counters() {
    let (_dir, database, directory, _) = prepared();
    let account = Account::Directory(directory);
    let later = encode(&QuotaRow::new(Limits::default(), Revision(999)));
    let inconsistencies = damaged(&database, Family::Quota, account.encode(), Some(later));
    assert!(inconsistencies.contains("quota was set at a future revision"), "{inconsistencies}");
    let quota = encode(&QuotaRow::new(Limits::default(), Revision(3)));
    let inconsistencies = damaged(&database, Family::Quota, Account::User(7).encode(), Some(quota));
    assert!(inconsistencies.contains("found QuotaCounts { directories: 1, users: 1"), "{inconsistencies}");
}

#[test]
fn detects_usage_without_quota() {
    let (_dir, database, directory, _) = prepared();
    let inconsistencies = damaged(&database, Family::Quota, Account::Directory(directory).encode(), None);
    assert!(inconsistencies.contains("usage row without a quota or a pending recount"), "{inconsistencies}");
}

#[test]
fn detects_scope_cycle() {
    let (_dir, database, directory, _) = prepared();
    let inconsistencies = damaged(&database, Family::Scope, directory.encode(), Some(encode(&directory)));
    assert!(inconsistencies.contains("scope chain contains a cycle"), "{inconsistencies}");
}

#[test]
fn detects_ancestor_index_mismatch() {
    let (_dir, database, directory, file) = prepared();
    let ancestor = |directory, levels, child| QuotaAncestorKey { directory, levels, child }.encode();
    let put = |key| damaged(&database, Family::QuotaAncestor, key, Some(encode(&Present)));
    let delete = |key| damaged(&database, Family::QuotaAncestor, key, None);
    let inconsistencies = delete(ancestor(Lin::ROOT, 1, directory));
    assert!(
        inconsistencies.contains("quota row") && inconsistencies.contains("quota is missing from the ancestor index"),
        "{inconsistencies}"
    );
    assert_eq!(put(ancestor(Lin::ROOT, 1, directory)), "");
    for wrong in [ancestor(Lin::ROOT, 2, directory), ancestor(Lin::ROOT, 1, file), ancestor(directory, 0, file)] {
        let inconsistencies = put(wrong.clone());
        assert!(inconsistencies.contains("no quota at the recorded depth"), "{inconsistencies}");
        assert_eq!(delete(wrong), "");
    }
    let inconsistencies = put(ancestor(directory, 1, file));
    assert!(
        inconsistencies.contains("parent's ancestor index row is missing"),
        "the root's row has depth 1, not 2: {inconsistencies}"
    );
}

#[test]
fn detects_quota_rows_without_directory() {
    let (_dir, database, directory, _) = prepared();
    let inconsistencies = damaged(&database, Family::Scope, MISSING.encode(), Some(encode(&directory)));
    assert!(inconsistencies.contains("inode or scope directory does not exist"), "{inconsistencies}");
    let quota = encode(&QuotaRow::new(Limits::default(), Revision(2)));
    let inconsistencies = damaged(&database, Family::Quota, Account::Directory(MISSING).encode(), Some(quota));
    assert!(
        inconsistencies.contains("quota row") && inconsistencies.contains("directory does not exist"),
        "{inconsistencies}"
    );
    assert!(inconsistencies.contains("found QuotaCounts { directories: 2"), "{inconsistencies}");
    let inconsistencies = damaged(&database, Family::Recount, MISSING.encode(), Some(encode(&RecountRow::default())));
    assert!(inconsistencies.contains("recount row"), "{inconsistencies}");
}

#[test]
fn detects_zero_usage_row() {
    let fixture = Fixture::new();
    let nothing = |rows: &mut Rows<'_>| rows.put::<Usages>(&Account::User(8), &AccountUsage::default());
    fixture.assert_detects(nothing, Family::Usage, "usage row is zero");
}

#[test]
fn detects_unlinked_quota_directory_and_future_recount() {
    let fixture = Fixture::new();
    let removed = fixture.removed;
    let reason = "directory does not exist or is unlinked";
    let quota = QuotaRow::new(Limits::default(), Revision(2));
    let limited = |rows: &mut Rows<'_>| rows.put::<Quotas>(&Account::Directory(removed), &quota);
    fixture.assert_detects(limited, Family::Quota, reason);
    let counted = |rows: &mut Rows<'_>| rows.put::<Recounts>(&removed, &RecountRow::default());
    fixture.assert_detects(counted, Family::Recount, reason);
    let ahead = |rows: &mut Rows<'_>| {
        rows.edit_progress(|progress| progress.quotas.recounting_since = Revision(999));
    };
    fixture.assert_detects(ahead, Family::Meta, "recount started at a future revision");
}

#[test]
fn detects_group_rows_that_tracking_does_not_explain() {
    let (_dir, database, ..) = prepared();
    let group = Account::Group(7).encode();
    let used = encode(&AccountUsage { inodes: 1, bytes: 1 });
    let inconsistencies = damaged(&database, Family::Usage, group.clone(), Some(used));
    assert!(inconsistencies.contains("group 7 has recorded usage"), "{inconsistencies}");
    let quota = encode(&QuotaRow::new(Limits::default(), Revision(3)));
    let inconsistencies = damaged(&database, Family::Quota, group, Some(quota));
    assert!(inconsistencies.contains("1 group quotas, but the tracking of groups is Off"), "{inconsistencies}");
}
