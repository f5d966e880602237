//! Background work and failed writes on small volumes.

use std::fs;
use std::time::Duration;

use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, simulate, world};

use crate::support::{PROMPT_ALERTS, Webhook, write_random};

const DEADLINE: Duration = Duration::from_mins(2);
const MIB: usize = 1 << 20;
/// Holds one request of a client, which has 8 MiB and at most one more block. Background work leaves 5 % of it to clients.
const CAPACITY_MIB: usize = 12;
/// A little less than that reserve.
const UNIT: usize = CAPACITY_MIB * MIB / 24;

/// Sessions have the default lease, so no quarantine ends during a test.
fn small_volumes(mebibytes: usize) -> String {
    format!("{PROMPT_ALERTS}[blocks]\nreserve_mib = 8\ncapacity_mib = {mebibytes}\n")
}

/// Waits until the bytes of blocks on every node satisfy a condition.
#[track_caller]
fn wait_until_stored(cli: &Cli, what: &str, is_reached: impl Fn(usize) -> bool) {
    let probe = || {
        let status = cli.try_json("cluster status").map_err(|error| error.to_string())?;
        let nodes = status["nodes"].as_array().unwrap().iter();
        let stored: Vec<_> = nodes.map(|node| node["block_bytes"].as_u64().unwrap_or(u64::MAX) as usize).collect();
        if stored.iter().copied().all(&is_reached) { Ok(()) } else { Err(format!("{stored:?}")) }
    };
    wait_for(what, DEADLINE, probe).unwrap();
}

#[test]
fn full_cluster_converts_its_way_out_and_never_fills_itself() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(3, &small_volumes(CAPACITY_MIB)).unwrap();
        let cli = cluster.cli(1);
        let webhook = Webhook::subscribe(&cli, "hook");
        write_random(&cluster.path("too-large"), 32 * UNIT);
        cli.fails("fs put DIR/too-large /too-large", "full");
        wait_until_stored(&cli, "the failed write to be released", |bytes| bytes == 0);

        // That leaves less than the reserve, and less than the shards of a batch.
        write_random(&cluster.path("large"), 23 * UNIT);
        cli.all_ok(&[
            "fs put DIR/large /large",
            "pool set default --erasure 2+1 --erasure-after 0s --erasure-without-backup",
        ]);
        wait_until_stored(&cli, "the conversion to free space", |bytes| bytes < 18 * UNIT);
        write_random(&cluster.path("more"), 2 * UNIT);
        cli.ok("fs put DIR/more /more");
        wait_until_stored(&cli, "the conversion to end", |bytes| bytes < 14 * UNIT);

        // 25 units of replicas do not fit.
        cli.fails("pool set default --erasure off", "converting pool default to replicas needs at least");
        write_random(&cluster.path("small"), UNIT);
        cli.ok("fs put DIR/small /small");
        assert!(cli.bytes("fs cat /large") == fs::read(cluster.path("large")).unwrap());
        cli.ok("fs rm /large");
        wait_for("the replicas to fit", DEADLINE, || cli.try_ok("pool set default --erasure off")).unwrap();

        assert_conversion_waits_for_one_full_volume(&mut cluster, &webhook);
    });
}

/// Expects a cluster that stores 3 units of files, and has no erasure coding.
fn assert_conversion_waits_for_one_full_volume(cluster: &mut Cluster, webhook: &Webhook) {
    let cli = cluster.cli(1);
    let is_replicated = |bytes: usize| (11 * UNIT..12 * UNIT).contains(&bytes);
    write_random(&cluster.path("waiting"), 8 * UNIT);
    wait_until_stored(&cli, "the deleted file to be freed", |bytes| bytes < 4 * UNIT);
    cli.ok("fs put DIR/waiting /waiting");
    wait_until_stored(&cli, "all replicas", is_replicated);

    // The volume is so far above its capacity that not even a shard which replaces a replica fits.
    cluster.node(3).kill().unwrap();
    cluster.node(3).reconfigure(&format!("capacity_mib = {CAPACITY_MIB}"), "capacity_mib = 1").unwrap();
    cluster.node(3).start().unwrap();
    cluster.wait_until_ready().unwrap();
    wait_until_stored(&cli, "the node to return", is_replicated);
    cli.ok("pool set default --erasure 2+1 --erasure-after 0s --erasure-without-backup");
    let find = || {
        let mut alerts = webhook.reports("firing", "conversion_waiting default");
        alerts.retain(|alert| alert["subject"] == "default");
        alerts.pop().ok_or_else(|| "no alert".to_owned())
    };
    let alert = wait_for("the conversion to wait", DEADLINE, find).unwrap();
    assert!(alert["summary"].as_str().unwrap().contains("too little free space"), "{alert}");

    cli.ok("fs put DIR/small /written-meanwhile");
    wait_until_stored(&cli, "the other volumes to have no shards", |bytes| (11 * UNIT..13 * UNIT).contains(&bytes));
    assert!(cli.bytes("fs cat /waiting") == fs::read(cluster.path("waiting")).unwrap());
}

