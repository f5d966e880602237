//! Access that was withdrawn stays withdrawn: after other changes, rollbacks and recoveries, and in snapshots.

use std::fs;
use std::os::unix::fs::PermissionsExt;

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
fn report_knows_blocked_and_deleted_users() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.ok("user block bob");
        assert_eq!(readers(&cluster, "/finance/plan"), "ann carl");
        let uid = cli.json("user show carl")["uid"].clone();
        cli.ok("user delete carl");
        assert_eq!(cli.rows(&format!("fs access /finance/plan --user {uid}"))[0]["allowed"], false);
    });
}

#[test]
fn hard_link_in_a_closed_directory_lets_no_reader_write() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.all_ok(&[
            "fs acl /finance/plan --only user:carl=write",
            "fs mkdir -m 700 /closed",
            "fs ln /finance/plan /closed/plan",
        ]);
        assert!(may(&cluster, "carl", "cat /finance/plan") && !may(&cluster, "carl", "append /finance/plan"));
    });
}

#[test]
fn recreated_parent_is_exported_again() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.all_ok(&[
            "snapshot create monday",
            "fs rm -r --yes /finance",
            "snapshot restore monday /finance/payroll/june",
        ]);
        assert_eq!(cli.json("export show finance")["current_path"], "/finance");
    });
}

#[test]
fn recovery_leaves_an_export_open_that_was_created_again() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        cli.all_ok(&["policy create all --site cloud /", "backup run all"]);
        for line in ["export delete finance", "export create finance /finance"] {
            cli.ok(line);
            sim::cluster::sleep(std::time::Duration::from_secs(4));
        }
        let recovered = Cluster::formed(1).unwrap();
        let new = recovered.cli(1).in_dir(cluster.dir());
        new.ok("cluster recover --kit DIR/kit --no-adopt");
        assert_eq!(new.json("export show finance")["blocked"], serde_json::json!([]));
    });
}

#[test]
fn undo_gives_two_copies_of_one_version_their_own_permissions() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.all_ok(&["snapshot create monday", "fs ln /finance/plan /finance/alias"]);
        assert!(may(&cluster, "bob", "append /finance/plan"));
        cli.all_ok(&["snapshot rollback monday /finance/plan", "fs acl /finance/plan --only user:bob=write"]);
        assert!(may(&cluster, "bob", "append /finance/plan"));
        cli.ok("snapshot rollback monday /finance --changed-by bob");
        assert_eq!(readers(&cluster, "/finance/plan"), "ann bob");
        assert_eq!(readers(&cluster, "/finance/alias"), "ann bob carl");
    });
}

#[test]
fn directory_that_was_closed_and_removed_comes_closed_from_a_backup() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        cli.all_ok(&["policy create all --site cloud /", "backup run all"]);
        cli.all_ok(&["fs acl /finance/payroll --only group:payroll=write", "fs rm -r /finance/payroll"]);
        cli.ok("restore --kit DIR/kit --path /finance --to-cluster --overwrite /finance");
        assert_eq!(readers(&cluster, "/finance/payroll/june"), "ann");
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
fn removal_of_a_closed_file_does_not_reopen_its_snapshots() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.all_ok(&["snapshot create monday", "fs acl /finance/payroll --only group:payroll=write"]);
        cli.all_ok(&["snapshot create tuesday", "fs rm -r /finance/payroll", "snapshot delete tuesday"]);
        cli.ok("fs acl /finance/plan --only user:carl=read");
        assert!(may(&cluster, "bob", "rm /finance/plan"));
        assert_eq!(readers(&cluster, "--at monday /finance/plan"), "ann carl");
        assert_eq!(readers(&cluster, "--at monday /finance/payroll/june"), "ann");
        cli.ok("snapshot rollback monday /finance");
        assert_eq!(readers(&cluster, "/finance/plan"), "ann carl");
        assert_eq!(readers(&cluster, "/finance/payroll/june"), "ann");
    });
}

#[test]
fn access_report_covers_outer_exports() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.ok("export update finance --read-only");
        let report = cli.ok("fs access /finance/plan --user bob");
        assert!(report.contains(r#"is read-only, but export "all" allows it"#), "{report}");
    });
}

