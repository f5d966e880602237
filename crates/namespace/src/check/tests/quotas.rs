//! Quotas, scopes and what is counted. These tests break a store in steps, one of which may mend what another one broke.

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

const NOBODY: Lin = Lin(99);

fn run(store: &Store, operation: Operation) -> Outcome {
    let index = store.applied().index + 1;
    let batch = Batch { requests: vec![Request { key: None, author: None, operation }], ..Batch::default() };
    let entry = Entry { index, position: Bytes::from(index.to_string()), membership: None, batch: Some(batch) };
    store.apply(&[entry]).unwrap().remove(0).remove(0).unwrap()
}

fn make(store: &Store, parent: Lin, kind: FileKind, size: u64) -> Lin {
    let inode = NewInode { uid: 7, gid: 7, size, ..NewInode::new(kind, 0o644) };
    let create = Create::new(parent, Name::new("a").unwrap(), inode);
    match run(store, Operation::Change(Change::Create(create))) {
        Outcome::Inode(attributes) => attributes.lin,
        other => panic!("{other:?}"),
    }
}

/// A store with a file below a directory with a quota, and the two.
fn prepared() -> (TempDir, Database, Lin, Lin) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let store = Store::open(&path).unwrap();
    let directory = make(&store, Lin::ROOT, FileKind::Directory, 0);
    let set = QuotaOperation::Set { account: Account::Directory(directory), limits: Limits::default() };
    run(&store, Operation::Quota(set));
    let file = make(&store, directory, FileKind::File, 10);
    store.flush().unwrap();
    drop(store);
    let database = Database::open(&path).unwrap();
    assert_eq!(check(&database).unwrap(), []);
    (dir, database, directory, file)
}

/// Writes or deletes a row by hand; gives what the check says.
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
fn accounts_that_are_not_what_the_inodes_add_up_to_are_found() {
    let (_dir, database, directory, _) = prepared();
    let (user, holder) = (Account::User(7), Account::Directory(directory));
    let more = encode(&Used { inodes: 2, bytes: 11 });
    let faults = damaged(&database, Family::Usage, user.encode(), Some(more));
    assert!(faults.contains("user 7 is said to have"), "{faults}");
    let faults = damaged(&database, Family::Usage, holder.encode(), None);
    assert!(faults.contains(&format!("{holder} is not said to have anything")), "{faults}");
}

#[test]
fn an_inode_that_does_not_count_where_it_lies_is_found() {
    let (_dir, database, directory, file) = prepared();
    let faults = damaged(&database, Family::Scope, file.encode(), None);
    assert!(faults.contains("it does not count where it lies"), "{faults}");
    let ahead = encode(&RecountRow::default());
    let faults = damaged(&database, Family::Recount, directory.encode(), Some(ahead));
    assert!(!faults.contains("it does not count where it lies"), "it is still ahead: {faults}");
    assert!(faults.contains("a quota above it is enforced and misses it"), "{faults}");
    let mut progress = meta::progress(&database).unwrap();
    (progress.quotas.recounts, progress.quotas.recounting_since) = (1, Revision(1));
    let faults = damaged(&database, Family::Meta, meta::PROGRESS_KEY.to_vec(), Some(encode(&progress)));
    assert!(!faults.contains("scope row"), "the quota is not enforced yet: {faults}");
    let passed = encode(&RecountRow { after: Some(Name::new("a").unwrap()) });
    let faults = damaged(&database, Family::Recount, directory.encode(), Some(passed));
    assert!(faults.contains("it does not count where it lies"), "{faults}");
}

#[test]
fn what_tells_whether_there_is_a_quota_to_be_enforced_is_right() {
    let (_dir, database, directory, _) = prepared();
    let holder = Account::Directory(directory);
    let later = encode(&QuotaRow { limits: Limits::default(), since: Revision(999) });
    let faults = damaged(&database, Family::Quota, holder.encode(), Some(later));
    assert!(faults.contains("it was set by an operation that is to come"), "{faults}");
    let quota = encode(&QuotaRow { limits: Limits::default(), since: Revision(3) });
    let faults = damaged(&database, Family::Quota, Account::User(7).encode(), Some(quota));
    assert!(faults.contains("there are QuotaCounts { directories: 1, users: 1"), "{faults}");
}

