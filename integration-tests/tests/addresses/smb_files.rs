//! The case of names, server-side copies and change notifications in the share `office`.

use std::fs;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};
use testkit::cluster::{Cli, eventually};

use super::Share;
use crate::support::write_random;

pub fn check_case_is_ignored(cli: &Cli, user: Share<'_>) {
    // More than the server caches at its first lookup.
    let fillers = (0..300).map(|number| format!("{number}.txt"));
    let names = ["Report.txt", "Été", "Time 11:05"].map(str::to_owned);
    fs::create_dir(user.dir.join("many")).unwrap();
    for name in fillers.chain(names) {
        fs::write(user.dir.join("many").join(name), "").unwrap();
    }
    cli.ok("fs put -r DIR/many /office/many");
    user.ok("cd MANY; get rEPORT.TXT copy; get éTÉ copy; get \"TIME 11\u{f022}05\" copy");
    user.ok("put copy Mixed; put copy MIXED; rename mixed miXed");
    cli.exits(3, "fs stat /office/MIXED");
    cli.ok("fs stat /office/miXed");
}

pub fn check_copy_shares_blocks(cli: &Cli, user: Share<'_>) {
    let stored = || cli.json("cluster status")["nodes"][0]["block_bytes"].as_u64().unwrap();
    write_random(&user.dir.join("original"), 3_000_001);
    user.ok("put original");
    let before = stored();
    user.ok("scopy original clone");
    assert!(cli.bytes("fs cat /office/clone") == fs::read(user.dir.join("original")).unwrap());
    assert!(before > 3_000_000 && stored() < before + 100_000);
}

pub fn check_watcher_is_notified(cli: &Cli, user: Share<'_>) {
    cli.all_ok(&["fs mkdir /office/watched", "fs mkdir -m 700 /office/watched/closed"]);
    let log = user.dir.join("notifications");
    let mut command = Command::new("timeout");
    command.args(["300", "stdbuf", "-oL", "smbclient"]).args(user.command("smbclient").get_args());
    let mut watcher = command.args(["-c", "notify watched"]).stdout(fs::File::create(&log).unwrap()).spawn().unwrap();
    let has_seen = |text: &str| fs::read_to_string(&log).unwrap().contains(text);
    // The client does not say when it has begun to watch.
    eventually("the first notification", || {
        cli.all_ok(&["fs mkdir /office/watched/probe", "fs rm -r /office/watched/probe"]);
        has_seen("0002 probe")
    });
    cli.all_ok(&["fs mkdir /office/watched/closed/secret", "fs mkdir /office/watched/new"]);
    cli.ok("fs mv /office/watched/new /office/watched/renamed");
    eventually("the notifications", || ["0001 new", "0004 new", "0005 renamed"].into_iter().all(has_seen));
    assert!(!has_seen("secret"));
    kill_process(Pid::from_child(&watcher), Signal::TERM).unwrap();
    watcher.wait().unwrap();
}
