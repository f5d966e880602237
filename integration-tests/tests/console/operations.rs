//! Maintenance and activity on several nodes, with curl as the client.

use std::fs;
use std::process::Command;

use testkit::cluster::Cluster;

use super::protections::Session;

#[test]
fn console_manages_and_observes_other_nodes() {
    let mut cluster = Cluster::formed(3).unwrap();
    let cli = cluster.cli(1);
    let admin = Session::open(cli.ok("console").trim());
    let viewer = Session::open(cli.ok("console --role viewer").trim());

    admin.expect("/activity", &["Written</div><div class=\"value\">0 B/s</div><div class=\"detail\">0 B in the last"]);
    let file = cluster.path("file");
    // Random bytes do not compress, so they keep their size.
    let random = Command::new("head").args(["-c", "3M", "/dev/urandom"]).output().unwrap();
    fs::write(&file, random.stdout).unwrap();
    cluster.cli(2).ok(&format!("fs put {} /file", file.display()));
    viewer.expect("/activity", &["MiB in the last"]);

    let path = format!("/nodes/{}", cli.json("node show n3")["node"]);
    let post =
        |session: &Session, path: &str, form: &str| session.request(path, &["-d", &session.csrf, "-d", form]).status;
    assert_eq!(post(&viewer, "/nodes/token", "unused="), 403);
    assert_eq!(post(&viewer, &path, "mode=maintenance"), 403);
    assert_eq!(post(&admin, &path, "mode=removing&name=n2"), 400);
    assert_eq!(cli.json("node show n3")["mode"], "in-service");
    assert_eq!(post(&admin, &path, "mode=maintenance&force=on"), 303);
    assert_eq!(cli.json("node show n3")["mode"], "maintenance");

    cluster.node(3).kill().unwrap();
    admin.expect("/activity", &["nodes that did not answer: n3."]);
}
