use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use runtime::{ByteBudget, FileHook, FileOperation, Metrics};
use tokio::sync::oneshot;
use types::{PgId, SessionId};
use uuid::Uuid;

use super::*;
use crate::BlockStoreMetrics;
use crate::format::record::RecordKind;
use crate::recovery::{Recovered, recover};

#[derive(Default)]
struct SegmentSyncs(AtomicU64);

impl FileHook for SegmentSyncs {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        let is_segment = path.extension().is_some_and(|extension| extension == "segment");
        self.0.fetch_add((is_segment && operation == FileOperation::Sync).into(), Ordering::Relaxed);
        Ok(())
    }
}

fn writer(dir: &Path, files: &Files) -> Writer {
    let volume = VolumeId(Uuid::from_u128(1));
    files.create_dirs(&dir.join("segments")).unwrap();
    let lock = Arc::new(files.lock(&dir.join("lock")).unwrap());
    let Recovered { index, segments, active, .. } =
        recover(files, dir, volume, crate::Cache::default(), &Shutdown::new()).unwrap();
    let options = Options { reserve_bytes: 0, batch_bytes: 1 << 20, ..Options::new(dir) };
    Writer {
        volume,
        revision: Arc::new(RevisionFile::open(files, dir, volume)),
        files: files.clone(),
        index: Arc::new(index),
        log: Log::new(Arc::clone(&segments), active, options.segment_bytes),
        options,
        segments,
        suspects: Arc::default(),
        steps: Arc::default(),
        unchecked: Arc::default(),
        metrics: BlockStoreMetrics::new(&Metrics::new()).of(volume),
        stop: Shutdown::new(),
        uncounted: 0,
        metadata_reserve: Arc::default(),
        _lock: lock,
    }
}

fn record(sequence: u64, length: usize) -> NewRecord {
    let plain = testkit::noise(sequence, length);
    let block::Encoded { stored: payload, digest, plain_length } = block::encode(&plain).unwrap();
    let header = RecordHeader {
        kind: RecordKind::Block,
        id: BlockId { session: SessionId(1), sequence },
        pg: PgId(1),
        digest,
        plain_length,
        payload_length: u32::try_from(payload.len()).unwrap(),
        payload_crc: crc32fast::hash(&payload),
        synced_before: 0,
    };
    NewRecord { header, payload }
}

/// Queues all puts before starting the writer. Returns the number of syncs and the results.
async fn run_with(puts: u64, length: usize) -> (u64, Vec<Result<(), BlockStoreError>>) {
    let dir = tempfile::tempdir().unwrap();
    let syncs = Arc::new(SegmentSyncs::default());
    let (sender, queue) = mpsc::channel(64);
    let writer = writer(dir.path(), &Files::with_hook(syncs.clone()));
    let before = syncs.0.load(Ordering::Relaxed);
    let mut responses = Vec::new();
    for sequence in 0..puts {
        let (reply, response) = oneshot::channel();
        let permit = ByteBudget::new(1).acquire(0).await;
        let put = Put {
            records: vec![record(sequence, length)],
            priority: WritePriority::Client,
            permit,
            reply: Reply(reply),
        };
        assert!(sender.try_send(Command::Put(put)).is_ok());
        responses.push(response);
    }
    assert!(sender.try_send(Command::Close).is_ok());
    let metrics = writer.metrics.clone();
    runtime::blocking(move || writer.run(queue)).await.unwrap();
    assert_eq!(metrics.syncs.get(), syncs.0.load(Ordering::Relaxed) - before);
    let mut results = Vec::new();
    for response in responses {
        results.push(response.await.unwrap());
    }
    (metrics.syncs.get(), results)
}

#[tokio::test]
async fn queued_puts_share_one_sync() {
    let (syncs, responses) = run_with(50, 1000).await;
    assert_eq!(syncs, 1);
    assert!(responses.len() == 50 && responses.iter().all(Result::is_ok));
}

#[tokio::test]
async fn batch_size_is_bounded() {
    let (syncs, responses) = run_with(8, 512 << 10).await;
    assert_eq!(syncs, 4);
    assert!(responses.iter().all(Result::is_ok));
}

/// Queues one put per record before starting the writer, and returns the volume directory.
async fn volume_after(records: Vec<NewRecord>) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let (sender, queue) = mpsc::channel(64);
    let writer = writer(dir.path(), &Files::real());
    let mut responses = Vec::new();
    for record in records {
        let (reply, response) = oneshot::channel();
        let permit = ByteBudget::new(1).acquire(0).await;
        assert!(
            sender
                .try_send(Command::Put(Put {
                    records: vec![record],
                    priority: WritePriority::Client,
                    permit,
                    reply: Reply(reply)
                }))
                .is_ok()
        );
        responses.push(response);
    }
    assert!(sender.try_send(Command::Close).is_ok());
    runtime::blocking(move || writer.run(queue)).await.unwrap();
    for response in responses {
        response.await.unwrap().unwrap();
    }
    dir
}

#[tokio::test]
async fn duplicate_put_does_not_truncate_later_records() {
    let moved = record(1, 64 << 10);
    let header = RecordHeader { pg: PgId(2), ..moved.header };
    let again = NewRecord { header, payload: moved.payload.clone() };
    let dir = volume_after(vec![moved, again, record(2, 64 << 10)]).await;

    // Simulate a power loss before the index was flushed.
    let files = Files::real();
    files.remove_dir_all(&dir.path().join("index")).unwrap();
    let Recovered { index, .. } =
        recover(&files, dir.path(), VolumeId(Uuid::from_u128(1)), crate::Cache::default(), &Shutdown::new()).unwrap();
    for (sequence, pg) in [(1, PgId(2)), (2, PgId(1))] {
        let row = index.changes().row(BlockId { session: SessionId(1), sequence }).unwrap();
        assert_eq!(row.map(|row| (row.pg, row.is_live())), Some((pg, true)), "block {sequence}");
    }
}
