//! Commands on whole trees: `fs sync`, `fs du`, `snapshot rollback`, `restore --path` and `restore --overwrite`.

use std::fs;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use sim::cluster::{Cluster, eventually, simulate};
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, change, make};

use crate::support::{PROMPT_ALERTS, Webhook, snapshots};

/// Entries whose changes are easy to miss, and a directory of several pages.
const BEFORE: &str = "mkdir -p tree/t; cd tree/t; mkdir -p many to-file/below gone/below mode
    for n in $(seq 1100); do echo $n > many/$n; done; touch to-file/below/file gone/below/file
    for name in to-directory to-link chmod xattr split joined grown; do echo same > $name; done
    head -c 2000000 /dev/urandom > large; ln split split2; cp -p joined joined2; ln large large2; ln -s one link; mkfifo pipe";
const CHANGES: &str = "cd tree/t; rm -r to-file to-directory to-link gone many/5* large2; echo file > to-file
    mkdir -p to-directory/below; echo new > to-directory/below/file; ln -s chmod to-link; chmod 600 chmod pipe; chmod 700 mode
    setfattr -n user.a -v b xattr; setfacl -m u:1001:r xattr; cp -p split copy; mv copy split2; ln -f joined joined2
    echo more >> grown; cp -P --preserve=timestamps link old; ln -sfn two link; touch -h -r old link; rm old; touch many/6a";

/// Changes local files. The world stands still meanwhile.
fn shell(cluster: &Cluster, script: &str) {
    let status = Command::new("bash").args(["-euc", script]).current_dir(cluster.dir()).status();
    assert!(status.unwrap().success(), "{script}");
}

fn cluster_with_tree() -> Cluster {
    let cluster = Cluster::formed(1).unwrap();
    make(&cluster.path("tree"), TreeOptions { entries: 100, bytes_max: 2 << 20 }, &testkit::seed()).unwrap();
    shell(&cluster, BEFORE);
    cluster
}

fn change_tree(cluster: &Cluster) {
    shell(cluster, CHANGES);
    // The random changes must leave these entries alone.
    shell(cluster, "mv tree/t aside");
    change(&cluster.path("tree"), 26, &testkit::seed()).unwrap();
    shell(cluster, "mv aside tree/t");
}

/// Downloads `/tree` to `back`, and compares that with the local directory `expected`.
fn assert_tree(cluster: &Cluster, expected: &str, back: &str) {
    cluster.cli(1).ok(&format!("fs get -r /tree DIR/{back}"));
    let comparison = compare(&cluster.path(expected), &cluster.path(back), CompareOptions::default()).unwrap();
    assert_eq!(comparison.differences, []);
}

/// Returns the LIN and ctime of a path, one of which any change to it alters.
fn identity(cluster: &Cluster, path: &str) -> [Value; 2] {
    let stat = cluster.cli(1).json(&["fs", "stat", path]);
    ["lin", "ctime"].map(|field| stat.get(field).unwrap().clone())
}

/// Returns how many requests have changed the namespace, and how many have stored blocks. Unlike the revision, these
/// counts exclude the cluster's own background work.
fn write_requests(cluster: &Cluster) -> [u64; 2] {
    ["Namespace/Execute", "Blocks/Replicate"].map(|method| {
        cluster.nodes()[0].metric(&format!("holdfast_grpc_requests_total{{method=\"/holdfast.v1.{method}\"}}")).unwrap()
    })
}

