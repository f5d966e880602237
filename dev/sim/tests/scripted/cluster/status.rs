//! What the status says where a healthy one would mislead.

use std::time::Duration;

use sim::cluster::{Cluster, eventually, simulate, sleep, world};

use super::format_level::plant_record;
use crate::support::{PROMPT_ALERTS, Webhook};

#[test]
fn failed_check_is_reported_and_neither_hides_nor_resolves_other_alerts() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
        let cli = cluster.cli(1);
        let webhook = Webhook::subscribe(&cli, "hook");
        cli.ok("pool set default --replicas 2");
        webhook.wait_for("firing", "too_few_nodes");
        cluster.node(1).terminate(Duration::from_mins(1)).unwrap();
        plant_record(cluster.node(1).dir(), "mount losses", "ann", "7");
        cluster.node(1).start().unwrap();
        webhook.wait_for("firing", "check_failed mounts");

        cli.all_ok(&["pool set default --replicas 1", "fs mkdir -p /team/a", "quota set /team --inodes 1"]);
        webhook.wait_for("firing", "quota_nearly_full /team");
        assert!(webhook.reports("resolved", "too_few_nodes").is_empty());
        cli.run("status").assert_stdout("The check of mounts has failed").assert_stderr("check_failed");
    });
}

#[test]
fn second_disk_and_second_node_say_what_they_do_not_survive() {
    simulate(|| {
        let cluster = Cluster::start_prepared(3, |node| node.configure(PROMPT_ALERTS).unwrap()).unwrap();
        let cli = cluster.cli(1);
        cli.all_ok(&["cluster init --bootstrap-expect 1", "cluster status --wait"]);
        let webhook = Webhook::subscribe(&cli, "hook");
        std::fs::create_dir(cluster.path("n1/second")).unwrap();
        cli.exits(0, "disk add DIR/n1/second").assert_stderr("but no redundancy");
        cli.run("status").assert_stdout("disks_not_mirrored");

        let token = cli.ok("cluster token");
        cluster.cli(2).exits(0, &["cluster", "join", token.trim()]).assert_stderr("it stops when either fails");
        webhook.wait_for("firing", "two_nodes");
        cli.run("status").assert_stdout("it stops when either fails");
        cluster.join(3, 1).unwrap();
        webhook.wait_for("resolved", "two_nodes");
    });
}

#[test]
fn untouched_root_has_not_been_unprotected_since_1970() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        std::fs::create_dir(cluster.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        cli.ok("policy create p / --site cloud");
        let exposure = &cli.run_json("status").last_row()["exposure"][0];
        assert!(exposure["unprotected_seconds"].as_u64().unwrap() < 60, "{exposure}");
    });
}

#[test]
fn waiting_for_a_forming_cluster_says_so_and_ends_only_when_files_can_be_stored() {
    simulate(|| {
        let cluster = Cluster::start(3).unwrap();
        let cli = cluster.cli(1);
        cli.ok("cluster init --bootstrap-expect 3");
        cluster.join(2, 1).unwrap();
        let first = cli.start("cluster status --wait");
        eventually("the notice", || first.stderr().contains("2 of 3"));

        // A status then takes longer than the pause between two, so the cluster forms while one of these is being assembled.
        let [near, far] = [0, 1].map(|index| cluster.nodes()[index].machine());
        world().set_latency(near, far, Duration::from_millis(100));
        let start_another = |_| {
            sleep(Duration::from_millis(70));
            cli.start("cluster status --wait")
        };
        let others = Vec::from_iter((0..4).map(start_another));
        cluster.join(3, 1).unwrap();
        for waiting in others.into_iter().chain([first]) {
            let shown = waiting.wait(Duration::from_mins(2)).unwrap().assert_code(0).text();
            assert!(!shown.contains("cluster_forming"), "{shown}");
        }
        cli.ok("fs put DIR/n1/holdfastd.toml /stored");
    });
}
