//! Quota accounting and enforcement.

use bytes::Bytes;
use namespace::View;
use types::{
    Account, AttributeChanges, Change, Clearing, Content, Create, ErrorKind, FileKind, Limits, Lin, Operation,
    OperationError, Outcome, QuotaOperation, QuotaState, RenameMode, Resource,
};

use crate::fixture::{Fixture, OperationResult, attributes, create, extent, name, new_inode};

const OWNER: u32 = 1;

pub fn bytes(limit: u64) -> Limits {
    Limits { bytes: Some(limit), inodes: None }
}

fn inodes(limit: u64) -> Limits {
    Limits { bytes: None, inodes: Some(limit) }
}

pub fn set(fixture: &mut Fixture, account: Account, limits: Limits) {
    fixture.run(Operation::Quota(QuotaOperation::Set { account, limits })).unwrap();
}

fn remove(fixture: &mut Fixture, account: Account) -> OperationResult {
    fixture.run(Operation::Quota(QuotaOperation::Remove { account }))
}

fn count(fixture: &mut Fixture, entries_max: u32) -> u64 {
    match fixture.run(Operation::Quota(QuotaOperation::Count { entries_max })) {
        Ok(Outcome::Remaining(left)) => left,
        other => panic!("{other:?}"),
    }
}

pub fn count_all(fixture: &mut Fixture) {
    while count(fixture, 1000) > 0 {}
}

fn resize(fixture: &mut Fixture, lin: Lin, size: u64) -> OperationResult {
    fixture.change(Change::SetAttributes { lin, changes: AttributeChanges { size: Some(size), ..Default::default() } })
}

/// Creates a sparse file of the given size.
pub fn sized(fixture: &mut Fixture, parent: Lin, name: &str, size: u64) -> Lin {
    let lin = fixture.file(parent, name);
    resize(fixture, lin, size).unwrap();
    lin
}

/// Returns bytes and inodes.
pub fn used(view: &View, account: Account) -> (u64, u64) {
    let quota = view.quota(account).unwrap();
    (quota.used_bytes, quota.used_inodes)
}

pub fn over(result: &OperationResult) -> (Account, Resource, u64, u64, u64) {
    match result {
        Err(rejected @ OperationError::OverQuota { account, resource, used, needed, limit }) => {
            assert_eq!(rejected.kind(), ErrorKind::OverQuota);
            (*account, *resource, *used, *needed, *limit)
        }
        other => panic!("{other:?}"),
    }
}

pub fn crosses(result: &OperationResult) {
    assert!(matches!(result, Err(OperationError::CrossesQuota { .. })), "{result:?}");
}

#[test]
fn appends_are_charged() {
    let (mut fixture, session) = Fixture::with_pool();
    let user = Account::User(OWNER);
    let lin = fixture.file(Lin::ROOT, "log");
    set(&mut fixture, user, bytes(10_000));
    let some = |length| Content::Inline(vec![7; length].into());
    for (length, used_then) in [(4000, 4000), (5000, 9000), (1000, 10_000)] {
        fixture.append(lin, some(length)).unwrap();
        assert_eq!(used(&fixture.view(), user).0, used_then, "for inline data, a new tail and an extended tail");
    }
    let before = fixture.view().list_extents(lin, 0, 10).unwrap();
    assert_eq!(over(&fixture.append(lin, some(1))), (user, Resource::Bytes, 10_000, 1, 10_000));
    assert_eq!(over(&fixture.append(lin, Content::Extents(vec![extent(session, 1, 0, 1)]))).3, 1);
    assert_eq!(fixture.view().list_extents(lin, 0, 10).unwrap(), before);
    fixture.check();
}

