//! Commands on whole trees: `fs sync`, `fs du`, `snapshot rollback` and `restore --path`.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use serde_json::{Value, json};
use testkit::cluster::{Cluster, eventually};
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, change, make};

/// Entries whose changes are easy to miss, and a directory of several pages.
const BEFORE: &str = "mkdir -p tree/t; cd tree/t; mkdir -p many to-file/below gone/below mode
    for n in $(seq 1100); do echo $n > many/$n; done; touch to-file/below/file gone/below/file
    for name in to-directory to-link chmod xattr split joined grown; do echo same > $name; done
    head -c 2000000 /dev/urandom > large; ln split split2; cp -p joined joined2; ln large large2; ln -s one link; mkfifo pipe";
const CHANGES: &str = "cd tree/t; rm -r to-file to-directory to-link gone many/5* large2; echo file > to-file
    mkdir -p to-directory/below; echo new > to-directory/below/file; ln -s chmod to-link; chmod 600 chmod pipe; chmod 700 mode
    setfattr -n user.a -v b xattr; setfacl -m u:1001:r xattr; cp -p split copy; mv copy split2; ln -f joined joined2
    echo more >> grown; cp -P --preserve=timestamps link old; ln -sfn two link; touch -h -r old link; rm old; touch many/6a";

fn shell(cluster: &Cluster, script: &str) {
    let status = cluster.cli(1).other_program("bash").args(["-euc", script]).current_dir(cluster.dir()).status();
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

/// Returns how many revisions a command takes, including those of its session and of the measurement.
fn revisions(cluster: &Cluster, label: &str, command: impl FnOnce()) -> u64 {
    let now = |end: &str| cluster.cli(1).json(&format!("snapshot create {label}-{end}"))["revision"].as_u64().unwrap();
    let before = now("before");
    command();
    now("after") - before
}

#[test]
fn sync_copies_only_what_changed() {
    let cluster = cluster_with_tree();
    let cli = cluster.cli(1);
    let planned = cli.run_json("fs sync --dry-run DIR/tree /tree").last_row();
    cli.exits(3, "fs stat /tree");
    let first = cli.json("fs sync DIR/tree /tree");
    assert_eq!(planned["bytes"], first["bytes"]);
    assert_tree(&cluster, "tree", "first");

    let assert_idle = |label| {
        let used = revisions(&cluster, label, || {
            let again = cli.json("fs sync --delete DIR/tree /tree");
            for count in ["bytes", "files", "directories", "symlinks", "hard_links", "updated", "deleted"] {
                assert_eq!(again[count], 0, "{count}");
            }
        });
        // A block is published by a change, so none was sent either.
        assert!(used < 10, "{used} revisions");
    };
    assert_idle("first");
    assert_eq!(cli.rows("snapshot diff first-before first-after"), [] as [Value; 0]);

    shell(&cluster, CHANGES);
    let [large, _] = identity(&cluster, "/tree/t/large");
    let [chmod, _] = identity(&cluster, "/tree/t/chmod");
    revisions(&cluster, "dry", || {
        let plan = cli.ok("fs sync --delete --dry-run DIR/tree /tree");
        for line in ["- t/gone", "+ t/many/6a", "M t/chmod", "M t/link"] {
            assert!(plan.lines().any(|planned| planned == line), "{line}: {plan}");
        }
    });
    assert_eq!(cli.rows("snapshot diff dry-before dry-after"), [] as [Value; 0]);
    cli.fails("fs sync DIR/tree /tree", "use --delete to replace it");
    cli.ok("fs stat /tree/t/gone/below/file /tree/t/to-file/below/file");
    cli.ok("fs sync --delete DIR/tree /tree");
    assert_tree(&cluster, "tree", "second");
    assert_eq!(identity(&cluster, "/tree/t/large")[0], large);
    assert_eq!(identity(&cluster, "/tree/t/chmod")[0], chmod);

    change(&cluster.path("tree"), 26, &testkit::seed()).unwrap();
    cli.ok("fs sync --delete DIR/tree /tree");
    assert_tree(&cluster, "tree", "third");
    assert_idle("third");
}

#[test]
fn sync_deletes_nothing_that_it_could_not_read() {
    let cluster = Cluster::formed(1).unwrap();
    shell(
        &cluster,
        "mkdir -p empty tree/{closed,unsearchable,swapped}; touch tree/{closed,unsearchable,swapped}/file tree/gone",
    );
    let mut cli = cluster.cli(1);
    cli.ok("fs sync DIR/tree /tree");
    shell(
        &cluster,
        "cd tree; rm -r gone swapped; head -c 2000000 /dev/zero > swapped; echo secret > first; ln first second
        chmod 0 closed swapped first; chmod 400 unsearchable",
    );
    if fs::metadata(cluster.path("tree")).unwrap().uid() == 0 {
        cli = cli.through("setpriv --bounding-set=-dac_override,-dac_read_search");
    }

    cli.fails("fs sync --delete DIR/tree /tree", "Permission denied");
    cli.fails("fs sync --delete DIR/empty /tree", "would delete everything");
    cli.fails("fs sync --delete DIR/missing /tree", "cannot list");

    cli.ok("fs stat /tree/closed/file /tree/unsearchable/file /tree/swapped/file");
    cli.exits(3, "fs stat /tree/gone");
    // It would be all zeros, with the size and mtime of a complete copy.
    cli.exits(3, "fs stat /tree/second");
    shell(&cluster, "chmod -R u+rwx tree");
}

#[test]
fn du_sums_each_child_and_respects_permissions() {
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
}

#[test]
fn rollback_changes_only_what_differs_and_can_be_undone() {
    let cluster = cluster_with_tree();
    let cli = cluster.cli(1);
    cli.all_ok(&["fs sync DIR/tree /tree", "fs sync DIR/tree/t/gone /outside", "snapshot create monday"]);
    cli.ok("fs get -r /tree DIR/monday");
    change_tree(&cluster);
    cli.all_ok(&["fs sync --delete DIR/tree /tree", "fs mkdir /outside/new"]);
    let before = identity(&cluster, "/tree/t/many/1");
    cli.fails("snapshot restore monday /tree", "/tree already exists");
    cli.fails("snapshot restore monday /tree", "holdfast snapshot rollback");

    let planned = cli.json("snapshot rollback monday /tree --dry-run");
    assert_eq!(cli.rows("snapshot list").len(), 1);
    assert_tree(&cluster, "tree", "after-dry-run");
    let done = cli.json("snapshot rollback monday /tree");

    assert_eq!(done["changes"], planned["changes"]);
    assert_tree(&cluster, "monday", "rolled-back");
    assert_eq!(identity(&cluster, "/tree/t/many/1"), before);
    cli.ok("fs stat /outside/new");
    let again = cli.json("snapshot rollback monday /tree");
    assert_eq!(again["changes"], json!([]));
    assert_eq!(again["undo_snapshot"], Value::Null);
    cli.ok(&["snapshot", "rollback", done["undo_snapshot"].as_str().unwrap(), "/tree"]);
    assert_tree(&cluster, "tree", "undone");
}

#[test]
fn rollback_handles_single_files_missing_parents_and_the_root() {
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
    cli.exits(3, "snapshot rollback monday /missing");
    cli.all_ok(&["fs mv /tree /moved", "fs ln -s /moved /tree"]);
    cli.fails("snapshot rollback monday /tree/a", "/tree is no longer a directory");
}

#[test]
fn rollback_over_a_quota_changes_nothing() {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    shell(
        &cluster,
        "mkdir -p old/a new/z; head -c 100000 /dev/urandom > old/a/file; head -c 60000 /dev/urandom > new/z/file",
    );
    cli.all_ok(&[
        "fs mkdir /tree",
        "quota set /tree --bytes 100000",
        "fs sync DIR/old /tree",
        "snapshot create monday",
    ]);
    cli.all_ok(&["fs rm -r /tree/a", "fs sync DIR/new /tree", "quota set /tree --bytes 99999"]);

    cli.exits(12, "snapshot rollback monday /tree").assert_stderr("/tree to 100000 bytes, but its quota is 99999");
    cli.exits(12, "snapshot rollback monday /tree/a").assert_stderr("/tree to 160000 bytes");

    assert_tree(&cluster, "new", "refused");
    assert_eq!(cli.rows("snapshot list").len(), 1);
    // Both versions together would not fit.
    cli.all_ok(&["quota set /tree --bytes 100000", "snapshot rollback monday /tree"]);
    assert_tree(&cluster, "old", "rolled-back");
}

#[test]
fn restore_of_a_path_chooses_the_only_policy_that_covers_it() {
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
    }
    cli.exits(2, "restore --kit DIR/kit --path /tree DIR/both").assert_stderr("--policy");
}

#[test]
fn rollback_that_loses_its_node_finishes_with_one_undo_snapshot() {
    let mut cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    shell(
        &cluster,
        "for tree in old new; do mkdir $tree; head -c 1000000 /dev/urandom | split -b 5000 - $tree/$tree-; done",
    );
    cli.all_ok(&["fs sync DIR/old /tree", "snapshot create monday", "fs sync --delete DIR/new /tree"]);
    cli.ok("snapshot rollback monday /tree --detach");
    eventually("the first file", || cli.try_json("fs stat /tree/old-aa").is_ok());
    cluster.node(1).kill().unwrap();
    cluster.node(1).start().unwrap();

    let done = cli.json("job wait snapshot-rollback-1");

    assert_tree(&cluster, "old", "rolled-back");
    cli.ok("snapshot delete monday");
    cli.ok(&["snapshot", "rollback", done["undo_snapshot"].as_str().unwrap(), "/tree"]);
    assert_tree(&cluster, "new", "undone");
}
