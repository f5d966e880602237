//! The speed of rebuilds, scrubs and erasure coding on hard disks, in virtual time.

use std::fs;
use std::time::Duration;

use sim::cluster::{Cluster, simulate, sleep, world};
use sim::disk::{Device, Timing};

use crate::support::write_random;

const MIB: u64 = 1 << 20;
/// A 45th of a real drive's rate, so that few bytes fill the time.
const RATE: u64 = 4 * MIB;
const FILE_BYTES: u64 = MIB / 4;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const DEADLINE: Duration = Duration::from_mins(3);

/// A cluster on hard disks, with files in all placement groups.
struct Filled {
    cluster: Cluster,
    /// In the order of the nodes.
    devices: Vec<Device>,
}

impl Filled {
    fn new(nodes: usize, disks: usize, bytes: u64) -> Self {
        let dirs: Vec<_> = (1..=disks).map(|disk| format!("disk{disk}")).collect();
        let mut devices = Vec::new();
        let cluster = Cluster::start_prepared(nodes, |node| {
            node.reconfigure(r#"["volume"]"#, &format!("{dirs:?}")).unwrap();
            devices.extend(dirs.iter().map(|dir| node.machine().device(dir)));
        })
        .unwrap();
        cluster.cli(1).json("cluster init --bootstrap-expect 3");
        (2..=nodes).for_each(|node| cluster.join(node, 1).unwrap());
        cluster.wait_until_ready().unwrap();
        // The balancer spreads the groups.
        sleep(Duration::from_secs(5));
        // The small files of one directory would share a group.
        let mut content = vec![0; FILE_BYTES as usize];
        let seed = world().seed("content");
        for index in 0..bytes / FILE_BYTES {
            fs::create_dir_all(cluster.path(&format!("tree/{index}"))).unwrap();
            seed.fill(&mut content);
            fs::write(cluster.path(&format!("tree/{index}/file")), &content).unwrap();
        }
        cluster.cli(1).ok("fs put -r DIR/tree /tree");
        devices.iter().for_each(|device| device.set_timing(Timing::HDD.with_rate(RATE)));
        Self { cluster, devices }
    }

    /// Destroys the first disk of the first node, and returns the rate of its rebuild in disks, from the first read to the last
    /// write. Calls `pass_time` meanwhile.
    fn rebuild(&self, mut pass_time: impl FnMut()) -> f64 {
        let node = &self.cluster.nodes()[0];
        let lost = self.devices[0].counts().written_bytes * 99 / 100;
        let dir = node.dir().join("disk1");
        fs::remove_dir_all(&dir).unwrap();
        self.cluster.cli(2).ok(&format!("disk remove n1 {} --detach", dir.display()));
        self.wait_for_reads();
        let started = world().now();
        while node.metric("holdfast_node_repaired_bytes_total").unwrap() < lost {
            assert!(world().now() < started + DEADLINE, "{}", self.cluster.cli(2).run("cluster status"));
            pass_time();
        }
        lost as f64 / (world().now() - started).as_secs_f64() / RATE as f64
    }

    fn wait_for_reads(&self) {
        let read = || self.devices.iter().map(|device| device.counts().read_bytes).sum::<u64>();
        let before = read();
        world().advance_until("the first read", DEADLINE, || read() > before).unwrap();
    }

    /// Returns the command that stores the local file `new` under a name of its own.
    fn put(&self) -> String {
        format!("fs put DIR/new /new{}", world().now().as_millis())
    }
}

#[test]
fn rebuild_is_fast_beside_one_save_a_second() {
    simulate(|| {
        let filled = Filled::new(3, 3, 64 * MIB);
        write_random(&filled.cluster.path("new"), 20_000);
        let mut saves = Vec::new();
        let mut due = Duration::ZERO;
        let disks = filled.rebuild(|| {
            if world().now() >= due {
                due = world().now() + Duration::from_secs(1);
                saves.push(filled.cluster.cli(2).start(&filled.put()));
            }
            sleep(POLL_INTERVAL);
        });
        println!("share of the receiving disks: {:.2}", disks / 2.0);
        assert!(disks / 2.0 >= 0.5);
    });
}

#[test]
fn scrub_reads_in_sequence() {
    simulate(|| {
        let filled = Filled::new(3, 1, 12 * MIB);
        filled.devices.iter().for_each(|device| device.set_timing(Timing::HDD));
        filled.devices[0].take_counts();
        filled.cluster.cli(1).ok("pool scrub");
        let counts = filled.devices[0].counts();
        assert!(counts.read_bytes >= 12 * MIB && counts.seeks <= 8, "{counts:?}");
    });
}

#[test]
fn every_node_codes_from_its_own_disk() {
    simulate(|| {
        let filled = Filled::new(3, 1, 12 * MIB);
        coding_time(&filled, "2+1 --erasure-without-backup", 18 * MIB);
        let read: Vec<_> = filled.devices.iter().map(|device| device.counts().read_bytes / MIB).collect();
        assert!(read.iter().all(|mib| (2..=7).contains(mib)), "{read:?}");
    });
}

/// Returns the seconds from the first read until shards of `shard_bytes` are being written.
fn coding_time(filled: &Filled, scheme: &str, shard_bytes: u64) -> f64 {
    let written = || filled.devices.iter().map(|device| device.counts().written_bytes).sum::<u64>();
    let wanted = written() + shard_bytes;
    filled.cluster.cli(1).ok(&format!("pool set default --erasure {scheme} --erasure-after 0s"));
    filled.wait_for_reads();
    let started = world().now();
    world().advance_until("the shards", DEADLINE, || written() >= wanted).unwrap();
    (world().now() - started).as_secs_f64()
}

#[test]
#[ignore = "a measurement, which scripts/nightly runs"]
fn idle_rebuild_uses_the_receiving_disks() {
    simulate(|| {
        let share = Filled::new(3, 3, 96 * MIB).rebuild(|| sleep(POLL_INTERVAL)) / 2.0;
        println!("share of the receiving disks: {share:.2}");
        assert!(share >= 0.6);
    });
}

#[test]
#[ignore = "a measurement, which scripts/nightly runs"]
fn rebuild_and_streaming_client_share_the_disks() {
    simulate(|| {
        let filled = Filled::new(3, 3, 128 * MIB);
        write_random(&filled.cluster.path("new"), 6 << 20);
        let write = || {
            let started = world().now();
            filled.cluster.cli(2).ok(&filled.put());
            (world().now() - started).as_secs_f64()
        };
        let alone = write();
        let mut times = Vec::new();
        let share = filled.rebuild(|| times.push(write())) / 2.0;
        let kept = alone * times.len() as f64 / times.iter().sum::<f64>();
        println!("share of the receiving disks: {share:.2}; the client keeps {kept:.2} of its speed");
        assert!(share >= 0.2 && kept >= 0.5);
    });
}

#[test]
#[ignore = "a measurement, which scripts/nightly runs"]
fn rebuild_grows_with_the_disks() {
    simulate(|| {
        let [four, eight] =
            [4, 8].map(|disks| Filled::new(3, disks, disks as u64 * 24 * MIB).rebuild(|| sleep(POLL_INTERVAL)));
        println!("rate in disks: {four:.2} with four, {eight:.2} with eight");
        assert!(eight / four >= 1.7);
    });
}

#[test]
#[ignore = "a measurement, which scripts/nightly runs"]
fn coding_grows_with_the_nodes() {
    simulate(|| {
        let [six, twelve] = [6, 12].map(|nodes| coding_time(&Filled::new(nodes, 1, 192 * MIB), "4+2", 288 * MIB));
        println!("{six:.1} s with six nodes, {twelve:.1} s with twelve");
        assert!(six / twelve >= 1.7);
    });
}