#[test]
fn sync_copies_only_what_changed() {
    simulate(|| {
        let cluster = cluster_with_tree();
        let cli = cluster.cli(1);
        let planned = cli.run_json("fs sync --dry-run DIR/tree /tree").last_row();
        cli.exits(3, "fs stat /tree");
        let first = cli.json("fs sync DIR/tree /tree");
        assert_eq!(planned["bytes"], first["bytes"]);
        assert_tree(&cluster, "tree", "first");

        let assert_idle = || {
            let before = write_requests(&cluster);
            assert!(!before.contains(&0), "the copy's requests were not counted");
            let again = cli.json("fs sync --delete DIR/tree /tree");
            for count in ["bytes", "files", "directories", "symlinks", "hard_links", "updated", "deleted"] {
                assert_eq!(again[count], 0, "{count}");
            }
            assert_eq!(write_requests(&cluster), before);
        };
        assert_idle();

        shell(&cluster, CHANGES);
        let [large, _] = identity(&cluster, "/tree/t/large");
        let [chmod, _] = identity(&cluster, "/tree/t/chmod");
        let before = write_requests(&cluster);
        let plan = cli.ok("fs sync --delete --dry-run DIR/tree /tree");
        for line in ["- t/gone", "- t/to-file", "+ t/to-file", "+ t/many/6a", "M t/chmod", "M t/link"] {
            assert!(plan.lines().any(|planned| planned == line), "{line}: {plan}");
        }
        assert_eq!(write_requests(&cluster), before);
        cli.fails("fs sync DIR/tree /tree", "use --delete to replace it");
        cli.ok("fs stat /tree/t/gone/below/file /tree/t/to-file/below/file");
        cli.ok("fs sync --delete DIR/tree /tree");
        assert_tree(&cluster, "tree", "second");
        assert_eq!(identity(&cluster, "/tree/t/large")[0], large);
        assert_eq!(identity(&cluster, "/tree/t/chmod")[0], chmod);

        change(&cluster.path("tree"), 26, &testkit::seed()).unwrap();
        cli.ok("fs sync --delete DIR/tree /tree");
        assert_tree(&cluster, "tree", "third");
        assert_idle();

        shell(&cluster, "mkdir -p small/name; touch small/name/file");
        cli.ok("fs sync DIR/small /small");
        shell(&cluster, "rm -r small/name; touch small/name");
        assert_eq!(cli.json("fs sync --delete DIR/small /small")["deleted"], 1);

        shell(&cluster, "mkdir -p outer/share");
        cli.all_ok(&["fs sync DIR/outer /outer", "export create nested /outer/share --allow user:5=write"]);
        assert_eq!(cli.json("fs sync DIR/outer /outer")["updated"], 0, "a nested export keeps its ACL");

        // The source first lacks the exported directory, and then has a file of that name.
        for (script, copied) in [("rmdir outer/share; touch outer/a", "a"), ("touch outer/share outer/b", "b")] {
            shell(&cluster, script);
            cli.fails("fs sync --delete DIR/outer /outer", "export \"nested\" on /outer/share: use --yes");
            cli.all_ok(&["fs stat /outer/share/", &format!("fs stat /outer/{copied}")]);
        }
        cli.ok("fs sync --delete --yes DIR/outer /outer");
        assert_eq!(cli.ok("fs cat /outer/share"), "");
    });
}

#[test]
fn du_sums_each_child_and_respects_permissions() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        shell(
            &cluster,
            "mkdir -p tree/{a/many,b/private}; cd tree; for n in $(seq 4200); do echo > a/many/$n; done
        head -c 1000 /dev/zero > a/linked; ln a/linked b/link; echo secret > b/private/file; truncate -s 1G sparse
        chmod -R a+rX .; chmod 700 b/private",
        );
        cli.all_ok(&["fs sync DIR/tree /tree", "snapshot create monday", "export create home /tree"]);
        let columns = |rows: Vec<Value>| -> Value {
            rows.iter().map(|row| json!([row["path"], row["bytes"], row["inodes"], row["denied"]])).collect()
        };
        let expected = json!([
            ["/tree/a", 5200, 4203, 0],
            ["/tree/b", 7, 3, 0],
            ["/tree/sparse", 1 << 30, 1, 0],
            ["/tree", (1 << 30) + 5207, 4207, 0]
        ]);

        assert_eq!(columns(cli.rows("fs du /tree")), expected);
        assert_eq!(cli.rows("fs du /tree")[3]["allocated_bytes"], 5207);
        assert_eq!(cli.rows("fs du /tree/a/many").len(), 4201);
        cli.ok("fs rm -r /tree/a");
        assert_eq!(columns(cli.rows("fs du --at monday /tree")), expected);

        cli.ok("user create laptop --role client --export home --run-as 4242:4242");
        let laptop = cluster.cli_without_cluster();
        let confined = laptop.run_json("--context laptop fs du /").assert_stderr("/b: permission denied");
        assert_ne!(confined.code, Some(0));
        assert_eq!(columns(confined.rows())[0], json!(["/b", 1000, 3, 1]));
        laptop.fails("--context laptop fs du /b/private", "denied");
    });
}