#[test]
fn a_directory_without_a_quota_that_still_counts_is_found() {
    let (_dir, database, directory, _) = prepared();
    let faults = damaged(&database, Family::Quota, Account::Directory(directory).encode(), None);
    assert!(faults.contains("it has no quota, and nothing is being counted"), "{faults}");
}

#[test]
fn scopes_that_go_in_circles_are_found() {
    let (_dir, database, directory, _) = prepared();
    let faults = damaged(&database, Family::Scope, directory.encode(), Some(encode(&directory)));
    assert!(faults.contains("the scopes above it are a cycle"), "{faults}");
}

#[test]
fn a_way_down_that_is_missing_or_leads_to_no_quota_is_found() {
    let (_dir, database, directory, file) = prepared();
    let way = |directory, levels, through| QuotaWayKey { directory, levels, through }.encode();
    let put = |key| damaged(&database, Family::QuotaWay, key, Some(encode(&Present)));
    let delete = |key| damaged(&database, Family::QuotaWay, key, None);
    let faults = delete(way(Lin::ROOT, 1, directory));
    assert!(faults.contains("quota row") && faults.contains("no way leads down to it"), "{faults}");
    assert_eq!(put(way(Lin::ROOT, 1, directory)), "");
    for wrong in [way(Lin::ROOT, 2, directory), way(Lin::ROOT, 1, file), way(directory, 0, file)] {
        let faults = put(wrong.clone());
        assert!(faults.contains("it leads to no quota so far down"), "{faults}");
        assert_eq!(delete(wrong), "");
    }
    let faults = put(way(directory, 1, file));
    assert!(faults.contains("no way leads down to its beginning"), "the root says one level, not two: {faults}");
}

#[test]
fn rows_of_quotas_without_their_directory_are_found() {
    let (_dir, database, directory, _) = prepared();
    let faults = damaged(&database, Family::Scope, NOBODY.encode(), Some(encode(&directory)));
    assert!(faults.contains("its inode or its directory is not there"), "{faults}");
    let quota = encode(&QuotaRow { limits: Limits::default(), since: Revision(2) });
    let faults = damaged(&database, Family::Quota, Account::Directory(NOBODY).encode(), Some(quota));
    assert!(faults.contains("quota row") && faults.contains("its directory is not there"), "{faults}");
    assert!(faults.contains("there are QuotaCounts { directories: 2"), "{faults}");
    let faults = damaged(&database, Family::Recount, NOBODY.encode(), Some(encode(&RecountRow::default())));
    assert!(faults.contains("recount row"), "{faults}");
}

#[test]
fn an_account_that_has_nothing_has_no_row() {
    let world = World::new();
    let nothing = |rows: &mut Rows<'_>| rows.put::<Usages>(&Account::User(8), &Used::default());
    world.break_rows(nothing, Family::Usage, "there is a row, and it has nothing");
}

#[test]
fn a_directory_without_a_name_has_no_quota_and_none_is_counted_since_an_operation_to_come() {
    let world = World::new();
    let (removed, reason) = (world.removed, "its directory is not there, or has no name");
    let quota = QuotaRow { limits: Limits::default(), since: Revision(2) };
    let limited = |rows: &mut Rows<'_>| rows.put::<Quotas>(&Account::Directory(removed), &quota);
    world.break_rows(limited, Family::Quota, reason);
    let counted = |rows: &mut Rows<'_>| rows.put::<Recounts>(&removed, &RecountRow::default());
    world.break_rows(counted, Family::Recount, reason);
    let ahead = |rows: &mut Rows<'_>| {
        rows.edit_progress(|progress| progress.quotas.recounting_since = Revision(999));
    };
    world.break_rows(ahead, Family::Meta, "since an operation that is to come");
}
