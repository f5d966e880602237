//! Files go in through one node and come out of another.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{XattrFlags, removexattr, setxattr};
use rustix::process::{Pid, Signal, kill_process};
use testkit::cluster::{Cluster, wait_for};
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, make};

#[test]
fn a_file_written_through_one_node_is_read_through_another() {
    let cluster = Cluster::formed(3).unwrap();
    let bytes: Vec<u8> = (0..3_000_000_u32).map(|number| (number % 251) as u8).collect();
    fs::write(cluster.path("file"), &bytes).unwrap();
    let local = cluster.path("file").display().to_string();

    cluster.cli(1).ok(&["fs", "put", &local, "/file"]).unwrap();

    assert!(cluster.cli(2).ok(&["fs", "cat", "/file"]).unwrap() == bytes);
    assert!(cluster.cli(3).ok(&["fs", "cat", "/file"]).unwrap() == bytes);
}

#[test]
fn any_range_of_a_file_is_read_as_it_was_written() {
    let (cluster, seed) = (Cluster::formed(1).unwrap(), testkit::seed());
    let (cli, local) = (cluster.cli(1), cluster.path("file"));
    // Inline; and blocks, with a hole behind them.
    for (written, size) in [(1000, 1000), (5_000_000, 7_000_000)] {
        let mut bytes = vec![0; written];
        seed.fill(&mut bytes);
        fs::write(&local, &bytes).unwrap();
        fs::File::options().write(true).open(&local).unwrap().set_len(size).unwrap();
        let (bytes, path) = (fs::read(&local).unwrap(), format!("/{size}"));
        cli.ok(&["fs", "put", &local.display().to_string(), &path]).unwrap();
        let drawn = (0..12).map(|halved| (seed.below(size), seed.below(size) >> halved));
        for (offset, length) in drawn.chain([(0, 0), (size - 1, u64::MAX), (size, 1), (u64::MAX, 1)]) {
            let read = cli.ok(&["fs", "cat", "--offset", &offset.to_string(), "--length", &length.to_string(), &path]);
            let [start, end] = [offset, offset.saturating_add(length)].map(|at| usize::try_from(at.min(size)).unwrap());
            assert!(read.unwrap() == bytes[start..end], "{length} bytes at {offset} of {size}");
        }
    }
}

#[test]
fn a_tree_comes_out_as_it_went_in() {
    let cluster = Cluster::formed(3).unwrap();
    let [tree, back] = ["tree", "back"].map(|name| cluster.path(name));
    make(&tree, TreeOptions { entries: 300, bytes_max: 16 << 20 }, &testkit::seed()).unwrap();

    cluster.cli(1).ok(&["fs", "put", "-r", &tree.display().to_string(), "/tree"]).unwrap();
    cluster.cli(2).ok(&["fs", "get", "-r", "/tree", &back.display().to_string()]).unwrap();

    let comparison = compare(&tree, &back, CompareOptions::default()).unwrap();
    assert_eq!(comparison.differences, []);
}

/// Puts the content of a directory into a directory that is there, and gets that back.
fn put_again_and_get(cluster: &Cluster, tree: &Path, back: &Path) {
    let content = format!("{}/.", tree.display());
    cluster.cli(1).ok(&["fs", "put", "-r", &content, "/tree"]).unwrap();
    cluster.cli(1).ok(&["fs", "get", "-r", "/tree", &back.display().to_string()]).unwrap();
}

#[test]
fn directories_that_are_there_become_as_those_that_are_put_onto_them() {
    let cluster = Cluster::formed(1).unwrap();
    let [tree, back] = ["tree", "back"].map(|name| cluster.path(name));
    let below = tree.join("below");
    fs::create_dir_all(&below).unwrap();
    for dir in [&tree, &below] {
        for name in ["user.gone", "user.kept", "user.other"] {
            setxattr(dir, name, b"old", XattrFlags::empty()).unwrap();
        }
    }
    cluster.cli(1).ok(&["fs", "put", "-r", &tree.display().to_string(), "/tree"]).unwrap();

    for dir in [&tree, &below] {
        removexattr(dir, "user.gone").unwrap();
        setxattr(dir, "user.other", b"new", XattrFlags::empty()).unwrap();
        setxattr(dir, "user.new", b"new", XattrFlags::empty()).unwrap();
        fs::set_permissions(dir, Permissions::from_mode(0o2750)).unwrap();
    }
    put_again_and_get(&cluster, &tree, &back);

    let comparison = compare(&tree, &back, CompareOptions::default()).unwrap();
    assert_eq!(comparison.differences, []);
}

