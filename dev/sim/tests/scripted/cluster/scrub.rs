//! Scrubs on request, lost blocks, and what the status says about redundancy.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use sim::cluster::{Cli, Cluster, simulate, wait_for};

use super::erasure::corrupt;
use crate::support::{PROMPT_ALERTS, Webhook, nodes_with_clocks, write_random};

const DEADLINE: Duration = Duration::from_mins(2);
/// Shorter than any chunk, so such a file is one block.
const ONE_BLOCK: usize = 100_000;

fn put(cli: &Cli, name: &str) -> Vec<u8> {
    write_random(&cli.dir().join(name), ONE_BLOCK);
    cli.ok(&format!("fs put DIR/{name} /{name}"));
    fs::read(cli.dir().join(name)).unwrap()
}

#[track_caller]
fn wait_for_status(cli: &Cli, what: &str, is_reached: impl Fn(&Value) -> bool) {
    let probe = || {
        let status = cli.run_json("cluster status").rows().pop().unwrap_or_default();
        if is_reached(&status) { Ok(()) } else { Err(status) }
    };
    wait_for(what, DEADLINE, probe).unwrap();
}

#[test]
fn status_states_what_survives_and_lost_blocks_are_named_and_given_up() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(3, PROMPT_ALERTS).unwrap();
        let cli = cluster.cli(1);
        let webhook = Webhook::subscribe(&cli, "hook");
        let kept = put(&cli, "kept");
        let gone = put(&cli, "gone");
        cli.all_ok(&["snapshot create before", "snapshot lock before --for 30d", "fs rm /gone"]);
        too_few_locations_are_reported_beforehand(&cli, &webhook);

        corrupt(&cluster, &gone[1000..1032]);
        let report = cli.run_json("pool scrub default").assert_code(10).last_row();
        assert!(report["errors"] == 3 && report["repaired"] == 0 && report["lost_blocks"] == 1, "{report}");
        let alert = webhook.wait_for("firing", "blocks_lost");
        assert!(alert["remedy"].as_str().unwrap().contains("holdfast fs damaged"), "{alert}");
        let file = cli.run_json("fs damaged").assert_code(10).rows().remove(0);
        assert!(
            file["path"] == "/gone" && file["current"] == false && file["snapshots"] == json!(["before"]),
            "{file}"
        );

        loss_is_accepted_only_when_all_nodes_answer(&mut cluster, &cli);
        cluster.node(3).terminate(DEADLINE).unwrap();
        cli.exits(6, "pool scrub default").assert_stdout("! n3: not checked").assert_stderr("on n3");

        survivor_says_that_it_has_one_replica(&mut cluster, &cli, &webhook);
        assert!(cli.bytes("fs cat /kept") == kept);
        cli.exits(7, "fs cat /gone --at before");
    });
}

/// Also waits until all replicas are on the disks.
fn too_few_locations_are_reported_beforehand(cli: &Cli, webhook: &Webhook) {
    cli.all_ok(&["node update n1 --location a", "node update n2 --location a", "node update n3 --location b"]);
    wait_for_status(cli, "all replicas", |status| status["survival"]["nodes"] == 2);
    cli.exits(0, "status").assert_stdout("The data survives the loss of 2 nodes, or of 1 location.");
    cli.exits(0, "pool set default --erasure 2+1").assert_stdout("does not survive the loss of a location");
    webhook.wait_for("firing", "location_essential default:2+1");
    cli.ok("pool set default --erasure off");
    webhook.wait_for("resolved", "location_essential default:2+1");
}

fn loss_is_accepted_only_when_all_nodes_answer(cluster: &mut Cluster, cli: &Cli) {
    cluster.node(3).terminate(DEADLINE).unwrap();
    cli.fails("fs damaged --accept-loss", "node n3 may have the lost blocks");
    cluster.node(3).start().unwrap();
    wait_for("the loss to be accepted", DEADLINE, || cli.try_ok("fs damaged --accept-loss")).unwrap();
    wait_for_status(cli, "a healthy cluster", |status| status["health"] == "healthy");
    cli.exits(0, "fs damaged").assert_stdout("/gone: 1 block given up in snapshot before");
    cli.exits(7, "fs cat /gone --at before");
    cli.exits(0, "audit").assert_stdout("block.accept_loss").assert_stdout("pool.scrub");
    cli.ok("fsck");
}

fn survivor_says_that_it_has_one_replica(cluster: &mut Cluster, cli: &Cli, webhook: &Webhook) {
    [2, 1].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
    cluster.node(1).start_with(&["--force-new-cluster"]).unwrap();
    webhook.wait_for("firing", "no_redundancy default");
    wait_for_status(cli, "one replica", |status| status["health"] == "healthy" && status["survival"]["nodes"] == 0);
    cli.ok("pool set default --replicas 1");
    webhook.wait_for("resolved", "no_redundancy default");
    cli.exits(0, "cluster status").assert_stdout("may not survive the loss of a single node or disk");
}

#[test]
fn overdue_scrub_is_sent_until_a_scrub_has_run() {
    simulate(|| {
        let tables = format!("{PROMPT_ALERTS}[blocks]\nscrub_days = 1\n");
        let (cluster, clocks) = nodes_with_clocks(1, &tables);
        let cli = cluster.cli(1);
        let webhook = Webhook::subscribe(&cli, "hook");
        put(&cli, "file");
        let status = cli.ok("cluster status");
        assert!(!status.contains("scrub_overdue") && !status.contains("no_redundancy"), "{status}");
        cli.fails("pool scrub missing", "missing");

        clocks[0].set_offset(48);
        webhook.wait_for("firing", "scrub_overdue n1:");
        assert_eq!(cli.json("pool scrub")["nodes"][0]["blocks"], 1);
        webhook.wait_for("resolved", "scrub_overdue n1:");
    });
}
