//! Tests of the writer thread on a disk that counts and fails operations.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use runtime::{Clock, FileHook, FileOperation, Files, Metrics, Tasks, Worker as _};
use tokio::sync::{mpsc, oneshot};

use super::{Log, NODE, contents, position, records};
use crate::log::LogError;
use crate::log::committed_file::CommittedFile;
use crate::log::journal::Journal;
use crate::log::vote_file::{VoteFile, VoteRecord};
use crate::log::writer::{Command, Writer};
use crate::metrics::LogMetrics;
use crate::raft::BusyTimer;

/// Counts syncs, and fails the operation numbered `fails`.
#[derive(Default)]
struct Disk {
    syncs: AtomicU64,
    operations: AtomicU64,
    fails: Option<u64>,
}

impl FileHook for Disk {
    fn before(&self, operation: FileOperation, _path: &Path) -> io::Result<()> {
        let number = self.operations.fetch_add(1, Ordering::SeqCst);
        if operation == FileOperation::Sync {
            self.syncs.fetch_add(1, Ordering::SeqCst);
        }
        if Some(number) == self.fails { Err(io::Error::from(io::ErrorKind::StorageFull)) } else { Ok(()) }
    }
}

fn writer(log: &Log, files: &Files, metrics: &Metrics) -> Result<Writer, LogError> {
    Ok(Writer {
        hinted: Arc::default(),
        journal: Journal::open(files, log.path(), NODE, log.segment_bytes)?,
        vote: VoteFile::new(files, log.path().join("vote"), NODE),
        committed: CommittedFile::open(files, &log.path().join("committed"))?.0,
        metrics: LogMetrics::new(metrics),
        clock: Clock::real(),
        progress: BusyTimer::default(),
        failed: None,
    })
}

fn append(index: u64, done: &Arc<AtomicU64>) -> Command {
    let done = Arc::clone(done);
    let note = move |result: Result<(), LogError>| {
        if result.is_ok() {
            done.fetch_max(index + 1, Ordering::SeqCst);
        }
    };
    Command::Append { records: records(index..index + 1), done: Box::new(note) }
}

#[test]
fn queued_appends_share_one_sync() {
    let log = Log::new(1000);
    drop(log.create());
    let disk = Arc::new(Disk::default());
    let files = Files::with_hook(Arc::clone(&disk) as Arc<dyn FileHook>);
    let metrics = Metrics::new();
    let writer = writer(&log, &files, &metrics).unwrap();
    let (sender, queue) = mpsc::channel(100);
    let done = Arc::new(AtomicU64::new(0));
    for index in 0..50 {
        sender.try_send(append(index, &done)).unwrap();
        // Interleaved commit hints, as under load, must not cause syncs.
        sender.try_send(Command::Committed { position: position(index) }).unwrap();
    }
    drop(sender);
    let before = disk.syncs.load(Ordering::SeqCst);
    writer.run(queue);
    assert_eq!(done.load(Ordering::SeqCst), 50);
    assert_eq!(disk.syncs.load(Ordering::SeqCst) - before, 1, "one fdatasync for fifty appends");
    assert!(metrics.text().contains("holdfast_raft_log_syncs_total 1\n"), "{}", metrics.text());
    assert!(metrics.text().contains("holdfast_raft_log_entries_total 50\n"), "{}", metrics.text());
    let (_, committed) = CommittedFile::open(&files, &log.path().join("committed")).unwrap();
    assert_eq!(committed, Some(position(49)), "the newest hint");
}