/// A directory with a quota takes no further name of a file that lies outside of it.
#[test]
fn a_name_whose_new_file_is_refused_keeps_its_old_one() {
    let cluster = Cluster::formed(1).unwrap();
    let (cli, tree) = (cluster.cli(1), cluster.path("tree"));
    for dir in ["a", "b"] {
        fs::create_dir_all(tree.join(dir)).unwrap();
        fs::write(tree.join(dir).join("file"), b"old").unwrap();
    }
    cli.ok(&["fs", "put", "-r", &tree.display().to_string(), "/tree"]).unwrap();
    cli.ok(&["quota", "set", "/tree/b", "--bytes", "1GiB"]).unwrap();
    wait_for("the quota", Duration::from_secs(60), || {
        let state = cli.json(&["quota", "show", "/tree/b"]).unwrap()["state"].clone();
        if state == "enforced" { Ok(()) } else { Err(state) }
    })
    .unwrap();

    fs::write(tree.join("a/file"), b"new").unwrap();
    fs::remove_file(tree.join("b/file")).unwrap();
    fs::hard_link(tree.join("a/file"), tree.join("b/file")).unwrap();
    let put = cli.run(&["fs", "put", "-r", &format!("{}/.", tree.display()), "/tree"]).unwrap();

    assert_eq!(put.code, Some(1), "{}", put.stderr);
    let mut found = ["/tree/a/file", "/tree/b/file"].map(|path| cli.ok(&["fs", "cat", path]).unwrap());
    found.sort();
    assert_eq!(found, [b"new", b"old"], "one of the two names has the file, the other one what it had");
    assert_eq!(cli.ok(&["fs", "ls", "/tree/a", "/tree/b"]).unwrap(), b"file\nfile\n", "and no other name is left");
}

/// Files that take a removal some time.
const MANY: usize = 5000;

#[test]
fn a_tree_goes_as_a_whole_though_another_client_removes_a_part_of_it_meanwhile() {
    let cluster = Cluster::formed(1).unwrap();
    let (cli, tree) = (cluster.cli(1), cluster.path("tree"));
    // More directories than are listed ahead while the first one is emptied.
    for number in 10..50 {
        fs::create_dir_all(tree.join(number.to_string())).unwrap();
    }
    for number in 0..MANY {
        fs::write(tree.join("10").join(number.to_string()), b"").unwrap();
    }
    cli.ok(&["fs", "put", "-r", &tree.display().to_string(), "/tree"]).unwrap();

    let mut removing = cli.command(&["fs", "rm", "-rf", "/tree"]).spawn().unwrap();
    let process = Pid::from_child(&removing);
    // It runs between two looks only, so that it is still at the first directory when it is stopped for good.
    let left = wait_for("the removal of the first files", Duration::from_secs(60), || {
        kill_process(process, Signal::STOP).unwrap();
        match cli.ok(&["fs", "ls", "/tree/10"]).map(|names| names.iter().filter(|byte| **byte == b'\n').count()) {
            Ok(left) if left < MANY => Ok(left),
            seen => {
                kill_process(process, Signal::CONT).unwrap();
                Err(format!("{seen:?}"))
            }
        }
    });
    let other = cli.run(&["fs", "rm", "-r", "/tree/49"]).unwrap();
    kill_process(process, Signal::CONT).unwrap();

    let status = removing.wait().unwrap();
    assert!(left.unwrap() > MANY / 5, "the last directory is found and not listed yet");
    assert_eq!((other.code, status.code()), (Some(0), Some(0)), "{}", other.stderr);
    assert_eq!(cli.ok(&["fs", "ls", "/"]).unwrap(), b"");
}

#[test]
fn a_cluster_of_one_node_works_alone() {
    let cluster = Cluster::formed(1).unwrap();
    fs::write(cluster.path("file"), b"alone").unwrap();
    cluster.cli(1).ok(&["fs", "put", &cluster.path("file").display().to_string(), "/file"]).unwrap();
    assert_eq!(cluster.cli(1).ok(&["fs", "cat", "/file"]).unwrap(), b"alone");
}

#[test]
fn files_cannot_be_written_before_the_first_nodes_are_there() {
    let cluster = Cluster::start(1).unwrap();
    cluster.cli(1).ok(&["cluster", "init", "--first-nodes", "3"]).unwrap();
    fs::write(cluster.path("file"), vec![7; 100_000]).unwrap();

    let refused = cluster.cli(1).run(&["fs", "put", &cluster.path("file").display().to_string(), "/file"]).unwrap();

    assert_ne!(refused.code, Some(0));
    assert!(refused.stderr.contains("1 of 3"), "{}", refused.stderr);
}
