//! History outlasts an administrator.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use repo::names::BOOTSTRAP_NAME;
use repo::{Bootstrap, Secret, WriterKeys};
use serde_json::Value;
use testkit::cluster::{Cli, Cluster, PASSPHRASE, eventually};
use types::{Generation, RepositoryId, Site};
use wire::{Endpoint, v1};

use crate::support::{PROMPT_ALERTS, Webhook, assert_same, files_under, nodes_with_clocks, write_random};

/// Adds the site `cloud` as a user would. Unlike [`Cli::add_site`], it leaves soft delete on.
fn protect(cluster: &Cluster) -> Cli {
    let cli = cluster.cli(1).with_variables(&[("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned())]);
    fs::create_dir(cluster.path("bucket")).unwrap();
    cli.ok("site add cloud file://DIR/bucket");
    cli.all_ok(&["repo kit cloud --output DIR/kit", "fs mkdir /data"]);
    cli.ok("policy create p /data --site cloud");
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

/// Adds a site for a repository under other keys, for which all of its objects are garbage. The CLI cannot ask for that.
fn add_with_other_keys(cluster: &Cluster, directory: &str, repository: RepositoryId, object: &str) -> String {
    let keys = WriterKeys { data_public: [1; 32], metadata: Secret::new([2; 32]), digest: Secret::new([3; 32]) };
    let url = format!("file://{}", cluster.path(directory).display());
    let mut site = Site::proposed("again".to_owned(), url, repository, Generation(1));
    site.data_key_public = keys.data_public;
    site.keys_fingerprint = keys.fingerprint();
    site.settings.soft_delete_seconds = Some(0);
    let request = v1::AddSiteRequest {
        site: Some(site.into()),
        objects: vec![v1::NewObject { name: object.to_owned(), bytes: Bootstrap::new(repository).encode() }],
        metadata_key: vec![2; 32].into(),
        digest_key: vec![3; 32].into(),
        ..Default::default()
    };
    let add = async { Endpoint::Unix(cluster.nodes()[0].socket()).connect().await.unwrap().sites().add(request).await };
    tokio::runtime::Runtime::new().unwrap().block_on(add).unwrap_err().message().to_owned()
}

#[test]
fn kit_restores_every_backup_after_the_worst_that_an_admin_can_do() {
    const JUMP_HOURS: i32 = 10 * 24;
    let Some((mut cluster, clocks)) = nodes_with_clocks(1, PROMPT_ALERTS) else { return };
    let cli = protect(&cluster);
    let kept = Webhook::subscribe(&cli, "kept");
    let silenced = Webhook::subscribe(&cli, "silenced");
    let trees = [1, 2, 3].map(|number| back_up(&cli, number));
    cli.all_ok(&["backup hold 1", "snapshot create monday", "user create thief --role admin --output DIR/thief"]);
    cli.exits(0, "status").assert_stdout("Site cloud has no Object Lock").assert_stdout("can destroy its backups");
    cli.exits(0, "site test cloud").assert_stderr("can destroy its backups");
    let repository = cli.json("site show cloud")["repository"].as_str().unwrap().parse().unwrap();
    let objects = data_objects(&cluster);

    let attack = |lines: &[&str]| {
        for line in lines {
            cluster.cli_without_cluster().ok(&format!("--config DIR/thief/config.toml {line}"));
        }
    };
    attack(&["notify delete silenced", "site update cloud --soft-delete 0s", "fs rm -r /data", "fs mkdir /data"]);
    silenced.wait_for("firing", "notification_removed silenced");
    kept.wait_for("firing", "protection_lowered cloud");
    attack(&["snapshot delete monday", "policy update p --keep-last 1", "backup run p --accept-shrunk"]);
    attack(&["policy delete p", "backup release 1", "backup delete 1 2 3 4", "repo prune cloud --grace 0"]);
    cli.exits(1, "status").assert_stderr("backups_deleted cloud").assert_stdout("4 backups were deleted");
    kept.wait_for("firing", "backups_deleted cloud");

    clocks[0].set_offset(JUMP_HOURS);
    eventually("the jump", || alert(&cli, "clock_jumped").is_some());
    let wrong_time = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(JUMP_HOURS.into());
    attack(&[&format!("cluster accept-time {wrong_time:.0}"), "backup delete 1", "repo prune cloud --grace 0"]);
    assert_eq!(numbers(&cli, "backup list"), [0; 0]);
    assert_eq!(numbers(&cli, "backup list --deleted"), [4, 3, 2, 1]);
    attack(&["backup undelete 2"]);
    assert_eq!(numbers(&cli, "backup list"), [2]);
    attack(&["backup delete 2", "repo prune cloud --grace 0"]);

    assert!(add_with_other_keys(&cluster, "bucket", repository, BOOTSTRAP_NAME).contains("already holds"));
    attack(&["site remove cloud"]);
    cli.fails("site add cloud file://DIR/bucket --soft-delete 0s", "already holds a repository");
    for directory in ["bucket", "bucket/mirror"] {
        assert!(add_with_other_keys(&cluster, directory, repository, BOOTSTRAP_NAME).contains("already holds"));
    }
    assert!(add_with_other_keys(&cluster, "", repository, "bucket/commits/x").contains("first objects"));
    cli.exits(1, "status").assert_stderr("backups_deleted cloud");
    assert_eq!(kept.reports("resolved", "backups_deleted"), [] as [Value; 0]);

    cluster.destroy().unwrap();
    let offline = cluster.cli_without_cluster();
    offline.ok("repo sweep --kit DIR/kit --grace 0");
    for key in ["keys", "mirror/keys"] {
        fs::remove_dir_all(cluster.path("bucket").join(key)).unwrap();
    }
    assert!(objects.is_subset(&data_objects(&cluster)));
    offline.fails("restore --kit DIR/kit DIR/nothing", "4 deleted backups can still be restored");
    offline.exits(0, "repo list --kit DIR/kit").assert_stderr("repo list --deleted");
    let deleted = offline.rows("repo list --kit DIR/kit --deleted");
    assert!(deleted.len() == 4 && deleted.iter().all(|backup| backup["purge_time"].is_string()), "{deleted:?}");
    for (number, tree) in (1..).zip(&trees) {
        assert_same(tree, &offline.download(&format!("restore --kit DIR/kit --backup {number} --path /data")));
    }

    let replacement = Cluster::formed(1).unwrap();
    let new = replacement.cli(1).in_dir(cluster.dir());
    new.fails("cluster recover --kit DIR/kit", "--deleted");
    new.ok(&format!("cluster recover --kit DIR/kit --deleted --at {}", deleted[1]["time"].as_str().unwrap()));
    assert!(new.bytes("fs cat /data/changing") == fs::read(trees[2].join("changing")).unwrap());
    assert_eq!(numbers(&new, "backup list"), [3]);
}
