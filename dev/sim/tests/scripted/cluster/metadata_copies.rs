//! The copies of the metadata on the volumes, and what is rebuilt from them
//! (docs/protocols/storage-cluster.md#copies-of-the-metadata).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io};

use memchr::memmem::find;
use runtime::{FileHook, FileOperation};
use sim::cluster::patient::eventually;
use sim::cluster::{Cli, Cluster, simulate, sleep};
use sim::disk::Timing;

use super::damaged_metadata::{
    damage_entry, damage_family, flip_bit, remove_copy, store_and_shorten_logs, until_stored,
};
use super::rollbacks::copy;
use super::runbooks::{put, shell};
use crate::backup::bucket::{Bucket, Refusal};
use crate::remedies::Admin;
use crate::support::runbooks::{assert_stored, blocks, start, stop, until_copies, until_healthy};
use crate::support::{assert_same, files_under};

/// The lag that a copy normally stays within.
const LAG: Duration = Duration::from_secs(5);

fn has_copy(cluster: &Cluster, node: usize) -> bool {
    cluster.path(&format!("n{node}/volume/metadata/label")).exists()
}

/// Forms a cluster of one node with the disks `n1/volume` and `n1/second`.
fn lone_node() -> Cluster {
    let cluster = Cluster::formed(1).unwrap();
    fs::create_dir(cluster.path("n1/second")).unwrap();
    cluster.cli(1).ok("disk add DIR/n1/second");
    until_copies(&cluster.cli(1), 2);
    cluster
}

fn lose_system_disk(cluster: &mut Cluster, node: usize) {
    cluster.node(node).kill().unwrap();
    fs::remove_dir_all(cluster.path(&format!("n{node}/data"))).unwrap();
}

/// Starts the first node with these options, in which `DIR` stands for the cluster's directory.
fn launch(cluster: &mut Cluster, options: &str) {
    let options = options.replace("DIR", cluster.dir().to_str().unwrap());
    // The admin socket may open before a refusal.
    let _started = cluster.node(1).start_with(&options.split(' ').collect::<Vec<_>>());
}

/// Imports disks on the first node, and returns the report.
#[track_caller]
fn import(cluster: &mut Cluster, options: &str) -> String {
    launch(cluster, options);
    let cli = cluster.cli(1);
    eventually("the import", || !cluster.node(1).is_running() || cli.try_ok("fs ls /").is_ok());
    assert_eq!(cluster.node(1).failure().map(|failure| failure.to_string()), None);
    fs::read_to_string(cluster.path("n1/data/repair-report.txt")).unwrap()
}

/// Checks that an import ends without a change to the node's first disk, and returns its error.
#[track_caller]
fn try_import(cluster: &mut Cluster, options: &str) -> Option<String> {
    copy(cluster, "n1/volume", "before");
    launch(cluster, options);
    eventually("the node to exit", || !cluster.node(1).is_running());
    assert_same(&cluster.path("before"), &cluster.path("n1/volume"));
    assert!(!cluster.path("n1/data/identity.toml").exists());
    cluster.node(1).failure().map(|failure| failure.to_string())
}

#[track_caller]
fn assert_refused(cluster: &mut Cluster, options: &str, reason: &str) {
    let failure = try_import(cluster, options).unwrap();
    assert!(failure.contains("code 64:") && failure.contains(reason), "{failure}");
}

fn tables_of_copy(cluster: &Cluster, volume: &str) -> Vec<PathBuf> {
    let mut tables = files_under(&cluster.path(&format!("{volume}/metadata")));
    tables.retain(|path| path.extension().is_some_and(|kind| kind == "sst"));
    tables
}

/// Gives a cluster a site, an account, a share, a snapshot and a backup.
fn set_up_office(cli: &Cli) {
    fs::create_dir(cli.dir().join("bucket")).unwrap();
    cli.add_site("file://DIR/bucket");
    put(cli, "saved");
    cli.all_ok(&[
        "user create ann --password-file DIR/passphrase",
        "fs mkdir /office",
        "export create office /office",
        "snapshot create monday",
        "policy create daily --site cloud /",
        "backup run daily",
    ]);
}

