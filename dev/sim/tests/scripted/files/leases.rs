//! Directory leases, as commands and backups see them.

use serde_json::Value;
use sim::cluster::{Cluster, simulate};
use types::{Change, Create, Outcome};

use crate::support::{Holder, create};

#[test]
fn incremental_backup_includes_buffered_file_with_lin_older_than_its_base() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = &cluster.cli(1);
        let [bucket, kit, passphrase] =
            ["bucket", "kit", "passphrase"].map(|name| cluster.path(name).display().to_string());
        std::fs::create_dir(&bucket).unwrap();
        std::fs::write(&passphrase, "public test passphrase\n").unwrap();
        cli.ok("fs mkdir -p /data/sub");
        cli.ok(&format!("site add local file://{bucket} --passphrase-file {passphrase}"));
        cli.ok(&format!("repo kit local --passphrase-file {passphrase} --output {kit}"));
        cli.ok("policy create daily --site local /data");

        let mut holder = Holder::new(&mut cluster);
        let Outcome::Lin(lin) = holder.log(Change::ReserveLins { count: 10 }) else { panic!("no reservation") };
        cli.ok("backup run daily");
        let directory = holder.lin("/data/sub");
        holder.lease(directory);
        let buffered = Create { lin: Some(lin), ..create(directory, "late") };
        holder.while_buffering(Change::Create(buffered), || cli.ok("backup run daily"));
        assert_eq!(cli.ok(&format!("repo cat --kit {kit} /data/sub/late")), "late");
        cli.ok("fsck");

        let listed: Value = serde_json::from_str(&cli.ok("--json fs leases /data")).unwrap();
        let fields = ["path", "mode", "label", "recalled"].map(|key| listed[key].to_string());
        assert_eq!(fields, [r#""/data/sub""#, r#""exclusive""#, r#""scripted holder""#, "false"]);
        assert_eq!(cli.ok("--json fs leases /data/su"), "");
    });
}

#[test]
fn silent_holder_keeps_its_changes_and_is_named_by_the_commands_that_it_concerns() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = &cluster.cli(1);
        std::fs::create_dir(cluster.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        cli.all_ok(&[
            "fs mkdir -p /home/sub/deep /other",
            "export create home /home",
            "user create laptop --role client --export home",
            "policy create other --site cloud /other",
        ]);
        let mut holder = Holder::new(&mut cluster);
        let directory = holder.lin("/home/sub/deep");
        holder.lease(directory);
        let names_holder =
            |command: &str| cli.exits(0, command).stderr.contains("(\"scripted holder\"), which did not answer");
        for command in
            ["quota set /other --inodes 9", "quota list", "quota show /other", "backup run other", "fs du /home"]
        {
            assert!(!names_holder(command), "{command}");
        }
        let laptop = cluster.cli_without_cluster();
        assert_eq!(laptop.json("--context laptop fs df")["snapshot_bytes"], Value::Null);
        // Together these wait for longer than a holder may ignore a recall.
        for command in ["snapshot create monday", "export update home --no-root-squash"] {
            assert!(names_holder(command), "{command}");
        }
        assert!(
            !holder
                .while_buffering(Change::Create(create(directory, "late")), || names_holder("snapshot create tuesday"))
        );
        assert_eq!(cli.ok("fs cat --at tuesday /home/sub/deep/late"), "late");
        assert!(names_holder("export delete home"));
    });
}

#[test]
fn quota_neither_waits_for_a_slow_holder_nor_rejects_its_changes() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = &cluster.cli(1);
        cli.ok("fs mkdir /slow");
        let mut holder = Holder::new(&mut cluster);
        let directory = holder.lin("/slow");
        holder.lease(directory);
        holder.get_allowance();

        cli.ok("quota set /slow --inodes 1");
        for name in ["first", "second", "last"] {
            holder.log(Change::Create(create(directory, name)));
        }
        assert_eq!(cli.ok("fs cat /slow/last"), "last");
    });
}
