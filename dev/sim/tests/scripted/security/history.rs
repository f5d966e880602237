//! History outlasts an administrator.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use sim::cluster::{Cli, Cluster, PASSPHRASE, eventually, simulate, sleep};

use crate::support::{assert_same, files_under, write_random};

/// Adds the site `cloud` as a user would. Unlike [`Cli::add_site`], it leaves soft delete on.
fn protect(cluster: &Cluster, site_options: &str, policy_options: &str) -> Cli {
    let cli = cluster.cli(1).with_variables(&[("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned())]);
    fs::create_dir(cluster.path("bucket")).unwrap();
    cli.ok(&format!("site add cloud file://DIR/bucket{site_options}"));
    cli.all_ok(&["repo kit cloud --output DIR/kit", "fs mkdir /data"]);
    cli.ok(&format!("policy create p /data --site cloud{policy_options}"));
    cli
}

/// Replaces one file and adds another, and backs up. Returns a copy of what was backed up.
fn back_up(cli: &Cli, number: u32) -> PathBuf {
    let name = format!("file-{number}");
    write_random(&cli.dir().join(&name), 200_000);
    cli.all_ok(&[&format!("fs put DIR/{name} /data/changing"), &format!("fs mkdir /data/{name}"), "backup run p"]);
    cli.download("fs get -r /data")
}

fn numbers(cli: &Cli, line: &str) -> Vec<u64> {
    cli.rows(line).iter().map(|backup| backup["backup"].as_u64().unwrap()).collect()
}

fn alert(cli: &Cli, code: &str) -> Option<Value> {
    cli.run_json("status").last_row()["alerts"].as_array()?.iter().find(|alert| alert["code"] == code).cloned()
}

fn data_objects(cluster: &Cluster) -> BTreeSet<PathBuf> {
    files_under(&cluster.path("bucket/objects")).into_iter().collect()
}

#[test]
fn ordinary_expiry_raises_no_alert_and_frees_space_after_the_period() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = protect(&cluster, " --soft-delete 1s", " --keep-last 1");
        back_up(&cli, 1);
        let first = data_objects(&cluster);
        back_up(&cli, 2);
        back_up(&cli, 3);
        eventually("the purge", || {
            cli.ok("repo prune cloud --grace 0");
            first.is_disjoint(&data_objects(&cluster)) && numbers(&cli, "backup list --deleted").is_empty()
        });
        cli.exits(3, "backup undelete 1").assert_stderr("no backup 1");

        // A longer period applies at once.
        cli.ok("site update cloud --soft-delete 1h");
        back_up(&cli, 4);
        let newest = back_up(&cli, 5);
        cli.exits(0, "repo prune cloud --grace 0").assert_stdout("soft-deleted: 2 backups");
        cli.ok("status");

        cli.all_ok(&["policy delete p", "backup delete 5"]);
        cli.exits(1, "status").assert_stderr("backups_deleted cloud");
        cli.all_ok(&["backup undelete 5", "status", "repo check --kit DIR/kit --deleted --deep"]);
        assert_same(&newest, &cli.download("restore --kit DIR/kit --path /data"));
    });
}

#[test]
fn admin_cannot_shorten_history_unnoticed() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = protect(&cluster, "", "");
        (1..=4).for_each(|number| drop(back_up(&cli, number)));
        // All of them are then older than the new rule.
        sleep(Duration::from_secs(3));
        cli.all_ok(&["policy update p --keep-within 1s", "backup run p"]);
        assert_eq!(numbers(&cli, "backup list"), [5]);
        cli.exits(1, "status").assert_stderr("backups_deleted cloud");

        for number in numbers(&cli, "backup list --deleted") {
            cli.ok(&format!("backup undelete {number}"));
        }
        assert!(alert(&cli, "backups_deleted").is_none());
        cli.ok("repo prune cloud");
        cli.exits(1, "status").assert_stderr("backups_deleted cloud");

        for [setting, lower] in [["policy update p --keep-within", "1d"], ["site update cloud --soft-delete", "0s"]] {
            cli.all_ok(&[&format!("{setting} 30d"), &format!("{setting} {lower}")]);
            assert!(alert(&cli, "protection_lowered").is_some(), "{setting}");
            cli.ok(&format!("{setting} 30d"));
            assert!(alert(&cli, "protection_lowered").is_none(), "{setting}");
        }
    });
}
