//! Block writes that a placement group fails to accept.

use std::collections::BTreeMap;

use types::{BlockId, PgId};

use crate::cluster::{Cluster, content, read, target};

#[tokio::test]
async fn block_gets_new_id_in_each_group() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    // The blocks fit in one request, which thus meets both failures.
    let bytes = content(1, 2_000_000);
    cluster.state().puts_without_quorum = 2;

    let mut writer = session.write_file(target("file"));
    writer.write(0, &bytes).await.unwrap();
    let created = writer.finish().await.unwrap();

    assert!(read(session.client(), created.lin).await == bytes);
    let state = cluster.state();
    let mut groups = BTreeMap::<BlockId, Vec<PgId>>::new();
    for (block, (pg, _)) in state.replicas.keys() {
        groups.entry(*block).or_default().push(*pg);
    }
    assert!(groups.values().all(|groups| groups.len() == 1), "{groups:?}");
    let extents = state.extents("file");
    assert_eq!(groups.len(), 3 * extents.len(), "two failed attempts left orphans");
}

#[tokio::test]
async fn extents_stay_sorted_across_retries() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    // Each 16 MiB stripe has its own group, and two of the writes fail.
    let ranges = 4_u64;
    cluster.state().puts_without_quorum = 2;
    let mut writer = session.write_file(target("file"));
    for range in 0..ranges {
        writer.write(range << 24, &content(range, 5000)).await.unwrap();
    }
    writer.finish().await.unwrap();

    let extents = cluster.state().extents("file");
    let offsets: Vec<_> = extents.iter().map(|new| new.extent.offset).collect();
    assert_eq!(offsets, (0..ranges).map(|range| range << 24).collect::<Vec<_>>());
    for (range, new) in (0..).zip(&extents) {
        let plain = content(range, 5000);
        assert_eq!(new.extent.digest.0, block::digest(&plain).0, "wrong data at offset {}", new.extent.offset);
    }
}

#[tokio::test]
async fn sparse_file_requests_are_bounded_by_block_count() {
    let cluster = Cluster::start();
    let session = cluster.session().await;
    let mut writer = session.write_file(target("file"));
    for index in 0..1500_u64 {
        writer.write(index * 8192, b"x").await.unwrap();
    }
    writer.finish().await.unwrap();
    let most = cluster.state().most_blocks_of_a_put;
    assert!((1..=1024).contains(&most), "{most} blocks in one put");
}