/// The export has no access list, like every export in a backup of release 0.3.0.
#[test]
fn export_that_only_its_acl_restricts_admits_the_same_people_after_a_recovery() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1).in_dir(cluster.dir());
        let restrict = "fs acl /office --only group:finance=write --only user:carl=read";
        cli.all_ok(&["fs mkdir /office", restrict, "export create office /office"]);
        assert!(may(&cluster, "ann", "append /office/plan"));
        assert_eq!(readers(&cluster, "/office/plan"), "ann bob carl");
        fs::create_dir(cluster.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        cli.all_ok(&["policy create all --site cloud /", "backup run all"]);

        let recovered = Cluster::formed(1).unwrap();
        let new = recovered.cli(1).in_dir(cluster.dir());
        new.ok("cluster recover --kit DIR/kit");
        let allowed = |action: &str| {
            let is_allowed = |user: &&str| {
                let verdicts = new.rows(&format!("fs access /office --user {user}"));
                verdicts.iter().any(|verdict| verdict["action"] == action && verdict["allowed"] == true)
            };
            ["ann", "bob", "carl", "dora"].into_iter().filter(is_allowed).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(new.json("export show office")["has_access_list"], false);
        assert_eq!([allowed("read"), allowed("create")], ["ann bob carl", "ann bob"]);

        // The first change derives a list. That gives Carl `write` already, but the ACL still lets him only read.
        let promotion = new.run("export update office --allow user:carl=write");
        promotion.assert_code(0).assert_stderr("fs acl /office --set user:carl=write --recursive");
        let advice = "fs acl /office --set user:dora=read --recursive";
        new.run("export update office --allow user:dora=read").assert_code(0).assert_stderr(advice);
        assert_eq!(new.json("export show office")["has_access_list"], true);
        new.run("export show office").assert_stdout("own permissions give only user:");
        assert_eq!([allowed("read"), allowed("create")], ["ann bob carl", "ann bob"]);
        new.ok(advice);
        assert_eq!([allowed("read"), allowed("create")], ["ann bob carl dora", "ann bob"]);
    });
}

const CLOSE: &str = "fs acl /finance/payroll --only group:payroll=write";

#[test]
fn rollback_reopens_nothing_unless_it_is_asked_to() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.all_ok(&["snapshot create monday", CLOSE, "fs acl /finance/plan --only user:carl=read"]);
        assert!(may(&cluster, "ann", "append /finance/plan"));
        let report = cli.ok("snapshot rollback monday /finance");
        assert_eq!(readers(&cluster, "/finance/payroll/june"), "ann");
        assert_eq!(readers(&cluster, "/finance/plan"), "ann carl");
        assert_eq!(cli.ok("fs cat /finance/plan"), "text");
        assert!(report.contains("/finance/payroll: access is not given back to user:carl, group:finance"), "{report}");
        assert!(cli.ok("snapshot rollback monday /finance").contains("nothing differs"));

        cli.all_ok(&["fs rm -r /finance/payroll", "snapshot restore monday /finance/payroll"]);
        assert_eq!(readers(&cluster, "/finance/payroll/june"), "ann", "as in the newest snapshot");
        let reopen = "snapshot rollback monday /finance --restore-permissions";
        let preview = cli.ok(&format!("{reopen} --dry-run"));
        assert!(preview.contains("/finance/payroll: access widens for user:carl, group:finance"), "{preview}");
        cli.ok(reopen);
        assert_eq!(readers(&cluster, "/finance/payroll/june"), "ann bob carl");
    });
}

#[test]
fn file_that_took_the_name_of_another_passes_on_only_its_withdrawals() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.all_ok(&["fs acl /finance/plan --only user:carl=read", "snapshot create monday"]);
        assert!(may(&cluster, "bob", "rm /finance/plan") && may(&cluster, "bob", "append /finance/plan"));
        cli.all_ok(&["fs acl /finance/plan --only group:finance=write", "snapshot rollback monday /finance"]);
        assert_eq!(readers(&cluster, "/finance/plan"), "ann");
    });
}

/// Backs up everything, and then closes `/finance/payroll`.
fn closed_after_a_backup() -> Cluster {
    let cluster = department(Cluster::formed(1).unwrap());
    let cli = cluster.cli(1).in_dir(cluster.dir());
    fs::create_dir(cluster.path("bucket")).unwrap();
    cli.add_site("file://DIR/bucket");
    cli.all_ok(&["policy create all --site cloud /", "backup run all", CLOSE]);
    cluster
}

