//! Disks, maintenance and activity on several nodes, with curl as the client.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use tempfile::TempDir;
use testkit::cluster::Cluster;

use super::protections::Session;

/// A new ext4 file system on a loop device. It belongs to another user than the one who runs the nodes.
pub struct MountedDisk(TempDir);

impl MountedDisk {
    /// Returns `None` without the right to mount.
    pub fn new() -> Option<Self> {
        // Nothing below /var/tmp is offered.
        let disk = Self(tempfile::tempdir_in("/tmp").unwrap());
        let script = "mkdir disk && truncate -s 16G image && mkfs.ext4 -q -J size=4 -E root_owner=1:1 image && \
                      mount -o loop,noinit_itable image disk";
        let output = Command::new("sh").args(["-c", script]).current_dir(disk.0.path()).output().unwrap();
        output.status.success().then_some(disk)
    }

    pub fn dir(&self) -> String {
        format!("{}/disk", self.0.path().display())
    }
}

impl Drop for MountedDisk {
    fn drop(&mut self) {
        Command::new("umount").args(["--lazy", &self.dir()]).output().unwrap();
    }
}

/// An admin without access to the machine adds a disk to another node, and replaces it.
fn check_disks(cluster: &Cluster) {
    let Some((first, second)) = MountedDisk::new().zip(MountedDisk::new()) else {
        return testkit::skip("cannot mount a loop device");
    };
    let cli = cluster.cli(1);
    cli.ok("user create ada --role admin --output DIR/ada");
    let admin = Session::open(cluster.cli_without_cluster().ok("--config DIR/ada/config.toml console").trim());
    let page = format!("/nodes/{}", cli.json("node show n2")["node"]);
    let post = |form: String, status: u16| {
        let reply = admin.request(&page, &["-d", &admin.csrf, "-d", &form]);
        assert_eq!(reply.status, status, "{}", reply.text);
    };
    let choice = |disk: &MountedDisk| format!("name=\"dir\" value=\"{}\"", disk.dir());
    fs::create_dir(format!("{}/mine", second.dir())).unwrap();
    admin.expect(&page, &[&choice(&first), "GiB, /dev/loop", "it is not empty"]);
    for dir in [second.dir(), format!("{}/mine", second.dir()), format!("{}/../disk", first.dir())] {
        post(format!("section=add_disk&dir={dir}"), 400);
    }
    assert_eq!(fs::metadata(second.dir()).unwrap().uid(), 1);
    fs::remove_dir(format!("{}/mine", second.dir())).unwrap();

    post(format!("section=add_disk&dir={}", first.dir()), 303);
    assert_eq!(fs::metadata(first.dir()).unwrap().uid(), first.0.path().metadata().unwrap().uid());
    assert!(!admin.request(&page, &[]).text.contains(&choice(&first)));
    let disk = |dir: String| cli.rows("disk list").into_iter().find(|row| row["directory"] == dir.as_str());
    let added = disk(first.dir()).unwrap();
    assert_eq!(added["name"], "n2");
    assert!(
        cli.rows("audit").iter().map(ToString::to_string).any(|row| row.contains("disk.add") && row.contains("ada"))
    );

    let replace = |old: &serde_json::Value, new: &str| {
        let form = format!("section=replace_disk&volume={}&dir={new}", old["volume"].as_str().unwrap());
        let reply = admin.upload(&format!("{page}/replacement"), &form);
        assert_eq!(reply.status, 303, "{}", reply.text);
    };
    replace(&added, &second.dir());
    admin.expect("/jobs", &["disk-replace", "succeeded"]);
    assert!(disk(first.dir()).is_none() && disk(second.dir()).is_some());
    replace(&disk(second.dir()).unwrap(), "");
    testkit::cluster::eventually("the removal", || disk(second.dir()).is_none());
}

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

    check_disks(&cluster);

    let path = format!("/nodes/{}", cli.json("node show n3")["node"]);
    let post =
        |session: &Session, path: &str, form: &str| session.request(path, &["-d", &session.csrf, "-d", form]).status;
    assert_eq!(post(&viewer, "/nodes/token", "unused="), 403);
    assert_eq!(post(&viewer, &path, "mode=maintenance"), 403);
    assert_eq!(post(&admin, &path, "mode=removing&name=n2"), 400);
    assert_eq!(cli.json("node show n3")["mode"], "in-service");
    assert_eq!(post(&admin, &path, "mode=maintenance&force=on"), 400);
    assert_eq!(post(&admin, &path, "mode=maintenance&force=on&confirm=confirm"), 303);
    assert_eq!(cli.json("node show n3")["mode"], "maintenance");

    cluster.node(3).kill().unwrap();
    admin.expect("/activity", &["nodes that did not answer: n3."]);
}