#[test]
fn rollback_changes_only_what_differs_and_can_be_undone() {
    simulate(|| {
        let cluster = cluster_with_tree();
        let cli = cluster.cli(1);
        cli.all_ok(&["fs sync DIR/tree /tree", "fs sync DIR/tree/t/gone /outside", "snapshot create monday"]);
        cli.ok("fs get -r /tree DIR/monday");
        change_tree(&cluster);
        cli.all_ok(&["fs sync --delete DIR/tree /tree", "fs mkdir /outside/new"]);
        let before = identity(&cluster, "/tree/t/many/1");
        cli.fails("snapshot restore monday /tree", "/tree already exists");
        cli.fails("snapshot restore monday /tree", "holdfast snapshot rollback");

        let planned = cli.json("snapshot rollback monday /tree --dry-run --restore-permissions");
        assert_eq!(cli.rows("snapshot list").len(), 1);
        assert_tree(&cluster, "tree", "after-dry-run");
        let done = cli.json("snapshot rollback monday /tree --restore-permissions");

        assert_eq!(done["changes"], planned["changes"]);
        let audit = cli.ok("audit");
        let audited: Vec<_> = audit.lines().filter(|line| line.contains("snapshot.rollback")).collect();
        assert_eq!(audited.iter().map(|line| line.contains("/tree (dry run)")).collect::<Vec<_>>(), [false, true]);
        assert_tree(&cluster, "monday", "rolled-back");
        assert_eq!(identity(&cluster, "/tree/t/many/1"), before);
        cli.ok("fs stat /outside/new");
        let again = cli.json("snapshot rollback monday /tree");
        assert_eq!(again["changes"], json!([]));
        assert_eq!(again["undo_snapshot"], Value::Null);
        cli.ok(&["snapshot", "rollback", done["undo_snapshot"].as_str().unwrap(), "/tree", "--restore-permissions"]);
        assert_tree(&cluster, "tree", "undone");
    });
}

#[test]
fn rollback_handles_single_files_missing_parents_and_the_root() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        shell(&cluster, "mkdir -p tree/a; head -c 100000 /dev/urandom > tree/a/file");
        let original = fs::read(cluster.path("tree/a/file")).unwrap();
        cli.all_ok(&["fs sync DIR/tree /tree", "snapshot create monday"]);
        // Other content with the same size and mtime.
        shell(&cluster, "head -c 100000 /dev/urandom > forged; touch -r tree/a/file forged");

        for (damage, path) in [
            ("fs put DIR/forged /tree/a/file", "/tree/a/file"),
            ("fs rm -r /tree", "/tree/a/file"),
            ("fs mv /tree /moved", "/"),
        ] {
            cli.all_ok(&[damage, &format!("snapshot rollback monday {path}")]);
            assert!(cli.bytes("fs cat /tree/a/file") == original, "{damage}");
        }
        cli.exits(3, "fs stat /moved");
        cli.exits(3, "snapshot rollback monday /missing").assert_stderr("/missing in snapshot monday");
        cli.all_ok(&["fs mv /tree /moved", "fs ln -s /moved /tree"]);
        cli.fails("snapshot rollback monday /tree/a", "/tree is no longer a directory");
    });
}

