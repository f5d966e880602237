//! Put and get throughput of a volume, with plain file I/O of the same size as the baseline.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs, reason = "a bench fails by panicking")]

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use block::{Encoded, encode};
use blockstore::{BlockStore, BlockStoreMetrics, Context, NewBlock, Options, StoredBlock};
use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use runtime::{File, Files, Metrics, Seed, Tasks};
use rustix::fs::{Advice, Mode, OFlags, fadvise, open};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use types::{BlockId, PgId, SessionId};

/// Block length and blocks per put.
const PUTS: [(usize, usize); 4] = [(4 << 10, 1), (4 << 10, 64), (1 << 20, 1), (1 << 20, 16)];

/// Block lengths for gets.
const GETS: [usize; 2] = [4 << 10, 1 << 20];

/// A volume in a temporary directory. Blocks are incompressible, so stored and plain sizes match.
struct Volume {
    runtime: Runtime,
    store: BlockStore,
    seed: Seed,
    /// Sequence number of the most recent block.
    last: Cell<u64>,
    dir: TempDir,
}

impl Volume {
    fn new() -> Self {
        let runtime = Runtime::new().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let seed = Seed::fixed(1);
        let context = Context {
            files: Files::real(),
            tasks: Tasks::new("bench"),
            seed: seed.clone(),
            metrics: BlockStoreMetrics::new(&Metrics::new()),
            cache: blockstore::Cache::default(),
        };
        let options = Options { reserve_bytes: 0, ..Options::new(dir.path()) };
        let store = runtime.block_on(BlockStore::open(options, context)).unwrap();
        Self { runtime, store, seed, last: Cell::new(0), dir }
    }

    /// Returns blocks with unused IDs.
    fn blocks(&self, length: usize, count: usize) -> Vec<NewBlock> {
        let mut plain = vec![0; length];
        let block = |_| {
            self.last.set(self.last.get() + 1);
            self.seed.fill(&mut plain);
            let Encoded { stored, digest, .. } = encode(&plain).unwrap();
            NewBlock { id: id(self.last.get()), pg: PgId(1), digest, stored }
        };
        (0..count).map(block).collect()
    }

    fn put(&self, blocks: Vec<NewBlock>) {
        self.runtime.block_on(self.store.put(blocks)).unwrap();
    }

    fn get(&self, id: BlockId) -> StoredBlock {
        self.runtime.block_on(self.store.get(id)).unwrap().unwrap()
    }
}

fn id(sequence: u64) -> BlockId {
    BlockId { session: SessionId(1), sequence }
}

fn puts(criterion: &mut Criterion) {
    let volume = Volume::new();
    let dir = tempfile::tempdir().unwrap();
    let file = Files::real().create(&dir.path().join("plain")).unwrap();
    let mut end = 0;
    for (length, count) in PUTS {
        let mut group = criterion.benchmark_group(format!("put of {count} x {} KiB", length >> 10));
        group.throughput(Throughput::Bytes((length * count) as u64));
        group.sample_size(20);
        group.bench_function("volume", |bencher| {
            bencher.iter_batched(|| volume.blocks(length, count), |blocks| volume.put(blocks), BatchSize::PerIteration);
        });
        group.bench_function("plain file, fdatasync", |bencher| {
            let bytes = vec![7; length * count];
            bencher.iter(|| {
                file.write_all_at(end, &bytes).unwrap();
                file.sync_data().unwrap();
                end += bytes.len() as u64;
            });
        });
        group.finish();
    }
}

/// Both sides read from the page cache, so this measures software overhead.
fn gets(criterion: &mut Criterion) {
    let volume = Volume::new();
    let dir = tempfile::tempdir().unwrap();
    let mut group = criterion.benchmark_group("get");
    for length in GETS {
        let (id, file, stored) = block_and_file(&volume, dir.path(), length);
        group.throughput(Throughput::Bytes(length as u64));
        group.bench_function(with_length("volume", length), |bencher| {
            bencher.iter(|| volume.get(id));
        });
        group.bench_function(with_length("plain file", length), |bencher| {
            bencher.iter(|| file.read_exact_at(0, stored).unwrap());
        });
    }
    group.finish();
}

/// Both sides read from disk: the page cache is dropped before each read.
fn uncached_gets(criterion: &mut Criterion) {
    let volume = Volume::new();
    let dir = tempfile::tempdir().unwrap();
    let segments = volume.dir.path().join("segments");
    let mut group = criterion.benchmark_group("get from the disk");
    for length in GETS {
        let (id, file, stored) = block_and_file(&volume, dir.path(), length);
        group.throughput(Throughput::Bytes(length as u64));
        group.bench_function(with_length("volume", length), |bencher| {
            bencher.iter_batched(|| drop_pages(&segments), |()| volume.get(id), BatchSize::PerIteration);
        });
        group.bench_function(with_length("plain file", length), |bencher| {
            let read = |()| file.read_exact_at(0, stored).unwrap();
            bencher.iter_batched(|| drop_pages(dir.path()), read, BatchSize::PerIteration);
        });
    }
    group.finish();
}

/// Stores a block among others of the same length, and creates a plain file of its stored size.
fn block_and_file(volume: &Volume, dir: &Path, length: usize) -> (BlockId, File, usize) {
    let blocks = volume.blocks(length, 16);
    let id = blocks.first().unwrap().id;
    let stored = blocks.first().unwrap().stored.clone();
    volume.put(blocks);
    let file = Files::real().create(&dir.join(length.to_string())).unwrap();
    file.write_all_at(0, &stored).unwrap();
    // Dirty pages cannot be dropped.
    file.sync_data().unwrap();
    (id, file, stored.len())
}

fn with_length(what: &str, length: usize) -> BenchmarkId {
    BenchmarkId::new(what, format!("{} KiB", length >> 10))
}

/// Evicts the files in `dir` from the page cache.
fn drop_pages(dir: &Path) {
    for entry in Files::real().list(dir).unwrap() {
        let file = open(&entry.path, OFlags::RDONLY, Mode::empty()).unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    }
}

criterion_group! {
    name = benches;
    // Keeps the full run under two minutes.
    config = Criterion::default().warm_up_time(Duration::from_secs(1)).measurement_time(Duration::from_secs(2));
    targets = puts, gets, uncached_gets
}
criterion_main!(benches);