#[test]
fn server_survives_the_loss_of_its_system_disk() {
    simulate(|| {
        let [look, go_on, check] = blocks("A lost system disk");
        let options = |line: &str| {
            let line = line.strip_prefix("holdfastd --config node.toml ").unwrap();
            line.replace("/srv/disk1", "DIR/n1/volume")
                .replace("/srv/disk2", "DIR/n1/second")
                .replace("nas.kit", "DIR/kit")
        };
        let mut cluster = lone_node();
        let (cli, context) = (cluster.cli(1), cluster.cli_without_cluster().clone());
        set_up_office(&cli);
        put(&cli, "unsaved");
        sleep(LAG);
        let secrets = files_under(&cluster.path("n1/data/keystore"));
        let secrets: Vec<_> =
            secrets.iter().filter(|path| path.is_file()).map(|path| fs::read(path).unwrap()).collect();
        let old_key = fs::read(cluster.path("n1/data/keystore/node.key")).unwrap();
        lose_system_disk(&mut cluster, 1);
        for path in files_under(&cluster.path("n1/volume")).into_iter().filter(|path| path.is_file()) {
            let bytes = fs::read(&path).unwrap();
            assert!(secrets.iter().all(|secret| find(&bytes, secret).is_none()), "{} has a secret", path.display());
        }

        assert_eq!(try_import(&mut cluster, &options(look[0])), None);
        let report = import(&mut cluster, &options(go_on[0]));
        assert!(!report.contains("again") && !report.contains("authority"), "{report}");
        assert_ne!(fs::read(cluster.path("n1/data/keystore/node.key")).unwrap(), old_key);
        let backup = cli.json("backup run daily");
        ["saved", "unsaved"].into_iter().for_each(|name| assert_stored(&context, name));
        assert!(cli.ok("snapshot list").contains("monday") && cli.ok("export list").contains("office"));
        assert!(backup["base"].is_u64() && backup["bytes_read"].as_u64().unwrap() < 150_000, "{backup}");
        shell(&cli, &check);
        until_healthy(&cli, &["n1"]);
        until_copies(&cli, 2);
        assert!(!cli.run("status").text().contains("secrets_missing"));

        // The option may stay in place, and the next loss is survived as well.
        put(&cli, "afterwards");
        stop(&mut cluster, &[1]);
        import(&mut cluster, &options(go_on[0]));
        assert_eq!(cli.rows("cluster holds").len(), 0);
        stop(&mut cluster, &[1]);
        lose_system_disk(&mut cluster, 1);
        import(&mut cluster, &options(go_on[0]));
        assert_stored(&context, "afterwards");
    });
}

#[test]
fn import_without_the_kit_names_what_to_set_up_again() {
    simulate(|| {
        let mut cluster = lone_node();
        let cli = cluster.cli(1);
        set_up_office(&cli);
        sleep(LAG);
        lose_system_disk(&mut cluster, 1);
        let report = import(&mut cluster, "--import DIR/n1/second");
        for gap in ["new certificate authority", "credentials again: cloud.", "SMB passwords of: ann."] {
            assert!(report.contains(gap), "{report}");
        }
        assert_stored(&cli, "saved");
        let [again] = blocks("An import without the kit");
        shell(&cli, &[&again.join("\n").replace("nas.kit", "DIR/kit")]);
        cli.ok("user passwd ann --password-file DIR/passphrase");
        put(&cli, "afterwards");
        eventually("a backup", || cli.try_ok("backup run daily").is_ok());
        cli.all_ok(&["cluster holds --release metadata_repaired", "fsck"]);
        until_healthy(&cli, &["n1"]);
    });
}