#[test]
fn removal_asks_about_an_export_and_each_kind_of_restore_brings_it_back() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
        let cli = cluster.cli(1);
        let webhook = Webhook::subscribe(&cli, "hook");
        shell(&cluster, "mkdir repository; echo text > file");
        cli.add_site("file://DIR/repository");
        cli.all_ok(&[
            "node update n1 --rank A",
            "fs mkdir -p /office/finance /office/fin",
            "fs ln -s /office /link",
            "fs put DIR/file /office/finance/file",
            "export create finance /office/finance",
            "quota set /office/finance --bytes 1GiB",
            "placement set /office/finance --rank A",
            "snapshot create monday",
            "policy create nightly --site cloud /office",
            "backup run nightly",
            "fs rm -r /office/fin",
        ]);
        for path in ["/office", "/link/finance"] {
            let refused = cli.exits(2, &format!("fs rm -rf {path}")).stderr;
            assert!(
                ["\"finance\"", "a quota", "a placement rule", "--yes"].iter().all(|text| refused.contains(text)),
                "{refused}"
            );
        }

        // A directory that has only the same name inherits nothing, even if a rollback keeps it.
        cli.all_ok(&["fs rm -r --yes /office", "fs mkdir -p /office/finance", "snapshot create tuesday"]);
        cli.all_ok(&["fs mkdir /office/new", "snapshot rollback tuesday /office"]);
        webhook.wait_for("firing", "export_missing finance");
        cli.exits(3, "quota show /office/finance");

        for restore in [
            "snapshot restore monday /office",
            "snapshot rollback monday /office",
            "restore --kit DIR/kit --path /office --to-cluster /office",
        ] {
            cli.all_ok(&["fs rm -r --yes /office", restore]);
            assert_eq!(cli.ok("fs --export finance ls /"), "file\n", "{restore}");
            assert_eq!(cli.json("quota show /office/finance")["bytes_limit"], 1 << 30, "{restore}");
            let rules = cli.run_json("placement list").rows();
            assert!(rules.iter().any(|rule| rule["path"] == "/office/finance"), "{restore}: {rules:?}");
        }
        webhook.wait_for("resolved", "export_missing finance");

        // This is what a rollback leaves if it is cancelled after its last change to the files.
        cli.all_ok(&["fs rm -r --yes /office", "snapshot restore monday /office --to /copy", "fs mv /copy /office"]);
        assert_eq!(cli.json("snapshot rollback monday /office")["changes"], json!([]));
        assert_eq!(cli.ok("fs --export finance ls /"), "file\n");
    });
}

#[test]
fn rollback_over_a_quota_changes_nothing() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        shell(
            &cluster,
            "mkdir -p old/a new/z; head -c 100000 /dev/urandom > old/a/file; head -c 60000 /dev/urandom > new/z/file",
        );
        cli.all_ok(&[
            "fs mkdir /tree",
            "quota set /tree --bytes 100000B",
            "fs sync DIR/old /tree",
            "snapshot create monday",
        ]);
        cli.all_ok(&["fs rm -r /tree/a", "fs sync DIR/new /tree", "quota set /tree --bytes 99999B"]);

        cli.exits(12, "snapshot rollback monday /tree --dry-run");
        cli.ok("status");
        let refusal = cli.exits(12, "snapshot rollback monday /tree");
        assert!(refusal.stderr.contains("`holdfast quota set /tree --bytes SIZE`"), "{}", refusal.stderr);
        refusal.assert_stderr("/tree to 100000 bytes, but its quota is 99999");
        cli.exits(12, "snapshot rollback monday /tree/a").assert_stderr("/tree to 160000 bytes");

        assert_tree(&cluster, "new", "refused");
        assert_eq!(cli.rows("snapshot list").len(), 1);
        // Both versions together do not fit.
        cli.all_ok(&["quota set /tree --bytes 100000B", "snapshot rollback monday /tree"]);
        assert_tree(&cluster, "old", "rolled-back");
    });
}

