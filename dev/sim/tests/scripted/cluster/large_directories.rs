//! The small files of one directory are spread over the disks.

use std::fs;
use std::time::Duration;

use sim::cluster::patient::wait_for;
use sim::cluster::{Cluster, simulate, sleep};

use crate::support::write_random;

const DEADLINE: Duration = Duration::from_mins(3);
const FILE_BYTES: usize = 400_000;
/// Less than a session writes to one placement group.
const FILES_PER_COMMAND: usize = 40;

/// Starts one node with four disks, on which each block has one replica. Thus few bytes show what many would in a cluster.
fn four_disks(mebibytes: u64) -> Cluster {
    let cluster = Cluster::start_prepared(1, |node| {
        node.reconfigure(r#"["volume"]"#, r#"["disk1", "disk2", "disk3", "disk4"]"#).unwrap();
        node.configure(&format!("[blocks]\nreserve_mib = 8\ncapacity_mib = {mebibytes}\n")).unwrap();
    })
    .unwrap();
    cluster.cli(1).json("cluster init --bootstrap-expect 1");
    cluster.wait_until_ready().unwrap();
    // The balancer spreads the groups.
    sleep(Duration::from_secs(5));
    cluster
}

/// Returns the bytes of live blocks on each disk.
fn bytes_on_disks(cluster: &Cluster) -> Vec<u64> {
    let pool = cluster.cli(1).json("pool show");
    let volumes = pool["volumes"].as_array().unwrap_or_else(|| panic!("{pool}"));
    volumes.iter().map(|volume| volume["data_bytes"].as_u64().unwrap_or_else(|| panic!("{pool}"))).collect()
}

#[test]
fn small_files_move_on_to_further_groups() {
    simulate(|| {
        // On disks of this size, nothing is divided or balanced.
        let cluster = four_disks(10_000);
        fs::create_dir(cluster.path("photos")).unwrap();
        (0..150).for_each(|number| write_random(&cluster.path(&format!("photos/{number}")), FILE_BYTES));
        cluster.cli(1).ok("fs put -r DIR/photos /photos");
        let bytes = bytes_on_disks(&cluster);
        assert!(bytes.iter().filter(|bytes| **bytes > 0).count() > 1, "{bytes:?}");
    });
}

#[test]
fn oversized_group_is_divided_among_the_disks() {
    simulate(|| {
        let cluster = four_disks(100);
        let cli = cluster.cli(1);
        cli.ok("fs mkdir /photos");
        let names: Vec<String> = (0..4 * FILES_PER_COMMAND).map(|number| format!("photo{number}")).collect();
        // Each command has its own session, and so starts with the directory's group.
        for (command, names) in names.chunks(FILES_PER_COMMAND).enumerate() {
            fs::create_dir(cluster.path(&format!("new{command}"))).unwrap();
            for name in names {
                write_random(&cluster.path(&format!("new{command}/{name}")), FILE_BYTES);
                cli.ok(&format!("fs put DIR/new{command}/{name} /photos/{name}"));
            }
            cli.ok(&format!("snapshot create after{command}"));
        }
        let total = (names.len() * FILE_BYTES) as u64;
        let is_even = || {
            let bytes = bytes_on_disks(&cluster);
            assert_eq!(bytes.iter().sum::<u64>(), total, "{bytes:?}");
            if bytes.iter().all(|bytes| *bytes < total * 6 / 10) { Ok(()) } else { Err(format!("{bytes:?}")) }
        };
        wait_for("the division", DEADLINE, is_even).unwrap();

        sleep(Duration::from_secs(20));
        let settled = bytes_on_disks(&cluster);
        sleep(Duration::from_secs(20));
        assert_eq!(bytes_on_disks(&cluster), settled, "blocks keep moving");
        for (number, name) in names.iter().enumerate().step_by(7) {
            let local = cluster.path(&format!("new{}/{name}", number / FILES_PER_COMMAND));
            assert!(cli.bytes(&format!("fs cat /photos/{name}")) == fs::read(local).unwrap(), "{name}");
        }
        cli.ok("fsck");
    });
}