#[test]
fn restore_from_a_backup_reopens_nothing_unless_it_is_asked_to() {
    simulate(|| {
        let cluster = closed_after_a_backup();
        let cli = cluster.cli(1).in_dir(cluster.dir());
        let restore = "restore --kit DIR/kit --path /finance/payroll --to-cluster";
        for (path, option) in [("/finance/payroll", " --overwrite"), ("/finance/copy", "")] {
            let run = cli.run(&format!("{restore} {path}{option}"));
            assert_eq!(readers(&cluster, &format!("{path}/june")), "ann", "{path}");
            run.assert_code(0).assert_stderr(&format!("{path}: access is not given back to user:carl"));
        }
        let run = cli.run(&format!("{restore} /finance/payroll --overwrite --restore-permissions"));
        run.assert_code(0).assert_stderr("access widens for user:carl");
        assert_eq!(readers(&cluster, "/finance/payroll/june"), "ann bob carl");
    });
}

#[test]
fn recovery_to_an_earlier_time_reopens_nothing() {
    simulate(|| {
        let cluster = closed_after_a_backup();
        let cli = cluster.cli(1);
        sim::cluster::sleep(std::time::Duration::from_secs(2));
        cli.ok("fs mkdir /later");
        let time = cli.json("fs stat /later")["mtime"].as_str().unwrap().to_owned();
        sim::cluster::sleep(std::time::Duration::from_secs(2));
        assert!(may(&cluster, "ann", "rm /finance/plan") && may(&cluster, "ann", "append /finance/plan"));
        cli.all_ok(&["fs acl /finance/plan --only user:carl=read", "backup run all"]);
        let recovered = Cluster::formed(1).unwrap();
        let new = recovered.cli(1).in_dir(cluster.dir());
        let run = new.run(&format!("cluster recover --kit DIR/kit --at {time}"));
        for (path, reader) in [("payroll/june", "ann"), ("plan", "carl")] {
            let reads = |user| new.rows(&format!("fs access /finance/{path} --user {user}"))[0]["allowed"] == true;
            assert_eq!([reader, "bob"].map(reads), [true, false], "{path}");
        }
        run.assert_code(0).assert_stderr("/finance/payroll: access is not given back to");
    });
}

/// What becomes of a file when another takes its name.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Former {
    /// It is still `/finance/plan` and `/finance/plan-2`.
    KeepsOtherLinks,
    Removed,
    Renamed,
}

const ONLY_FOR_CARL: &str = "fs acl /finance/secret --only user:carl=read";

/// Saves `/finance/secret` in the snapshot `monday` and in a backup. Then Ann replaces it with another file, to which the command
/// `closing` restricts access. Returns the time in between too.
fn replaced_by_a_closed_file(former: Former, closing: &str) -> (Cluster, String) {
    let cluster = department(Cluster::formed(1).unwrap());
    let cli = cluster.cli(1).in_dir(cluster.dir());
    fs::create_dir(cluster.path("bucket")).unwrap();
    cli.add_site("file://DIR/bucket");
    cli.all_ok(&["fs ln /finance/plan /finance/plan-2", "fs ln /finance/plan /finance/secret"]);
    if former != Former::KeepsOtherLinks {
        cli.all_ok(&["fs rm /finance/plan", "fs rm /finance/plan-2"]);
    }
    cli.all_ok(&["snapshot create monday", "policy create all --site cloud /", "backup run all"]);
    sim::cluster::sleep(std::time::Duration::from_secs(2));
    cli.ok("fs mkdir /later");
    let time = cli.json("fs stat /later")["mtime"].as_str().unwrap().to_owned();
    sim::cluster::sleep(std::time::Duration::from_secs(2));
    let removal = if former == Former::Renamed { "mv /finance/secret /finance/old" } else { "rm /finance/secret" };
    for line in [removal, "append /finance/secret", "append /finance/secret"] {
        assert!(may(&cluster, "ann", line), "{line}");
    }
    fs::write(cluster.path("private"), "new").unwrap();
    fs::set_permissions(cluster.path("private"), fs::Permissions::from_mode(0o600)).unwrap();
    cluster.cli_without_cluster().in_dir(cluster.dir()).ok(closing);
    (cluster, time)
}

#[test]
fn rollback_links_no_closed_name_to_an_open_file() {
    simulate(|| {
        let (cluster, _) = replaced_by_a_closed_file(Former::KeepsOtherLinks, ONLY_FOR_CARL);
        let cli = cluster.cli(1);
        for _ in 0..2 {
            cli.ok("snapshot rollback monday /finance");
            assert_eq!(cli.ok("fs cat /finance/secret"), "text");
            assert_eq!(readers(&cluster, "/finance/secret"), "ann carl");
            assert_eq!(readers(&cluster, "/finance/plan"), "ann bob carl");
        }
        // Names that are restricted alike stay linked.
        cli.all_ok(&["fs acl /finance/plan --only user:carl=read", "fs rm -r --yes /finance"]);
        cli.ok("snapshot rollback monday /");
        assert_eq!(readers(&cluster, "/finance/plan"), "ann carl");
        assert_eq!(cli.json("fs stat /finance/plan")["nlink"], 3);
    });
}