#[test]
fn metadata_beyond_the_allowance_is_charged() {
    let mut fixture = Fixture::new();
    let top = fixture.directory(Lin::ROOT, "top");
    let account = Account::Directory(top);
    set(&mut fixture, account, bytes(10_000));
    let lin = fixture.file(top, "a");
    let xattr = |length| Change::SetXattr {
        lin,
        name: "user.a".into(),
        value: vec![1; length].into(),
        mode: types::XattrMode::Any,
    };
    for (length, charged) in [(4058, 0), (14_058, 10_000), (4059, 1)] {
        fixture.change(xattr(length)).unwrap();
        assert_eq!(used(&fixture.view(), account).0, charged);
    }
    assert_eq!(over(&fixture.change(xattr(14_059))).1, Resource::Bytes);
    fixture.change(Change::Link { lin, parent: top, name: name("b") }).unwrap();
    assert_eq!(used(&fixture.view(), account).0, 257);
    fixture.check();
    fixture.remove(top, "a").unwrap();
    assert_eq!(used(&fixture.view(), account).0, 1);
    fixture.change(Change::RemoveXattr { lin, name: "user.a".into() }).unwrap();
    assert_eq!(used(&fixture.view(), account).0, 0);
    fixture.check();
}

#[test]
fn user_quota_rejection_reports_usage() {
    let mut fixture = Fixture::new();
    let user = Account::User(OWNER);
    let file = sized(&mut fixture, Lin::ROOT, "a", 600);
    set(&mut fixture, user, bytes(1000));
    assert_eq!(used(&fixture.view(), user), (600, 1), "existing usage is known immediately");
    assert_eq!(over(&resize(&mut fixture, file, 1001)), (user, Resource::Bytes, 600, 401, 1000));
    resize(&mut fixture, file, 1000).unwrap();
    let content = Content::Inline(Bytes::from_static(b"x"));
    let inode = types::NewInode { content, size: 1, ..new_inode(FileKind::File) };
    let one_more = Create::new(Lin::ROOT, name("b"), inode);
    assert_eq!(over(&fixture.change(Change::Create(one_more.clone()))).2, 1000);
    let replaced = Create { name: name("a"), replace: true, ..one_more };
    fixture.change(Change::Create(replaced)).unwrap();
    assert_eq!(used(&fixture.view(), user), (1, 1), "a replaced file frees its space");
    fixture.check();
}

#[test]
fn over_quota_user_can_delete_truncate_and_rename() {
    let mut fixture = Fixture::new();
    let file = sized(&mut fixture, Lin::ROOT, "a", 600);
    fixture.file(Lin::ROOT, "b");
    set(&mut fixture, Account::User(OWNER), Limits { bytes: Some(10), inodes: Some(1) });
    over(&fixture.change(create(Lin::ROOT, "c", FileKind::Symlink)));
    fixture.rename((Lin::ROOT, "a"), (Lin::ROOT, "z"), RenameMode::Replace).unwrap();
    let fewer = AttributeChanges { mode: Some(0o600), size: Some(599), ..Default::default() };
    fixture.change(Change::SetAttributes { lin: file, changes: fewer }).unwrap();
    fixture.remove(Lin::ROOT, "b").unwrap();
    assert_eq!(used(&fixture.view(), Account::User(OWNER)), (599, 1));
    fixture.check();
}

#[test]
fn chown_transfers_usage() {
    let mut fixture = Fixture::new();
    let file = sized(&mut fixture, Lin::ROOT, "a", 600);
    set(&mut fixture, Account::User(7), bytes(500));
    let give = |lin, size| Change::SetAttributes {
        lin,
        changes: AttributeChanges { uid: Some(7), size, ..Default::default() },
    };
    assert_eq!(over(&fixture.change(give(file, None))).0, Account::User(7));
    fixture.change(give(file, Some(500))).unwrap();
    let view = fixture.view();
    assert_eq!((view.owned_by(OWNER).unwrap(), view.owned_by(7).unwrap()), ((0, 0), (1, 500)));
    assert_eq!(view.owned_by(0).unwrap(), (1, 0), "the root directory");
    fixture.check();
}

