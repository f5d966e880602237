//! Nodes with two volumes.

use std::path::Path;

use runtime::Files;
use types::NodeId;

use super::repair::{FILE_LENGTH, FILES, assert_readable, lose_volume, node, put_all, wait_until_repaired};
use crate::harness::{Daemons, remove, simulate};

const VOLUMES: [&str; 2] = ["disk/volume", "disk/second"];

/// Restarts by which a node must have acknowledged its deletions.
const RESTARTS: usize = 5;

async fn form(more: &str) -> Daemons {
    let mut daemons = Daemons::prepare(3, more);
    for number in 0..3 {
        daemons.reconfigure(number, "volumes = [", &format!("volumes = [\"{}\", ", VOLUMES[1]));
        daemons.spawn(number);
    }
    daemons.form().await;
    daemons
}

/// Returns the total size of a volume's segments.
fn written(volume: &Path) -> u64 {
    let files = Files::real();
    let segments = files.list(&volume.join("segments")).unwrap();
    segments.iter().map(|segment| files.open_read(&segment.path).unwrap().len().unwrap()).sum()
}

#[test]
fn blocks_spread_over_both_volumes_and_survive_loss_of_one() {
    simulate(async || {
        let mut daemons = form("").await;
        put_all(&daemons).await;
        for number in 0..3 {
            wait_until_repaired(&daemons, 0, number).await;
            // Placement depends on the file names; these put three files on each volume.
            for volume in VOLUMES {
                let written = written(&daemons.home(number).join(volume));
                assert!(written >= FILE_LENGTH as u64, "{volume} of node {number} has {written} bytes");
            }
        }

        assert!(daemons.terminate(2).await.success());
        daemons.spawn(2);
        let has_all = || async {
            let node = node(&daemons, 0, 2).await?;
            let is_healthy = node.reachable && node.failed_volumes.is_empty();
            if is_healthy && node.block_bytes >= FILES * FILE_LENGTH as u64 { Ok(()) } else { Err(format!("{node:?}")) }
        };
        daemons.until("the node has the blocks of both volumes", has_all).await;

        lose_volume(&mut daemons, 2).await;
        let lacks_one = || async {
            let node = node(&daemons, 0, 2).await?;
            let is_reported =
                node.reachable && node.failed_volumes.len() == 1 && node.block_bytes >= FILE_LENGTH as u64;
            if is_reported { Ok(()) } else { Err(format!("{node:?}")) }
        };
        daemons.until("one volume has failed and the other works", lacks_one).await;
        assert_readable(&daemons, 2).await;
    });
}

#[test]
fn deletions_are_acknowledged_despite_failed_volume() {
    simulate(async || {
        let mut daemons = form("[sessions]\nlease_seconds = 6\n").await;
        put_all(&daemons).await;
        wait_until_repaired(&daemons, 0, 2).await;
        lose_volume(&mut daemons, 2).await;
        let session = daemons.client(0).await.open_session("test").await.unwrap();
        for number in 0..FILES {
            remove(&session, &number.to_string()).await.unwrap();
        }
        let is_empty = || async {
            let node = node(&daemons, 0, 2).await?;
            if node.reachable && node.block_bytes == 0 { Ok(node) } else { Err(format!("{node:?}")) }
        };
        let status = daemons.until("the working volume has deleted its replicas", is_empty).await;
        let node_id = NodeId(status.node.unwrap().id);

        for _ in 0..RESTARTS {
            assert!(daemons.terminate(2).await.success());
            let state = namespace::Store::open(daemons.state_store(2)).unwrap();
            if state.view().unwrap().freed(node_id, None, 1).unwrap().is_empty() {
                return;
            }
            drop(state);
            daemons.spawn(2);
            daemons.ready(2).await;
        }
        panic!("deletions are still unacknowledged");
    });
}