#[test]
fn recovery_fits_where_the_coded_data_fitted() {
    simulate(|| {
        // 85 % of three volumes with 2+1.
        const LENGTH: usize = CAPACITY_MIB * MIB * 2 * 85 / 100;
        let mut old = Cluster::formed(3).unwrap();
        let admin = old.cli(1);
        fs::create_dir(old.path("bucket")).unwrap();
        admin.add_site("file://DIR/bucket");
        write_random(&old.path("file"), LENGTH);
        let content = fs::read(old.path("file")).unwrap();
        admin.all_ok(&[
            "fs put DIR/file /file",
            "pool set default --erasure 2+1",
            "policy create p --site cloud /",
            "backup run p",
        ]);
        (1..=3).for_each(|node| old.node(node).kill().unwrap());

        let too_small = Cluster::formed_with(1, &small_volumes(CAPACITY_MIB)).unwrap();
        let cli = too_small.cli(1).in_dir(old.dir());
        for command in ["cluster recover --kit DIR/kit", "cluster recover --kit DIR/kit --instant"] {
            cli.finds(command, "need at least 20.");
        }
        assert!(cli.rows("site list").is_empty());
        drop(too_small);

        for options in ["--no-adopt", "--instant"] {
            let new = Cluster::formed_with(3, &small_volumes(CAPACITY_MIB)).unwrap();
            let cli = new.cli(1).in_dir(old.dir());
            cli.ok(&format!("cluster recover --kit DIR/kit {options}"));
            cli.ok("job wait restore-1");
            let coded = cli.json("fs stat /file")["placement"]["coded_bytes"]["2+1"].as_u64().unwrap() as usize;
            assert!(coded + (128 << 10) > LENGTH, "{coded} bytes are coded");
            assert!(new.cli(2).bytes("fs cat /file") == content);
            write_random(&old.path("new"), UNIT);
            cli.all_ok(&["fs put DIR/new /new", "fsck"]);
        }
    });
}

/// A slow disk spaces out the looks that n3 takes at its placement groups, so that it misses their absence in some rounds.
#[test]
fn node_releases_what_was_freed_while_its_groups_left_and_returned() {
    simulate(|| {
        let cluster = Cluster::formed_with(3, "[sessions]\nlease_seconds = 6\n").unwrap();
        let cli = cluster.cli(1);
        for number in 0..12 {
            fs::create_dir_all(cluster.path(&format!("tree/{number}"))).unwrap();
            write_random(&cluster.path(&format!("tree/{number}/file")), 20_000);
        }
        let slow = cluster.nodes()[2].machine();
        let plans = || cluster.nodes()[0].log().matches("changing placement").count();
        for _ in 0..3 {
            cli.ok("fs put -r DIR/tree /tree");
            wait_until_stored(&cli, "all replicas", |bytes| bytes >= 12 * 20_000);
            // New blocks are checked anyway, until a pass has found them in use.
            world().advance(Duration::from_secs(20));

            slow.set_disk_delay(Duration::from_millis(500));
            let before = plans();
            cli.ok("pool set default --replicas 2");
            world().advance_until("replicas to be removed", DEADLINE, || plans() > before).unwrap();
            cli.all_ok(&["fs rm -r /tree", "pool set default --replicas 3"]);
            world().advance(Duration::from_secs(5));
            slow.set_disk_delay(Duration::ZERO);
            wait_until_stored(&cli, "the blocks to be deleted", |bytes| bytes == 0);
        }
    });
}

#[test]
fn conversion_needs_room_for_both_forms_of_a_batch() {
    simulate(|| {
        let cluster = Cluster::formed_with(3, &small_volumes(CAPACITY_MIB)).unwrap();
        let cli = cluster.cli(1);
        write_random(&cluster.path("file"), 22 * UNIT);
        cli.all_ok(&[
            "fs put file /file",
            "pool set default --erasure 2+1 --erasure-after 0s --erasure-without-backup",
        ]);
        wait_until_stored(&cli, "the conversion", |bytes| bytes < 12 * UNIT);
        cli.fails("pool set default --erasure off", "needs at least");
    });
}

#[test]
fn more_replicas_are_refused_unless_they_fit() {
    simulate(|| {
        let cluster = Cluster::formed_with(3, &small_volumes(2)).unwrap();
        let cli = cluster.cli(1);
        cli.ok("pool set default --replicas 1");
        world().advance(Duration::from_secs(5));
        for number in 0..24 {
            fs::create_dir_all(cluster.path(&format!("tree/{number}"))).unwrap();
            write_random(&cluster.path(&format!("tree/{number}/file")), 100_000);
        }
        cli.ok("fs put -r tree /tree");
        cli.fails("pool set default --replicas 3", "needs at least");
        cli.ok("pool set default --replicas 2");
    });
}
