//! Provokes alerts, and receives them through `status`, metrics and webhooks.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use sim::cluster::{Cli, Cluster, eventually, simulate, sleep};

use super::alert_codes::corrupt_replica;
use crate::support::{PROMPT_ALERTS, Webhook, write_random};

fn subscribe(cli: &Cli, name: &str) -> Webhook {
    Webhook::subscribe(cli, name)
}

fn alert(cli: &Cli, code: &str) -> Option<Value> {
    let status = cli.run_json("status").rows().remove(0);
    status["alerts"].as_array().unwrap().iter().find(|alert| alert["code"] == code).cloned()
}

/// Returns the first line of each cause that `command` shows, except those of the severity `info`.
fn causes(cli: &Cli, command: &str) -> Vec<String> {
    let text = cli.run(command).text();
    let is_cause = |line: &&str| line.starts_with("! ") && line.contains(", since ") && !line.contains(" [info ");
    text.lines().filter(is_cause).map(str::to_owned).collect()
}

/// Returns the text of the last message in which an alert with this code has this state.
fn message(webhook: &Webhook, state: &str, code: &str) -> String {
    webhook.wait_for(state, code);
    let has_alert = |body: &Value| body[state].as_array().unwrap().iter().any(|alert| alert["code"] == code);
    webhook.accepted().into_iter().rfind(has_alert).unwrap()["text"].as_str().unwrap().to_owned()
}

