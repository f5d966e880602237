//! Repair when a replica node lacks free space.

use super::repair::{node, put_all_with_length, wait_until_repaired};
use crate::harness::{Daemons, simulate_with_log};

const ENOUGH: &str = "capacity_mib = 1024";
const TOO_LITTLE: &str = "capacity_mib = 12";

#[test]
fn full_volume_defers_repair_without_wasted_fetches() {
    simulate_with_log("info,openraft=error,cluster=debug", async || {
        let more = format!("[blocks]\nreserve_mib = 1\n{ENOUGH}\n");
        let mut daemons = Daemons::start_with(3, &more);
        daemons.form().await;
        daemons.kill(2).await;
        put_all_with_length(&daemons, 3 << 20).await;
        daemons.reconfigure(2, ENOUGH, TOO_LITTLE);
        daemons.spawn(2);

        let has_tried = || async {
            let missing = node(&daemons, 2, 2).await?.missing_replicas;
            let rejected = daemons.log(2).matches("no space for replica").count() as u64;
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

        assert!(daemons.terminate(2).await.success());
        daemons.reconfigure(2, TOO_LITTLE, ENOUGH);
        daemons.spawn(2);
        wait_until_repaired(&daemons, 0, 2).await;
    });
}