#[test]
fn tiered_files_need_the_kit_and_stay_readable_with_it() {
    simulate(|| {
        let mut cluster = lone_node();
        let cli = cluster.cli(1);
        set_up_office(&cli);
        cli.ok("fs tier /saved --kit DIR/kit");
        sleep(LAG);
        lose_system_disk(&mut cluster, 1);
        assert_refused(&mut cluster, "--import DIR/n1/second", "tiered files");
        import(&mut cluster, "--import DIR/n1/second --kit DIR/kit");
        assert_stored(&cli, "saved");
    });
}

#[test]
fn instant_recovery_needs_the_kit_and_goes_on_with_it() {
    simulate(|| {
        let mut old = Cluster::formed(1).unwrap();
        let bucket = Bucket::add(&old.cli(1), "");
        put(&old.cli(1), "saved");
        old.cli(1).all_ok(&["policy create daily --site cloud /", "backup run daily"]);
        old.node(1).kill().unwrap();
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1).in_dir(old.dir());
        bucket.refuse(|request| {
            (request.name.starts_with("objects/") && request.length > 50_000).then_some(Refusal::Stalled)
        });
        cli.ok("cluster recover --kit DIR/kit --credentials-file DIR/credentials --instant");
        sleep(LAG);
        lose_system_disk(&mut cluster, 1);
        bucket.accept_all();
        assert_refused(&mut cluster, "--import DIR/n1/volume", "An instant recovery");
        import(&mut cluster, &format!("--import DIR/n1/volume --kit {}", old.path("kit").display()));
        assert_stored(&cli, "saved");
    });
}

#[test]
fn disks_that_are_older_than_the_backup_need_consent() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        set_up_office(&cli);
        sleep(LAG);
        copy(&cluster, "n1/volume", "old");
        put(&cli, "later");
        cli.ok("backup run daily");
        lose_system_disk(&mut cluster, 1);
        copy(&cluster, "old", "n1/volume");
        assert_refused(&mut cluster, "--import DIR/n1/volume --kit DIR/kit", "newer than these disks");
    });
}

#[test]
fn disk_that_an_import_has_lacked_is_added_later() {
    simulate(|| {
        let mut cluster = lone_node();
        let cli = cluster.cli(1);
        let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
        for name in names {
            fs::create_dir(cluster.path(name)).unwrap();
            cli.ok(&format!("fs mkdir /{name}"));
            put(&cli, &format!("{name}/file"));
        }
        sleep(LAG);
        lose_system_disk(&mut cluster, 1);
        import(&mut cluster, "--import DIR/n1/volume --accept-loss");
        eventually("the advice", || cli.run("status").text().contains("holdfast disk add DIR"));
        assert!(names.iter().any(|name| cli.try_ok(&format!("fs cat /{name}/file")).is_err()));
        cli.ok("disk add DIR/n1/second");
        until_healthy(&cli, &["n1"]);
        stop(&mut cluster, &[1]);
        start(&mut cluster, &[1]);
        names.into_iter().for_each(|name| until_stored(&cluster, 1, &format!("{name}/file")));
    });
}