#[track_caller]
fn assert_plain(text: &str) {
    let is_uuid = |word: &str| word.len() == 36 && word.matches('-').count() == 4;
    let mut words = text.split(|letter: char| !letter.is_ascii_hexdigit() && letter != '-');
    assert!(!words.any(is_uuid) && !text.contains("placement group"), "{text}");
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
        let shown = causes(&cli, "cluster status");
        assert!(shown.len() == 2 && shown[0].contains("node_down") && shown[1].contains("too_few_nodes"), "{shown:?}");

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
        let shown = causes(&cli, "status");
        assert!(matches!(&shown[..], [cause] if cause.contains("cannot reach n1, n2")), "{shown:?}");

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

#[test]
fn unmounted_disk_of_a_lone_node_is_one_alert_that_names_the_files() {
    simulate(|| {
        let prepared = Cluster::start_prepared(1, |node| {
            fs::create_dir(node.dir().join("second")).unwrap();
            node.reconfigure("volumes = [", "volumes = [\"second\", ").unwrap();
            node.configure(PROMPT_ALERTS).unwrap();
        });
        let mut cluster = prepared.unwrap();
        cluster.form().unwrap();
        let cli = cluster.cli(1);
        let [disk, unmounted] = ["n1/second", "unmounted"].map(|name| cluster.path(name));
        write_random(&cluster.path("file"), 100_000);
        for number in 0..24 {
            cli.all_ok(&[&format!("fs mkdir /{number}"), &format!("fs put DIR/file /{number}/plan.txt")]);
        }
        fs::create_dir(cluster.path("vault")).unwrap();
        cli.add_site("file://DIR/vault");
        cli.all_ok(&["policy create p / --site cloud", "user create vera --role viewer"]);
        let webhook = subscribe(&cli, "hook");
        let mut directories = cli.rows("disk list").into_iter().map(|disk| disk["directory"].clone());
        let directory = directories.find(|dir| dir.as_str().unwrap().ends_with("second")).unwrap();

        fs::rename(&disk, &unmounted).unwrap();
        fs::create_dir(&disk).unwrap();
        let sent = message(&webhook, "firing", "disk_failed");
        let headline = format!("Disk {} of node n1 has failed, or is not mounted.", directory.as_str().unwrap());
        let listed = cli.run_json("fs damaged --offline").rows();
        let files: Vec<_> = listed.iter().filter_map(|row| row["path"].as_str()).collect();
        assert!(files.len() > 3 && files.len() < 24, "{files:?}");
        let risk = format!("{} files cannot be read: {} and others.", files.len(), files[..3].join(", "));
        assert!(sent.starts_with(&headline) && sent.contains("Alert: disk_failed (critical)"), "{sent}");
        assert!(sent.contains(&format!("At risk: {risk} No policy has a backup.")), "{sent}");
        assert_plain(&sent);
        assert!(sent.contains("and then restart n1") && !sent.contains("try to reopen"), "{sent}");
        let viewed = cluster.cli_without_cluster().run("--context vera --json status").text();
        assert!(viewed.contains("files cannot be read: [hidden path]") && !viewed.contains("plan.txt"), "{viewed}");

        eventually("the disk's tasks to count as failing", || alert(&cli, "task_failing").is_some());
        // Enough evaluations to send it.
        sleep(Duration::from_secs(5));
        for command in ["status", "cluster status"] {
            let shown = causes(&cli, command);
            assert!(
                matches!(&shown[..], [cause] if cause.contains(&headline) && cause.contains(" [critical ")),
                "{shown:?}"
            );
            cli.run(command).assert_stdout(&risk).assert_stdout("    - Some data is on no disk that works.");
        }
        assert_eq!(webhook.accepted().len() - webhook.test_messages(), 1, "{:?}", webhook.accepted());
        assert!(cluster.node(1).metrics().unwrap().contains("code=\"data_unreadable\""));

        // Until now, the node has had files of the disk open.
        cluster.node(1).kill().unwrap();
        cluster.node(1).start().unwrap();
        cluster.wait_until_ready().unwrap();
        cli.exits(13, "backup run p");
        let sent = message(&webhook, "firing", "backup_partial");
        assert!(sent.starts_with(&format!("Worse: {headline}")) && sent.contains("Consequence: Policy p"), "{sent}");
        cli.ok("user create brief --role viewer --valid-for 1s");
        assert!(!message(&webhook, "firing", "certificate_expiring").contains(&headline));
        cli.ok("pool set default --down-timeout 1s");
        sleep(Duration::from_secs(10));
        assert_eq!(causes(&cli, "status").len(), 2, "{}", cli.run("status").text());

        cluster.node(1).kill().unwrap();
        fs::rename(&unmounted, &disk).unwrap();
        cluster.node(1).start().unwrap();
        let sent = message(&webhook, "resolved", "data_unreadable");
        assert!(sent.contains("Not resolved yet: Policy p: backup 1 lacks unreadable files"), "{sent}");
        assert!(sent.contains(&format!("Resolved: {headline}")) && sent.contains("Also resolved: Some data"), "{sent}");
    });
}

#[test]
fn dying_disk_of_a_lone_node_is_one_message_that_names_the_disk_the_files_and_the_backup() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
        let cli = cluster.cli(1);
        for name in ["a", "b", "c", "d", "e"] {
            write_random(&cluster.path(name), 100_000);
            cli.ok(&format!("fs put DIR/{name} /{name}"));
        }
        fs::create_dir(cluster.path("vault")).unwrap();
        cli.add_site("file://DIR/vault");
        cli.all_ok(&["policy create p / --site cloud --schedule @yearly --timezone Asia/Tokyo", "backup run p"]);
        let webhook = subscribe(&cli, "hook");
        let backed_up = cli.run_json("status").rows().remove(0)["exposure"][0]["recovery_point"].clone();

        // One file fails before the whole disk does.
        corrupt_replica(&cluster, "a");
        cli.run("pool scrub --detach");
        eventually("the lost block", || alert(&cli, "blocks_lost").is_some());
        sleep(Duration::from_secs(2));
        fs::rename(cluster.path("n1/volume"), cluster.path("dead")).unwrap();
        fs::create_dir(cluster.path("n1/volume")).unwrap();

        let sent = message(&webhook, "firing", "disk_failed");
        assert_eq!(message(&webhook, "firing", "blocks_lost"), sent, "the consequence has not waited for its cause");
        assert!(sent.starts_with("Disk ") && sent.contains("n1/volume of node n1"), "{sent}");
        assert!(sent.contains("5 files cannot be read: /a, /b, /c and others. The backup of "), "{sent}");
        assert!(sent.contains(" JST at site cloud has all of them.") && !sent.contains("1 file "), "{sent}");
        assert!(sent.contains("\nHoldfast on n1\n"), "{sent}");
        assert_plain(&sent);
        let remedies = alert(&cli, "disk_failed").unwrap()["remedies"].clone();
        assert_eq!([&remedies[0]["action"], &remedies[1]["action"]], ["remount_disk", "refill_disk"]);
        let status = cli.run_json("status").rows().remove(0);
        assert!(backed_up.is_string() && status["exposure"][0]["recovery_point"] == backed_up, "{status}");
    });
}

#[test]
fn unreachable_site_is_one_alert_for_all_its_policies() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("vault")).unwrap();
        cli.add_site("file://DIR/vault");
        cli.all_ok(&["fs mkdir /a /b", "policy create a /a --site cloud", "policy create b /b --site cloud"]);
        let webhook = subscribe(&cli, "hook");
        fs::rename(cluster.path("vault"), cluster.path("unmounted")).unwrap();
        for policy in ["a", "b"] {
            cli.fails(&format!("backup run {policy}"), "no live node can use site cloud: ");
            webhook.wait_for("firing", &format!("backup_failing {policy}"));
        }
        webhook.wait_for("firing", "site_unreachable cloud");
        cli.fails("repo verify cloud", "");
        webhook.wait_for("firing", "site_owner_unknown cloud");
        let shown = causes(&cli, "status");
        assert!(
            matches!(&shown[..], [cause] if cause.starts_with("! Site cloud could not be")),
            "{}",
            cli.run("status").text()
        );
        assert_plain(&cli.run_json("status").last_row()["alerts"].to_string());

        fs::rename(cluster.path("unmounted"), cluster.path("vault")).unwrap();
        cli.all_ok(&["backup run a", "backup run b"]);
        webhook.wait_for("resolved", "site_unreachable cloud");
    });
}
