//! Nodes with a missing or corrupt volume.

use runtime::Files;
use wire::v1;

use crate::harness::{Daemons, content, get, put, simulate, small};

fn last_node(status: &v1::ClusterStatus) -> v1::NodeStatus {
    status.nodes.last().cloned().expect("there are nodes")
}

/// Flips a bit in a segment of a stopped node and forces a scrub at its next start.
pub fn corrupt_block(daemons: &Daemons, number: usize) {
    let files = Files::real();
    let volume = daemons.home(number).join("disk/volume");
    let segment = files.list(&volume.join("segments")).unwrap().remove(0).path;
    let file = files.open_update(&segment).unwrap();
    // The middle may lie between two records.
    let at = file.len().unwrap() / 4;
    let byte = file.read_exact_at(at, 1).unwrap()[0];
    file.write_all_at(at, &[byte ^ 1]).unwrap();
    // Otherwise the next scrub pass would be days away.
    files.remove_if_exists(&volume.join("scrub")).unwrap();
}

#[test]
fn node_with_unmounted_volume_keeps_serving_and_recovers() {
    simulate(async || {
        let mut daemons = Daemons::start(3);
        daemons.form().await;
        let bytes = content(7, 100_000);
        put(&daemons.client(0).await.open_session("test").await.unwrap(), "before", &bytes).await;
        assert!(daemons.terminate(2).await.success());
        let files = Files::real();
        let home = daemons.home(2);
        let volume = home.join("disk/volume");
        let mounted = home.join("mounted");
        files.rename(&volume, &mounted).unwrap();
        files.create_dirs(&volume).unwrap();

        daemons.spawn(2);
        daemons.ready(2).await;
        assert!(files.list(&volume).unwrap().is_empty(), "nothing is written to the empty mount point");
        let client = daemons.client(0).await;
        let reported = || async {
            let status = client.status().await.map_err(|error| error.to_string())?;
            let node = last_node(&status);
            match &node.failed_volumes[..] {
                [failed] => Ok((failed.clone(), node.node.unwrap_or_default(), status.alerts)),
                _ => Err(format!("{node:?}")),
            }
        };
        let (failed, node, alerts) = daemons.until("the volume is shown as failed", reported).await;
        assert_eq!(([failed.volume], failed.dir), ([node.volumes[0].clone()], volume.display().to_string()));
        assert!(alerts.iter().any(|alert| alert.summary.contains(volume.to_str().unwrap())), "{alerts:?}");

        let client = daemons.client(2).await;
        assert!(get(&client, "before").await.unwrap() == bytes, "the other nodes serve the blocks");
        let session = client.open_session("test").await.unwrap();
        put(&session, "during", &bytes).await;
        drop(session);
        daemons.kill(0).await;
        let client = daemons.client(1).await;
        client.open_session("test").await.unwrap().create_small_files(vec![small("by two", b"votes")]).await.unwrap();
        daemons.spawn(0);

        assert!(daemons.terminate(2).await.success());
        files.remove_dir_all(&volume).unwrap();
        files.rename(&mounted, &volume).unwrap();
        daemons.spawn(2);
        let client = daemons.client(2).await;
        let recovered = || async {
            let node = last_node(&client.status().await.map_err(|error| error.to_string())?);
            let is_recovered =
                node.reachable && node.failed_volumes.is_empty() && node.block_bytes >= bytes.len() as u64;
            if is_recovered { Ok(()) } else { Err(format!("{node:?}")) }
        };
        daemons.until("the node has its blocks again", recovered).await;
        assert!(get(&client, "before").await.unwrap() == bytes);
    });
}

#[test]
fn scrub_reports_corrupt_block() {
    simulate(async || {
        let mut daemons = Daemons::start(1);
        daemons.form().await;
        put(&daemons.client(0).await.open_session("test").await.unwrap(), "file", &content(7, 2 << 20)).await;
        assert!(daemons.terminate(0).await.success());
        corrupt_block(&daemons, 0);

        daemons.spawn(0);
        let client = daemons.client(0).await;
        let reported = || async {
            let status = client.status().await.map_err(|error| error.to_string())?;
            let is_reported = last_node(&status).damaged_blocks == 1;
            if is_reported { Ok(status.alerts) } else { Err(format!("{status:?}")) }
        };
        let alerts = daemons.until("the corrupt block is reported", reported).await;
        assert!(alerts.iter().any(|alert| alert.summary.contains("1 corrupt block")), "{alerts:?}");
        let scrub = daemons.home(0).join("disk/volume/scrub");
        let saved =
            || async { Files::real().exists(&scrub).unwrap().then_some(()).ok_or_else(|| "not yet".to_owned()) };
        daemons.until("the scrub position is saved", saved).await;
    });
}
