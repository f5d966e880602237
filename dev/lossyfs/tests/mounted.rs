//! Tests through a real mount.

#![allow(clippy::disallowed_methods, reason = "tests use the real file system")]

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use lossyfs::Mount;
use runtime::Seed;
use rustix::fs::{Mode, OFlags};
use testkit::power::Disk;

/// Mounts a disk, or records a skip if FUSE is unavailable.
fn mount(disk: Disk, at: &Path) -> Option<Mount> {
    match Mount::new(disk, at) {
        Err(error) if error.is_unavailable() => {
            testkit::skip(&error.to_string());
            None
        }
        mounted => Some(mounted.expect("the mount succeeds")),
    }
}

#[test]
fn power_loss_drops_only_unsynced_data() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mounted) = mount(Disk::new(64 << 20), dir.path()) else { return };
    let path = |name: &str| dir.path().join(name);
    fs::create_dir(path("d")).unwrap();
    let mut kept = File::create(path("d/kept")).unwrap();
    kept.write_all(&[7; 100_000]).unwrap();
    kept.sync_all().unwrap();
    fs::hard_link(path("d/kept"), path("linked")).unwrap();
    File::open(path("d")).unwrap().sync_all().unwrap();
    File::open(dir.path()).unwrap().sync_all().unwrap();
    kept.write_all_at(&[8; 8192], 0).unwrap();
    fs::write(path("d/lost"), b"never synced").unwrap();
    assert_eq!(fs::read(path("d/kept")).unwrap()[..8192], [8; 8192]);
    assert_eq!(fs::metadata(path("linked")).unwrap().nlink(), 2);
    drop(kept);
    let crashed = mounted.disk();
    mounted.unmount().unwrap();

    let mut lost = 0;
    for seed in 0..16 {
        let mounted = mount(crashed.after_power_loss(&Seed::fixed(seed)), dir.path()).unwrap();
        let bytes = fs::read(path("linked")).unwrap();
        assert_eq!((bytes.len(), &bytes[8192..]), (100_000, &[7; 100_000 - 8192][..]), "seed {seed}");
        lost += usize::from(!path("d/lost").exists());
        mounted.unmount().unwrap();
    }
    assert!((1..16).contains(&lost), "an unsynced name was lost {lost} times out of 16");
}

/// Lists a directory and checks that every entry can be looked up.
fn listed(dir: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(dir).expect("a directory");
    let found = entries.map(|entry| {
        let entry = entry.expect("the listing succeeds");
        let found = fs::symlink_metadata(entry.path()).expect("a listed entry exists");
        assert_eq!(entry.file_type().expect("a type in the listing"), found.file_type());
        entry.file_name().into_string().expect("names are UTF-8")
    });
    found.collect()
}

#[test]
fn listing_after_power_loss_matches_surviving_names() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mounted) = mount(Disk::new(1 << 20), dir.path()) else { return };
    let directory = dir.path().join("d");
    let names = ["kept", "removed", "old name", "new name", "made"];
    fs::create_dir(&directory).unwrap();
    names[..3].iter().for_each(|name| drop(File::create(directory.join(name)).unwrap()));
    File::open(&directory).unwrap().sync_all().unwrap();
    File::open(dir.path()).unwrap().sync_all().unwrap();
    fs::remove_file(directory.join("removed")).unwrap();
    fs::rename(directory.join("old name"), directory.join("new name")).unwrap();
    File::create(directory.join("made")).unwrap();
    assert_eq!(listed(&directory), BTreeSet::from(["kept", "made", "new name"].map(str::to_owned)));
    let crashed = mounted.disk();
    mounted.unmount().unwrap();

    let mut outcomes = BTreeSet::new();
    for seed in 0..64 {
        let mounted = mount(crashed.after_power_loss(&Seed::fixed(seed)), dir.path()).unwrap();
        let left = listed(&directory);
        let found = names.iter().filter(|name| directory.join(name).exists()).map(|name| (*name).to_owned());
        assert_eq!(left, found.collect(), "seed {seed}");
        assert!(left.contains("kept") && left.contains("old name") != left.contains("new name"), "{left:?}");
        outcomes.insert(left);
        mounted.unmount().unwrap();
    }
    for name in &names[1..] {
        let having = outcomes.iter().filter(|left| left.contains(*name)).count();
        assert!((1..outcomes.len()).contains(&having), "{name} should survive for some seeds only: {outcomes:?}");
    }
}

#[test]
fn holes_enospc_and_directories_work() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mounted) = mount(Disk::new(1 << 20), dir.path()) else { return };
    let path = |name: &str| dir.path().join(name);
    let file = OpenOptions::new().create_new(true).write(true).read(true).open(path("f")).unwrap();
    file.write_all_at(&[1; 512 << 10], 0).unwrap();
    rustix::fs::fallocate(
        &file,
        rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE,
        4096,
        256 << 10,
    )
    .unwrap();
    assert_eq!(file.metadata().unwrap().blocks() * 512, 256 << 10);
    assert_eq!(fs::read(path("f")).unwrap()[4096..8192], [0; 4096]);
    let full = fs::write(path("g"), vec![2; 1 << 20]).unwrap_err();
    assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
    for number in 0..500 {
        File::create(path(&format!("n{number}"))).unwrap();
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 502);
    fs::rename(path("f"), path("n1")).unwrap();
    assert_eq!(fs::metadata(path("n1")).unwrap().len(), 512 << 10);
    drop(file);
    mounted.unmount().unwrap();
}

/// A `stat` that races with a rename has resolved the old inode, as `O_PATH` does, and must not report the name as missing.
#[test]
fn replaced_file_exists_while_kernel_refers_to_it() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mounted) = mount(Disk::new(1 << 20), dir.path()) else { return };
    let path = |name: &str| dir.path().join(name);
    fs::write(path("file"), "old").unwrap();
    let resolved = File::from(rustix::fs::open(path("file"), OFlags::PATH, Mode::empty()).unwrap());
    fs::write(path("new"), "newer").unwrap();
    fs::rename(path("new"), path("file")).unwrap();
    File::open(dir.path()).unwrap().sync_all().unwrap();

    let old = resolved.metadata().unwrap();
    assert_eq!((old.len(), old.nlink()), (3, 0));
    drop(resolved);
    mounted.unmount().unwrap();
}

/// `rm -r` and RocksDB delete entries while reading the directory.
#[test]
fn deleting_during_readdir_skips_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mounted) = mount(Disk::new(1 << 20), dir.path()) else { return };
    for number in 0..2000 {
        File::create(dir.path().join(format!("a name of some length {number}"))).unwrap();
    }
    let mut seen = 0;
    for entry in fs::read_dir(dir.path()).unwrap() {
        fs::remove_file(entry.unwrap().path()).unwrap();
        seen += 1;
    }
    assert_eq!((seen, fs::read_dir(dir.path()).unwrap().count()), (2000, 0));
    mounted.unmount().unwrap();
}

/// Tests that run at the same time create mount namespaces, each with a copy of every mount.
#[test]
fn unmount_succeeds_while_another_namespace_has_a_copy() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mounted) = mount(Disk::new(1 << 20), dir.path()) else { return };
    fs::write(dir.path().join("file"), "").unwrap();
    let other = tempfile::tempdir().unwrap();
    let Some(_namespace) = testkit::SmallDisk::mount(other.path(), 1) else {
        return testkit::skip("cannot create a mount namespace");
    };
    mounted.unmount().unwrap();
    assert!(listed(dir.path()).is_empty());
}
