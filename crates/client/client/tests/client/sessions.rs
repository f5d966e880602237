//! Sessions with too many gaps in their published blocks.

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use wire::ErrorCode;

use crate::cluster::{Cluster, content, small, target};

#[tokio::test]
async fn full_session_recovers_by_raising_block_mark() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    cluster.state().gaps_max = 2;
    // A timer reports the mark after a failed write, and on a slow machine it would close the gaps in time.
    cluster.state().refuses_early_marks = true;
    // Each failed writer leaves a gap that only a higher block mark can close.
    for number in 0..5 {
        let mut writer = session.write_file(target("abandoned"));
        writer.write(0, &content(number, 20_000)).await.unwrap();
        cluster.state().losses = usize::MAX;
        writer.finish().await.unwrap_err();
        cluster.state().losses = 0;
        let created = session.create_small_files(vec![small(&format!("file-{number}"), content(number, 20_000))]).await;
        assert!(created.unwrap().iter().all(Result::is_ok));
    }
    assert!(cluster.state().rejected(ErrorCode::SessionFull) > 0, "the session was full at least once");
    assert_eq!(cluster.state().files.len(), 5);
}

#[tokio::test]
async fn publish_waits_for_older_blocks_when_session_is_full() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    cluster.state().gaps_max = 1;
    let bytes = content(1, 20_000);

    // These writers have stored blocks but not yet published them.
    let mut older = Vec::new();
    for number in 0..2 {
        let mut writer = session.write_file(target(&format!("older-{number}")));
        writer.write(0, &content(2, 13_000_000)).await.unwrap();
        // Puts of the previous writer may still arrive. Only a block after the published ones begins another gap.
        cluster
            .until("a put after the published blocks", |state| {
                let extents = state.files.values().flat_map(|file| file.extents.values());
                let published = extents.map(|new| new.extent.block.sequence).max();
                state.replicas.keys().any(|(block, _)| Some(block.sequence) > published)
            })
            .await;
        older.push(writer);
        let created = session.create_small_files(vec![small(&format!("newer-{number}"), bytes.clone())]);
        if number == 0 {
            assert!(created.await.unwrap().iter().all(Result::is_ok), "one gap is allowed");
            continue;
        }
        let (created, ()) = tokio::join!(created, async {
            cluster.until("a rejection", |state| state.rejected(ErrorCode::SessionFull) > 0).await;
            for writer in older.drain(..) {
                writer.finish().await.unwrap();
            }
        });
        assert!(created.unwrap().iter().all(Result::is_ok));
    }
    assert_eq!(cluster.state().files.len(), 4);
}

#[tokio::test]
async fn overwrites_raise_block_mark() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    // An abandoned block leaves a gap that only the block mark can close.
    cluster.state().losses = usize::MAX;
    session.create_small_files(vec![small("abandoned", content(1, 20_000))]).await.unwrap();
    cluster.state().losses = 0;
    session.create_small_files(vec![small("file", content(2, 20_000))]).await.unwrap();
    let lin = cluster.state().files.get(&b"file"[..]).unwrap().lin;

    let bytes = Bytes::from_static(b"again");
    let writes = (0..4096).map(|_| session.write_at(lin, 0, bytes.clone(), None));
    let written: Vec<_> = stream::iter(writes).buffer_unordered(64).collect().await;

    assert!(written.iter().all(Result::is_ok));
    let mark = cluster.state().sessions.get(&session.id()).unwrap().mark;
    assert!(mark > 4096, "the mark only reached {mark}");
}