#[test]
fn group_usage_is_tracked_only_while_a_group_has_a_quota() {
    let usage_rows = |fixture: &Fixture| {
        fixture.view().row_counts().unwrap().into_iter().find(|(family, _)| family.name() == "usage").unwrap().1
    };
    let mut fixture = Fixture::new();
    let group = Account::Group(new_inode(FileKind::File).gid);
    let first = sized(&mut fixture, Lin::ROOT, "a", 600);
    let last = sized(&mut fixture, Lin::ROOT, "b", 300);
    assert_eq!(usage_rows(&fixture), 2, "one for each user");

    set(&mut fixture, group, bytes(10));
    assert_eq!(count(&mut fixture, 2), 1);
    assert_eq!(fixture.view().quota(group).unwrap().state, QuotaState::Counting);
    resize(&mut fixture, first, 700).unwrap();
    resize(&mut fixture, last, 400).unwrap();
    fixture.check();
    count_all(&mut fixture);
    assert_eq!(over(&resize(&mut fixture, last, 401)), (group, Resource::Bytes, 1100, 1, 10));

    set(&mut fixture, Account::Group(7), bytes(500));
    let chgrp = |lin| Change::SetAttributes { lin, changes: AttributeChanges { gid: Some(7), ..Default::default() } };
    assert_eq!(over(&fixture.change(chgrp(first))).0, Account::Group(7), "a later quota needs no count");
    fixture.change(chgrp(last)).unwrap();
    assert_eq!(used(&fixture.view(), group), (700, 1));

    remove(&mut fixture, Account::Group(7)).unwrap();
    remove(&mut fixture, group).unwrap();
    resize(&mut fixture, first, 5).unwrap();
    set(&mut fixture, group, bytes(10));
    assert_eq!(used(&fixture.view(), group), (0, 0), "stale usage is not reported");
    fixture.check();
    count_all(&mut fixture);
    assert_eq!(used(&fixture.view(), group), (5, 1));

    remove(&mut fixture, group).unwrap();
    count_all(&mut fixture);
    resize(&mut fixture, first, 900).unwrap();
    assert_eq!(usage_rows(&fixture), 2);
    fixture.check();
}

#[test]
fn nested_quotas_are_all_charged() {
    let mut fixture = Fixture::new();
    let outer = fixture.directory(Lin::ROOT, "outer");
    let inner = fixture.directory(outer, "inner");
    set(&mut fixture, Account::Directory(outer), bytes(1000));
    set(&mut fixture, Account::Directory(inner), inodes(2));
    count_all(&mut fixture);
    let below = fixture.directory(inner, "below");
    let file = sized(&mut fixture, below, "file", 900);
    assert_eq!(used(&fixture.view(), Account::Directory(inner)), (900, 2), "the directory itself does not count");
    assert_eq!(used(&fixture.view(), Account::Directory(outer)), (900, 3));
    let rejected = over(&fixture.change(create(below, "third", FileKind::Pipe)));
    assert_eq!(rejected, (Account::Directory(inner), Resource::Inodes, 2, 1, 2));
    assert_eq!(over(&resize(&mut fixture, file, 1001)).0, Account::Directory(outer));
    let tightest = |lin| fixture.view().tightest_quota(lin).unwrap().map(|quota| quota.account);
    assert_eq!(tightest(below), Some(Account::Directory(outer)), "the inner quota has no byte limit");
    assert_eq!(tightest(Lin::ROOT), None);
    fixture.check();
}

#[test]
fn truncate_and_unlink_free_quota_but_holes_do_not() {
    let mut fixture = Fixture::new();
    let directory = fixture.directory(Lin::ROOT, "d");
    let account = Account::Directory(directory);
    set(&mut fixture, account, bytes(1000));
    let file = sized(&mut fixture, directory, "file", 1000);
    let clear = Change::ClearRange { lin: file, offset: 0, length: 900, clearing: Clearing::KeepLength, mtime: None };
    fixture.change(clear).unwrap();
    assert_eq!(used(&fixture.view(), account), (1000, 1), "holes are charged");
    let longer = Change::ClearRange { lin: file, offset: 0, length: 1001, clearing: Clearing::Extend, mtime: None };
    over(&fixture.change(longer));
    resize(&mut fixture, file, 10).unwrap();
    assert_eq!(used(&fixture.view(), account), (10, 1));
    fixture.remove(directory, "file").unwrap();
    assert_eq!(used(&fixture.view(), account), (0, 0));
    fixture.check();
}

