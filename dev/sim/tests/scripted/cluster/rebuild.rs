//! The speed of rebuilds, scrubs and erasure coding on hard disks, in virtual time.

use std::fs;
use std::time::Duration;

use sim::cluster::patient::eventually;
use sim::cluster::{Cluster, simulate, sleep, world};
use sim::disk::{Device, Timing};

use super::erasure::corrupt;
use crate::support::runbooks::until_copies;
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

/// The rate of a rebuild, in multiples of one disk's.
#[derive(Debug)]
struct Rate {
    /// From the first read to the last write.
    overall: f64,
    /// Without the first and the last tenth. Filling and draining the lanes takes a moment of a real rebuild, but much of a test.
    sustained: f64,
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
        let filled = Self { cluster, devices };
        filled.put_tree("tree", bytes);
        filled.devices.iter().for_each(|device| device.set_timing(Timing::HDD.with_rate(RATE)));
        filled
    }

    /// Gives each file its own directory, because the small files of one would share a group.
    fn put_tree(&self, name: &str, bytes: u64) {
        let mut content = vec![0; FILE_BYTES as usize];
        world().seed(name).fill(&mut content);
        for index in 0..bytes / FILE_BYTES {
            fs::create_dir_all(self.cluster.path(&format!("{name}/{index}"))).unwrap();
            content[..8].copy_from_slice(&index.to_le_bytes());
            fs::write(self.cluster.path(&format!("{name}/{index}/file")), &content).unwrap();
        }
        self.cluster.cli(1).ok(&format!("fs put -r DIR/{name} /{name}"));
    }

    fn destroy_first_disk(&self, node: usize) {
        let dir = self.cluster.nodes()[node - 1].dir().join("disk1");
        fs::remove_dir_all(&dir).unwrap();
        self.cluster.cli(3).ok(&format!("disk remove n{node} {} --detach", dir.display()));
    }

    /// Returns the size of the blocks on the first disk of the first node. That disk may also have a copy of the metadata.
    fn bytes_on_first_disk(&self) -> u64 {
        let segments = fs::read_dir(self.cluster.nodes()[0].dir().join("disk1/segments")).unwrap();
        segments.map(|segment| segment.unwrap().metadata().unwrap().len()).sum()
    }

    fn repaired_bytes(&self, node: usize) -> u64 {
        self.cluster.nodes()[node - 1].metric("holdfast_node_repaired_bytes_total").unwrap()
    }

    /// Destroys the first disk of the first node, and calls `pass_time` until it has been rebuilt.
    fn rebuild(&self, mut pass_time: impl FnMut()) -> Rate {
        let lost = self.bytes_on_first_disk() * 99 / 100;
        self.destroy_first_disk(1);
        self.wait_for_reads();
        let started = world().now();
        let [first_tenth, last_tenth, end] = [1, 9, 10].map(|tenths| {
            while self.repaired_bytes(1) < lost * tenths / 10 {
                assert!(world().now() < started + DEADLINE, "{}", self.cluster.cli(2).run("cluster status"));
                pass_time();
            }
            (world().now() - started).as_secs_f64()
        });
        let one_disk = lost as f64 / RATE as f64;
        Rate { overall: one_disk / end, sustained: 0.8 * one_disk / (last_tenth - first_tenth) }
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
#[ignore = "a measurement, which scripts/nightly runs"]
fn rebuild_is_fast_beside_one_save_a_second() {
    simulate(|| {
        let filled = Filled::new(3, 3, 24 * MIB);
        write_random(&filled.cluster.path("new"), 20_000);
        let mut saves = Vec::new();
        let mut due = Duration::ZERO;
        let rate = filled.rebuild(|| {
            if world().now() >= due {
                due = world().now() + Duration::from_secs(1);
                saves.push(filled.cluster.cli(2).start(&filled.put()));
            }
            sleep(POLL_INTERVAL);
        });
        println!("share of the receiving disks: {:.2}", rate.overall / 2.0);
        assert!(rate.overall / 2.0 >= 0.5);
    });
}

#[test]
fn endangered_blocks_go_first_within_a_limit_that_needs_no_restart() {
    simulate(|| {
        let filled = Filled::new(3, 2, 20 * MIB);
        let lost = filled.bytes_on_first_disk();
        filled.cluster.nodes().iter().for_each(|node| node.configure("[blocks]\nrepair_mib_per_second = 1\n").unwrap());
        eventually("the limit", || filled.cluster.nodes().iter().all(|node| node.log().contains("the new settings")));
        filled.destroy_first_disk(2);
        filled.wait_for_reads();
        // About half of its groups are now left with one replica.
        filled.destroy_first_disk(1);
        let started = world().now();
        let survivable = || filled.cluster.cli(3).json("pool show")["survivable_losses"].as_u64();
        eventually("the danger", || survivable() == Some(0));
        eventually("a second replica of every block", || survivable() > Some(0));
        let repaired = filled.repaired_bytes(1);
        let time = world().now() - started;
        println!("{repaired} of {lost} bytes in {time:?}, and {} on the other node", filled.repaired_bytes(2));
        assert!(repaired < lost * 4 / 5 && repaired <= time.as_secs() * MIB + MIB);
    });
}

#[test]
fn scrub_is_sequential_and_measured() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        write_random(&cluster.path("file"), 7 << 20);
        cli.ok("fs put DIR/file /file");
        until_copies(&cli, 1);
        sleep(Duration::from_secs(5));
        let device = cluster.nodes()[0].machine().device("volume");
        device.set_timing(Timing::HDD.with_rate(RATE));
        cli.ok("pool scrub");
        let counts = device.counts();
        assert!(counts.read_bytes >= 7 * MIB && counts.seeks <= 6, "{counts:?}");
        eventually("the latency", || cli.rows("disk list")[0]["latency_ms"].as_f64() > Some(10.0));
    });
}

