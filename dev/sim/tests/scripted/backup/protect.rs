//! The workflow behind `holdfast protect`.

use std::fs;

use sim::cluster::{Cluster, simulate};

#[test]
fn protect_audits_each_step_and_adds_only_what_is_missing() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("disk")).unwrap();
        cli.add_site("file://DIR/disk");
        let protect = "protect / file://DIR/disk --kit DIR/kit";
        let audited = || {
            let log = cli.ok("audit");
            ["schedule.create", "policy.create", "backup.start"].map(|action| log.matches(action).count())
        };

        cli.ok(protect);
        assert_eq!(audited(), [1, 1, 1]);
        cli.ok(protect);
        assert_eq!(audited(), [1, 1, 2]);

        // This is the state after an interruption between the schedule and the policy.
        cli.ok("policy delete daily");
        cli.ok(protect);
        assert_eq!(audited(), [1, 2, 3]);

        cli.all_ok(&["snapshot schedule delete hourly", "policy pause daily"]);
        cli.fails(protect, "is paused or has no schedule");
        assert_eq!(audited(), [1, 2, 3], "a refusal changes nothing");
    });
}
