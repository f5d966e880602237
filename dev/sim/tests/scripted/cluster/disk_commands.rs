//! Classes of disks, slow disks, and `disk replace`.

use std::fs;
use std::time::Duration;

use client::{Client, Options};
use runtime::Tasks;
use serde_json::Value;
use sim::cluster::patient::eventually;
use sim::cluster::{Cli, Cluster, Runtime, simulate, sleep, world};
use sim::disk::{Device, Timing};
use types::{Create, FileKind, Lin, Name, NewInode};
use wire::Endpoint;

use crate::support::{PROMPT_ALERTS, Webhook, write_random};

const MIB: usize = 1 << 20;

/// Stores random bytes as `/NAME/file`, and keeps them as the local file `NAME`.
fn put(cli: &Cli, name: &str, length: usize) {
    write_random(&cli.dir().join(name), length);
    cli.all_ok(&[&format!("fs mkdir /{name}"), &format!("fs put DIR/{name} /{name}/file")]);
}

/// Stores `/NAME/0/file` and so on. Each directory has a placement group of its own choice.
fn put_tree(cli: &Cli, name: &str, directories: usize, length: usize) {
    for number in 0..directories {
        fs::create_dir_all(cli.dir().join(format!("{name}/{number}"))).unwrap();
        write_random(&cli.dir().join(format!("{name}/{number}/file")), length);
    }
    cli.ok(&format!("fs put -r DIR/{name} /{name}"));
}

#[track_caller]
fn assert_reads(cli: &Cli, name: &str) {
    assert!(cli.bytes(&format!("fs cat /{name}/file")) == fs::read(cli.dir().join(name)).unwrap(), "{name}");
}

/// Returns the row of the disk whose directory ends with `dir`, or null.
fn disk(cli: &Cli, dir: &str) -> Value {
    let is_wanted = |disk: &Value| disk["directory"].as_str().unwrap().ends_with(dir);
    cli.rows("disk list").into_iter().find(is_wanted).unwrap_or_default()
}

fn stored(cli: &Cli, dir: &str) -> usize {
    disk(cli, dir)["block_bytes"].as_u64().unwrap() as usize
}

/// Asserts that no node has a file open in `dir`, which would keep it from being unmounted.
#[track_caller]
fn assert_closed(cli: &Cli, dir: &str) {
    let dir = cli.dir().join(dir);
    let files = fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    let open: Vec<_> = files.filter(|file| file.starts_with(&dir)).collect();
    assert!(open.is_empty(), "{open:?}");
}

fn device(cluster: &mut Cluster, node: usize, dir: &str) -> Device {
    let dir = cluster.path(&format!("n{node}/{dir}"));
    cluster.node(node).machine().device(dir)
}

#[test]
fn rules_and_small_files_use_ssds_and_a_wrong_class_stops_no_write() {
    simulate(|| {
        let cluster = Cluster::formed(3).unwrap();
        let cli = cluster.cli(1);
        put(&cli, "vms", MIB);
        cli.fails("placement set /vms --class ssd --best-effort", "no disk has the class ssd");
        for node in 1..=3 {
            cli.fails("placement set /vms --class ssd", "`holdfast disk list`");
            fs::create_dir(cluster.path(&format!("n{node}/fast"))).unwrap();
            cluster.cli(node).ok(&format!("disk add DIR/n{node}/volume --class hdd"));
            cluster.cli(node).ok(&format!("disk add DIR/n{node}/fast --class ssd"));
        }
        assert_eq!((cli.rows("placement list").len(), cli.rows("pool list").len()), (0, 1));
        assert_eq!(cli.json("placement set /vms --class ssd --wait")["class"], "ssd");
        fs::write(cluster.path("rules.toml"), "[placement.\"/vms\"]\nclass = \"ssd\"\n").unwrap();
        cli.ok("apply -f DIR/rules.toml");
        assert_eq!(cli.json("placement list")["class"], "ssd");
        eventually("the end of the moves", || cli.json("cluster status")["recovery"]["moving_groups"] == 0);
        assert!(stored(&cli, "n2/fast") >= MIB);

        let before = stored(&cli, "n2/volume");
        put_tree(&cli, "small", 8, 20_000);
        cli.ok("fs put DIR/vms /vms/second");
        assert!(stored(&cli, "n2/volume") <= before, "{}", cli.ok("disk list"));

        (1..=3).for_each(|node| drop(cluster.cli(node).ok(&format!("disk add DIR/n{node}/fast --class hdd"))));
        cli.ok("fs put DIR/vms /vms/third");
        assert_eq!(disk(&cli, "n3/fast")["class"], "hdd");
        assert_eq!(cli.json("placement list")["state"], "not met");
        cli.run("status").assert_stdout("holdfast disk add DIR --class ssd");
        assert_reads(&cli, "vms");
    });
}