#[test]
fn restore_of_a_path_chooses_the_only_policy_that_covers_it() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        shell(
            &cluster,
            "mkdir -p back bucket tree/{home,homework}; echo one > tree/home/file; echo two > tree/homework/file",
        );
        cli.ok("fs sync DIR/tree /tree");
        cli.add_site("file://DIR/bucket");
        for name in ["home", "homework"] {
            cli.all_ok(&[&format!("policy create {name} --site cloud /tree/{name}"), &format!("backup run {name}")]);
        }

        for (name, content) in [("home", "one\n"), ("homework", "two\n")] {
            cli.ok(&format!("restore --kit DIR/kit --path /tree/{name} DIR/back/{name}"));
            assert_eq!(fs::read_to_string(cluster.path(&format!("back/{name}/file"))).unwrap(), content);
            assert_eq!(cli.ok(&format!("repo ls --kit DIR/kit /tree/{name}")).trim(), "file");
        }
        cli.exits(2, "restore --kit DIR/kit --path /tree DIR/both").assert_stderr("--policy");
    });
}

/// Computation takes no virtual time, so only a slow disk makes a job last long enough to be interrupted.
const SLOW: Duration = Duration::from_millis(50);

fn set_disk_delay(cluster: &Cluster, delay: Duration) {
    cluster.nodes()[0].machine().set_disk_delay(delay);
}

#[test]
fn rollback_that_loses_its_node_finishes_with_one_undo_snapshot() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        shell(
            &cluster,
            "for tree in old new; do mkdir $tree; head -c 400000 /dev/urandom | split -b 5000 - $tree/$tree-; done",
        );
        cli.all_ok(&["fs sync DIR/old /tree", "snapshot create monday", "fs sync --delete DIR/new /tree"]);
        set_disk_delay(&cluster, SLOW);
        cli.ok("snapshot rollback monday /tree --detach");
        eventually("the first file", || cli.try_json("fs stat /tree/old-aa").is_ok());
        cluster.node(1).kill().unwrap();
        set_disk_delay(&cluster, Duration::ZERO);
        cluster.node(1).start().unwrap();

        let done = cli.json("job wait snapshot-rollback-1");

        assert_tree(&cluster, "old", "rolled-back");
        cli.ok("snapshot delete monday");
        cli.ok(&["snapshot", "rollback", done["undo_snapshot"].as_str().unwrap(), "/tree"]);
        assert_tree(&cluster, "new", "undone");
    });
}

#[test]
fn cancelled_rollback_leaves_no_file_missing() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        // The 600 files of each tree put `z` into a later step. Those with blocks take long enough to be interrupted.
        shell(
            &cluster,
            "for tree in old new; do mkdir -p $tree/z; head -c 750000 /dev/urandom | split -b 5000 - $tree/file-
        head -c 45000 /dev/urandom | split -b 100 - $tree/small-; done
        echo kept > old/z/before; cp -p old/z/before new/after",
        );
        cli.all_ok(&["fs sync DIR/old /tree", "snapshot create monday", "fs sync --delete DIR/new /tree"]);
        let read = |path: &str| fs::read(cluster.path(path)).ok();
        set_disk_delay(&cluster, SLOW);
        cli.ok("snapshot rollback monday /tree --detach");
        eventually("the first file", || Some(cli.run("fs cat /tree/file-aa").stdout) == read("old/file-aa"));

        cli.ok("job cancel snapshot-rollback-1");
        set_disk_delay(&cluster, Duration::ZERO);
        cli.all_ok(&["snapshot create cancelled", "fs get -r --at cancelled /tree DIR/mixed"]);

        let names = fs::read_dir(cluster.path("old")).unwrap().map(|entry| entry.unwrap().file_name());
        for name in names.map(|name| name.into_string().unwrap()).filter(|name| name != "z") {
            let versions = [read(&format!("old/{name}")), read(&format!("new/{name}"))];
            assert!(versions.contains(&read(&format!("mixed/{name}"))), "{name}");
        }
        assert!(read("mixed/after").or_else(|| read("mixed/z/before")).is_some());
        cli.ok("snapshot rollback monday /tree");
        assert_tree(&cluster, "old", "finished");
    });
}

