//! `fs sync` from a shell, and without permissions.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use testkit::cluster::Cluster;
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, make};

fn shell(cluster: &Cluster, script: &str) {
    let status = cluster.cli(1).other_program("bash").args(["-euc", script]).current_dir(cluster.dir()).status();
    assert!(status.unwrap().success(), "{script}");
}

/// Downloads `/tree` to `back`, and compares that with the local directory `expected`.
fn assert_tree(cluster: &Cluster, expected: &str, back: &str) {
    cluster.cli(1).ok(&format!("fs get -r /tree DIR/{back}"));
    let comparison = compare(&cluster.path(expected), &cluster.path(back), CompareOptions::default()).unwrap();
    assert_eq!(comparison.differences, []);
}

#[test]
fn migration_guide_copies_all_metadata_to_three_nodes_and_a_client_syncs_its_own_files() {
    let cluster = Cluster::formed(3).unwrap();
    let cli = cluster.cli_without_cluster();
    make(&cluster.path("tree"), TreeOptions { entries: 50, bytes_max: 2 << 20 }, &testkit::seed()).unwrap();
    shell(
        &cluster,
        "mkdir -p tree/t/shared; cd tree/t; head -c 9000000 /dev/urandom > large; ln large shared/link; echo x > gone
        truncate -s 1G sparse; echo end >> sparse; mkfifo pipe; ln -s large symlink; echo x > setuid
        python3 -c 'import socket; socket.socket(socket.AF_UNIX).bind(\"socket\")'
        if [ $UID = 0 ]; then chown -h 1001:1002 large symlink shared setuid; mknod null c 1 3 || true; fi
        chmod 6755 setuid; chmod 3770 shared; setfattr -n user.a -v b large shared
        setfacl -m u:1003:r large; setfacl -m g:1004:rx,d:g:1004:rwx shared; touch -h -d '2001-02-03 04:05:06.789' *",
    );
    let run = |lines: &str| {
        let script = lines.replace("/srv/old", "tree").replace("/projects", "/tree");
        let output = cli.other_program("bash").args(["-ec", &script]).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let guide = include_str!("../../../docs/migration.md");
    let blocks: Vec<_> = guide.split("```sh").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    let [copy, catch_up, last, sum] = blocks.try_into().unwrap();

    run(copy);
    assert_tree(&cluster, "tree", "copied");
    shell(&cluster, "rm tree/t/gone; echo new > tree/t/shared/new");
    assert!(run(catch_up).contains("- t/gone\n"));
    shell(&cluster, "echo late >> tree/t/large");
    assert!(!run(last).contains("changed while being read"));
    assert_tree(&cluster, "tree", "moved");
    assert!(run(sum).contains("/tree/t"));

    // A client cannot give files away, and must make a read-only directory writable to change it.
    shell(
        &cluster,
        "mkdir -p own/closed home; echo 1 | tee own/closed/{changed,gone}; chmod 555 own/closed; chmod 777 home",
    );
    cli.all_ok(&["fs sync DIR/home /home", "export create home /home"]);
    cli.ok("user create laptop --role client --export home --run-as 4242:4242");
    let sync = "--context laptop fs sync --delete DIR/own /own";
    cli.ok(sync);
    shell(&cluster, "cd own/closed; chmod u+w .; echo 2 >> changed; rm gone; mkdir new; chmod u-w .");
    cli.ok(sync);
    let again = cli.json(sync);
    assert!(again["files"] == 0 && again["updated"] == 0, "{again}");
    assert_eq!(cli.ok("fs cat /home/own/closed/changed"), "1\n2\n");
    assert_eq!(cli.ok("fs ls /home/own/closed").split_whitespace().collect::<Vec<_>>(), ["changed", "new"]);
    let closed = cli.json("fs stat /home/own/closed");
    assert!(closed["mode"] == "0555" && closed["uid"] == 4242, "{closed}");
    shell(&cluster, "chmod u+w own/closed");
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
