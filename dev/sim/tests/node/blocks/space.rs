//! Reclaiming the space of removed files.

use std::time::Duration;

use runtime::Clock;

use crate::harness::{Daemons, content, find, get, put, remove, simulate};

const FILE_LENGTH: usize = 2 << 20;
/// Ten ticks of 1/60 of the lease, the first of which may be immediate.
const QUARANTINE: Duration = Duration::from_millis(9 * 30_000 / 60);

#[test]
fn sparse_segments_are_compacted() {
    simulate(async || {
        let daemons = Daemons::start_with(1, "[blocks]\nsegment_mib = 1\n[sessions]\nlease_seconds = 6\n");
        daemons.form().await;
        let client = daemons.client(0).await;
        let session = client.open_session("test").await.unwrap();
        for number in 0..8 {
            put(&session, &number.to_string(), &content(number, FILE_LENGTH)).await;
        }
        let segments = daemons.home(0).join("disk/volume/segments");
        let count = || runtime::Files::real().list(&segments).unwrap().len();
        let before = count();
        assert!(before >= 8, "{before} segments");

        for number in 0..8 {
            if number != 5 {
                remove(&session, &number.to_string()).await.unwrap();
            }
        }
        let is_small = || async { if count() <= before / 2 { Ok(()) } else { Err(format!("{} segments", count())) } };
        daemons.until("the segments are removed", is_small).await;
        assert!(get(&client, "5").await.unwrap() == content(5, FILE_LENGTH));
    });
}

#[test]
fn reader_finishes_file_removed_during_read() {
    simulate(async || {
        let daemons =
            Daemons::start_with(1, "[blocks]\nreserve_mib = 1\ncapacity_mib = 1024\n[sessions]\nlease_seconds = 30\n");
        daemons.form().await;
        let client = daemons.client(0).await;
        let session = client.open_session("test").await.unwrap();
        // A reader has at most four fetches of 8 MiB under way or done by its first piece.
        let bytes = content(1, 40 << 20);
        put(&session, "file", &bytes).await;
        let mut reader = client.read_file(find(&client, "file").await, None).await.unwrap();
        let mut read = reader.next().await.unwrap().unwrap().bytes.to_vec();
        let clock = Clock::real();
        let removed = Clock::real().now();
        remove(&session, "file").await.unwrap();

        let is_gone = || async {
            let status = client.status().await.map_err(|error| error.to_string())?;
            if status.nodes[0].block_bytes == 0 { Ok(()) } else { Err(format!("{status:?}")) }
        };
        while let Some(piece) = reader.next().await.unwrap() {
            read.extend_from_slice(&piece.bytes);
        }
        assert!(read == bytes);
        daemons.until("the replicas are deleted", is_gone).await;
        let kept = clock.now().duration_since(removed);
        assert!(kept >= QUARANTINE, "deleted after only {kept:?}");
    });
}