#[test]
fn rollback_moves_renamed_directories_back() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let directories = ["limited", "deleted/exported", "left", "right", "outer", "outer/inner", "covered"];
        shell(
            &cluster,
            &format!("for d in {} leaving; do mkdir -p tree/$d; echo $d > tree/$d/file; done", directories.join(" ")),
        );
        cli.all_ok(&[
            "fs sync DIR/tree /tree",
            "quota set /tree/limited --bytes 8B",
            "export create e /tree/deleted/exported",
        ]);
        cli.ok("snapshot create monday");
        let lins = || directories.map(|directory| identity(&cluster, &format!("/tree/{directory}"))[0].clone());
        let before = lins();
        let rename = |from: &str, to: &str| cli.ok(&format!("fs mv /tree/{from} /tree/{to}"));
        cli.all_ok(&["fs mkdir /tree/new", "fs mv /tree/leaving /outside"]);
        rename("limited", "new/limited");
        rename("deleted/exported", "exported");
        cli.all_ok(&["fs rm -r /tree/deleted", "fs ln -s /outside /tree/deleted"]);
        rename("left", "swap");
        rename("right", "left");
        rename("swap", "right");
        rename("outer/inner", "swap");
        rename("outer", "swap/outer");
        rename("swap", "outer");
        rename("covered", "covered.old");
        cli.all_ok(&["fs mkdir /tree/covered", "fs get -r /tree DIR/renamed"]);

        // The quota follows its directory, so the check must too.
        cli.all_ok(&["fs rm /tree/new/limited/file", "quota set /tree/new/limited --bytes 7B"]);
        eventually("the quota to be counted", || cli.json("quota list")["state"] == "enforced");
        cli.exits(12, "snapshot rollback monday /tree").assert_stderr("/tree/new/limited to 8 bytes");
        cli.all_ok(&["quota set /tree/new/limited --bytes 8B", "fs sync DIR/renamed /tree"]);
        let planned = cli.ok("snapshot rollback monday /tree --dry-run");
        assert_eq!(planned.lines().filter(|line| line.starts_with("R ")).count(), directories.len(), "{planned}");
        let done = cli.json("snapshot rollback monday /tree");

        assert_tree(&cluster, "tree", "rolled-back");
        assert_eq!(lins(), before);
        assert!(cli.ok("quota list").contains("/tree/limited"));
        cli.all_ok(&["fs --export e stat /file", "fs stat /outside/file"]);
        cli.ok(&["snapshot", "rollback", done["undo_snapshot"].as_str().unwrap(), "/tree"]);
        assert_tree(&cluster, "renamed", "undone");
        assert!(cli.ok("quota list").contains("/tree/new/limited"));
        cli.ok("fsck");
    });
}

/// Backs up `/tree` to a new site.
fn back_up(cluster: &Cluster) {
    fs::create_dir(cluster.path("bucket")).unwrap();
    cluster.cli(1).add_site("file://DIR/bucket");
    cluster.cli(1).all_ok(&["policy create daily --site cloud /tree", "backup run daily"]);
}

const OVERWRITE: &str = "restore --kit DIR/kit --path /tree --to-cluster --overwrite --restore-permissions /tree";

