//! Directory leases, as commands and backups see them.

use serde_json::Value;
use testkit::cluster::Cluster;
use types::{Change, Create, Outcome};

use crate::support::{Holder, create};

#[test]
fn incremental_backup_includes_buffered_file_with_lin_older_than_its_base() {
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
    let status = || cli.command("status /data/sub/later").output().unwrap().stdout;
    assert!(!holder.while_buffering(Change::Create(create(directory, "later")), status).is_empty());
}

#[test]
fn du_of_a_client_includes_what_is_buffered_in_its_tree_and_disturbs_no_other() {
    let mut cluster = Cluster::formed(1).unwrap();
    cluster.cli(1).all_ok(&[
        "fs mkdir -p /home/sub/deep /home/other",
        "export create home /home",
        "user create laptop --role client --export home",
    ]);
    let mut holder = Holder::new(&mut cluster);
    let directory = holder.lin("/home/sub/deep");
    holder.lease(directory);
    let laptop = cluster.cli_without_cluster();
    // The holder does not answer now, so a flush request would cost it its lease.
    laptop.ok("--context laptop fs du /other");
    let total = || laptop.run_json("--context laptop fs du /").last_row();
    assert_eq!(holder.while_buffering(Change::Create(create(directory, "late")), total)["bytes"], 4);
    assert_eq!(laptop.json("--context laptop fs df")["snapshot_bytes"], Value::Null);
}
