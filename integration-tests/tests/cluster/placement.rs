//! Placement rules, as a mount experiences them.

use std::time::Duration;

use testkit::cluster::{Cli, wait_for};

use crate::mount;
use crate::support::write_random;

const DEADLINE: Duration = Duration::from_mins(3);

/// Waits until the only rule is in a state.
#[track_caller]
fn wait_for_rule(cli: &Cli, state: &str) {
    wait_for(state, DEADLINE, || {
        let rule = cli.try_json("placement list").map_err(|error| error.to_string())?;
        if rule["state"] == state { Ok(()) } else { Err(rule.to_string()) }
    })
    .unwrap();
}

/// Changes the ranks of nodes, and returns once node 1 has applied that.
fn set_rank(cli: &Cli, nodes: &[u64], rank: &str) {
    nodes.iter().for_each(|node| drop(cli.ok(&format!("node update n{node} --rank {rank}"))));
    cli.ok("placement list");
}

#[test]
fn write_that_a_rule_refuses_costs_a_mount_no_other_changes() {
    let Some(mut fixture) = mount::Fixture::new(3, &[]) else { return };
    let cli = fixture.cluster.cli(1);
    cli.ok("fs mkdir /finance");
    set_rank(&cli, &[1, 2, 3], "A");
    refusal_costs_a_mount_no_other_changes(&mut fixture, "one_allowed", &[1, 2]);

    let pool = cli.json("placement list")["pool"].as_str().unwrap().to_owned();
    cli.ok(&format!("pool set {pool} --replicas 1"));
    set_rank(&cli, &[1, 2], "B");
    wait_for_rule(&cli, "met");
    refusal_costs_a_mount_no_other_changes(&mut fixture, "none_allowed", &[3]);
    new_rule_moves_existing_data(&cli);
}

/// Expects that only node 3 has rank A, and that the pool of that rank has one replica.
fn new_rule_moves_existing_data(cli: &Cli) {
    let file = cli.dir().join("file");
    write_random(&file, 100_000);
    cli.all_ok(&["fs mkdir /old", "fs put DIR/file /old/file", "placement set /old --rank A --wait"]);
    let placement = &cli.json("fs stat /old/file")["placement"];
    let holders: Vec<_> = placement["nodes"].as_array().unwrap().iter().map(|node| &node["name"]).collect();
    assert!(placement["complies"] == true && holders.len() == 1 && holders[0] == "n3", "{placement}");
    assert!(cli.bytes("fs cat /old/file") == std::fs::read(file).unwrap());
}

/// Makes the rule strict and excludes some nodes, for the lifetime of a mount called `name`.
fn refusal_costs_a_mount_no_other_changes(fixture: &mut mount::Fixture, name: &'static str, excluded: &[u64]) {
    let cli = fixture.cluster.cli(1);
    cli.ok("placement set /finance --rank A");
    set_rank(&cli, excluded, "B");
    (1..=3).for_each(|node| wait_for_rule(&fixture.cluster.cli(node), "not met"));
    fixture.mount(name, &[]);
    fixture.python(&format!(
        "
        data = os.urandom(200_000)
        fails(errno.EIO, write, '{name}/finance/{name}', data)
        write('{name}/{name}', data)
        fsync('{name}/{name}')
        assert shell('holdfast fs cat /{name}') == data
        shell('umount {name}')
        "
    ));
    set_rank(&cli, excluded, "A");
    cli.ok("placement set /finance --rank A --best-effort");
}
