//! File operations across nodes.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{XattrFlags, removexattr, setxattr};
use sim::cluster::{Cluster, simulate, sleep, wait_for};
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, make};

#[test]
fn file_written_on_one_node_is_readable_on_the_others() {
    simulate(|| {
        let cluster = Cluster::formed(3).unwrap();
        let bytes: Vec<u8> = (0..3_000_000_u32).map(|number| (number % 251) as u8).collect();
        fs::write(cluster.path("file"), &bytes).unwrap();
        let local = cluster.path("file").display().to_string();

        cluster.cli(1).ok(&["fs", "put", &local, "/file"]);

        assert!(cluster.cli(2).bytes("fs cat /file") == bytes);
        assert!(cluster.cli(3).bytes("fs cat /file") == bytes);
    });
}

#[test]
fn put_over_quota_exits_with_the_quota_code() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let local = cluster.path("file").display().to_string();
        cli.ok(&["quota", "set", "--user", &rustix::process::geteuid().as_raw().to_string(), "--bytes", "10B"]);
        // Small files are batched; large ones are streamed.
        for size in [100, 3_000_000] {
            fs::write(&local, vec![7; size]).unwrap();
            let put = cli.run(&["fs", "put", &local, "/file"]);
            assert_eq!(put.code, Some(12), "{}", put.stderr);
        }
    });
}

#[test]
fn arbitrary_ranges_read_back_correctly() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let seed = testkit::seed();
        let cli = cluster.cli(1);
        let local = cluster.path("file");
        // An inline file, and a file with blocks followed by a hole.
        for (written, size) in [(1000, 1000), (5_000_000, 7_000_000)] {
            let mut bytes = vec![0; written];
            seed.fill(&mut bytes);
            fs::write(&local, &bytes).unwrap();
            fs::File::options().write(true).open(&local).unwrap().set_len(size).unwrap();
            let bytes = fs::read(&local).unwrap();
            let path = format!("/{size}");
            cli.ok(&["fs", "put", &local.display().to_string(), &path]);
            let random = (0..12).map(|halved| (seed.below(size), seed.below(size) >> halved));
            for (offset, length) in random.chain([(0, 0), (size - 1, u64::MAX), (size, 1), (u64::MAX, 1)]) {
                let read =
                    cli.bytes(&["fs", "cat", "--offset", &offset.to_string(), "--length", &length.to_string(), &path]);
                let [start, end] =
                    [offset, offset.saturating_add(length)].map(|at| usize::try_from(at.min(size)).unwrap());
                assert!(read == bytes[start..end], "{length} bytes at {offset} of {size}");
            }
        }
    });
}

#[test]
fn snapshot_restore_puts_back_a_deleted_tree() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let [tree, back] = ["tree", "back"].map(|name| cluster.path(name));
        make(&tree, TreeOptions { entries: 100, bytes_max: 2 << 20 }, &testkit::seed()).unwrap();
        // More than one page of entries, with a hard link across pages.
        fs::create_dir(tree.join("many")).unwrap();
        (0..300).for_each(|number| fs::write(tree.join(format!("many/{number:03}")), number.to_string()).unwrap());
        fs::hard_link(tree.join("many/000"), tree.join("many/link")).unwrap();
        let put = cli.json(&["fs", "put", "-r", &tree.display().to_string(), "/tree"]);
        cli.ok("snapshot create monday");
        let exit = |path: &str| cli.run(&["snapshot", "restore", "monday", path]).code;
        assert_eq!((exit("/tree"), exit("/tree/many/000"), exit("/missing")), (Some(4), Some(4), Some(3)));
        cli.ok("fs rm -r /tree");

        let restored = cli.json("snapshot restore monday /tree");
        cli.ok("snapshot restore monday /tree/many/007 --to /new/parents/seven");
        cli.ok("snapshot delete monday");

        for count in ["files", "directories", "symlinks", "hard_links", "failed"] {
            assert_eq!(restored[count], put[count], "{count}");
        }
        cli.ok(&["fs", "get", "-r", "/tree", &back.display().to_string()]);
        assert_eq!(compare(&tree, &back, CompareOptions::default()).unwrap().differences, []);
        assert_eq!(cli.bytes("fs cat /new/parents/seven"), b"7");
    });
}

/// Uploads the contents of `tree` into the existing `/tree`, then downloads it to `back`.
fn put_again_and_get(cluster: &Cluster, tree: &Path, back: &Path) {
    let content = format!("{}/.", tree.display());
    cluster.cli(1).ok(&["fs", "put", "-r", &content, "/tree"]);
    cluster.cli(1).ok(&["fs", "get", "-r", "/tree", &back.display().to_string()]);
}

