//! Access that was withdrawn stays withdrawn: after other changes, rollbacks, recoveries and upgrades, and in snapshots.

use std::fs;

use sim::cluster::{Cluster, eventually, simulate};

/// Ann and Bob are in `finance`, whose export Carl may read. Only Ann is in `payroll`. Each can also come through `/`.
fn department(cluster: Cluster) -> Cluster {
    let cli = cluster.cli_without_cluster();
    cli.all_ok(&["group create finance", "group create payroll", "user create dora", "export create all /"]);
    for user in ["ann --group finance --group payroll", "bob --group finance", "carl"] {
        cli.ok(&format!("user create {user}"));
    }
    cli.ok("export create finance /finance --allow group:finance=write --allow user:carl=read");
    for user in ["ann", "bob", "carl", "dora"] {
        cli.ok(&format!("user create {user}-pc --role client --export all --run-as {user}"));
    }
    for line in ["mkdir /finance/payroll", "append /finance/payroll/june", "append /finance/plan"] {
        assert!(may(&cluster, "ann", line), "{line}");
    }
    cluster
}

/// Returns whether a user's `fs` command succeeds.
fn may(cluster: &Cluster, user: &str, line: &str) -> bool {
    cluster.cli_without_cluster().with_input(b"text").try_ok(&format!("--context {user}-pc fs {line}")).is_ok()
}

/// Returns those who can run `fs cat`. For a current file, `fs access` must agree.
fn readers(cluster: &Cluster, arguments: &str) -> String {
    let reads = |user: &&str| {
        let reads = may(cluster, user, &format!("cat {arguments}"));
        if arguments.starts_with('/') {
            let verdicts = cluster.cli(1).rows(&format!("fs access {arguments} --user {user}"));
            assert_eq!(verdicts[0]["allowed"], reads, "{user}: {verdicts:?}");
        }
        reads
    };
    ["ann", "bob", "carl", "dora"].into_iter().filter(reads).collect::<Vec<_>>().join(" ")
}

#[test]
fn change_of_a_list_touches_no_file_and_opens_nothing() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.all_ok(&["fs acl /finance/payroll --only group:payroll=write", "fs mkdir -m 777 /public"]);
        cluster.cli_without_cluster().fails("--context bob-pc fs mv /finance/plan /public/plan", "access lists");
        cli.fails("fs acl /finance/plan --remove user:bob", "would still admit user:bob");
        let before = cli.ok("--json fs ls -lR /finance");
        cli.ok("export update finance --allow group:finance=read --allow user:dora=write");
        assert_eq!(cli.ok("--json fs ls -lR /finance"), before);
        assert_eq!(readers(&cluster, "/finance/plan"), "ann bob carl dora");
        assert_eq!(readers(&cluster, "/finance/payroll/june"), "ann");
        assert!(may(&cluster, "dora", "append /finance/plan") && !may(&cluster, "ann", "append /finance/plan"));
        assert!(!may(&cluster, "ann", "rm /finance/payroll/june"));
    });
}

#[test]
fn withdrawal_outlasts_rollbacks_and_a_recovery() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1).in_dir(cluster.dir());
        // These ACLs name Carl themselves, so only the list can refuse him.
        cli.all_ok(&["fs acl /finance --set group:payroll=read --recursive", "snapshot create monday"]);
        cli.ok("export update finance --disallow user:carl");
        for damage in ["fs rm /finance/plan", "fs rm -r --yes /finance"] {
            cli.all_ok(&[damage, "snapshot rollback monday /"]);
            assert_eq!(readers(&cluster, "/finance/plan"), "ann bob", "after {damage}");
            assert_eq!(readers(&cluster, "--at monday /finance/plan"), "ann bob", "after {damage}");
        }
        fs::create_dir(cluster.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        cli.all_ok(&[
            "policy create all --site cloud /",
            "backup run all",
            "export update finance --allow user:ann=none --allow user:carl=read",
        ]);
        let recovered = Cluster::formed(1).unwrap();
        let new = recovered.cli(1).in_dir(cluster.dir());
        sim::cluster::sleep(std::time::Duration::from_secs(5));
        new.ok("cluster recover --kit DIR/kit --no-adopt");
        for (user, reads) in [("ann", false), ("bob", true), ("carl", false)] {
            assert_eq!(new.rows(&format!("fs access /finance/plan --user {user}"))[0]["allowed"], reads, "{user}");
        }
    });
}

