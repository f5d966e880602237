//! Failure and recovery of a volume's disk while its node is running.

use sim::cluster::patient::wait_for;
use sim::cluster::{Cluster, simulate, world};
use sim::{Drive, Trouble};

use crate::support::failing_disk::{
    DEADLINE, assert_reads, failed_volumes, put, wait_for_failed_reopen, wait_until_recovered,
};

#[test]
fn failed_volume_recovers_without_restart_or_data_loss() {
    simulate(|| {
        let mut cluster = Cluster::prepare(3).unwrap();
        let drive = Drive::attach(&world(), cluster.node(2).machine());
        (1..=3).for_each(|node| cluster.node(node).start().unwrap());
        cluster.form().unwrap();
        let mut names = vec!["before".to_owned()];
        put(&cluster, 2, "before");

        drive.set_trouble(Some(Trouble::Errors { dir: "volume", one_in: 1 }));
        wait_for("the volume to fail", DEADLINE, || {
            let name = format!("failing{}", names.len());
            put(&cluster, names.len() % 3 + 1, &name);
            names.push(name);
            if failed_volumes(&cluster, 2).is_empty() { Err("not reported yet") } else { Ok(()) }
        })
        .unwrap();
        wait_for("the replica on the failed volume not to count", DEADLINE, || {
            let losses = cluster.cli(1).json("fs stat /before")["placement"]["survivable_losses"].clone();
            if losses == 1 { Ok(()) } else { Err(losses) }
        })
        .unwrap();
        assert_reads(&cluster, 2, &names);
        wait_for_failed_reopen(&mut cluster, 2);
        drive.set_trouble(None);
        wait_until_recovered(&cluster, 2);

        // With node 3 down, every write needs both remaining nodes.
        cluster.node(3).kill().unwrap();
        put(&cluster, 1, "after");
        names.push("after".to_owned());
        assert_reads(&cluster, 2, &names);
        drive.cut_power();
        drive.crash(|| cluster.node(2).kill().unwrap());
        cluster.node(2).machine().set_powered(true);
        cluster.node(2).start().unwrap();
        cluster.node(3).start().unwrap();
        cluster.wait_until_ready().unwrap();
        cluster.node(1).kill().unwrap();
        assert_reads(&cluster, 2, &["before", "after"].map(str::to_owned));
    });
}