#[test]
fn dead_disk_is_replaced_by_a_directory_that_its_node_accepts() {
    simulate(|| {
        let cluster = Cluster::formed(3).unwrap();
        let cli = cluster.cli(1);
        put(&cli, "data", MIB);
        fs::remove_file(cluster.path("n2/volume/volume")).unwrap();
        eventually("the disk to fail", || disk(&cli, "n2/volume")["state"] == "failed");
        fs::create_dir(cluster.path("n2/new")).unwrap();
        let replace = "disk replace n2 DIR/n2/volume DIR/n2/new";
        cli.fails(replace, "must be an empty mount point");
        cli.fails("disk replace n2 DIR/n2/volume /dev/shm", "must be an empty mount point");
        cli.fails("disk replace n2 DIR/n2/volume DIR/n2/volume", "must be an empty mount point");
        cli.fails("disk replace n1 DIR/n1/volume DIR/n1/volume", "mount the new disk on another");
        assert_eq!(fs::read_dir(cluster.path("n2/new")).unwrap().count(), 0);

        assert_eq!(cluster.cli(2).json(replace)["state"], "succeeded");
        assert_closed(&cli, "n2/volume");
        assert!(disk(&cli, "n2/volume").is_null() && stored(&cli, "n2/new") >= MIB, "{}", cli.ok("disk list"));
        eventually("health", || cli.run_json("cluster status").last_row()["health"] == "healthy");
    });
}

#[test]
fn new_drive_may_have_the_mount_point_of_the_dead_one() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let cli = cluster.cli(2);
        put(&cli, "data", 100_000);
        let dead = disk(&cli, "n2/volume")["volume"].clone();
        let dir = cluster.path("n2/volume");
        fs::rename(&dir, cluster.path("pulled")).unwrap();
        fs::create_dir_all(dir.join("photos")).unwrap();
        let replace = "disk replace n2 DIR/n2/volume DIR/n2/volume --detach";
        cli.fails(replace, "it is not empty");
        fs::remove_dir(dir.join("photos")).unwrap();
        cli.fails("disk add DIR/n2/volume", "`holdfast disk replace NODE DISK NEW`");
        assert_eq!(disk(&cli, "n2/volume")["capacity_bytes"], 0, "that is another file system now");

        cli.ok(replace);
        let old = cli.rows("disk list").into_iter().find(|disk| disk["volume"] == dead).unwrap();
        assert!(old["problem"].is_string(), "its replicas must not count: {old}");
        cluster.node(2).terminate(Duration::from_mins(1)).unwrap();
        cluster.node(2).start().unwrap();
        cli.ok("job wait disk-replace-1");
        assert!(cli.rows("disk list").len() == 3 && stored(&cli, "n2/volume") >= 100_000, "{}", cli.ok("disk list"));
    });
}

#[test]
fn replacement_survives_a_cancellation_and_a_restart() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        put_tree(&cli, "data", 12, MIB / 4);
        fs::create_dir(cluster.path("n1/new")).unwrap();
        let new = device(&mut cluster, 1, "new");
        new.set_timing(Timing::HDD.with_rate(200 << 10));
        let replace = "disk replace n1 DIR/n1/volume DIR/n1/new --detach";
        cli.all_ok(&[replace, "job cancel disk-replace-1"]);
        assert_eq!(disk(&cli, "n1/volume")["state"], "ok");

        cli.all_ok(&["disk remove n1 DIR/n1/volume --detach", replace, "job cancel disk-replace-2"]);
        assert_eq!(disk(&cli, "n1/volume")["state"], "retiring", "the earlier removal continues");

        cli.all_ok(&[replace, "node resume n1", &format!("{replace} --accept-loss")]);
        assert_eq!(cli.rows("job list").len(), 3, "a repeated command starts no job");
        cli.fails("disk replace n1 DIR/n1/new DIR/n1/third", "`holdfast job list`");
        sim::cluster::eventually("the time left", || cli.ok("job show disk-replace-3").contains(" left"));
        cluster.node(1).kill().unwrap();
        new.set_timing(Timing::SSD);
        cluster.node(1).start().unwrap();
        cli.ok("job wait disk-replace-3");
        assert_eq!(cli.rows("disk list").len(), 1);
        cli.ok("fs get -r /data DIR/read");
        let read = |tree: &str, number| fs::read(cluster.path(&format!("{tree}/{number}/file"))).unwrap();
        assert!((0..12).all(|number| read("read", number) == read("data", number)));
    });
}