#[test]
fn unsuitable_disks_are_refused_unchanged() {
    simulate(|| {
        let mut cluster = Cluster::start(2).unwrap();
        [1, 2]
            .into_iter()
            .for_each(|node| _ = cluster.cli(node).ok(&format!("cluster init --bootstrap-expect 1 --name c{node}")));
        let cli = cluster.cli(1);
        [1, 2].into_iter().for_each(|node| until_copies(&cluster.cli(node), 1));
        fs::create_dir(cluster.path("n1/second")).unwrap();
        cli.ok("disk add DIR/n1/second");
        until_copies(&cli, 2);
        set_up_office(&cli);
        stop(&mut cluster, &[1, 2]);
        copy(&cluster, "n1/volume/metadata", "outdated");
        start(&mut cluster, &[1]);
        put(&cli, "latest");
        stop(&mut cluster, &[1]);
        lose_system_disk(&mut cluster, 1);

        let both = "--import DIR/n1/volume --import DIR/n1/second";
        assert_refused(&mut cluster, "--import DIR/n1/volume", "is missing");
        assert_refused(&mut cluster, "--import DIR/bucket", "holds no Holdfast volume");
        assert_refused(&mut cluster, &format!("{both} --import DIR/n2/volume"), "different clusters");
        assert_refused(&mut cluster, &format!("{both} --import DIR/before"), "one is a clone");
        assert_refused(&mut cluster, &format!("{both} --kit DIR/passphrase"), "not a recovery kit");

        copy(&cluster, "n1/second/metadata", "intact");
        copy(&cluster, "outdated", "n1/volume/metadata");
        tables_of_copy(&cluster, "n1/second").iter().for_each(|table| flip_bit(table, 10));
        assert_refused(&mut cluster, both, "has seen later changes");
        tables_of_copy(&cluster, "n1/volume").iter().for_each(|table| flip_bit(table, 10));
        assert_refused(&mut cluster, both, "--reuse-volumes");

        copy(&cluster, "intact", "n1/second/metadata");
        import(&mut cluster, both);
        assert_stored(&cli, "latest");
    });
}

#[test]
fn new_cluster_does_not_overwrite_a_disk_that_has_only_small_files() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        fs::write(cluster.path("note"), "stored in the metadata").unwrap();
        cli.ok("fs put note /note");
        sleep(LAG);
        lose_system_disk(&mut cluster, 1);
        start(&mut cluster, &[1]);
        cli.fails("cluster init --bootstrap-expect 1 --name new", "--import");
        stop(&mut cluster, &[1]);
        import(&mut cluster, "--import DIR/n1/volume");
        assert_stored(&cli, "note");
    });
}

#[test]
fn cluster_survives_the_loss_of_all_system_disks() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let cli = cluster.cli(1);
        set_up_office(&cli);
        until_copies(&cli, 2);
        put(&cli, "unsaved");
        sleep(LAG);
        assert_eq!([1, 2, 3].map(|node| has_copy(&cluster, node)), [true, true, false]);
        let options = "--import DIR/n1/volume --kit DIR/kit";
        lose_system_disk(&mut cluster, 1);
        assert_refused(&mut cluster, options, "a member of a cluster answers");
        [2, 3].into_iter().for_each(|node| lose_system_disk(&mut cluster, node));
        assert_refused(&mut cluster, options, "other nodes (n2, n3)");

        import(&mut cluster, &format!("{options} --accept-loss"));
        start(&mut cluster, &[2, 3]);
        [2, 3].into_iter().for_each(|node| cluster.join(node, 1).unwrap());
        (1..=3).for_each(|node| until_stored(&cluster, node, "unsaved"));
        cli.all_ok(&["cluster holds --release metadata_repaired", "fsck"]);
        until_copies(&cli, 2);
    });
}

#[test]
fn lone_node_rebuilds_a_damaged_state_without_a_loss() {
    let damages: [fn(&Cluster); 3] = [
        |cluster| drop(damage_family(cluster, 1, "extent")),
        |cluster| damage_family(cluster, 1, "inode").iter().for_each(|table| fs::remove_file(table).unwrap()),
        |cluster| fs::remove_dir_all(cluster.path("n1/data/raft/state")).unwrap(),
    ];
    simulate(move || {
        let mut cluster = lone_node();
        let cli = cluster.cli(1);
        store_and_shorten_logs(&mut cluster, &[1]);
        for (round, damage) in damages.into_iter().enumerate() {
            put(&cli, &format!("file-{round}"));
            stop(&mut cluster, &[1]);
            damage(&cluster);
            start(&mut cluster, &[1]);
            eventually("the repair", || cluster.node(1).log().matches("from its copy on a volume").count() > round);
            ["precious", &format!("file-{round}")].into_iter().for_each(|name| until_stored(&cluster, 1, name));
            cli.ok("fsck");
            assert_eq!(cli.rows("cluster holds").len(), 0);
            until_copies(&cli, 2);
        }
    });
}