#[test]
fn bad_sole_replica_on_a_replaced_disk_is_reported_and_can_be_given_up() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let [good, bad] = ["good", "bad"].map(|name| {
            write_random(&cluster.path(name), 100_000);
            cli.ok(&format!("fs put DIR/{name} /{name}"));
            fs::read(cluster.path(name)).unwrap()
        });
        corrupt(&cluster, &bad[1000..1032]);
        fs::create_dir(cluster.path("n1/new")).unwrap();
        cli.ok("disk replace n1 DIR/n1/volume DIR/n1/new --detach");
        eventually("the alert", || cli.run("status").to_string().contains("blocks_lost"));
        eventually("the job to say so", || cli.ok("job list").contains("held up by bad blocks"));
        assert_eq!(cli.run_json("fs damaged --accept-loss").last_row()["given_up_blocks"], 1);
        eventually("the old disk to be removed", || cli.rows("disk list").len() == 1);
        assert!(cli.bytes("fs cat /good") == good);
    });
}

#[test]
fn every_node_codes_from_its_own_disk() {
    simulate(|| {
        let filled = Filled::new(3, 1, 6 * MIB);
        let readers = || filled.devices.iter().filter(|device| device.take_counts().read_bytes >= MIB).count();
        let cli = filled.cluster.cli(1);
        let is_coded = || cli.json("pool show default")["data_bytes"] == 0;
        cli.ok("pool set default --erasure 2+1 --erasure-without-backup --erasure-after 0s");
        eventually("the shards of all nodes", is_coded);
        assert_eq!(readers(), 3);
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
        let share = Filled::new(3, 3, 96 * MIB).rebuild(|| sleep(POLL_INTERVAL)).overall / 2.0;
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
        let share = filled.rebuild(|| times.push(write())).overall / 2.0;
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
            [4, 8].map(|disks| Filled::new(3, disks, disks as u64 * 48 * MIB).rebuild(|| sleep(POLL_INTERVAL / 2)));
        println!("rate in disks: {four:.2?} with four, {eight:.2?} with eight");
        assert!(eight.sustained / four.sustained >= 1.7);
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