#[test]
fn replacement_keeps_the_blocks_of_a_file_that_is_still_being_written() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("n1/new")).unwrap();
        write_random(&cluster.path("slow"), 40 * MIB);
        let content = fs::read(cluster.path("slow")).unwrap();
        let node = Endpoint::Unix(cluster.node(1).socket());
        let runtime = Runtime::on(cluster.node(1).machine());
        let (session, writer) = runtime.block_on(async {
            let client = Client::connect(Options::new(vec![node], Tasks::new("test"))).await.unwrap();
            let session = client.open_session("slow").await.unwrap();
            let file = Create::new(Lin::ROOT, Name::new("slow").unwrap(), NewInode::new(FileKind::File, 0o644));
            let mut writer = session.write_file(file);
            Box::pin(writer.write(0, &content)).await.unwrap();
            (session, writer)
        });
        eventually("the first blocks", || stored(&cli, "n1/volume") > MIB);
        cli.ok("disk replace n1 DIR/n1/volume DIR/n1/new --detach");
        eventually("the removal", || disk(&cli, "n1/volume").is_null());
        sleep(Duration::from_secs(5));

        runtime.block_on(async move {
            Box::pin(writer.finish()).await.unwrap();
            session.close().await.unwrap();
        });
        cli.ok("job wait disk-replace-1");
        assert_closed(&cli, "n1/volume");
        assert!(cli.bytes("fs cat /slow") == content);
    });
}

#[test]
fn old_disk_returns_when_its_replacement_dies() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        put(&cli, "data", MIB);
        fs::create_dir(cluster.path("n1/new")).unwrap();
        device(&mut cluster, 1, "new").set_timing(Timing::HDD.with_rate(400 << 10));
        cli.all_ok(&["disk add DIR/n1/volume --class ssd", "disk replace n1 DIR/n1/volume DIR/n1/new --detach"]);
        eventually("the moves", || disk(&cli, "n1/new")["placement_groups"] != 0);
        assert_eq!(disk(&cli, "n1/new")["class"], "ssd", "no class is detected here");
        fs::remove_file(cluster.path("n1/new/volume")).unwrap();
        eventually("the groups to return", || disk(&cli, "n1/volume")["placement_groups"] == 64);
        cli.fails("job wait disk-replace-1", "the new disk has failed");
        eventually("a removal without loss", || cli.try_ok("disk remove n1 DIR/n1/new --detach").is_ok());
        assert_reads(&cli, "data");
    });
}

#[test]
fn replacement_that_is_too_small_or_would_drop_held_blocks_changes_nothing() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(1, "[blocks]\ncapacity_mib = 8\n").unwrap();
        let cli = cluster.cli(1);
        put(&cli, "data", 5 * MIB);
        fs::create_dir(cluster.path("n1/new")).unwrap();
        cli.fails("disk replace n1 DIR/n1/volume DIR/n1/new", "it is too small");
        assert_eq!(fs::read_dir(cluster.path("n1/new")).unwrap().count(), 0);
        assert_eq!(cli.json("disk list")["state"], "ok");
        assert!(cli.rows("job list").is_empty());

        super::holds::hold(&mut cluster);
        for line in ["disk replace n1 DIR/n1/volume DIR/n1/new", "disk remove n1 DIR/n1/volume"] {
            cli.fails(line, "a hold keeps blocks");
        }
    });
}

