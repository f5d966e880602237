//! Retention.

use std::fs;

use sim::cluster::{Cluster, simulate};

#[test]
fn manual_run_displaces_no_backup_of_the_day_and_names_those_that_expire() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        cli.all_ok(&[
            "fs put DIR/kit /kept",
            "fs put DIR/kit /deleted",
            "policy create p --site cloud / --keep-daily 14",
        ]);
        cli.all_ok(&["backup run p", "fs rm /deleted"]);
        assert!(!cli.ok("backup run p").contains("expired"));
        assert!(cli.download("restore --kit DIR/kit --backup 1").join("deleted").exists());

        cli.ok("policy update p --keep-daily 0 --keep-last 1");
        cli.exits(0, "backup run p").assert_stdout("backups 1, 2 expired");
        assert_eq!(cli.json("backup run p")["expired"], serde_json::json!([3]));
    });
}
