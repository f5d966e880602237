//! Windows ACLs, streams and names in SMB shares.

use std::fs;
use std::io::Write as _;
use std::process::Command;

use testkit::cluster::{Cli, eventually};

use super::{DENIED, Share, files, homes, is_isolated, serving_node, users, wait_until_served};
use crate::support::write_random;

#[test]
fn clients_may_do_what_the_permissions_show() {
    if !is_isolated("acls::clients_may_do_what_the_permissions_show") {
        return;
    }
    let (cluster, cli) = serving_node();
    let [ann, bob, boss] = users(cluster.dir());
    cli.all_ok(&["user create carl", "user create eve --uid 1002 --primary-group 2000"]);
    let [carl, eve] = ["carl%secret number two", "eve%secret number two"].map(|login| Share { login, ..ann });
    fs::write(cluster.path("old"), "old").unwrap();
    fs::write(cluster.path("new"), "new").unwrap();

    // Without an ACL, colleagues work together. Eve is not in their group.
    ann.ok("put old file; mkdir subdir; put old subdir/file");
    carl.ok("put new file; put new subdir/file; put new subdir/added; utimes file -1 -1 2020:01:02-03:04:05 -1");
    let acl = eve.run("smbcacls", &["subdir/file", "--numeric"]).unwrap();
    assert!(acl.contains("-513:0/0x0/0x001301ff") && acl.contains("S-1-1-0:0/0x0/0x001200a9"), "{acl}");
    assert_eq!(eve.read("subdir/file"), b"new");
    for change in ["put old subdir/file", "mkdir subdir/new", "rename subdir/file subdir/new", "del subdir/file"] {
        eve.fails(change, DENIED);
    }
    ann.ok("put old subdir/added");
    carl.ok("rename file renamed; rename subdir moved; del renamed; del moved/file; del moved/added; rmdir moved");
    check_department(&cli, [ann, carl, eve, bob]);

    // Files keep the primary group of their creator, and its members get what the ACL shows.
    eve.ok("mkdir group; put old group/file");
    assert_eq!(cli.json("fs stat /office/group/file")["gid"], 2000);
    bob.ok("put new group/file; put new group/added");
    ann.fails("put new group/file", DENIED);

    // Authenticated Users and BUILTIN\Users are the groups that Windows suggests.
    for sid in ["S-1-5-11", "S-1-5-32-545"] {
        ann.ok(&format!("mkdir {sid}"));
        let acl = format!("ACL:HOLDFAST\\ann:ALLOWED/3/FULL,ACL:{sid}:ALLOWED/3/CHANGE");
        ann.run("smbcacls", &[sid, "--set", &acl]).unwrap();
        ann.ok(&format!("put old {sid}/file"));
        eve.ok(&format!("cd {sid}; put new file; rename file renamed; del renamed"));
    }

    // A file admin has the rights of Administrators in an ACL, but cannot take over an account.
    ann.run("smbcacls", &["S-1-5-11", "--set", "ACL:S-1-5-32-544:ALLOWED/3/CHANGE"]).unwrap();
    boss.ok("mkdir S-1-5-11/by-admin");
    eve.fails("mkdir S-1-5-11/by-user", DENIED);
    let takeover = ["--configfile=/dev/null", "-U", boss.login, boss.address, "-c", "setuserinfo2 ann 18 taken-over"];
    let output = Command::new("rpcclient").args(takeover).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains(DENIED), "{output:?}");

    // A change of owner is a request without an ACL.
    cli.all_ok(&["fs mkdir -m 1777 /office/sticky", "export update office --no-root-squash"]);
    boss.run("smbcacls", &["group/file", "--chown", "HOLDFAST\\ann"]).unwrap();
    assert_eq!(cli.json("fs stat /office/group/file")["uid"], 70_000);

    // Samba repeats a refused removal as root, which must not succeed even where admins act as root.
    ann.ok("put old sticky/file; mkdir sticky/subdir; mkdir final; put old final/file");
    ann.run("smbcacls", &["final", "--set", "ACL:HOLDFAST\\ann:ALLOWED/3/FULL,ACL:Everyone:ALLOWED/3/READ"]).unwrap();
    for (command, path) in [("del", "sticky/file"), ("rmdir", "sticky/subdir"), ("del", "final/file")] {
        // The refusal comes when the file is closed, and not every command reports that.
        let _ = carl.run("smbclient", &["-c", &format!("{command} {path}")]);
        cli.ok(&format!("fs stat /office/{path}"));
    }
}

