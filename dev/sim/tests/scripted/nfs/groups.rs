//! Group quotas.

use nfs3_types::nfs3::nfsstat3::NFS3ERR_DQUOT;
use nfs3_types::nfs3::stable_how::UNSTABLE;
use nfs3_types::nfs3::{Nfs3Option, nfs_fh3, sattr3};
use sim::cluster::{eventually, simulate};

use super::Fixture;
use super::client::{Client, mode};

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
fn group_quota_limits_writes_creates_and_chgrp() {
    simulate(|| {
        let fixture = Fixture::new(1);
        let cli = fixture.cluster.cli(1);
        let home = fixture.export("home");
        let design = group_directory(&fixture.client(1, 0), &home, DESIGN);
        cli.ok("quota set --group 5000 --bytes 1000B --inodes 3");
        eventually("the quota to be counted", || cli.json("quota list")["state"] == "enforced");

        let ada = fixture.client(1, 1000).with_groups(&[DESIGN]);
        let file = ada.create(&design, "file", 0o600).unwrap();
        assert_eq!(ada.write(&file, 0, &[1; 1001], UNSTABLE), Err(NFS3ERR_DQUOT));
        ada.write(&file, 0, &[1; 1000], UNSTABLE).unwrap();
        let own = ada.create(&home, "own", 0o600).unwrap();
        ada.write(&own, 0, &[1; 2000], UNSTABLE).unwrap();
        assert_eq!(ada.set_attributes(&own, group(DESIGN, 0o600)), Err(NFS3ERR_DQUOT));
        ada.create(&design, "third", 0o600).unwrap();
        assert_eq!(ada.create(&design, "fourth", 0o600), Err(NFS3ERR_DQUOT));
        assert_eq!(cli.json("quota show --group 5000")["bytes_used"], 1000);
    });
}
