//! What the status says where a healthy one would mislead.

use std::time::Duration;

use sim::cluster::{Cluster, simulate};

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
