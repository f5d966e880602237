//! Repair and stray replicas when a replica node lacks free space.

use crate::harness::{Daemons, content, put, remove};
use crate::repair::{
    FILE_LENGTH, FILES, assert_readable, node, put_all, quarantined, reassign_third_to_fourth, wait_until_repaired,
};

/// A lower bound, since the files are incompressible.
const ALL_BYTES: u64 = FILES * FILE_LENGTH as u64;
const ENOUGH: &str = "capacity_mib = 1024";
const TOO_LITTLE: &str = "capacity_mib = 12";

#[tokio::test(flavor = "multi_thread")]
async fn full_volume_defers_repair_without_wasted_fetches() {
    let more = format!("[blocks]\nreserve_mib = 1\n{ENOUGH}\n[log]\nfilter = \"info,cluster=debug\"\n");
    let mut daemons = Daemons::start_with(3, &more);
    daemons.form().await;
    daemons.kill(2);
    put_all(&daemons).await;
    daemons.reconfigure(2, ENOUGH, TOO_LITTLE);
    daemons.spawn(2);

    let has_tried = || async {
        let missing = node(&daemons, 2, 2).await?.missing_replicas;
        let rejected = daemons.log(2).matches("failed to repair replica").count() as u64;
        if missing > 0 && rejected > 2 * missing {
            Ok(())
        } else {
            Err(format!("{rejected} failures, {missing} missing"))
        }
    };
    daemons.until("the node has retried every repair", has_tried).await;
    let fetched = daemons.metric(2, "node_repaired_bytes_total").await.unwrap();
    let node = node(&daemons, 2, 2).await.unwrap();
    assert!((1..=node.block_bytes).contains(&fetched), "{fetched} bytes were fetched: {node:?}");

    assert!(daemons.terminate(2).success(), "{}", daemons.logs());
    daemons.reconfigure(2, TOO_LITTLE, ENOUGH);
    daemons.spawn(2);
    wait_until_repaired(&daemons, 0, 2).await;
}

/// Waits until a node has all blocks.
async fn has_all(daemons: &Daemons, number: usize) {
    let poll = || async {
        let node = node(daemons, number, number).await?;
        let has_all = node.missing_replicas == 0 && node.backfilling_groups == 0 && node.block_bytes >= ALL_BYTES;
        if has_all { Ok(()) } else { Err(format!("{node:?}")) }
    };
    daemons.until("the node has all blocks", poll).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stray_replicas_are_kept_until_backfill_completes() {
    let more = format!("[blocks]\nreserve_mib = 1\n{ENOUGH}\n[sessions]\nlease_seconds = 6\n");
    let mut daemons = Daemons::prepare(4, &more);
    daemons.reconfigure(3, ENOUGH, TOO_LITTLE);
    (0..4).for_each(|number| daemons.spawn(number));
    daemons.form_of(3).await;
    let client = daemons.client(0).await;
    daemons.join(3, &client.create_tokens(1).await.unwrap().remove(0)).await;
    let session = client.open_session("test").await.unwrap();
    put(&session, "removed", &content(FILES, FILE_LENGTH)).await;
    put_all(&daemons).await;
    wait_until_repaired(&daemons, 0, 2).await;
    daemons.kill(2);
    reassign_third_to_fourth(&daemons).await;
    remove(&session, "removed").await.unwrap();
    session.close().await.unwrap();

    daemons.spawn(2);
    // The deleted file's blocks are collected in the same pass that examines the stray replicas.
    let has_collected = || async {
        let (removed, waiting) =
            (daemons.metric(2, "node_orphans_removed_total").await?, quarantined(&daemons, 2).await?);
        if removed > 0 && waiting == 0 { Ok(()) } else { Err(format!("{removed} removed, {waiting} waiting")) }
    };
    daemons.until("the node completes a collection pass", has_collected).await;
    let (old, new) = (node(&daemons, 2, 2).await.unwrap(), node(&daemons, 3, 3).await.unwrap());
    assert!(new.backfilling_groups > 0, "backfill is stuck for lack of space: {new:?}");
    assert!(old.block_bytes + new.block_bytes >= ALL_BYTES, "every block still has a third copy: {old:?} {new:?}");

    assert!(daemons.terminate(3).success(), "{}", daemons.logs());
    daemons.reconfigure(3, TOO_LITTLE, ENOUGH);
    daemons.spawn(3);
    has_all(&daemons, 3).await;
    let is_empty = || async {
        let node = node(&daemons, 2, 2).await?;
        if node.block_bytes == 0 { Ok(()) } else { Err(format!("{node:?}")) }
    };
    daemons.until("the stray replicas are deleted", is_empty).await;
    for number in [0, 1, 3] {
        has_all(&daemons, number).await;
    }
    assert_readable(&daemons, 2).await;
}