#[test]
fn put_updates_metadata_of_existing_directories() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let [tree, back] = ["tree", "back"].map(|name| cluster.path(name));
        let below = tree.join("below");
        fs::create_dir_all(&below).unwrap();
        for dir in [&tree, &below] {
            for name in ["user.gone", "user.kept", "user.other"] {
                setxattr(dir, name, b"old", XattrFlags::empty()).unwrap();
            }
        }
        cluster.cli(1).ok(&["fs", "put", "-r", &tree.display().to_string(), "/tree"]);

        for dir in [&tree, &below] {
            removexattr(dir, "user.gone").unwrap();
            setxattr(dir, "user.other", b"new", XattrFlags::empty()).unwrap();
            setxattr(dir, "user.new", b"new", XattrFlags::empty()).unwrap();
            fs::set_permissions(dir, Permissions::from_mode(0o2750)).unwrap();
        }
        put_again_and_get(&cluster, &tree, &back);

        let comparison = compare(&tree, &back, CompareOptions::default()).unwrap();
        assert_eq!(comparison.differences, []);
    });
}

/// A hard link cannot cross a quota boundary.
#[test]
fn rejected_hard_link_keeps_the_existing_file() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let tree = cluster.path("tree");
        for dir in ["a", "b"] {
            fs::create_dir_all(tree.join(dir)).unwrap();
            fs::write(tree.join(dir).join("file"), b"old").unwrap();
        }
        cli.ok(&["fs", "put", "-r", &tree.display().to_string(), "/tree"]);
        cli.ok("quota set /tree/b --bytes 1GiB");
        wait_for("the quota", Duration::from_secs(60), || {
            let state = cli.json("quota show /tree/b")["state"].clone();
            if state == "enforced" { Ok(()) } else { Err(state) }
        })
        .unwrap();

        fs::write(tree.join("a/file"), b"new").unwrap();
        fs::remove_file(tree.join("b/file")).unwrap();
        fs::hard_link(tree.join("a/file"), tree.join("b/file")).unwrap();
        let put = cli.run(&["fs", "put", "-r", &format!("{}/.", tree.display()), "/tree"]);

        assert_eq!(put.code, Some(1), "{}", put.stderr);
        let mut found = ["/tree/a/file", "/tree/b/file"].map(|path| cli.bytes(&["fs", "cat", path]));
        found.sort();
        assert_eq!(found, [b"new", b"old"], "one name is replaced and the other is unchanged");
        assert_eq!(cli.ok("fs ls /tree/a /tree/b"), "file\nfile\n", "no temporary names remain");
    });
}

/// Enough files for their removal to take a while.
const MANY: usize = 5000;

#[test]
fn recursive_remove_tolerates_concurrent_removal() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let tree = cluster.path("tree");
        // More directories than `fs rm` prefetches.
        for number in 10..50 {
            fs::create_dir_all(tree.join(number.to_string())).unwrap();
        }
        for number in 0..MANY {
            fs::write(tree.join("10").join(number.to_string()), b"").unwrap();
        }
        cli.ok(&["fs", "put", "-r", &tree.display().to_string(), "/tree"]);

        let removing = cli.start("fs rm -rf /tree");
        // The process runs only briefly before each poll, so it is still in the first directory afterwards.
        let remaining = wait_for("the removal of the first files", Duration::from_secs(60), || {
            removing.process().resume();
            sleep(Duration::from_millis(2));
            removing.process().pause();
            match cli.try_ok("fs ls /tree/10").map(|names| names.text().lines().count()) {
                Ok(remaining) if remaining < MANY => Ok(remaining),
                seen => Err(format!("{seen:?}")),
            }
        });
        let other = cli.run("fs rm -r /tree/49");
        removing.process().resume();

        let removed = removing.wait(Duration::from_mins(10)).unwrap();
        assert!(remaining.unwrap() > MANY / 5, "the last directory must not have been listed yet");
        assert_eq!((other.code, removed.code), (Some(0), Some(0)), "{}", other.stderr);
        assert_eq!(cli.ok("fs ls /"), "");
    });
}

#[test]
fn single_node_cluster_works() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        fs::write(cluster.path("file"), b"alone").unwrap();
        cluster.cli(1).ok(&["fs", "put", &cluster.path("file").display().to_string(), "/file"]);
        assert_eq!(cluster.cli(1).bytes("fs cat /file"), b"alone");
    });
}

#[test]
fn writes_fail_and_protect_waits_until_bootstrap_completes() {
    simulate(|| {
        let cluster = Cluster::start(3).unwrap();
        cluster.cli(1).ok("cluster init --bootstrap-expect 3");
        fs::write(cluster.path("file"), vec![7; 100_000]).unwrap();

        let rejected = cluster.cli(1).run(&["fs", "put", &cluster.path("file").display().to_string(), "/file"]);

        assert_ne!(rejected.code, Some(0));
        assert!(rejected.stderr.contains("1 of 3"), "{}", rejected.stderr);

        fs::create_dir(cluster.path("vault")).unwrap();
        fs::write(cluster.path("passphrase"), "correct horse battery staple").unwrap();
        let line = "protect / file://DIR/vault --kit DIR/kit --passphrase-file DIR/passphrase";
        let protecting = cluster.cli(1).in_dir(cluster.dir()).start(line);
        sleep(Duration::from_secs(20));
        assert!(protecting.is_running() && !cluster.path("kit").exists(), "{}", protecting.stderr());
        (2..=3).for_each(|node| cluster.join(node, 1).unwrap());
        protecting.wait(Duration::from_mins(2)).unwrap().assert_code(0);
    });
}
