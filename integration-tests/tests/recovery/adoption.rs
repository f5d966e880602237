//! A recovered cluster takes over the repository: which backup sets it may continue.

use serde_json::Value;
use testkit::cluster::Cluster;

use super::start_old;
use crate::console::protections::Session;

/// The rows of a deleted backup stay in the tables until a prune, so the set must not be continued.
#[test]
fn recovery_after_deleting_the_newest_backup_starts_a_new_set() {
    let (_cluster, old) = start_old(&["fs mkdir -p /data/kept", "policy create p --site cloud /data", "backup run p"]);
    let cluster = Cluster::formed(1).unwrap();
    let new = cluster.cli(1).in_dir(old.dir());
    let bad = ["fs mv /data/kept /data/ransom", "backup run p", "policy delete p", "backup delete 2"];
    old.all_ok(&bad);

    // The console's form starts the same job as `cluster recover`.
    let admin = Session::open(new.ok("console").trim());
    let upload = format!("kit=@{}", old.dir().join("kit").display());
    let started = admin.request("/recover", &["-F", &admin.csrf, "-F", &upload]);
    assert!(started.text.contains("location: /jobs/restore-1"), "{}", started.text);
    new.ok("job wait restore-1");
    assert_eq!(new.json("backup run p")["base"], Value::Null);
    let restored = new.download("restore --kit DIR/kit --path /data");
    assert!(restored.join("kept").exists() && !restored.join("ransom").exists());
}
