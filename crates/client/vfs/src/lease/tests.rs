//! The leased tree and the bookkeeping of leases, without a cluster.

use std::time::Duration;

use runtime::Clock;
use types::{
    Attributes, Change, Create, FileKind, LeaseMode, Lin, Lock, LockKind, LockMode, LockRange, Name, NewInode, Outcome,
    Removal, Rename, RenameMode, Revision, SessionId, Timestamp,
};

use super::tree::{Entry, LeasedTree, Listed};
use super::{Local, REFUSAL_TTL, Request};
use crate::cache::Invalidations;

pub const DIRECTORY: Lin = Lin(10);
pub const FILE: Lin = Lin(11);
pub const NOW: Timestamp = Timestamp { seconds: 1000, nanoseconds: 0 };

pub fn attributes(lin: Lin, kind: FileKind) -> Attributes {
    Attributes {
        lin,
        kind,
        mode: 0o755,
        uid: 0,
        gid: 0,
        nlink: if kind == FileKind::Directory { 2 } else { 1 },
        size: 0,
        allocated: 0,
        atime: Timestamp::default(),
        mtime: Timestamp::default(),
        ctime: Timestamp::default(),
        revision: Revision(1),
        xattrs: 0,
    }
}

pub fn name(text: &'static str) -> Name {
    Name::new(text).unwrap()
}

pub fn create(lin: Lin, parent: Lin, text: &'static str, kind: FileKind) -> Change {
    Change::Create(Create { lin: Some(lin), ..Create::new(parent, name(text), NewInode::new(kind, 0o644)) })
}

/// Returns a tree with one empty directory, which has been listed to the given extent.
fn leased(mode: LeaseMode, listed: Listed, stamps: &Invalidations) -> LeasedTree {
    let mut tree = LeasedTree::default();
    tree.grant(DIRECTORY, mode, stamps.advance()).listed = listed;
    assert!(tree.learn_attributes(&attributes(DIRECTORY, FileKind::Directory), stamps.stamp()));
    tree
}

fn stamps() -> Invalidations {
    Invalidations::new(&Clock::real())
}

#[test]
fn response_from_before_the_grant_is_not_cached() {
    let stamps = stamps();
    let early = stamps.stamp();
    let mut tree = leased(LeaseMode::Shared, Listed::Nothing, &stamps);
    tree.learn_entry(DIRECTORY, &name("f"), Entry::Absent, early);
    tree.learn_page(DIRECTORY, None, &[], Listed::Everything, early);
    assert_eq!(tree.entry(DIRECTORY, &name("f")), Entry::Unknown);
}

#[test]
fn synchronous_change_from_before_the_grant_is_not_cached() {
    let stamps = stamps();
    let early = stamps.stamp();
    let mut tree = leased(LeaseMode::Shared, Listed::Everything, &stamps);
    tree.replace_entry(DIRECTORY, &name("f"), Entry::Absent, early, stamps.advance());
    assert_eq!(tree.entry(DIRECTORY, &name("f")), Entry::Unknown);
}

#[test]
fn listing_does_not_undo_logged_changes() {
    let stamps = stamps();
    let mut tree = leased(LeaseMode::Exclusive, Listed::Nothing, &stamps);
    let old = Entry::Present { lin: FILE, kind: FileKind::File };
    tree.learn_entry(DIRECTORY, &name("old"), old, stamps.stamp());
    tree.learn_entry(DIRECTORY, &name("new"), Entry::Absent, stamps.stamp());
    tree.learn_attributes(&attributes(FILE, FileKind::File), stamps.stamp());
    let rename = Rename {
        from_parent: DIRECTORY,
        from_name: name("old"),
        to_parent: DIRECTORY,
        to_name: name("new"),
        mode: RenameMode::Replace,
    };
    tree.apply(&Change::Rename(rename), NOW).unwrap();
    for _ in 0..2 {
        tree.learn_page(DIRECTORY, None, &[(name("old"), old)], Listed::Everything, stamps.stamp());
        assert_eq!(tree.entry(DIRECTORY, &name("old")), Entry::Absent);
        assert_eq!(tree.entry(DIRECTORY, &name("new")), old);
    }
    assert_eq!(tree.entry_count(), 1);
}