#[test]
fn restore_from_a_backup_heeds_the_file_at_each_hard_link() {
    simulate(|| {
        let (cluster, _) = replaced_by_a_closed_file(Former::KeepsOtherLinks, ONLY_FOR_CARL);
        let cli = cluster.cli(1).in_dir(cluster.dir());
        cli.run("restore --kit DIR/kit --path /finance --to-cluster /finance --overwrite").assert_code(0);
        assert_eq!(cli.ok("fs cat /finance/secret"), "text");
        assert_eq!(readers(&cluster, "/finance/secret"), "ann carl");
    });
}

#[test]
fn recovery_to_an_earlier_time_heeds_the_file_at_each_name() {
    for former in [Former::KeepsOtherLinks, Former::Renamed] {
        simulate(move || {
            let (cluster, time) = replaced_by_a_closed_file(former, ONLY_FOR_CARL);
            cluster.cli(1).ok("backup run all");
            let recovered = Cluster::formed(1).unwrap();
            let new = recovered.cli(1).in_dir(cluster.dir());
            new.run(&format!("cluster recover --kit DIR/kit --at {time}")).assert_code(0);
            assert_eq!(new.ok("fs cat /finance/secret"), "text");
            let reads = |user| new.rows(&format!("fs access /finance/secret --user {user}"))[0]["allowed"] == true;
            assert_eq!(["carl", "bob"].map(reads), [true, false], "{former:?}");
        });
    }
}

#[test]
fn undo_heeds_the_file_that_it_replaces() {
    for former in [Former::Removed, Former::Renamed, Former::KeepsOtherLinks] {
        simulate(move || {
            let (cluster, _) =
                replaced_by_a_closed_file(former, "--context ann-pc fs put -r DIR/private /finance/secret");
            let cli = cluster.cli(1);
            for _ in 0..2 {
                cli.ok("snapshot rollback monday /finance --changed-by ann");
                assert_eq!(cli.ok("fs cat /finance/secret"), "text", "{former:?}");
                assert_eq!(readers(&cluster, "/finance/secret"), "ann", "{former:?}");
            }
        });
    }
}

#[test]
fn recreated_parent_has_its_list() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.all_ok(&["fs acl /finance --set group:payroll=read --recursive", "snapshot create monday"]);
        cli.all_ok(&["export update finance --disallow user:carl", "fs rm -r --yes /finance"]);
        cli.ok("snapshot restore monday /finance/plan");
        assert!(may(&cluster, "bob", "cat /finance/plan") && !may(&cluster, "carl", "cat /finance/plan"));
    });
}

#[test]
fn restored_directory_has_its_list_before_its_files() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        // Each of these directories takes the job a few commits.
        let deep = format!("/finance{}", "/d".repeat(60));
        cli.all_ok(&["fs acl /finance --set group:payroll=read --recursive", &format!("fs mkdir -p {deep}")]);
        cli.all_ok(&["snapshot create monday", "export update finance --disallow user:carl"]);
        cli.all_ok(&["fs rm -r --yes /finance", "snapshot rollback monday / --detach"]);
        assert!((0..100).any(|_| may(&cluster, "bob", "cat /finance/plan")));
        assert!(!may(&cluster, "carl", "cat /finance/plan"));
        assert!(cli.try_ok(&format!("fs stat {deep}")).is_err(), "the job has ended too soon for this test");
    });
}

#[test]
fn inherited_entry_grants_only_below_its_directory() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.all_ok(&["fs mv /finance/payroll /payroll", "export update finance --allow user:dora=read"]);
        assert_eq!(readers(&cluster, "/payroll/june"), "ann");
        cli.ok("fs mv /payroll /finance/payroll");
        assert_eq!(readers(&cluster, "/finance/payroll/june"), "ann bob carl dora");
    });
}

#[test]
fn change_of_a_list_names_nested_exports_and_crossing_links() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.all_ok(&["export create payroll /finance/payroll --allow user:carl=read", "fs ln /finance/plan /plan"]);
        let advice = "fs acl /finance/payroll --set user:carl=read --recursive";
        let run = cli.run("export update finance --disallow user:carl");
        run.assert_code(0).assert_stderr(advice).assert_stderr("/finance/plan is also /plan");
        cli.ok(advice);
        assert_eq!(cli.rows("fs access /finance/payroll/june --user carl")[0]["allowed"], true);
    });
}