#[test]
fn full_data_directory_postpones_a_repair_and_costs_nothing() {
    simulate(|| {
        let mut cluster = lone_node();
        let cli = cluster.cli(1);
        store_and_shorten_logs(&mut cluster, &[1]);
        stop(&mut cluster, &[1]);
        fs::remove_dir_all(cluster.path("n1/data/raft/state")).unwrap();
        let room = Arc::new(NoRoomForCopy(AtomicBool::new(true)));
        cluster.node(1).machine().set_file_hook(Arc::<NoRoomForCopy>::clone(&room));
        let _started = cluster.node(1).start();
        eventually("the node to exit", || !cluster.node(1).is_running());
        launch(&mut cluster, "--repair");
        eventually("the repair to end", || !cluster.node(1).is_running());
        let failure = cluster.node(1).failure().unwrap().to_string();
        assert!(failure.contains("No space left") && !failure.contains("recover from the backups"), "{failure}");

        room.0.store(false, Ordering::Relaxed);
        start(&mut cluster, &[1]);
        until_stored(&cluster, 1, "precious");
        assert_eq!(cli.rows("cluster holds").len(), 0);
    });
}

/// While it is set, the directory in which a repair restores a copy takes no data.
struct NoRoomForCopy(AtomicBool);

impl FileHook for NoRoomForCopy {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        let is_refused = operation == FileOperation::Write && path.to_string_lossy().contains("incoming-copy");
        if is_refused && self.0.load(Ordering::Relaxed) {
            Err(io::Error::from_raw_os_error(libc::ENOSPC))
        } else {
            Ok(())
        }
    }
}

#[test]
fn hold_does_not_hide_that_no_copy_is_left() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        until_copies(&cli, 1);
        lose_system_disk(&mut cluster, 1);
        import(&mut cluster, "--import DIR/n1/volume");
        until_copies(&cli, 1);
        Admin::on(&cluster, 1).fill_file_system("n1/volume", 0);
        cli.ok("fs mkdir /uncopied");
        eventually("the alert", || cli.run("status").text().contains("metadata_not_copied"));
        assert_eq!(cli.json("cluster holds")["id"], "metadata_repaired");
    });
}

#[test]
fn copy_that_is_written_again_holds_up_no_deletion() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(3, "[blocks]\nreserve_mib = 1\ncapacity_mib = 32\n").unwrap();
        let cli = cluster.cli(1);
        put(&cli, "doomed");
        until_copies(&cli, 2);
        stop(&mut cluster, &[2]);
        remove_copy(&cluster, 2);
        // The new checkpoint takes minutes.
        cluster.node(2).machine().device("volume/metadata").set_timing(Timing::HDD.with_rate(100));
        start(&mut cluster, &[2]);
        eventually("the removal", || cli.try_ok("fs rm /doomed").is_ok());
        eventually("the deletion", || cli.rows("node list")[0]["block_bytes"] == 0);
        assert!(!has_copy(&cluster, 2) || cli.json("cluster status")["survival"]["metadata_copies"] == 1);
    });
}

#[test]
fn lone_node_continues_from_the_copy_when_its_log_is_hit() {
    simulate(|| {
        let mut cluster = lone_node();
        let cli = cluster.cli(1);
        put(&cli, "copied");
        sleep(LAG);
        cluster.node(1).kill().unwrap();
        damage_entry(&cluster, 1, "copied");
        start(&mut cluster, &[1]);
        until_stored(&cluster, 1, "copied");
        assert_eq!(cli.rows("cluster holds").len(), 0, "the copy bridges the damage");

        put(&cli, "last");
        stop(&mut cluster, &[1]);
        files_under(&cluster.path("n1/data/raft/log")).iter().for_each(|segment| fs::remove_file(segment).unwrap());
        start(&mut cluster, &[1]);
        until_stored(&cluster, 1, "last");
        assert_eq!(cli.json("cluster holds")["id"], "metadata_repaired", "the log may have had more");
        cli.all_ok(&["cluster holds --release metadata_repaired", "fsck"]);
        until_copies(&cli, 2);
    });
}

