//! Replacing a lost node, as the operations guide describes it.

use std::time::Duration;

use testkit::cluster::{Cluster, wait_for};

#[test]
fn status_is_healthy_again_after_a_lost_node_is_replaced() {
    let mut cluster = Cluster::start(4).unwrap();
    let cli = cluster.cli(1);
    let tokens = cli.json(&["cluster", "init", "--bootstrap-expect", "3"]).unwrap()["tokens"].clone();
    for node in [2, 3] {
        cluster.cli(node).ok(&["cluster", "join", tokens[node - 2].as_str().unwrap()]).unwrap();
    }
    cli.ok(&["cluster", "status", "--wait"]).unwrap();
    cluster.node(3).kill().unwrap();
    assert_eq!(cli.run(&["status"]).unwrap().code, Some(1));

    let token = cli.json(&["cluster", "token"]).unwrap()["tokens"][0].clone();
    cluster.cli(4).ok(&["cluster", "join", token.as_str().unwrap()]).unwrap();
    cli.ok(&["cluster", "replace", "n3"]).unwrap();

    wait_for("a healthy cluster", Duration::from_mins(2), || cli.ok(&["status"])).unwrap();
}