#[test]
fn new_quota_is_enforced_after_recount() {
    let mut fixture = Fixture::new();
    let directory = fixture.directory(Lin::ROOT, "d");
    for part in 0..5 {
        let below = fixture.directory(directory, &format!("p{part}"));
        for file in 0..5 {
            sized(&mut fixture, below, &format!("f{file}"), 100);
        }
    }
    let account = Account::Directory(directory);
    set(&mut fixture, account, bytes(2000));
    let mut steps = 0;
    while count(&mut fixture, 7) > 0 {
        steps += 1;
        assert_eq!(fixture.view().quota(account).unwrap().state, QuotaState::Counting);
        sized(&mut fixture, directory, &format!("new{steps}"), 1);
        fixture.check();
    }
    assert!((4..20).contains(&steps), "{steps} steps of seven entries");
    let quota = fixture.view().quota(account).unwrap();
    assert_eq!((quota.state, quota.used_bytes, quota.used_inodes), (QuotaState::Enforced, 2500 + steps, 30 + steps));
    assert_eq!(over(&sized_answer(&mut fixture, directory, "more", 1)).2, 2500 + steps);
    remove(&mut fixture, account).unwrap();
    assert!(sized_answer(&mut fixture, directory, "more", 1).is_ok(), "removal takes effect immediately");
    fixture.check();
    count_all(&mut fixture);
    fixture.check();
    assert!(remove(&mut fixture, account).is_err_and(|rejected| rejected.kind() == ErrorKind::NotFound));
}

/// Tries to create a file of the given size.
fn sized_answer(fixture: &mut Fixture, parent: Lin, text: &str, size: u64) -> OperationResult {
    let inode = types::NewInode { size, ..new_inode(FileKind::File) };
    fixture.change(Change::Create(Create { replace: true, ..Create::new(parent, name(text), inode) }))
}

/// Creates two sibling directories with quotas and one without.
pub fn neighbours(fixture: &mut Fixture) -> (Lin, Lin, Lin) {
    let [one, other, free] = ["one", "other", "free"].map(|text| fixture.directory(Lin::ROOT, text));
    set(fixture, Account::Directory(one), bytes(1000));
    set(fixture, Account::Directory(other), bytes(100));
    (one, other, free)
}

#[test]
fn file_or_empty_directory_moves_between_quotas() {
    let mut fixture = Fixture::new();
    let (one, other, free) = neighbours(&mut fixture);
    sized(&mut fixture, one, "file", 101);
    let rejected = fixture.rename((one, "file"), (other, "file"), RenameMode::Replace);
    assert_eq!(over(&rejected), (Account::Directory(other), Resource::Bytes, 0, 101, 100));
    fixture.rename((one, "file"), (free, "file"), RenameMode::Replace).unwrap();
    fixture.directory(one, "empty");
    fixture.rename((one, "empty"), (other, "empty"), RenameMode::Replace).unwrap();
    sized(&mut fixture, other, "small", 50);
    fixture.rename((free, "file"), (other, "small"), RenameMode::Exchange).unwrap_err();
    fixture.rename((free, "file"), (one, "file"), RenameMode::Replace).unwrap();
    let view = fixture.view();
    assert_eq!(used(&view, Account::Directory(one)), (101, 1));
    assert_eq!(used(&view, Account::Directory(other)), (50, 2));
    fixture.check();
}

