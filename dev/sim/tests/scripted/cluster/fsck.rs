//! `holdfast fsck` on a live cluster.

use std::time::Duration;

use serde_json::{Value, json};
use sim::cluster::{Cluster, simulate, wait_for};

use crate::support::plant_dangling_xattr;

#[test]
fn reports_inconsistency_only_on_the_damaged_node() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        cluster.cli(1).ok("fs mkdir -p /a/b");
        cluster.cli(1).ok("snapshot create monday");
        let clean = cluster.cli(1).ok("fsck");
        assert!(clean.starts_with("checked 3 inodes on node n1 at") && clean.contains(": no errors\n"), "{clean}");
        assert!(clean.contains("no file data was read"), "{clean}");

        assert!(cluster.node(3).terminate(Duration::from_secs(30)).unwrap().is_some());
        plant_dangling_xattr(cluster.node(3).dir());
        cluster.node(3).start().unwrap();
        let damaged = cluster.cli(3);
        wait_for("node 3 is a member again", Duration::from_secs(60), || damaged.try_ok("fs stat /a")).unwrap();

        let output = damaged.run("fsck");
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(output.code, Some(10), "{text}{}", output.stderr);
        assert!(text.starts_with("xattr row 000000000000dead7800: inode does not exist\n"), "{text}");
        assert!(text.ends_with(": 1 error\n"), "{text}");

        let output = damaged.run("fsck --json");
        assert_eq!(output.code, Some(10));
        let text = String::from_utf8(output.stdout).unwrap();
        let objects: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let [found, summary] = &objects[..] else { panic!("{text}") };
        assert_eq!(
            *found,
            json!({ "family": "xattr", "key": "000000000000dead7800", "message": "inode does not exist" })
        );
        assert_eq!([&summary["node"], &summary["errors"], &summary["complete"]], [&json!(3), &json!(1), &json!(true)]);

        assert_eq!(cluster.cli(2).json("fsck")["errors"], 0);
    });
}
