//! Holders with less room than there are blocks: what they cannot keep is not fetched, and nobody counts on it.

use crate::daemons::{Daemons, content, put, remove};
use crate::repairing::{
    FILE_LENGTH, FILES, assert_readable, give_replicas_of_third_to_fourth, node, put_all, quarantined, whole,
};

/// Stored bytes of all files, at least: they do not compress.
const ALL_BYTES: u64 = FILES * FILE_LENGTH as u64;
const ENOUGH: &str = "capacity_mib = 1024";
const TOO_LITTLE: &str = "capacity_mib = 12";

#[tokio::test(flavor = "multi_thread")]
async fn a_full_volume_fetches_no_copies_to_throw_them_away_and_the_rest_once_it_has_room() {
    let more = format!("[blocks]\nreserve_mib = 1\n{ENOUGH}\n[log]\nfilter = \"info,node=debug\"\n");
    let mut daemons = Daemons::start_with(3, &more);
    daemons.form().await;
    daemons.kill(2);
    put_all(&daemons).await;
    daemons.reconfigure(2, ENOUGH, TOO_LITTLE);
    daemons.spawn(2);

    let has_tried = || async {
        let missing = node(&daemons, 2, 2).await?.missing_copies;
        let refused = daemons.log(2).matches("a copy cannot be made now").count() as u64;
        if missing > 0 && refused > 2 * missing {
            Ok(())
        } else {
            Err(format!("{refused} refusals, {missing} missing"))
        }
    };
    daemons.until("the node has tried again to make each copy", has_tried).await;
    let fetched = daemons.figure(2, "node_repaired_bytes_total").await.unwrap();
    let node = node(&daemons, 2, 2).await.unwrap();
    assert!((1..=node.block_bytes).contains(&fetched), "{fetched} bytes were fetched: {node:?}");

    assert!(daemons.terminate(2).success(), "{}", daemons.logs());
    daemons.reconfigure(2, TOO_LITTLE, ENOUGH);
    daemons.spawn(2);
    whole(&daemons, 0, 2).await;
}

/// Waits until a node has a copy of everything.
async fn has_all(daemons: &Daemons, number: usize) {
    let look = || async {
        let node = node(daemons, number, number).await?;
        let has_all = node.missing_copies == 0 && node.joining_groups == 0 && node.block_bytes >= ALL_BYTES;
        if has_all { Ok(()) } else { Err(format!("{node:?}")) }
    };
    daemons.until("the node has all copies", look).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_node_that_comes_back_gives_up_what_all_holders_have_and_keeps_what_one_of_them_lacks() {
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
    whole(&daemons, 0, 2).await;
    daemons.kill(2);
    give_replicas_of_third_to_fourth(&daemons).await;
    remove(&session, "removed").await.unwrap();
    session.close().await.unwrap();

    daemons.spawn(2);
    // What nobody needs any more goes, and was judged together with all others.
    let has_judged = || async {
        let (removed, waiting) =
            (daemons.figure(2, "node_orphans_removed_total").await?, quarantined(&daemons, 2).await?);
        if removed > 0 && waiting == 0 { Ok(()) } else { Err(format!("{removed} removed, {waiting} waiting")) }
    };
    daemons.until("the node has judged its copies", has_judged).await;
    let (old, new) = (node(&daemons, 2, 2).await.unwrap(), node(&daemons, 3, 3).await.unwrap());
    assert!(new.joining_groups > 0, "it has no room for all: {new:?}");
    assert!(old.block_bytes + new.block_bytes >= ALL_BYTES, "each block has its third copy: {old:?} {new:?}");

    assert!(daemons.terminate(3).success(), "{}", daemons.logs());
    daemons.reconfigure(3, TOO_LITTLE, ENOUGH);
    daemons.spawn(3);
    has_all(&daemons, 3).await;
    let is_empty = || async {
        let node = node(&daemons, 2, 2).await?;
        if node.block_bytes == 0 { Ok(()) } else { Err(format!("{node:?}")) }
    };
    daemons.until("the old copies are gone", is_empty).await;
    for holder in [0, 1, 3] {
        has_all(&daemons, holder).await;
    }
    assert_readable(&daemons, 2).await;
}