#[test]
fn linked_file_cannot_cross_quotas_alone_or_in_its_directory() {
    let mut fixture = Fixture::new();
    let (one, other, free) = neighbours(&mut fixture);
    let full = fixture.directory(one, "full");
    let file = sized(&mut fixture, full, "file", 10);
    crosses(&fixture.change(Change::Link { lin: file, parent: free, name: name("link") }));
    fixture.change(Change::Link { lin: file, parent: one, name: name("link") }).unwrap();
    crosses(&fixture.rename((one, "full"), (other, "full"), RenameMode::Replace));
    crosses(&fixture.rename((one, "link"), (free, "link"), RenameMode::Replace));
    crosses(&fixture.rename((Lin::ROOT, "free"), (one, "link"), RenameMode::Exchange));
    fixture.rename((one, "full"), (one, "moved"), RenameMode::Replace).unwrap();
    assert_eq!(used(&fixture.view(), Account::Directory(one)), (10, 2));
    fixture.check();
}

#[test]
fn quota_directory_moves_with_its_usage() {
    let mut fixture = Fixture::new();
    let (one, other, free) = neighbours(&mut fixture);
    let own = fixture.directory(free, "own");
    set(&mut fixture, Account::Directory(own), bytes(500));
    let deep = fixture.directory(own, "deep");
    sized(&mut fixture, deep, "file", 300);
    let rejected = fixture.rename((free, "own"), (other, "own"), RenameMode::Replace);
    assert_eq!(over(&rejected), (Account::Directory(other), Resource::Bytes, 0, 300, 100));
    fixture.rename((free, "own"), (one, "own"), RenameMode::Replace).unwrap();
    assert_eq!(used(&fixture.view(), Account::Directory(one)), (300, 3));
    assert_eq!(over(&sized_answer(&mut fixture, deep, "more", 201)).0, Account::Directory(own));
    over(&sized_answer(&mut fixture, one, "more", 701));
    fixture.check();
    fixture.rename((one, "own"), (free, "own"), RenameMode::Replace).unwrap();
    assert_eq!(used(&fixture.view(), Account::Directory(one)), (0, 0));
    fixture.check();
}

#[test]
fn quota_depth_is_limited() {
    let mut fixture = Fixture::new();
    let aside = fixture.directory(Lin::ROOT, "aside");
    fixture.directory(aside, "inner");
    let mut chain = vec![Lin::ROOT];
    while chain.len() <= 65 {
        chain.push(fixture.directory(*chain.last().unwrap(), "d"));
    }
    let too_deep = |lin| -> OperationResult { Err(OperationError::QuotaTooDeep { lin, limit: 64 }) };
    let quota = QuotaOperation::Set { account: Account::Directory(chain[65]), limits: bytes(1000) };
    assert_eq!(fixture.run(Operation::Quota(quota)), too_deep(chain[65]));
    for &lin in chain[..65].iter().rev() {
        set(&mut fixture, Account::Directory(lin), bytes(1000));
    }
    count_all(&mut fixture);
    fixture.check();
    sized(&mut fixture, chain[64], "file", 10);
    assert_eq!(used(&fixture.view(), Account::Directory(Lin::ROOT)), (10, 68), "charged through 64 nested quotas");
    let rejected = fixture.rename((Lin::ROOT, "d"), (aside, "d"), RenameMode::Replace);
    assert_eq!(rejected, too_deep(chain[1]));
    let rejected = fixture.rename((aside, "inner"), (Lin::ROOT, "d"), RenameMode::Exchange);
    assert_eq!(rejected, too_deep(chain[1]));
    // Removing the deepest directory removes its quota.
    fixture.remove(chain[64], "file").unwrap();
    fixture.remove_directory(chain[64], "d").unwrap();
    fixture.remove_directory(chain[63], "d").unwrap();
    fixture.rename((Lin::ROOT, "d"), (aside, "d"), RenameMode::Replace).unwrap();
    fixture.check();
    fixture.rename((aside, "d"), (Lin::ROOT, "back"), RenameMode::Replace).unwrap();
    fixture.check();
    for &lin in &chain[..64] {
        remove(&mut fixture, Account::Directory(lin)).unwrap();
    }
    fixture.check();
    let index = fixture.view().row_counts().unwrap().into_iter().find(|(family, _)| family.name() == "quota_ancestor");
    assert_eq!(index.map(|(_, rows)| rows), Some(0), "index rows are deleted with the quotas");
}

