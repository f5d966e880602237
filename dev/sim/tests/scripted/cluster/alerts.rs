//! Provokes alerts, and receives them through `status`, metrics and webhooks.

use std::time::Duration;

use serde_json::Value;
use sim::cluster::{Cli, Cluster, eventually, simulate, sleep};

use crate::support::{PROMPT_ALERTS, Webhook};

fn subscribe(cli: &Cli, name: &str) -> Webhook {
    Webhook::subscribe(cli, name)
}

fn alert(cli: &Cli, code: &str) -> Option<Value> {
    let status = cli.run_json("status").rows().remove(0);
    status["alerts"].as_array().unwrap().iter().find(|alert| alert["code"] == code).cloned()
}

/// Returns the number of the leader's process.
fn leader(cli: &Cli) -> usize {
    let status = cli.json("cluster status");
    let node = status["nodes"].as_array().unwrap().iter().find(|node| node["node"] == status["leader"]).unwrap();
    node["name"].as_str().unwrap()[1..].parse().unwrap()
}

#[test]
fn alerts_are_sent_once_across_a_leader_change() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(3, PROMPT_ALERTS).unwrap();
        let old = leader(&cluster.cli(1));
        let cli = cluster.cli(old % 3 + 1);
        let webhook = subscribe(&cli, "hook");
        // Stays in force throughout.
        cli.ok("pool set default --replicas 4");
        let lasting = webhook.wait_for("firing", "too_few_nodes");
        // The leader records one message before it sends the next, which it cannot record before it dies.
        webhook.withhold_answers();
        cli.ok("user create brief --role viewer --valid-for 1s");
        let unrecorded = webhook.wait_for("firing", "certificate_expiring brief");

        cluster.node(old).kill().unwrap();
        webhook.answer_with(200);
        let down = format!("node_down n{old}");
        let fired = webhook.wait_for("firing", &down);
        assert!(fired["remedy"].as_str().unwrap().contains(&format!("holdfast node remove n{old}")), "{fired}");
        cli.exits(1, "status").assert_stderr(&down);

        cluster.node(old).start().unwrap();
        assert_eq!(webhook.wait_for("resolved", &down)["id"], fired["id"]);
        let repeats = webhook.reports("firing", "certificate_expiring brief");
        assert!(repeats.len() > 1 && repeats.iter().all(|repeat| repeat["id"] == unrecorded["id"]), "{repeats:?}");
        assert_eq!(alert(&cluster.cli(old), "too_few_nodes").unwrap()["since"], lasting["since"]);
        let count = |key| ["firing", "resolved"].map(|state| webhook.reports(state, key).len());
        assert_eq!(count("too_few_nodes"), [1, 0]);
        assert_eq!(count(&down), [1, 1]);

        cli.ok("pool set default --replicas 3");
        webhook.wait_for("resolved", "too_few_nodes");
        cli.ok("pool set default --replicas 4");
        eventually("a second occurrence", || count("too_few_nodes") == [2, 1]);
        assert_ne!(webhook.wait_for("firing", "too_few_nodes")["id"], lasting["id"]);
    });
}

#[test]
fn alert_about_a_disk_does_not_clear_while_its_node_is_down() {
    simulate(|| {
        const RESERVE: &str = "[metadata]\nreserve_mib = 100000000\n";
        let mut cluster = Cluster::formed_with(3, PROMPT_ALERTS).unwrap();
        let cli = cluster.cli(1);
        let webhook = subscribe(&cli, "hook");
        cluster.node(3).kill().unwrap();
        cluster.node(3).configure(RESERVE).unwrap();
        cluster.node(3).start().unwrap();
        webhook.wait_for("firing", "data_dir_full n3");

        cluster.node(3).kill().unwrap();
        // This alert is sent only after two evaluations without the node.
        cli.ok("user create brief --role viewer --valid-for 1s");
        webhook.wait_for("firing", "certificate_expiring brief");
        cli.ok("user revoke brief");
        webhook.wait_for("resolved", "certificate_expiring brief");
        assert_eq!(webhook.reports("resolved", "data_dir_full n3").len(), 0);

        cluster.node(3).reconfigure(RESERVE, "").unwrap();
        cluster.node(3).start().unwrap();
        webhook.wait_for("resolved", "data_dir_full n3");
    });
}

#[test]
fn slow_receiver_gets_an_alert_once_and_a_silent_one_delays_no_other() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
        let cli = cluster.cli(1);
        let slow = subscribe(&cli, "slow");
        let silent = subscribe(&cli, "silent");
        slow.delay_answers();
        silent.withhold_answers();
        cli.ok("pool set default --replicas 2");
        slow.wait_for("firing", "too_few_nodes");
        cli.ok("user create brief --role viewer --valid-for 1s");
        slow.wait_for("firing", "certificate_expiring brief");
        assert_eq!(slow.reports("firing", "too_few_nodes").len(), 1);
        assert_eq!(
            silent.reports("firing", "certificate_expiring").len(),
            0,
            "it has not answered the previous message"
        );
        assert_eq!(alert(&cli, "notification_failing"), None);
    });
}

#[test]
fn failed_deliveries_back_off() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
        let cli = cluster.cli(1);
        let failing = subscribe(&cli, "failing");
        let started = std::time::Instant::now();
        failing.answer_with(503);
        cli.ok("pool set default --replicas 2");
        eventually("further attempts", || failing.refused() >= 4);
        assert!(started.elapsed() >= Duration::from_secs(1 + 2 + 4));
    });
}

#[test]
fn lost_quorum_is_sent_once_by_a_survivor() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(3, PROMPT_ALERTS).unwrap();
        let cli = cluster.cli(3);
        let webhook = subscribe(&cluster.cli(1), "hook");
        // Makes sure that the survivor has applied the new record.
        cli.ok("notify test hook");
        [1, 2].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
        cli.exits(1, "status").assert_stdout("holdfastd --force-new-cluster").assert_stdout("docs/runbooks.md");
        let fired = webhook.wait_for("firing", "no_quorum");
        assert_eq!(fired["severity"], "critical");

        eventually("the report to be saved", || cluster.path("n3/data/notified.json").exists());
        cluster.node(3).kill().unwrap();
        cluster.node(3).start().unwrap();
        eventually("an evaluation", || cluster.node(3).metrics().is_ok_and(|text| text.contains("code=\"no_quorum")));
        // The second one would repeat the alert. It waits up to three seconds for a quorum.
        sleep(Duration::from_secs(6));
        assert_eq!(webhook.reports("firing", "no_quorum").len(), 1);
        assert!(cluster.node(3).http_get("/livez").unwrap().starts_with("HTTP/1.1 200 "));
        assert!(cluster.node(3).http_get("/readyz").unwrap().starts_with("HTTP/1.1 503 "));

        cluster.node(1).start().unwrap();
        assert_eq!(webhook.wait_for("resolved", "no_quorum")["id"], fired["id"]);
        eventually("readiness", || {
            cluster.node(3).http_get("/readyz").is_ok_and(|text| text.starts_with("HTTP/1.1 200 "))
        });
    });
}
