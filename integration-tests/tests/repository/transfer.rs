//! `fs put` and `restore` against awkward local file systems and limits.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use rustix::fs::XattrFlags;
use serde_json::Value;

use super::{Fixture, assert_contains};

#[test]
fn restore_needs_few_descriptors_and_few_requests() {
    let fixture = Fixture::new();
    let seed = testkit::seed();
    // 150 directories and 90 sparse files each exceed the limit below. A restore keeps at most 128 directories open.
    for number in 0..450 {
        let directory = fixture.tree.join((number / 3).to_string());
        fs::create_dir_all(&directory).unwrap();
        let file = File::create(directory.join(number.to_string())).unwrap();
        file.write_all_at(&seed.bytes::<9000>(), 0).unwrap();
        if number % 5 == 0 {
            // A file with several extents stays open while they are fetched.
            file.write_all_at(&seed.bytes::<9000>(), 500_000).unwrap();
        }
    }
    fixture.put_and_back_up();
    for options in ["", "--overwrite "] {
        fixture.cli.through("prlimit --nofile=64:64").exits(0, &format!("restore {options}--kit kit out"));
        fixture.assert_restored();
        fixture.shell("truncate -s 100 out/tree/*/*[0-4]");
    }
    let report = fixture.cli.through("prlimit --nofile=4096:4096").exits(0, "--json restore --kit kit again").stdout;
    let report: Value = serde_json::from_slice(&report).unwrap();
    // The files have 4,860,000 bytes of data.
    assert!(
        report["requests"].as_u64().unwrap() <= 4 && report["bytes_fetched"].as_u64().unwrap() < 5_660_000,
        "{report}"
    );
}

/// Sets an ACL that gives the owner `owner` (`rwx` bits), and read access to user 1234 and the group.
fn set_acl(path: &Path, kind: &str, owner: u16) -> rustix::io::Result<()> {
    // Version, then tag, permissions and id of each entry (linux/posix_acl_xattr.h).
    let mut acl = 2_u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in [(1_u16, owner, !0), (2, 4, 1234_u32), (4, 4, !0), (0x10, 4, !0), (0x20, 0, !0)] {
        acl.extend([&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat());
    }
    rustix::fs::setxattr(path, format!("system.posix_acl_{kind}"), &acl, XattrFlags::empty())
}

#[test]
fn unprivileged_restore_sets_exactly_the_saved_xattrs_and_acls() {
    let fixture = Fixture::new();
    fixture.shell("mkdir out; cd tree; mkdir dir acl-dir; mkfifo fifo acl-fifo; echo x | tee dir/file > acl-file");
    if set_acl(&fixture.cluster.path("out"), "default", 4).is_err() {
        return testkit::skip("the file system has no POSIX ACLs");
    }
    for name in ["dir/file", "acl-dir", "acl-file"] {
        rustix::fs::setxattr(fixture.tree.join(name), "user.tag", b"saved", XattrFlags::empty()).unwrap();
    }
    for (name, kind, owner) in
        [("acl-file", "access", 4), ("acl-fifo", "access", 4), ("acl-dir", "access", 5), ("acl-dir", "default", 5)]
    {
        set_acl(&fixture.tree.join(name), kind, owner).unwrap();
    }
    fixture.put_and_back_up();
    let unprivileged =
        if rustix::process::geteuid().is_root() { "setpriv --inh-caps=-all --bounding-set=-all" } else { "" };
    fixture.cli.through(unprivileged).exits(0, "restore --kit kit out");
    fixture.assert_restored();

    rustix::fs::setxattr(fixture.cluster.path("out/tree/dir/file"), "user.extra", b"", XattrFlags::empty()).unwrap();
    fixture.shell("chmod 400 out/tree/dir/file");
    fixture.cli.through(unprivileged).exits(0, "restore --overwrite --kit kit out");
    fixture.assert_restored();
}

#[test]
fn restore_whose_sync_fails_is_not_a_success() {
    if !Command::new("strace").arg("true").output().is_ok_and(|output| output.status.success()) {
        return testkit::skip("strace is not available");
    }
    let fixture = Fixture::with_backups(1);
    let failed = fixture.cli.through("strace -f -o trace -e inject=syncfs:error=EIO").exits(1, "restore --kit kit out");
    assert_contains(&failed.stderr, "cannot sync");
    // The sync comes after every write.
    fixture.assert_restored();
}
