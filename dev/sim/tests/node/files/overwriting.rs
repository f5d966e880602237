//! Small overwrites and the merging of extents.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use client::Session;
use runtime::Clock;
use types::{BlockId, Clearing, FileExtent, Lin};

use crate::harness::{Daemons, content, find, get_at, put, seed, simulate};

const MIB: usize = 1 << 20;
const SOON_COLD: &str = "[blocks]\ndefragment_after_seconds = 1\n";

/// Gives the defragmenter time for all that it will do.
async fn idle() {
    Clock::real().sleep(Duration::from_secs(10)).await;
}

async fn extents(session: &Session, lin: Lin) -> Vec<FileExtent> {
    let page = session.client().list_extents(lin, 0, None).await.unwrap();
    assert_eq!(page.next_offset, None);
    page.extents
}

async fn blocks(session: &Session, lin: Lin) -> BTreeSet<BlockId> {
    let block = |piece| if let FileExtent::Block(extent) = piece { Some(extent.block) } else { None };
    extents(session, lin).await.into_iter().filter_map(block).collect()
}

/// Asserts that a file soon has few extents in each MiB, although it is not cold.
async fn assert_merged(session: &Session, lin: Lin, length: usize, after: &str) {
    idle().await;
    let extents = extents(session, lin).await;
    for window in (0..length).step_by(MIB) {
        let begin = window as u64;
        let end = (window + MIB) as u64;
        let inside = extents.iter().filter(|piece| piece.clip(begin, end).is_some()).count();
        assert!(inside <= 128, "{inside} extents at {window} after {after}");
    }
}

/// Applies a write to both the file and its expected content.
async fn write(session: &Session, lin: Lin, expected: &mut Vec<u8>, offset: usize, bytes: Vec<u8>) {
    let end = offset + bytes.len();
    expected.resize(expected.len().max(end), 0);
    expected[offset..end].copy_from_slice(&bytes);
    session.write_at(lin, offset as u64, Bytes::from(bytes), None).await.unwrap();
}

#[test]
fn random_overwrites_keep_extent_count_bounded() {
    simulate(async || {
        let seed = seed();
        let daemons = Daemons::start(1);
        daemons.form().await;
        let session = daemons.client(0).await.open_session("test").await.unwrap();
        let first = content(1, MIB);
        put(&session, "file", &first).await;
        let lin = find(session.client(), "file").await;
        let snapshot = session.client().create_snapshot("before").await.unwrap();
        let mut expected = first.clone();
        // About 90 writes bring a window to its limit.
        for write_number in 0..200 {
            let offset = usize::try_from(seed.below(MIB as u64 - 4096)).unwrap();
            write(&session, lin, &mut expected, offset, content(write_number, 4096)).await;
        }
        assert_merged(&session, lin, expected.len(), "200 writes").await;
        assert!(get_at(session.client(), lin, None).await.unwrap() == expected);
        assert!(get_at(session.client(), lin, Some(snapshot.id)).await.unwrap() == first, "the snapshot is unchanged");
    });
}

#[test]
fn mostly_overwritten_block_is_released() {
    simulate(async || {
        let daemons = Daemons::start_with(1, SOON_COLD);
        daemons.form().await;
        let session = daemons.client(0).await.open_session("test").await.unwrap();
        // Below the minimum chunk size, so the file is one block.
        let mut expected = content(1, 200_000);
        put(&session, "file", &expected).await;
        let lin = find(session.client(), "file").await;
        let original = blocks(&session, lin).await;
        assert_eq!(original.len(), 1);
        write(&session, lin, &mut expected, 30_000, content(2, 90_000)).await;
        idle().await;
        assert!(blocks(&session, lin).await.is_superset(&original), "110,000 bytes are still referenced");
        write(&session, lin, &mut expected, 30_000, content(3, 140_000)).await;
        idle().await;
        assert!(blocks(&session, lin).await.is_disjoint(&original), "only 60,000 bytes were referenced");
        assert!(get_at(session.client(), lin, None).await.unwrap() == expected);
    });
}

#[test]
fn mostly_punched_or_truncated_block_is_released() {
    simulate(async || {
        let daemons = Daemons::start_with(1, SOON_COLD);
        daemons.form().await;
        let session = daemons.client(0).await.open_session("test").await.unwrap();
        let expected = content(1, 200_000);
        put(&session, "punched", &expected).await;
        let lin = find(session.client(), "punched").await;
        let original = blocks(&session, lin).await;
        session.clear_range(lin, 10_000, 180_000, Clearing::KeepLength).await.unwrap();
        idle().await;
        assert!(blocks(&session, lin).await.is_disjoint(&original));
        let mut reader = session.client().read_file(lin, None).await.unwrap();
        for left in [0..10_000, 190_000..200_000] {
            let piece = reader.next().await.unwrap().unwrap();
            assert!(piece.offset == left.start as u64 && piece.bytes == expected[left]);
        }

        put(&session, "truncated", &expected).await;
        let lin = find(session.client(), "truncated").await;
        let original = blocks(&session, lin).await;
        session.truncate(lin, 100_000).await.unwrap();
        idle().await;
        assert_eq!(blocks(&session, lin).await, original, "half is left");
        session.truncate(lin, 9000).await.unwrap();
        idle().await;
        assert!(blocks(&session, lin).await.is_disjoint(&original));
        assert!(get_at(session.client(), lin, None).await.unwrap() == expected[..9000]);
    });
}

#[test]
fn inline_file_can_be_overwritten() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let session = daemons.client(0).await.open_session("test").await.unwrap();
        put(&session, "file", b"0123456789").await;
        let lin = find(session.client(), "file").await;
        let mut expected = b"0123456789".to_vec();
        for (offset, bytes) in [(3, b"abc".to_vec()), (8, content(1, 5000)), (0, b"z".to_vec())] {
            write(&session, lin, &mut expected, offset, bytes).await;
            assert!(get_at(session.client(), lin, None).await.unwrap() == expected, "{offset}");
        }
        session.write_at(lin, 6000, Bytes::new(), None).await.unwrap();
        assert_eq!(
            get_at(session.client(), lin, None).await.unwrap().len(),
            5008,
            "an empty write does not extend the file"
        );
    });
}

#[test]
fn short_writes_at_the_end_are_merged() {
    simulate(async || {
        let daemons = Daemons::start_with(1, SOON_COLD);
        daemons.form().await;
        let session = daemons.client(0).await.open_session("test").await.unwrap();
        put(&session, "file", b"").await;
        let lin = find(session.client(), "file").await;
        let mut expected = Vec::new();
        for seed in 0..256 {
            let offset = expected.len();
            write(&session, lin, &mut expected, offset, content(seed, MIB / 128)).await;
        }
        idle().await;
        let count = extents(&session, lin).await.len();
        assert!(count <= 8, "{count} extents");
        assert!(get_at(session.client(), lin, None).await.unwrap() == expected);
    });
}
