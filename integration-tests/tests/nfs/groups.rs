//! Groups from the node's NSS.

use nfs3_types::nfs3::nfsstat3::NFS3ERR_ACCES;
use nfs3_types::nfs3::{Nfs3Option, nfs_fh3, sattr3};
use testkit::cluster::{Cluster, free_ports};

use super::Fixture;
use super::client::{Client, mode};
use crate::support::accounts::{self, LAST_GROUP};

const DESIGN: u32 = 5000;

fn group(gid: u32, permissions: u32) -> sattr3 {
    sattr3 { gid: Nfs3Option::Some(gid), ..mode(permissions) }
}

/// Creates a set-group-ID directory that only the members of a group may use.
fn group_directory(root: &Client, parent: &nfs_fh3, gid: u32) -> nfs_fh3 {
    let directory = root.mkdir(parent, &gid.to_string()).unwrap();
    root.set_attributes(&directory, group(gid, 0o2070)).unwrap();
    directory
}

#[test]
fn manage_gids_replaces_the_groups_that_a_client_asserts() {
    let dir = tempfile::tempdir().unwrap();
    let Some(wrapper) = accounts::wrapper(dir.path()) else { return };
    let ports = free_ports(3).unwrap();
    let cluster = Cluster::start_prepared(3, |node| {
        let port = ports[node.number() - 1];
        let manage_gids = node.number() == 2;
        node.configure(&format!("[nfs]\nlisten = \"127.0.0.1:{port}\"\nmanage_gids = {manage_gids}\n")).unwrap();
        node.run_through(&wrapper);
    });
    let fixture = Fixture { cluster: cluster.unwrap(), ports };
    fixture.cluster.form().unwrap();
    let home = fixture.export("home");
    let root = fixture.client(1, 0);
    let [design, last, wheel] = [DESIGN, LAST_GROUP, 10].map(|gid| group_directory(&root, &home, gid));

    let create = |node, uid, groups: &[u32]| {
        fixture.client(node, uid).with_groups(groups).create(&design, &format!("{node}-{uid}"), 0o600).map(drop)
    };
    assert_eq!(create(1, 1000, &[]), Err(NFS3ERR_ACCES), "by default, the node's groups do not count");
    assert_eq!(create(1, 1001, &[DESIGN]), Ok(()));
    assert_eq!(create(2, 1000, &[]), Ok(()));
    assert_eq!(create(2, 1001, &[DESIGN]), Err(NFS3ERR_ACCES));
    assert_eq!(create(2, 4242, &[DESIGN]), Err(NFS3ERR_ACCES), "an unknown user has no groups");
    fixture.client(2, 4242).create(&home, "public", 0o600).unwrap();

    // The state machine checks the create and the chgrp, and the gateway the read.
    let busy = fixture.client(2, 1002);
    busy.create(&last, "file", 0o600).unwrap();
    let own = busy.create(&home, "own", 0o600).unwrap();
    busy.set_attributes(&own, group(LAST_GROUP, 0o600)).unwrap();
    assert_eq!(busy.read(&root.create(&last, "shared", 0o040).unwrap()), Ok(Vec::new()));
    assert_eq!(fixture.client(2, 1003).stat(&home).map(drop), Err(NFS3ERR_ACCES));
    assert!(fixture.cluster.nodes()[1].log().contains("too many groups"));

    fixture.cluster.cli(1).ok("export update home --root-squash");
    assert_eq!(fixture.client(2, 0).create(&wheel, "file", 0o600), Err(NFS3ERR_ACCES));
}