#[test]
fn purge_updates_metrics() {
    let log = Log::new(2);
    drop(log.create());
    let metrics = Metrics::new();
    let mut writer = writer(&log, &Files::real(), &metrics).unwrap();
    let (sender, mut queue) = mpsc::channel(100);
    sender.try_send(Command::Append { records: records(0..9), done: Box::new(|_| {}) }).unwrap();
    let first = queue.try_recv().unwrap();
    writer.run_group(first, &mut queue);
    assert!(metrics.text().contains("holdfast_raft_purged_index 0\n"), "{}", metrics.text());
    writer.run_group(Command::Purge { upto: position(5), done: oneshot::channel().0 }, &mut queue);
    assert!(metrics.text().contains("holdfast_raft_purged_index 5\n"), "{}", metrics.text());
    assert!(metrics.text().contains("holdfast_raft_log_purges_total 1\n"), "{}", metrics.text());
}

#[test]
#[expect(clippy::disallowed_methods, reason = "this test runs on real threads")]
fn vote_is_ordered_after_earlier_appends() {
    let log = Log::new(1000);
    drop(log.create());
    let disk = Arc::new(Disk::default());
    let files = Files::with_hook(Arc::clone(&disk) as Arc<dyn FileHook>);
    let writer = writer(&log, &files, &Metrics::new()).unwrap();
    let (sender, queue) = mpsc::channel(100);
    let done = Arc::new(AtomicU64::new(0));
    let (voted, vote) = oneshot::channel();
    sender.try_send(append(0, &done)).unwrap();
    let record = VoteRecord { term: 2, leader: 1, elected: false };
    sender.try_send(Command::Vote { vote: record, done: voted }).unwrap();
    sender.try_send(append(1, &done)).unwrap();
    drop(sender);
    let before = disk.syncs.load(Ordering::SeqCst);
    writer.run(queue);
    vote.blocking_recv().unwrap().unwrap();
    assert_eq!(disk.syncs.load(Ordering::SeqCst) - before, 4, "entry, both copies of the vote, entry");
    assert_eq!(VoteFile::new(&files, log.path().join("vote"), NODE).read().unwrap(), Some(record));
}

/// For each possible failing operation, acknowledged entries survive a reopen and nothing later is acknowledged.
#[test]
fn io_error_never_loses_acknowledged_entries() {
    let mut outcomes = BTreeSet::new();
    for fails in 0..170 {
        let log = Log::new(2);
        drop(log.create());
        let files = Files::with_hook(Arc::new(Disk { fails: Some(fails), ..Disk::default() }));
        let Ok(writer) = writer(&log, &files, &Metrics::new()) else { continue };
        let done = Arc::new(AtomicU64::new(0));
        let (sender, queue) = mpsc::channel(100);
        for index in 0..8 {
            sender.try_send(append(index, &done)).unwrap();
            sender.try_send(Command::Committed { position: position(index) }).unwrap();
            // A vote ends the group, which forces a sync per entry.
            let vote = VoteRecord { term: index, leader: 1, elected: false };
            sender.try_send(Command::Vote { vote, done: oneshot::channel().0 }).unwrap();
        }
        drop(sender);
        writer.run(queue);
        let acknowledged = done.load(Ordering::SeqCst);
        let found = contents(&log.open().unwrap());
        assert!(found.len() as u64 >= acknowledged, "operation {fails}: {acknowledged} acknowledged");
        assert_eq!(found, records(0..found.len() as u64), "operation {fails}");
        outcomes.insert(acknowledged);
    }
    assert!(outcomes.contains(&0) && outcomes.contains(&8) && outcomes.len() > 5, "{outcomes:?}");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "this test runs on real threads")]
fn writer_thread_exits_with_last_sender() {
    let log = Log::new(10);
    drop(log.create());
    let tasks = Tasks::new("test");
    let writer = writer(&log, &Files::real(), &Metrics::new()).unwrap();
    let (sender, queue) = mpsc::channel(10);
    tasks.spawn_thread("writer", runtime::OnError::Exit, move || writer.run(queue)).unwrap();
    let done = Arc::new(AtomicU64::new(0));
    sender.blocking_send(append(0, &done)).unwrap();
    drop(sender);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(tasks.wait_idle());
    assert_eq!(done.load(Ordering::SeqCst), 1);
}