#[test]
fn rmdir_removes_quota() {
    let mut fixture = Fixture::new();
    let directory = fixture.directory(Lin::ROOT, "d");
    set(&mut fixture, Account::Directory(directory), bytes(1));
    fixture.remove_directory(Lin::ROOT, "d").unwrap();
    assert!(fixture.view().quotas(None, 10).unwrap().is_empty());
    let file = fixture.file(Lin::ROOT, "f");
    let set = QuotaOperation::Set { account: Account::Directory(file), limits: bytes(1) };
    assert_eq!(fixture.run(Operation::Quota(set)), Err(OperationError::NotDirectory { lin: file }));
    fixture.check();
}

#[test]
fn file_linked_in_two_scopes_counts_in_one() {
    let mut fixture = Fixture::new();
    let inside = fixture.directory(Lin::ROOT, "in");
    let outside = fixture.directory(Lin::ROOT, "out");
    let file = sized(&mut fixture, inside, "a", 10);
    fixture.change(Change::Link { lin: file, parent: outside, name: name("b") }).unwrap();
    for (directory, limit) in [(inside, 5), (outside, 5)] {
        set(&mut fixture, Account::Directory(directory), bytes(limit));
        count_all(&mut fixture);
        fixture.check();
    }
    assert_eq!(used(&fixture.view(), Account::Directory(outside)), (10, 1), "the scope recounted last");
    fixture.remove(outside, "b").unwrap();
    assert_eq!(used(&fixture.view(), Account::Directory(outside)), (0, 0));
    assert_eq!(used(&fixture.view(), Account::Directory(inside)), (10, 1), "unlink never fails on a quota");
    assert_eq!(attributes(resize(&mut fixture, file, 9)).nlink, 1);
    fixture.check();
}

#[test]
fn quota_changes_do_not_appear_in_diffs() {
    let mut fixture = Fixture::new();
    let directory = fixture.directory(Lin::ROOT, "d");
    sized(&mut fixture, directory, "file", 10);
    let before = fixture.snapshot("before");
    set(&mut fixture, Account::Directory(directory), bytes(100));
    set(&mut fixture, Account::User(OWNER), bytes(100));
    count_all(&mut fixture);
    let after = fixture.snapshot("after");
    let page = fixture.view().changed_since(Some(before.id), after.id, None, 100).unwrap();
    assert_eq!((page.changes.len(), page.rows_read), (0, 0), "a backup has nothing to scan");
    fixture.remove(directory, "file").unwrap();
    assert_eq!(used(&fixture.view(), Account::Directory(directory)), (0, 0), "snapshot data is not charged");
    fixture.check();
}

#[test]
fn directory_moved_during_recount_is_counted_once() {
    let mut fixture = Fixture::new();
    let directory = fixture.directory(Lin::ROOT, "d");
    let parts = ["a", "b", "c"].map(|text| fixture.directory(directory, text));
    for part in parts {
        let below = fixture.directory(part, "below");
        sized(&mut fixture, below, "file", 100);
    }
    set(&mut fixture, Account::Directory(directory), bytes(1000));
    count(&mut fixture, 2);
    fixture.check();
    // "a" and "b" are recounted; move "c" to a name before the cursor.
    fixture.rename((directory, "c"), (directory, "aa"), RenameMode::Replace).unwrap();
    fixture.rename((parts[2], "below"), (Lin::ROOT, "away"), RenameMode::Replace).unwrap();
    fixture.check();
    // Links and renames must not expose the recount's progress.
    let file = sized(&mut fixture, parts[2], "late", 7);
    for (parent, text) in [(directory, "up"), (parts[0], "across"), (parts[2], "beside")] {
        fixture.change(Change::Link { lin: file, parent, name: name(text) }).unwrap();
        fixture.check();
    }
    let below = fixture.view().lookup(parts[0], &name("below")).unwrap().lin;
    fixture.change(Change::Link { lin: file, parent: below, name: name("farther") }).unwrap();
    fixture.rename((parts[0], "across"), (below, "across"), RenameMode::Replace).unwrap();
    fixture.rename((parts[0], "below"), (parts[1], "moved"), RenameMode::Replace).unwrap();
    let outside = fixture.directory(Lin::ROOT, "outside");
    sized(&mut fixture, outside, "file", 1);
    fixture.rename((Lin::ROOT, "outside"), (directory, "inside"), RenameMode::Replace).unwrap();
    fixture.check();
    count_all(&mut fixture);
    fixture.check();
    assert_eq!(used(&fixture.view(), Account::Directory(directory)), (208, 10));
}

