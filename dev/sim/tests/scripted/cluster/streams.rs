//! One stream on several hard disks.

use std::fs;
use std::time::Duration;

use sim::cluster::{Cluster, simulate, sleep};
use sim::disk::{Device, Timing};

use super::erasure::{SHORT_TICKS, coded, settle};
use crate::support::write_random;

#[test]
fn reader_uses_several_disks_with_few_seeks() {
    simulate(|| {
        let dirs = ["disk1", "disk2", "disk3"];
        let mut devices = Vec::new();
        let cluster = Cluster::start_prepared(1, |node| {
            node.reconfigure(r#"["volume"]"#, &format!("{dirs:?}")).unwrap();
            devices.extend(dirs.map(|dir| node.machine().device(dir)));
        })
        .unwrap();
        write_random(&cluster.path("file"), 48 << 20);
        let cli = cluster.cli(1);
        cli.all_ok(&["cluster init --bootstrap-expect 1", "cluster status --wait", "fs put DIR/file /file"]);
        // A new cluster writes its first copies of the metadata, whose seeks are not the reader's.
        sleep(Duration::from_secs(10));
        for device in &devices {
            device.set_timing(Timing::HDD);
            device.take_counts();
        }
        cli.ok("fs get /file DIR/copy");
        let counts: Vec<_> = devices.iter().map(Device::counts).collect();
        assert!(counts.iter().filter(|disk| disk.read_bytes >= 8 << 20).count() >= 2, "{counts:?}");
        assert!(counts.iter().map(|disk| disk.read_bytes).sum::<u64>() < 50 << 20, "{counts:?}");
        assert!(counts.iter().map(|disk| disk.seeks).sum::<u64>() <= 16, "{counts:?}");
        assert!(fs::read(cluster.path("copy")).unwrap() == fs::read(cluster.path("file")).unwrap());
    });
}

#[test]
fn nodes_read_the_shards_of_a_stream_together() {
    simulate(|| {
        let mut devices = Vec::new();
        let cluster = Cluster::start_prepared(3, |node| {
            node.configure(SHORT_TICKS).unwrap();
            devices.push(node.machine().device("volume"));
        })
        .unwrap();
        let cli = cluster.cli(1);
        cli.json("cluster init --bootstrap-expect 3");
        (2..=3).for_each(|node| cluster.join(node, 1).unwrap());
        cluster.wait_until_ready().unwrap();
        write_random(&cluster.path("file"), 15 << 20);
        cli.all_ok(&[
            "fs put DIR/file /file",
            "pool set default --erasure 2+1 --erasure-without-backup --erasure-after 0s",
        ]);
        settle(&cli, coded(15 << 20));
        for device in &devices {
            device.set_timing(Timing::HDD);
            device.take_counts();
        }
        cli.ok("fs get /file DIR/copy");
        let counts: Vec<_> = devices.iter().map(Device::counts).collect();
        assert!(counts.iter().map(|disk| disk.read_bytes).sum::<u64>() < 17 << 20, "{counts:?}");
        assert!(counts.iter().map(|disk| disk.seeks).sum::<u64>() <= 16, "{counts:?}");
        assert!(fs::read(cluster.path("copy")).unwrap() == fs::read(cluster.path("file")).unwrap());
    });
}
