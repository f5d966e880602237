//! Healing in both directions.

use std::fs;

use super::{Fixture, assert_contains};

#[test]
fn block_lost_on_all_replicas_comes_back_from_the_repository() {
    let mut fixture = Fixture::with_backups(2);
    fixture.shell("head -c 50000 /dev/urandom > unsaved");
    fixture.cli.ok("fs put unsaved /unsaved");
    assert_eq!(fixture.cli.run_json("repo heal --kit kit").assert_code(0).last_row()["blocks_healed"], 0);
    fixture.corrupt_replica("tree/file-1");
    fixture.corrupt_replica("unsaved");
    fixture.cli.exits(7, "fs cat /tree/file-1");

    fixture.cli.exits(10, "pool scrub default").assert_stdout("2 blocks lost");
    let damaged = fixture.cli.exits(10, "fs damaged").text();
    let line = |path: &str| damaged.lines().find(|line| line.starts_with(path)).unwrap_or_default();
    assert_contains(line("/tree/file-1: 1 block lost"), "of policy p at site cloud has the data");
    assert_contains(line("/unsaved: 1 block lost"), "no backup has all the data");

    let report = fixture.cli.exits(10, "repo heal --kit kit").text();
    assert_contains(&report, "/tree/file-1: healed");
    assert_contains(&report, "/unsaved: not healed");
    fixture.cli.ok("fs damaged --accept-loss");
    fixture.cli.exits(10, "repo heal --kit kit").assert_stdout("/unsaved: not healed");
    assert!(fixture.cli.exits(0, "fs cat /tree/file-1").stdout == fs::read(fixture.tree.join("file-1")).unwrap());
    fixture.assert_state("/tree/file-1", 0, "current");

    // Lost on both sides.
    fixture.corrupt_replica("tree/file-2");
    fixture.flip_byte(&fixture.objects("objects/")[1]);
    fixture.cli.exits(10, "repo verify cloud --read-data").assert_stdout("/tree/file-2 is lost");
    fixture.assert_state("/tree/file-2", 1, "damaged");
    fixture.assert_state("/tree/file-1", 0, "current");
    fixture.cli.exits(0, "backup run p").assert_stderr("holdfast status");
    fixture.assert_state("/tree", 1, "damaged");
}

#[test]
fn verification_heals_an_old_backup_from_a_snapshot() {
    let fixture = Fixture::with_backups(1);
    fixture.cli.all_ok(&["snapshot create kept", "fs rm /tree/file-1", "backup run p"]);
    fixture.shell("rm repository/objects/*");
    assert_contains(&fixture.cli.ok("repo verify cloud"), "all healed");
    fixture.cli.ok("restore --kit kit --backup 1 first");
    fixture.shell("cmp tree/file-1 first/tree/file-1");
}
