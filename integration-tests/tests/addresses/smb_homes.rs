//! Homes and recycle bins.

use std::fs;

use testkit::cluster::{Cli, eventually};

use super::{ADDRESS, DENIED, Share, finish, wait_until_served, with_password};
use crate::console::protections::Session;

/// Returns the owner and the mode of a file.
fn ownership(cli: &Cli, path: &str) -> (u64, String) {
    let file = cli.json(&["fs", "stat", path]);
    (file["uid"].as_u64().unwrap(), file["mode"].to_string().replace('"', ""))
}

/// Ann has the UID 70000, and the file `old` exists locally.
pub fn check_homes(cli: &Cli, [ann, bob, boss]: [Share<'_>; 3]) {
    cli.fails("export update office --homes", "fs acl /office --only everyone=read");
    let create =
        format!("export create home /home --smb --address {ADDRESS} --homes --recycle-bin 1d --no-root-squash");
    let created = cli.run(&format!("{create} --allow group:users=write"));
    assert!(!created.assert_code(0).stderr.contains("fs acl"));
    wait_until_served(cli, "home");
    let [ann, bob, boss] = [ann, bob, boss].map(|user| Share { name: "home", ..user });
    ann.ok("put old diary");
    assert_eq!([ownership(cli, "/home"), ownership(cli, "/home/ann")], [(0, "0755".into()), (70_000, "0700".into())]);
    for other in [bob, boss] {
        assert!(!other.ok("ls").contains("diary"));
        other.fails("get ../ann/diary copy", "NT_STATUS_");
    }

    cli.ok("snapshot create homes");
    ann.ok("put new diary");
    assert_eq!(ann.read(&format!("{}/diary", ann.versions("diary").pop().unwrap())), b"old");
    let connected = ann.connect();
    std::io::Write::write_all(&mut connected.stdin.as_ref().unwrap(), b"open diary\n").unwrap();
    eventually("the open file", || cli.ok("fs open /home").contains("/home/ann/diary"));
    finish(connected, "quit");
    ann.ok("del diary");
    cli.ok(&["fs", "stat", "/home/ann/Recycle Bin/ann/diary"]);

    // The name goes to another person.
    with_password(cli, "secret number two").ok("user create kim");
    let kim = Share { login: "kim%secret number two", ..bob };
    kim.ok("put old letter");
    with_password(cli, "secret number two").all_ok(&["user delete kim", "user create kim --new-id"]);
    kim.fails("ls", DENIED);
    assert!(cli.ok("export show home").contains("`holdfast fs mv /home/kim /home/kim.former`"));
    cli.ok("fs mv /home/kim /home/kim.former");
    assert!(!kim.ok("ls").contains("letter"));

    cli.ok("export update home --no-homes");
    bob.fails("ls ann/*", DENIED);
}

/// Ann has the UID 70000, and the file `old` exists locally.
pub fn check_recycle_bins(cli: &Cli, [ann, bob, _]: [Share<'_>; 3]) {
    cli.ok(&["export", "create", "Büro R&D", "/rd", "--smb", "--address", ADDRESS]);
    let [ann, bob] = [ann, bob].map(|user| Share { name: "BÜRO r&d", ..user });
    ann.wait();
    let in_bin = |path: &str| format!("\"Recycle Bin/{path}\"");
    // Bob lays a trap.
    bob.ok(&format!("mkdir {}; mkdir {}", in_bin(""), in_bin("ann")));
    cli.ok(&["export", "update", "Büro R&D", "--recycle-bin", "30d"]);
    assert!(cli.ok(&["export", "show", "Büro R&D"]).contains("\"Recycle Bin\" for 30d"));
    ann.ok("mkdir docs; put old docs/plan.txt; put old docs/kept; put old docs/~$plan.txt");
    cli.all_ok(&["snapshot create bins", "quota set /rd --inodes 1"]);
    eventually("the quota", || ann.run("smbclient", &["-c", "mkdir probe; rmdir probe"]).is_err());

    // A full quota neither prevents a deletion nor makes it final.
    ann.ok("del docs/plan.txt; del docs/~$plan.txt");
    assert_eq!(ann.read(&in_bin("ann/docs/plan.txt")), b"old");
    assert!(!ann.ok(&format!("ls {}", in_bin("ann/docs/*"))).contains('~'));
    assert_eq!(ownership(cli, "/rd/Recycle Bin"), (0, "0755".into()));
    assert_eq!(ownership(cli, "/rd/Recycle Bin (2)/ann").0, 1001);
    bob.fails(&format!("get {} copy", in_bin("ann/docs/plan.txt")), DENIED);
    bob.fails("rename \"Recycle Bin\" mine", DENIED);
    let version = format!("{}/docs/plan.txt", bob.versions("docs").pop().unwrap());
    assert_eq!(bob.read(&version), b"old");
    assert!(cli.ok("audit --files --path /rd/docs/plan.txt --action delete").contains("ann"));
    let admin = Session::open(cli.ok("console").trim());
    admin.expect("/", &["Show the recycle bins"]);
    admin.expect("/recycle-bins", &["3 B", "/files/delete?path=/rd/Recycle%20Bin/ann"]);
    cli.ok("quota delete /rd");
    cli.ok("snapshot rollback bins /rd/docs --changed-by ann");
    assert_eq!(bob.read("docs/plan.txt"), b"old");

    // Namesakes are kept, a deletion in the bin is final, and a folder that is moved back is shared again.
    fs::write(ann.dir.join("other"), "other").unwrap();
    ann.ok("del docs/plan.txt; put other docs/plan.txt; del docs/plan.txt");
    assert_eq!(ann.read(&in_bin("ann/docs/plan (2).txt")), b"other");
    ann.ok(&format!("del {}; rename {} restored", in_bin("ann/docs/plan (2).txt"), in_bin("ann/docs")));
    assert_eq!(cli.json(&["fs", "stat", "/rd/Recycle Bin/ann"])["size"], 0);
    assert_eq!(bob.read("restored/plan.txt"), b"old");

    let is_marked = |path| cli.json(&["fs", "stat", path])["xattrs"].to_string().contains("holdfast.recycle");
    assert!(is_marked("/rd/Recycle Bin/ann") && !is_marked("/rd/restored"));

    // A folder that has been closed since an earlier deletion in it returns closed.
    ann.ok("mkdir staff; put old staff/first; put old staff/salaries; del staff/first");
    cli.ok("fs acl /rd/staff --only user:ann=write");
    ann.ok(&format!("del staff/salaries; rename {} closed", in_bin("ann/staff")));
    bob.fails("get closed/salaries copy", DENIED);

    // Whoever selects everything in the share, and deletes it, does not get the bins.
    assert!(!ann.ok("ls").lines().any(|line| line.contains("Recycle Bin") && !line.contains("(2)")));

    // A colleague's folder returns to the colleague.
    bob.ok("mkdir project; mkdir project/draft; put old project/draft/text");
    ann.ok(&format!("deltree project/draft; rename {} project/draft", in_bin("ann/project/draft")));
    assert_eq!(ownership(cli, "/rd/project/draft"), ownership(cli, "/rd/project"));

    // What is restored from a snapshot while it is in a bin is as open as it was.
    cli.ok("snapshot create project");
    bob.ok("del project/draft/text");
    cli.run("snapshot restore project /rd/project --skip-existing").assert_stdout("1 added");
    assert_eq!(ann.read("project/draft/text"), b"old");

    // Below another access list, the bin takes only what the user may delete.
    cli.ok("export create docs /rd/docs --allow user:ann=write --allow user:bob=read");
    let _ = bob.run("smbclient", &["-c", "del docs/kept"]);
    cli.ok("fs stat /rd/docs/kept");
    ann.ok("del docs/kept");
    cli.ok(&["fs", "stat", "/rd/Recycle Bin/ann/docs/kept"]);

    cli.ok("export create nested /rd/nested --allow user:ann=write");
    ann.ok("put old nested/file; del nested/file");
    cli.ok(&["fs", "stat", "/rd/Recycle Bin/ann/nested/file"]);

    // Previous Versions follow the permissions that a file has in the bin.
    let version = version.replace("plan.txt", "kept");
    assert_eq!(bob.read(&version), b"old");
    cli.ok(&["fs", "acl", "/rd/Recycle Bin/ann/docs/kept", "--only", "user:ann=write"]);
    bob.fails(&format!("get {version} copy"), DENIED);

    cli.ok(&["snapshot", "create", "with-bins"]);
    cli.ok(&["snapshot", "restore", "with-bins", "/rd/Recycle Bin", "--to", "/rd/project/Recycle Bin"]);
    assert!(bob.ok("ls project/*").contains("Recycle Bin"), "only the share's own bins are unlisted");

    // A snapshot can be listed although its bins are gone.
    cli.all_ok(&["snapshot delete bins", "snapshot create full-bins"]);
    cli.ok(&["fs", "rm", "-r", "--yes", "/rd/Recycle Bin"]);
    assert!(bob.ok(&format!("ls {}/*", bob.versions("docs").pop().unwrap())).contains("docs"));

    cli.ok(&["export", "update", "Büro R&D", "--no-recycle-bin"]);
    ann.ok("del restored/plan.txt");
    cli.exits(3, &["fs", "stat", "/rd/Recycle Bin/ann/restored"]);
}
