//! Continuous protection in an S3 bucket. The simulator covers outages, failovers and gaps.

use std::fs;
use std::time::Duration;

use testkit::cloud::ObjectStore;
use testkit::cluster::{Cluster, wait_for};

#[test]
fn each_recovery_point_restores_without_the_cluster() {
    let Some(store) = ObjectStore::s3() else { return };
    let mut cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1).with_variables(&store.variables);
    cli.add_site(&format!("{} --endpoint {} --allow-http", store.url("nas"), store.endpoint));
    cli.all_ok(&["fs mkdir /data", "policy create p /data --site cloud --continuous 200ms", "backup run p"]);
    let protected = || {
        let exposure = cli.run_json("status").last_row()["exposure"][0].clone();
        if exposure["changed"] == false && exposure["problem"].is_null() { Ok(exposure) } else { Err(exposure) }
    };
    let points = ["first", "second"].map(|version| {
        fs::write(cluster.path("file"), version).unwrap();
        cli.ok("fs put DIR/file /data/file");
        (version, wait_for("the journal", Duration::from_mins(2), protected).unwrap())
    });
    cluster.destroy().unwrap();

    for (version, exposure) in points {
        let time = exposure["recovery_point"].as_str().unwrap();
        let restored = cli.download(&format!("restore --kit DIR/kit --path /data --at {time}"));
        assert_eq!(fs::read_to_string(restored.join("file")).unwrap(), version);
    }
}
