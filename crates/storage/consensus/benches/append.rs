//! Measures log append and sync, against a plain write and `fdatasync` of the same size.

#![allow(clippy::unwrap_used, missing_docs, reason = "a bench fails by panicking")]

use std::time::Duration;

use bytes::Bytes;
use consensus::BareLog;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use runtime::Files;

/// Entries per append, and bytes per entry.
const APPENDS: [(usize, usize); 4] = [(1, 300), (8, 300), (64, 300), (1, 1 << 20)];
/// The record header length from `FORMAT.md`.
const HEADER_LENGTH: usize = 48;

fn appends(criterion: &mut Criterion) {
    for (count, length) in APPENDS {
        // Use a new directory per case: a fast disk writes gigabytes during one.
        let dir = tempfile::tempdir().unwrap();
        let mut log = BareLog::create(&dir.path().join("log")).unwrap();
        let file = Files::real().create(&dir.path().join("plain")).unwrap();
        let mut end = 0;
        let mut group = criterion.benchmark_group(format!("append of {count} x {length} bytes"));
        group.throughput(Throughput::Bytes((count * length) as u64));
        group.bench_function("log", |bencher| {
            let bodies = vec![Bytes::from(vec![7_u8; length]); count];
            bencher.iter(|| log.append(&bodies).unwrap());
        });
        group.bench_function("plain file, fdatasync", |bencher| {
            let bytes = vec![7; count * (HEADER_LENGTH + length)];
            bencher.iter(|| {
                file.write_all_at(end, &bytes).unwrap();
                file.sync_data().unwrap();
                end += bytes.len() as u64;
            });
        });
        group.finish();
    }
}

criterion_group! {
    name = benches;
    config = Criterion::default().warm_up_time(Duration::from_secs(1)).measurement_time(Duration::from_secs(2));
    targets = appends
}
criterion_main!(benches);