#[test]
fn change_needs_an_exclusive_lease_and_a_known_outcome() {
    let change = create(FILE, DIRECTORY, "f", FileKind::File);
    assert_eq!(leased(LeaseMode::Shared, Listed::Everything, &stamps()).apply(&change, NOW), None);
    assert_eq!(leased(LeaseMode::Exclusive, Listed::Nothing, &stamps()).apply(&change, NOW), None);
    let mut tree = leased(LeaseMode::Exclusive, Listed::Everything, &stamps());
    assert_eq!(tree.apply(&change, NOW), Some(vec![FILE, DIRECTORY]));
    assert_eq!(tree.apply(&create(Lin(12), DIRECTORY, "f", FileKind::File), NOW), None, "the name exists");
}

#[test]
fn directory_is_removed_only_when_empty() {
    let mut tree = leased(LeaseMode::Exclusive, Listed::Everything, &stamps());
    let inner = Lin(20);
    tree.apply(&create(inner, DIRECTORY, "d", FileKind::Directory), NOW).unwrap();
    tree.apply(&create(Lin(21), inner, "f", FileKind::File), NOW).unwrap();
    let rmdir = Change::Remove { parent: DIRECTORY, name: name("d"), expect: Removal::Directory };
    assert_eq!(tree.apply(&rmdir, NOW), None);
    tree.apply(&Change::Remove { parent: inner, name: name("f"), expect: Removal::NotDirectory }, NOW).unwrap();
    tree.apply(&rmdir, NOW).unwrap();
    let directory = tree.attributes(DIRECTORY).unwrap();
    assert_eq!((directory.size, directory.nlink, tree.directory_count(), tree.entry_count()), (0, 2, 1, 0));
}

#[test]
fn file_with_a_link_elsewhere_is_not_changed_locally() {
    let stamps = stamps();
    let mut tree = leased(LeaseMode::Exclusive, Listed::Nothing, &stamps);
    tree.learn_entry(DIRECTORY, &name("f"), Entry::Present { lin: FILE, kind: FileKind::File }, stamps.stamp());
    assert!(!tree.learn_attributes(&Attributes { nlink: 3, ..attributes(FILE, FileKind::File) }, stamps.stamp()));
    assert!(tree.learn_attributes(&Attributes { nlink: 2, ..attributes(FILE, FileKind::File) }, stamps.stamp()));
    assert_eq!(tree.owned(FILE), None);
}

#[test]
fn grant_that_a_recall_has_overtaken_is_ignored() {
    let stamps = stamps();
    let now = stamps.stamp().time;
    let mut local = Local::new(SessionId(1), None, now);
    let mode = LeaseMode::Exclusive;
    local.requests.insert(DIRECTORY, Request { sequence: 1, mode, deadline: now + Duration::from_secs(1) });
    local.forget_lease(DIRECTORY);
    let acquire = Change::AcquireLeases { directories: vec![DIRECTORY], mode };
    local.learn_outcome(1, &acquire, &Outcome::Leases(vec![DIRECTORY]), stamps.advance());
    assert_eq!(local.tree.directory_count(), 0);
}

fn lock() -> Change {
    let lock = Lock { kind: LockKind::Whole, owner: 1, mode: LockMode::Exclusive, range: LockRange::ALL };
    Change::Lock { lin: FILE, lock }
}

/// Returns a tree with a file that the client has created, and can therefore lock without asking.
fn with_new_file(stamps: &Invalidations) -> LeasedTree {
    let mut tree = leased(LeaseMode::Exclusive, Listed::Everything, stamps);
    tree.apply(&create(FILE, DIRECTORY, "f", FileKind::File), NOW).unwrap();
    assert_eq!(tree.apply(&lock(), NOW), Some(vec![FILE]));
    tree
}

/// A synchronous change, such as a third link, can take a file out of the lease's protection for a while.
#[test]
fn file_may_have_foreign_locks_after_a_synchronous_change() {
    let stamps = stamps();
    let mut tree = with_new_file(&stamps);
    tree.forget_attributes(FILE);
    assert!(tree.learn_attributes(&attributes(FILE, FileKind::File), stamps.stamp()));
    assert_eq!(tree.apply(&lock(), NOW), None);
    tree.learn_no_foreign_locks(FILE, stamps.stamp());
    assert_eq!(tree.apply(&lock(), NOW), Some(vec![FILE]));
}