#[test]
fn replacement_of_a_disk_that_is_out_needs_room_for_what_it_had() {
    simulate(|| {
        const FILE_BYTES: usize = 320 << 10;
        let cluster = Cluster::formed_with(3, "[blocks]\ncapacity_mib = 8\n").unwrap();
        let cli = cluster.cli(2);
        put_tree(&cli, "data", 12, FILE_BYTES);
        cli.ok("pool set default --down-timeout 1s");
        fs::remove_file(cluster.path("n2/volume/volume")).unwrap();
        eventually("the disk to be out", || disk(&cli, "n2/volume")["state"] == "out");
        for dir in ["n2/second", "n2/third", "n2/new"] {
            fs::create_dir(cluster.path(dir)).unwrap();
        }
        cli.all_ok(&["disk add DIR/n2/second", "disk add DIR/n2/third"]);
        eventually("the rebuild", || stored(&cli, "n2/second") + stored(&cli, "n2/third") >= 12 * FILE_BYTES);
        cli.fails("disk replace n2 DIR/n2/volume DIR/n2/new", "it is too small");
        assert_eq!(fs::read_dir(cluster.path("n2/new")).unwrap().count(), 0);
        assert!(cli.rows("job list").is_empty());

        cluster.cli(1).ok("disk remove n2 DIR/n2/volume");
        assert_closed(&cli, "n2/volume");
    });
}

#[test]
fn hold_keeps_the_old_disk_of_a_running_replacement() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        put_tree(&cli, "data", 12, MIB / 4);
        fs::create_dir(cluster.path("n1/new")).unwrap();
        let new = device(&mut cluster, 1, "new");
        new.set_timing(Timing::HDD.with_rate(200 << 10));
        cli.ok("disk replace n1 DIR/n1/volume DIR/n1/new --detach");
        super::holds::hold(&mut cluster);
        new.set_timing(Timing::SSD);
        eventually("the job to wait", || cli.ok("job show disk-replace-1").contains("waiting for a hold"));
        sleep(Duration::from_secs(10));
        assert_eq!(disk(&cli, "n1/volume")["state"], "retiring");
        super::rollbacks::release(&cli, "metadata_repaired");
        cli.ok("job wait disk-replace-1");
        assert_closed(&cli, "n1/volume");
    });
}

#[test]
fn slow_disk_is_reported_and_read_last_but_not_drained() {
    simulate(|| {
        world().enable_fault_point("short-disk-interval", 1);
        let mut cluster = Cluster::formed_with(3, PROMPT_ALERTS).unwrap();
        let cli = cluster.cli(1);
        let webhook = Webhook::subscribe(&cli, "hook");
        let devices = [1, 2, 3].map(|node| device(&mut cluster, node, "volume"));
        devices.iter().for_each(|device| device.set_timing(Timing::HDD));
        devices[0].set_timing(Timing::SLOW);
        put(&cli, "data", MIB);
        write_random(&cluster.path("small"), 10_000);
        let is_slow = (0..40).any(|round| {
            cli.ok("fs put DIR/small /small");
            sleep(Duration::from_millis(400));
            round % 4 == 0 && disk(&cli, "n1/volume")["state"] == "slow"
        });
        assert!(is_slow, "{}", cli.ok("disk list"));
        webhook.wait_for("firing", &format!("disk_slow n1:{}", disk(&cli, "n1/volume")["directory"].as_str().unwrap()));
        devices[0].take_counts();
        assert_reads(&cli, "data");
        assert!(devices[0].counts().read_bytes < 100_000, "{:?}", devices[0].counts());
        assert_eq!(disk(&cli, "n1/volume")["placement_groups"], 64);
    });
}

#[test]
fn recovery_keeps_a_rule_whose_class_no_disk_has() {
    simulate(|| {
        let mut lost = Cluster::formed(1).unwrap();
        let cli = lost.cli(1);
        put(&cli, "vms", 10_000);
        cli.all_ok(&["disk add DIR/n1/volume --class ssd", "node update n1 --location eu"]);
        cli.ok("placement set /vms --locations eu --class ssd --wait");
        fs::create_dir(lost.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        cli.all_ok(&["policy create all / --site cloud", "backup run all"]);
        lost.node(1).kill().unwrap();

        let new = Cluster::formed(1).unwrap();
        new.cli(1).ok(&format!("cluster recover --kit {}", lost.path("kit").display()));
        let rule = new.cli(1).json("placement list");
        assert!(rule["locations"][0] == "eu" && rule["class"] == "ssd", "{rule}");
    });
}
