//! The log's queue and its losses, without a cluster.

use bytes::Bytes;
use client::{FileUpdate, Piece};
use runtime::Clock;
use rustix::io::Errno;
use types::{AttributeChanges, Change, Content, Create, Credentials, FileKind, INLINE_LENGTH_MAX, Lin};
use wire::Requester;

use super::Losses;
use super::queue::{Body, Queue, Record};
use crate::Error;
use crate::lease::tests::{DIRECTORY, FILE, NOW, create};

fn record(body: Body) -> Record {
    Record { sequence: 0, body, time: NOW, requester: None, affected: vec![FILE], is_append: false, claimant: None }
}

fn create_file() -> Record {
    record(Body::Change(create(FILE, DIRECTORY, "f", FileKind::File)))
}

fn write(offset: u64, bytes: impl Into<Bytes>) -> Record {
    let ranges = vec![Piece { offset, bytes: bytes.into() }];
    record(Body::Write(FileUpdate { lin: FILE, created_in: None, ranges, mtime: NOW, attributes: None }))
}

fn set_attributes(changes: AttributeChanges) -> Record {
    record(Body::Change(Change::SetAttributes { lin: FILE, changes }))
}

fn chmod(mode: u32) -> Record {
    set_attributes(AttributeChanges { mode: Some(mode), ..AttributeChanges::default() })
}

fn queue_of(records: impl IntoIterator<Item = Record>) -> Queue {
    let mut queue = Queue::default();
    for record in records {
        queue.push(record, Clock::real().now());
    }
    queue
}

#[test]
fn only_the_newest_record_absorbs_a_change() {
    let other = record(Body::Change(create(Lin(12), DIRECTORY, "g", FileKind::File)));
    let mut queue = queue_of([create_file(), write(0, "data"), chmod(0o600), other, chmod(0o400)]);

    let batch = queue.take_batch();
    assert_eq!(batch.len(), 3);
    let Body::Change(Change::Create(Create { inode, .. })) = &batch[0].body else { panic!("{batch:?}") };
    assert_eq!((inode.mode, inode.size, &inode.content), (0o600, 4, &Content::Inline(Bytes::from_static(b"data"))));
    batch.iter().for_each(|record| queue.complete(record));
    assert!(queue.is_clean() && !queue.is_urgent());
}

#[test]
fn create_absorbs_only_a_first_small_write_at_the_start() {
    assert_eq!(queue_of([create_file(), write(1, "data")]).appended(), 2);
    assert_eq!(queue_of([create_file(), write(0, vec![0; INLINE_LENGTH_MAX + 1])]).appended(), 2);
    assert_eq!(queue_of([create_file(), write(0, "data"), write(0, "d")]).appended(), 2);
}

#[test]
fn window_bounds_both_data_and_records() {
    let fitting = |next: fn() -> Record| {
        let mut queue = Queue::default();
        queue.set_window(96_000);
        while !queue.is_full() {
            queue.push(next(), Clock::real().now());
        }
        queue.appended()
    };
    assert_eq!(fitting(|| write(0, vec![0; 10_000])), 10);
    assert_eq!(fitting(create_file), 500);
}

#[test]
fn attribute_changes_combine_unless_one_truncates() {
    let chown = set_attributes(AttributeChanges { uid: Some(7), ..AttributeChanges::default() });
    let truncate = set_attributes(AttributeChanges { size: Some(0), ..AttributeChanges::default() });
    let batch = queue_of([chmod(0o600), chown, chmod(0o400), truncate, chmod(0o200)]).take_batch();
    assert_eq!(batch.len(), 3);
    let Body::Change(Change::SetAttributes { changes, .. }) = &batch[0].body else { panic!("{batch:?}") };
    assert_eq!(*changes, AttributeChanges { mode: Some(0o400), uid: Some(7), ..AttributeChanges::default() });
}

#[test]
fn changes_of_different_users_share_neither_record_nor_batch() {
    let requester =
        Requester { export: "home".to_owned(), credentials: Credentials::new(1000, 1000), relay: None, caller: None };
    let mut queue = queue_of([create_file(), Record { requester: Some(requester), ..chmod(0o600) }]);
    assert_eq!([(); 3].map(|()| queue.take_batch().len()), [1, 1, 0]);
}

#[test]
fn record_in_flight_absorbs_nothing_and_inode_stays_pending_until_its_last_record() {
    let mut queue = queue_of([create_file()]);
    let first = queue.take_batch();
    queue.push(chmod(0o600), Clock::real().now());
    queue.complete(&first[0]);
    assert_eq!(queue.pending(FILE), Some(2));
    let second = queue.take_batch();
    queue.complete(&second[0]);
    assert!(queue.is_clean());
}

#[test]
fn full_log_is_sent_in_bounded_batches_and_counts_until_its_replay_ends() {
    let megabyte = Bytes::from(vec![0; 1 << 20]);
    let mut queue = queue_of((0..16).map(|_| write(0, megabyte.clone())));
    assert!(queue.is_full() && queue.is_urgent());
    assert_eq!(queue.take_batch().len(), 8);
    assert!(queue.is_full(), "records in flight still count");
    let replayed = queue.take_unsent();
    assert!(replayed.len() == 8 && queue.is_full());
    replayed.iter().for_each(|record| queue.complete(record));
    assert!(queue.is_clean() && !queue.is_full());
    assert_eq!(queue.push(chmod(0), Clock::real().now()).unwrap().sequence, 17);
}

#[test]
fn loss_is_reported_once_to_its_user_and_once_for_each_inode() {
    let error = Error(Errno::DQUOT);
    let mut losses = Losses::default();
    let requester =
        Requester { export: "home".to_owned(), credentials: Credentials::new(1000, 1000), relay: None, caller: None };
    losses.record(&Record { requester: Some(requester), affected: vec![FILE], ..chmod(0o600) }, error);
    assert_eq!([1001, 1000, 1000].map(|uid| losses.report(DIRECTORY, Some(uid))), [None, Some(error), None]);
    assert_eq!(losses.report(FILE, Some(1001)), Some(error));
    assert_eq!(losses.of(FILE), Some(error), "the file must not replace another yet");
    assert_eq!(losses.report(FILE, Some(1001)), None);
    assert_eq!(losses.of(FILE), None);
    assert_eq!(losses.first, Some(error));
}