#[test]
fn file_may_have_foreign_locks_after_a_shared_lease() {
    let stamps = stamps();
    let mut tree = with_new_file(&stamps);
    tree.downgrade(DIRECTORY);
    tree.learn_no_foreign_locks(FILE, stamps.stamp());
    tree.grant(DIRECTORY, LeaseMode::Exclusive, stamps.advance());
    assert_eq!(tree.apply(&lock(), NOW), None);
}

#[test]
fn file_moves_locally_only_between_directories_with_the_same_quotas() {
    let mut tree = with_new_file(&stamps());
    let inner = Lin(20);
    tree.apply(&create(inner, DIRECTORY, "d", FileKind::Directory), NOW).unwrap();
    let rename = |from_parent, to_parent| {
        let mode = RenameMode::Replace;
        Change::Rename(Rename { from_parent, from_name: name("f"), to_parent, to_name: name("f"), mode })
    };
    assert_eq!(tree.apply(&rename(DIRECTORY, inner), NOW), Some(vec![FILE, DIRECTORY, inner]));
    assert_eq!(tree.covered(FILE).unwrap().directory, inner);
    tree.reset_origins();
    assert_eq!(tree.apply(&rename(inner, DIRECTORY), NOW), None);
}

#[test]
fn released_lease_leaves_nothing_cached() {
    let mut tree = with_new_file(&stamps());
    tree.release(DIRECTORY).unwrap();
    assert_eq!(tree.entry(DIRECTORY, &name("f")), Entry::Unknown);
    assert!(tree.covered(FILE).is_none() && tree.covered(DIRECTORY).is_none());
    assert_eq!(tree.entry_count(), 0);
}

#[test]
fn refused_lease_is_requested_again_later_or_in_a_weaker_mode() {
    let refused = stamps().advance();
    let now = refused.time;
    let mut local = Local::new(SessionId(1), None, now);
    let mode = LeaseMode::Exclusive;
    local.requests.insert(DIRECTORY, Request { sequence: 1, mode, deadline: now });
    let acquire = Change::AcquireLeases { directories: vec![DIRECTORY], mode };
    local.learn_outcome(1, &acquire, &Outcome::Leases(Vec::new()), refused);
    assert!(!local.should_request(DIRECTORY, mode, now));
    assert!(local.should_request(DIRECTORY, LeaseMode::Shared, now));
    assert!(local.should_request(DIRECTORY, mode, now + REFUSAL_TTL));
}

#[test]
fn reserved_lins_are_used_in_order_and_lost_with_the_leases() {
    let now = stamps().advance();
    let mut local = Local::new(SessionId(1), None, now.time);
    for first in [100, 200] {
        local.learn_outcome(1, &Change::ReserveLins { count: 2 }, &Outcome::Lin(Lin(first)), now);
    }
    assert_eq!([(); 3].map(|()| local.next_lin()), [100, 101, 200].map(|lin| Some(Lin(lin))));
    local.forget_leases();
    assert_eq!(local.next_lin(), None);
}

#[test]
fn new_directory_may_have_its_own_quota_after_a_shared_lease() {
    let mut tree = with_new_file(&stamps());
    let inner = Lin(20);
    tree.apply(&create(inner, DIRECTORY, "inner", FileKind::Directory), NOW).unwrap();
    assert_eq!(tree.directory(inner).unwrap().origin, DIRECTORY);
    tree.downgrade(inner);
    assert_eq!(tree.directory(inner).unwrap().origin, inner);
}

#[test]
fn one_recall_bars_a_shared_lease_briefly_and_makes_the_next_recall_quick() {
    let now = Clock::real().now();
    let mut local = Local::new(SessionId(1), None, now);
    let mut is_requested_soon_after_recall = || {
        local.refuse(DIRECTORY, LeaseMode::Shared, now);
        local.note_contention(DIRECTORY, now);
        local.should_request(DIRECTORY, LeaseMode::Shared, now + super::FIRST_RECALL_TTL)
    };
    assert!(is_requested_soon_after_recall());
    assert!(!is_requested_soon_after_recall());
    assert!(local.name_lifetime(DIRECTORY) * 10 < local.name_lifetime(Lin::ROOT));
}
