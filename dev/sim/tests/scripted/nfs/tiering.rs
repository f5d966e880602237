//! Tiered files over NFS.

use std::fs;
use std::time::Duration;

use nfs3_types::nfs3::nfsstat3::NFS3ERR_IO;
use sim::cluster::{simulate, wait_for};

use super::Fixture;

#[test]
fn tiered_file_is_read_from_any_site_that_has_it() {
    simulate(|| {
        let fixture = Fixture::new(1);
        let home = fixture.export("home");
        let dir = fixture.cluster.dir().display().to_string();
        let mut data = vec![0; 300_000];
        testkit::seed().fill(&mut data);
        fs::write(fixture.cluster.path("file"), &data).unwrap();
        fs::write(fixture.cluster.path("passphrase"), "correct horse battery\n").unwrap();
        fixture.cluster.cli(1).ok(&format!("fs put {dir}/file /home"));
        for site in ["a", "b"] {
            fs::create_dir(fixture.cluster.path(site)).unwrap();
            fixture.cluster.cli(1).ok(&format!(
                "site add {site} file://{dir}/{site} --passphrase-file {dir}/passphrase --soft-delete 0s"
            ));
            fixture
                .cluster
                .cli(1)
                .ok(&format!("repo kit {site} --output {dir}/{site}.kit --passphrase-file {dir}/passphrase"));
        }
        fixture.cluster.cli(1).ok("policy create p --site a --site b /home");
        fixture.cluster.cli(1).ok("backup run p");
        fixture.cluster.cli(1).ok(&format!("fs tier /home --kit {dir}/a.kit --kit {dir}/b.kit"));
        // Site b must keep the block although it is tiered to a, and no backup has it any more.
        for command in
            ["fs mkdir /other", "policy update p /other --keep-last 1", "backup run p", "repo prune b --grace 0s"]
        {
            fixture.cluster.cli(1).ok(command);
        }
        let is_deleted =
            || fixture.cluster.cli(1).ok("--json cluster status").find("\"block_bytes\":0").ok_or("a replica is left");
        wait_for("the replicas to be deleted", Duration::from_mins(2), is_deleted).unwrap();

        let rename = |from: &str, to: &str| fs::rename(fixture.cluster.path(from), fixture.cluster.path(to)).unwrap();
        let client = fixture.client(1, 0);
        let file = client.lookup(&home, "file").unwrap();
        rename("a", "a.lost");
        rename("b", "b.away");
        assert_eq!(client.read(&file), Err(NFS3ERR_IO));
        rename("b.away", "b");
        assert!(client.read(&file).unwrap() == data);
        fixture.cluster.cli(1).ok("fs recall /");
        fixture.cluster.cli(1).ok("policy update p --site b");
        fixture.cluster.cli(1).ok("site remove a");
    });
}