#[test]
fn list_of_a_directory_that_no_backup_has_binds_no_new_file() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1).in_dir(cluster.dir());
        fs::create_dir(cluster.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        cli.all_ok(&["policy create all --site cloud /", "backup run all"]);
        // These directories use up more LINs than the recovery does.
        let path = "/d".repeat(200);
        cli.ok(&format!("export create late {path} --allow user:5=write"));
        let listed = cli.json(&format!("fs stat {path}"))["lin"].as_u64().unwrap();
        let recovered = Cluster::formed(1).unwrap();
        let new = recovered.cli(1).in_dir(cluster.dir());
        sim::cluster::sleep(std::time::Duration::from_secs(5));
        new.all_ok(&["cluster recover --kit DIR/kit --no-adopt", "fs mkdir /new"]);
        let next = new.json("fs stat /new")["lin"].as_u64().unwrap();
        assert!(next > listed, "LIN {listed} has a list, and the cluster has only reached {next}");
    });
}

#[test]
fn snapshots_need_todays_permissions_too() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.all_ok(&["snapshot create monday", "fs acl /finance/payroll --only group:payroll=write"]);
        assert_eq!(readers(&cluster, "--at monday /finance/payroll/june"), "ann");
        cli.all_ok(&["snapshot create tuesday", "fs rm -r /finance/payroll", "fs rm /finance/plan"]);
        assert!(may(&cluster, "bob", "mkdir /finance/payroll"));
        assert_eq!(readers(&cluster, "--at monday /finance/payroll/june"), "ann", "as in the newest snapshot");
        assert_eq!(readers(&cluster, "--at monday /finance/plan"), "ann bob carl");
        assert!(may(&cluster, "ann", "append /finance/plan"));
        cli.ok("fs acl /finance/plan --only user:bob=read");
        assert_eq!(readers(&cluster, "--at monday /finance/plan"), "ann bob", "like the file of the same name");
        cli.ok("export update all --no-snapshots");
        assert_eq!(readers(&cluster, "--at monday /finance/plan"), "");
    });
}

#[test]
fn raise_to_level_3_changes_nobodys_access() {
    simulate(|| {
        let cluster = Cluster::start_prepared(1, |node| node.set_variable("HOLDFAST_TEST_FORMAT_LEVEL", "2")).unwrap();
        cluster.form().unwrap();
        let cluster = department(cluster);
        let cli = cluster.cli(1);
        cli.all_ok(&["fs mkdir -m 755 /home", "fs mkdir -m 777 /home/dora", "export create home /home"]);
        cli.all_ok(&["fs acl /finance/payroll --only group:payroll=write", "snapshot create monday"]);
        cli.fails("export update finance --allow user:dora=read", "cluster upgrade --to 3");
        cli.ok("export update finance --allow group:finance=read --disallow user:carl");
        let check = || {
            assert_eq!(readers(&cluster, "/finance/plan"), "ann bob");
            assert_eq!(readers(&cluster, "/finance/payroll/june"), "ann");
            assert!(may(&cluster, "dora", "append /home/dora/file") && !may(&cluster, "bob", "append /finance/plan"));
        };
        check();
        eventually("the raise", || cli.try_ok("cluster upgrade --to 3").is_ok());
        check();
        assert_eq!(cli.json("export show finance")["has_access_list"], true);

        // The derived list has this entry already, but the ACL lets the group only read.
        let promotion = cli.run("export update finance --allow group:finance=write");
        promotion.assert_code(0).assert_stderr("fs acl /finance --set group:finance=write --recursive");
        let advice = "fs acl /finance --set user:dora=read --recursive";
        cli.run("export update finance --allow user:dora=read").assert_code(0).assert_stderr(advice);
        cli.run(advice).assert_code(0).assert_stderr("/finance/payroll is private or restricted");
        assert_eq!(readers(&cluster, "/finance/plan"), "ann bob dora");
        assert_eq!(readers(&cluster, "/finance/payroll/june"), "ann");
        cli.ok("snapshot rollback monday /finance");
        assert_eq!(readers(&cluster, "/finance/plan"), "ann bob");
    });
}