/// The stamps on the volumes follow only changes of files.
#[test]
fn reverted_system_disk_overwrites_no_copy_that_has_a_revocation() {
    simulate(|| {
        let mut cluster = lone_node();
        let cli = cluster.cli(1);
        cli.ok("user create eve --role viewer --output DIR/eve");
        sleep(LAG);
        copy(&cluster, "n1/data", "old-data");
        cli.ok("user revoke eve");
        let revoked = cli.ok("user list");
        sleep(LAG);
        cluster.node(1).kill().unwrap();
        copy(&cluster, "old-data", "n1/data");
        start(&mut cluster, &[1]);
        eventually("the hold", || cli.run("cluster holds").text().contains("metadata_reverted"));
        assert_ne!(cli.ok("user list"), revoked);
        sleep(Duration::from_secs(30));

        lose_system_disk(&mut cluster, 1);
        import(&mut cluster, "--import DIR/n1/second");
        assert_eq!(cli.ok("user list"), revoked);
    });
}

#[test]
fn deletions_wait_for_a_silent_copy_until_another_takes_over() {
    simulate(|| {
        // A nearly full volume deletes without a quarantine.
        let mut cluster = Cluster::formed_with(3, "[blocks]\nreserve_mib = 1\ncapacity_mib = 32\n").unwrap();
        let cli = cluster.cli(1);
        put(&cli, "doomed");
        until_copies(&cli, 2);
        let has_blocks = || cli.rows("node list")[0]["block_bytes"] != 0;
        cluster.node(2).kill().unwrap();
        eventually("the removal", || cli.try_ok("fs rm /doomed").is_ok());
        sleep(Duration::from_secs(15));
        assert!(has_blocks(), "the second node's copy still has the file");
        eventually("the deletion", || !has_blocks());
        until_copies(&cli, 2);
        assert!(has_copy(&cluster, 3));

        start(&mut cluster, &[2]);
        eventually("the retired copy to be deleted", || !cluster.path("n2/volume/metadata").exists());
    });
}

#[test]
fn removed_disk_takes_no_names_with_it() {
    simulate(|| {
        let mut cluster = lone_node();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("n1/third")).unwrap();
        cli.all_ok(&["disk add DIR/n1/third", "disk remove n1 DIR/n1/second"]);
        eventually("the copy to be deleted", || !cluster.path("n1/second/metadata").exists());
        assert!(cluster.path("n1/third/metadata/label").exists());
        until_copies(&cli, 2);

        // The configuration still names this directory.
        cli.ok("disk remove n1 DIR/n1/volume");
        sleep(LAG);
        lose_system_disk(&mut cluster, 1);
        import(&mut cluster, "--import DIR/n1/third");
    });
}

#[test]
fn copy_whose_log_has_grown_gets_a_new_checkpoint_in_place_of_a_damaged_one() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(1, "[metadata]\nlog_entries = 1000\n").unwrap();
        let cli = cluster.cli(1);
        until_copies(&cli, 1);
        tables_of_copy(&cluster, "n1/volume").iter().for_each(|table| flip_bit(table, 10));
        // Small files are stored in the log.
        fs::create_dir(cluster.path("small")).unwrap();
        (0..1200).for_each(|number| crate::support::write_random(&cluster.path(&format!("small/{number}")), 4000));
        cli.ok("fs put -r DIR/small /small");
        eventually("the next checkpoint", || !cluster.path("n1/volume/metadata/checkpoint-00000001").exists());
        sleep(LAG);
        lose_system_disk(&mut cluster, 1);
        import(&mut cluster, "--import DIR/n1/volume");
        assert_stored(&cli, "small/1199");
    });
}