#[test]
fn what_leaves_a_closed_place_is_restored_for_its_owner_alone() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.all_ok(&["fs mkdir /finance/vault", "export create vault /finance/vault --allow user:ann=write"]);
        assert!(may(&cluster, "ann", "append /finance/vault/key"));
        cli.all_ok(&["snapshot create monday", "fs mv /finance/plan /finance/vault/plan"]);
        cli.all_ok(&["fs mv /finance/payroll /finance/vault/payroll", "snapshot rollback monday /finance"]);
        cli.ok("snapshot restore monday /finance/vault --to /finance/copy");
        let found = ["plan", "payroll/june", "copy/key"].map(|path| readers(&cluster, &format!("/finance/{path}")));
        assert_eq!(found, ["ann", "ann", ""]);
    });
}

#[test]
fn removal_of_an_entry_lets_nobody_in() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1);
        cli.ok("export update finance --allow user:bob=read");
        cli.fails("export update finance --disallow user:bob", "would widen access to user:bob=write");
        assert!(!may(&cluster, "bob", "append /finance/plan"));
    });
}

#[test]
fn standby_applies_the_lists_of_its_primary() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1).in_dir(cluster.dir());
        fs::create_dir(cluster.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        cli.ok("fs acl /finance/plan --set user:dora=read");
        cli.all_ok(&["policy create all --site cloud / --continuous 1s", "backup run all"]);
        let second = Cluster::formed(1).unwrap();
        let standby = second.cli(1).in_dir(cluster.dir());
        standby.ok("cluster follow --kit DIR/kit");
        let reads = |user: &str| standby.rows(&format!("fs access /finance/plan --user {user}"))[0]["allowed"] == true;
        assert_eq!(["bob", "carl", "dora"].map(reads), [true, true, false]);
        cli.ok("export update finance --disallow user:carl");
        eventually("the withdrawal", || !reads("carl"));
        standby.ok("cluster promote");
        assert_eq!(["bob", "carl", "dora"].map(reads), [true, false, false]);
    });
}

/// Only its list keeps Bob out of `/finance/payroll`.
fn nested_list() -> Cluster {
    let cluster = department(Cluster::formed(1).unwrap());
    cluster.cli(1).ok("export create payroll /finance/payroll --allow user:ann=write");
    cluster
}

#[test]
fn list_of_a_restored_directory_binds_its_earlier_snapshots() {
    simulate(|| {
        let cluster = nested_list();
        let remove = "fs rm -r --yes /finance/payroll";
        cluster.cli(1).all_ok(&["snapshot create monday", remove, "snapshot restore monday /finance/payroll", remove]);
        assert_eq!(readers(&cluster, "--at monday /finance/payroll/june"), "ann");
    });
}

#[test]
fn only_its_writers_rename_a_listed_directory() {
    simulate(|| {
        let cluster = nested_list();
        assert_eq!(["bob", "ann"].map(|user| may(&cluster, user, "mv /finance/payroll /finance/old")), [false, true]);
    });
}

#[test]
fn closing_a_directory_names_its_owner_and_crossing_links() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        assert!(may(&cluster, "bob", "ln /finance/payroll/june /finance/kept"));
        let run = cluster.cli(1).run("fs acl /finance/payroll --only user:carl=write").assert_code(0);
        run.assert_stderr("user:ann owns it").assert_stderr("/finance/payroll/june is also /finance/kept");
    });
}

#[test]
fn recovered_list_binds_the_earlier_directory_at_its_path() {
    simulate(|| {
        let cluster = department(Cluster::formed(1).unwrap());
        let cli = cluster.cli(1).in_dir(cluster.dir());
        fs::create_dir(cluster.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        cli.all_ok(&["policy create all --site cloud /", "backup run all", "fs rm -r /finance/payroll"]);
        cli.ok("export create payroll /finance/payroll --allow user:ann=write");
        let recovered = Cluster::formed(1).unwrap();
        let new = recovered.cli(1).in_dir(cluster.dir());
        sim::cluster::sleep(std::time::Duration::from_secs(5));
        new.ok("cluster recover --kit DIR/kit --no-adopt");
        let reads = |user| new.rows(&format!("fs access /finance/payroll/june --user {user}"))[0]["allowed"] == true;
        assert_eq!(["ann", "bob"].map(reads), [true, false]);
    });
}