#[test]
fn entries_moved_out_of_removed_directory_count_once() {
    let mut fixture = Fixture::new();
    let outer = fixture.directory(Lin::ROOT, "outer");
    set(&mut fixture, Account::Directory(outer), bytes(1000));
    let inner = fixture.directory(outer, "inner");
    set(&mut fixture, Account::Directory(inner), bytes(1000));
    let part = fixture.directory(inner, "part");
    let below = fixture.directory(part, "below");
    sized(&mut fixture, below, "file", 100);
    remove(&mut fixture, Account::Directory(inner)).unwrap();
    assert_eq!(count(&mut fixture, 1), 1, "the file still counts for the inner directory");
    fixture.rename((part, "below"), (outer, "below"), RenameMode::Replace).unwrap();
    for (parent, text) in [(inner, "part"), (outer, "inner")] {
        fixture.remove_directory(parent, text).unwrap();
        fixture.check();
    }
    count_all(&mut fixture);
    fixture.check();
    assert_eq!(used(&fixture.view(), Account::Directory(outer)), (100, 2));
    let scopes = fixture.view().row_counts().unwrap().into_iter().find(|(family, _)| family.name() == "scope");
    assert_eq!(scopes.map(|(_, rows)| rows), Some(2), "the inner directory's scope row is gone");
}

#[test]
fn moves_cannot_create_scope_cycle() {
    let mut fixture = Fixture::new();
    let directory = fixture.directory(Lin::ROOT, "d");
    set(&mut fixture, Account::Directory(directory), bytes(1000));
    let part = fixture.directory(directory, "part");
    let below = fixture.directory(part, "below");
    remove(&mut fixture, Account::Directory(directory)).unwrap();
    fixture.rename((directory, "part"), (Lin::ROOT, "part"), RenameMode::Replace).unwrap();
    // The descendants of `part` are still charged to the directory it left.
    crosses(&fixture.rename((Lin::ROOT, "d"), (below, "d"), RenameMode::Replace));
    let around = fixture.directory(Lin::ROOT, "around");
    fixture.rename((Lin::ROOT, "d"), (around, "d"), RenameMode::Replace).unwrap();
    crosses(&fixture.rename((Lin::ROOT, "around"), (below, "around"), RenameMode::Replace));
    fixture.check();
    count_all(&mut fixture);
    fixture.rename((Lin::ROOT, "around"), (below, "around"), RenameMode::Replace).unwrap();
    fixture.check();
}

#[test]
fn quotas_are_paged() {
    let mut fixture = Fixture::new();
    let directories = ["a", "b"].map(|text| fixture.directory(Lin::ROOT, text));
    let accounts: Vec<_> =
        directories.into_iter().map(Account::Directory).chain([5, u32::MAX].map(Account::User)).collect();
    for &account in accounts.iter().rev() {
        set(&mut fixture, account, inodes(3));
    }
    let view = fixture.view();
    let mut listed = Vec::new();
    while let Some(quota) = view.quotas(listed.last().copied(), 1).unwrap().pop() {
        assert_eq!((quota.limits, quota.state), (inodes(3), QuotaState::Enforced));
        listed.push(quota.account);
    }
    assert_eq!(listed, accounts);
}