#[test]
fn files_have_streams_acls_and_previous_versions() {
    if !is_isolated("acls::files_have_streams_acls_and_previous_versions") {
        return;
    }
    let (cluster, cli) = serving_node();
    let [ann, bob, _] = users(cluster.dir());
    fs::write(cluster.path("old"), "old").unwrap();
    write_random(&cluster.path("new"), 2_000_000);
    ann.ok("mkdir docs; put old docs/report; put old docs/report:note");
    assert_eq!(cli.json("fs stat /office/docs/report")["uid"], 70_000);
    assert_eq!(bob.read("DOCS/Report:note"), b"old");
    ann.run("smbcacls", &["docs/report", "--set", "ACL:HOLDFAST\\ann:ALLOWED/0/FULL"]).unwrap();
    bob.fails("get docs/report copy", DENIED);
    ann.run("smbcacls", &["docs/report", "--add", "ACL:S-1-22-2-2000:ALLOWED/0/READ"]).unwrap();
    assert_eq!(bob.read("docs/report"), b"old");
    bob.fails("put old docs/report", DENIED);

    // Nobody can take over a sticky directory to delete the files of others.
    cli.ok("fs mkdir -m 1777 /office/sticky");
    ann.ok("put old sticky/private");
    ann.run("smbcacls", &["sticky/private", "--set", "ACL:HOLDFAST\\ann:ALLOWED/0/FULL"]).unwrap();
    let refusal = bob.run("smbcacls", &["sticky", "--chown", "HOLDFAST\\bob"]).unwrap_err();
    assert!(refusal.contains(DENIED), "{refusal}");
    let refusal = bob.run("smbcacls", &["sticky", "--set", "ACL:HOLDFAST\\bob:ALLOWED/0/FULL"]).unwrap_err();
    assert!(refusal.contains(DENIED), "{refusal}");
    bob.fails("del sticky/private", DENIED);
    assert_eq!(ann.read("sticky/private"), b"old");

    // A resource fork follows its file, and files from a Mac's archive can be copied.
    ann.ok("put old photo; put new photo:AFP_Resource; rename photo picture; put old ._unpacked");
    assert_eq!(bob.read("picture:AFP_Resource"), fs::read(cluster.path("new")).unwrap());

    // Names that were stored decomposed, or with a Mac's replacement for a colon.
    cli.all_ok(&["fs put DIR/old /office/cafe\u{301}", "fs put DIR/old /office/11\u{f022}05"]);
    assert_eq!(ann.read("caf\u{e9}"), b"old");
    assert_eq!(ann.read("11\u{f022}05"), b"old");
    ann.ok("rename caf\u{e9} bistro; rename 11\u{f022}05 time");
    cli.exits(3, "fs stat /office/cafe\u{301}");

    files::check_case_is_ignored(&cli, ann);
    files::check_copy_shares_blocks(&cli, ann);
    files::check_watcher_is_notified(&cli, ann);

    // Previous Versions, after a save as office programs do it.
    cli.all_ok(&["snapshot create by-hand", "snapshot create again"]);
    ann.ok("cd docs; put new temporary; rename report backup; rename temporary report; del backup");
    assert_eq!(cli.bytes("fs cat /office/docs/report"), fs::read(cluster.path("new")).unwrap());
    let versions = ann.versions("docs/report");
    assert_eq!(versions.len(), 2);
    for version in versions {
        assert_eq!(ann.read(&format!("{version}/docs/report")), b"old");
    }
    cli.ok("quota set /office --bytes 64MiB");
    eventually("the quota", || ann.ok("ls").contains("65536 blocks of size 1024"));
    cli.all_ok(&["fs mkdir -m 777 /office/small", "quota set /office/small --bytes 1MiB"]);
    ann.fails("put new small/file", "NT_STATUS_DISK_FULL");
    ann.ok("del small/file; mkdir folder; put old folder/small; put new folder/large");
    ann.fails("rename folder small/folder", "NT_STATUS_DISK_FULL");
    ann.ok("del folder/large; rename folder small/folder");
    assert_eq!(ann.read("small/folder/small"), b"old");

    homes::check_homes(&cli, users(cluster.dir()));
    homes::check_recycle_bins(&cli, users(cluster.dir()));
}