#[test]
fn overwrite_replaces_only_what_differs_and_can_be_undone() {
    simulate(|| {
        let cluster = cluster_with_tree();
        let cli = cluster.cli(1);
        shell(&cluster, "head -c 17000000 /dev/urandom > tree/t/huge; cp -a tree monday");
        cli.ok("fs sync DIR/tree /tree");
        back_up(&cluster);
        assert!(cli.ok(OVERWRITE).contains("nothing differs"));
        shell(&cluster, CHANGES);
        // Other content with the same size and mtime, and a file that the backup lacks.
        shell(
            &cluster,
            "cd tree/t; setfattr -n user.new -v x mode; echo forged | dd of=huge conv=notrunc seek=33000
        touch -r ../../monday/t/huge huge; cd ../..
        touch -r monday/t/many times; cp -p tree/t/many/6a monday/t/many; touch -r times monday/t/many",
        );
        cli.all_ok(&["fs rm /tree/t/huge", "fs sync --delete DIR/tree /tree"]);
        let unchanged = identity(&cluster, "/tree/t/many/1");
        cli.fails("restore --kit DIR/kit --path /tree --to-cluster /tree", "Use `--overwrite`");

        let planned = cli.ok(&format!("{OVERWRITE} --dry-run"));
        for line in ["+ /tree/t/gone/below/file", "M /tree/t/huge", "M /tree/t/mode", "M /tree/t/link"] {
            assert!(planned.lines().any(|planned| planned == line), "{line}: {planned}");
        }
        assert_eq!(snapshots(&cli, "before-"), [] as [String; 0]);
        assert_tree(&cluster, "tree", "after-dry-run");
        // No directory is removed to make room for a file.
        let done =
            cli.run(OVERWRITE).assert_code(1).assert_stderr("/tree/t/to-directory: a directory has this name").text();
        cli.ok("fs rm -r /tree/t/to-directory");
        let rest = cli.json("restore --kit DIR/kit --to-cluster --overwrite /");
        assert_eq!(rest["files"], 1, "{rest}");

        assert_tree(&cluster, "monday", "restored");
        assert_eq!(identity(&cluster, "/tree/t/many/1"), unchanged);
        cli.ok(done.lines().find_map(|line| line.strip_prefix("to undo this: holdfast ")).unwrap());
        assert_tree(&cluster, "tree", "undone");
        assert!(cli.ok("audit").contains("restore.overwrite"));
        cli.ok("fsck");
    });
}

#[test]
fn overwrite_keeps_the_files_if_a_quota_is_too_small_or_the_backup_is_damaged() {
    simulate(|| {
        let cluster = Cluster::formed(3).unwrap();
        let cli = cluster.cli(1);
        shell(
            &cluster,
            "mkdir old new; fill() { head -c $2 /dev/urandom > $1; }
        fill old/a 90000; fill old/b 10000; fill new/a 10000; fill new/b 80000",
        );
        cli.all_ok(&["fs mkdir /tree", "quota set /tree --bytes 100000B", "fs sync DIR/old /tree"]);
        back_up(&cluster);
        cli.all_ok(&["fs rm /tree/a /tree/b", "fs sync DIR/new /tree", "quota set /tree --bytes 99999B"]);

        cli.exits(12, &format!("{OVERWRITE} --dry-run"));
        cli.ok("status");
        cli.exits(12, OVERWRITE).assert_stderr("/tree to 100000 bytes, but its quota is 99999");
        cli.exits(12, "restore --kit DIR/kit --path /tree --to-cluster --overwrite /tree/missing/parent");
        assert_tree(&cluster, "new", "refused");
        assert_eq!(snapshots(&cli, "before-"), [] as [String; 0]);

        // The file that grows comes first.
        cli.ok("quota set /tree --bytes 100000B");
        let done = cli.json(OVERWRITE);
        assert_tree(&cluster, "old", "restored");

        cli.ok(&["snapshot", "rollback", done["undo_snapshot"].as_str().unwrap(), "/tree"]);
        // This deletes the snapshot of the first backup, from which the restore would take the data.
        cli.ok("backup run daily");
        shell(
            &cluster,
            "for object in $(find bucket/objects -type f); do chmod u+w $object; shred -x -n 1 $object; done",
        );
        cli.run(&format!("{OVERWRITE} --backup 1")).assert_code(7);
        for name in ["a", "b"] {
            assert!(cli.bytes(&format!("fs cat /tree/{name}")) == fs::read(cluster.path("new").join(name)).unwrap());
        }
    });
}
