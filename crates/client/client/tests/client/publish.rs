//! Placement group changes between storing and publishing a block.

use std::collections::BTreeSet;

use bytes::Bytes;
use types::{BlockId, Create, ErrorKind, NewExtent};
use wire::ErrorCode;

use crate::cluster::{Cluster, content, read, small, target};

fn blocks(extents: &[NewExtent]) -> BTreeSet<BlockId> {
    extents.iter().map(|new| new.extent.block).collect()
}

/// Returns every block ever stored.
fn put(cluster: &Cluster) -> BTreeSet<BlockId> {
    cluster.state().replicas.keys().map(|(block, _)| *block).collect()
}

#[tokio::test]
async fn blocks_are_stored_again_after_group_change() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    let bytes = content(1, 9_000_000);
    cluster.state().version_bumps = 1;

    let mut writer = session.write_file(target("file"));
    writer.write(0, &bytes).await.unwrap();
    let created = writer.finish().await.unwrap();

    assert!(read(session.client(), created.lin).await == bytes);
    let extents = cluster.state().extents("file");
    assert!(extents.iter().all(|new| new.pg_version.0 == 2), "{extents:?}");
    assert_eq!(cluster.state().rejected(ErrorCode::StalePlacement), 1);
    assert_eq!(put(&cluster).len(), 2 * extents.len(), "each block was stored twice, under different IDs");
}

#[tokio::test]
async fn large_file_resumes_after_rejected_step() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    let mut writer = session.write_file(target("file"));
    // Write more separate blocks than one change can publish.
    let extents = 2300_u64;
    for index in 0..extents {
        writer.write(index * 8192, &index.to_be_bytes()).await.unwrap();
        if index == 2200 {
            cluster.state().version_bumps = 1;
        }
    }
    let created = writer.finish().await.unwrap();

    assert_ne!(cluster.state().rejected(ErrorCode::StalePlacement), 0);
    let bytes = read(session.client(), created.lin).await;
    for index in 0..extents {
        let begin = usize::try_from(index).unwrap() * 8192;
        assert_eq!(bytes.get(begin..begin + 8), Some(&index.to_be_bytes()[..]), "extent {index}");
    }
    assert_eq!(cluster.state().files.len(), 1, "no temporary file is left");
}

#[tokio::test]
async fn rejected_resize_keeps_existing_file() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    session.create_small_files(vec![small("file", content(1, 20_000))]).await.unwrap();
    let before = cluster.state().files.clone();
    cluster.state().length_max = 1 << 30;
    let mut writer = session.write_file(Create { replace: true, ..target("file") });
    // Write enough extents to require a temporary file.
    for index in 0..2300 {
        writer.write(index * 8192, b"x").await.unwrap();
    }
    writer.extend_to(1 << 40);

    let error = writer.finish().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::OverQuota, "{error}");
    assert!(cluster.state().files == before, "only the old file remains");
}

#[tokio::test]
async fn block_moves_to_another_group_after_lost_replica() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    let bytes = content(2, 300_000);
    cluster.state().losses = 1;

    let mut writer = session.write_file(target("file"));
    writer.write(0, &bytes).await.unwrap();
    let created = writer.finish().await.unwrap();

    assert!(read(session.client(), created.lin).await == bytes);
    let extents = cluster.state().extents("file");
    let state = cluster.state();
    for (block, (pg, _)) in state.replicas.keys() {
        let is_home = extents.iter().any(|new| new.extent.pg == *pg);
        assert_eq!(is_home, blocks(&extents).contains(block), "{block} in {pg}: {extents:?}");
    }
}

#[tokio::test]
async fn publish_retries_are_bounded() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    cluster.state().version_bumps = usize::MAX;

    let mut writer = session.write_file(target("file"));
    writer.write(0, &content(3, 300_000)).await.unwrap();
    let error = writer.finish().await.unwrap_err();

    assert_eq!(error.code(), ErrorCode::StalePlacement);
    assert_eq!(cluster.state().rejected(ErrorCode::StalePlacement), 9);
    assert!(cluster.state().files.is_empty());
}

#[tokio::test]
async fn small_files_are_stored_again_after_group_change() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    let files = (0..10).map(|number| small(&format!("file-{number}"), content(number, 50_000))).collect();
    cluster.state().version_bumps = 1;

    let results = session.create_small_files(files).await.unwrap();

    assert!(results.iter().all(Result::is_ok), "{results:?}");
    for number in 0..10 {
        let lin = cluster.state().files.get(format!("file-{number}").as_bytes()).unwrap().lin;
        assert!(read(session.client(), lin).await == content(number, 50_000), "file {number}");
    }
}

#[tokio::test]
async fn append_falls_back_to_block_when_tail_is_unavailable() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    session.create_small_files(vec![small("file", content(1, 20_000))]).await.unwrap();
    let lin = cluster.state().files.get(&b"file"[..]).unwrap().lin;

    assert_eq!(session.append(lin, Bytes::from_static(b"more")).await.unwrap(), 20_000);

    assert!(read(session.client(), lin).await == [content(1, 20_000), b"more".to_vec()].concat());
    assert_eq!(cluster.state().rejected(ErrorCode::TailFull), 1);
}