/// Ann and carl work in a department whose share eve may read. Bob is only in their primary group.
fn check_department(cli: &Cli, [ann, carl, eve, bob]: [Share<'_>; 4]) {
    cli.all_ok(&["group create finance", "group add finance ann carl"]);
    cli.ok(
        "export create finance /finance --smb --address 192.0.2.51 --allow group:finance=write --allow user:eve=read",
    );
    wait_until_served(cli, "finance");
    let [ann, carl, eve, bob] = [ann, carl, eve, bob].map(|user| Share { name: "finance", ..user });
    ann.ok("mkdir subdir; put old subdir/file");
    assert_eq!(cli.json("fs stat /finance/subdir/file")["gid"], cli.json("fs stat /finance")["gid"]);
    assert_ne!(cli.json("fs stat /finance")["gid"], 100);
    assert_eq!(cli.json("fs acl /finance/subdir/file")["has_windows_acl"], false);
    carl.ok("put new subdir/file; put new subdir/added; rename subdir/added subdir/moved; del subdir/moved");
    assert_eq!(eve.read("subdir/file"), b"new");
    eve.fails("put old subdir/file", DENIED);
    bob.fails("ls", DENIED);

    let set = |user: Share<'_>, acl: &str| user.run("smbcacls", &["subdir/file", "--set", acl]);
    let before = ann.run("smbcacls", &["subdir/file", "--numeric"]).unwrap();
    assert!(set(carl, "ACL:HOLDFAST\\carl:ALLOWED/0/FULL").unwrap_err().contains(DENIED));
    let refusal = set(ann, "ACL:S-1-22-2-2000:DENIED/0/READ,ACL:S-1-5-11:ALLOWED/0/READ").unwrap_err();
    assert!(refusal.contains("NT_STATUS_INVALID_PARAMETER"), "{refusal}");
    assert_eq!(ann.run("smbcacls", &["subdir/file", "--numeric"]).unwrap(), before);

    // Full control that the owner grants is reported as it is enforced.
    let may_change = || cli.ok("fs access /finance/subdir/file --user carl").contains("the Windows ACL allows it");
    assert!(!may_change());
    set(ann, "ACL:HOLDFAST\\ann:ALLOWED/0/FULL,ACL:HOLDFAST\\carl:ALLOWED/0/FULL").unwrap();
    assert!(may_change());
    set(carl, "ACL:HOLDFAST\\ann:ALLOWED/0/FULL,ACL:HOLDFAST\\carl:ALLOWED/0/CHANGE").unwrap();
    assert!(!may_change());

    // A change of the POSIX ACL replaces the stored Windows ACL.
    set(ann, "ACL:HOLDFAST\\ann:ALLOWED/0/FULL").unwrap();
    carl.fails("get subdir/file copy", DENIED);
    cli.ok("fs acl /finance/subdir/file --set user:carl=read");
    eventually("the new ACL", || carl.run("smbclient", &["-c", "get subdir/file copy"]).is_ok());

    // The access list reaches existing files, and binds owners and files that are open.
    ann.ok("put old subdir/shared");
    let holder = eve.connect();
    writeln!(holder.stdin.as_ref().unwrap(), "open subdir/shared").unwrap();
    eventually("the open file", || cli.ok("fs open").contains("subdir/shared"));
    cli.ok("export update finance --allow group:finance=read --allow user:bob=write --disallow user:eve");
    eventually("the disconnection", || !cli.ok("fs open").contains("subdir/shared"));
    super::finish(holder, "exit");
    ann.fails("put new subdir/shared", DENIED);
    assert!(set(ann, "ACL:Everyone:ALLOWED/0/FULL").unwrap_err().contains(DENIED));
    assert_eq!(ann.read("subdir/shared"), b"old");
    eventually("the new writer", || bob.run("smbclient", &["-c", "put new subdir/shared"]).is_ok());
    bob.fails("get subdir/file copy", DENIED);
}
