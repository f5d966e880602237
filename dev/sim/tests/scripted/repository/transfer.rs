//! `fs put` and `restore` against awkward local files.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use sim::cluster::{simulate, sleep};

use super::{Fixture, assert_contains};

#[test]
fn overwrite_replaces_any_file_type_with_any_other() {
    simulate(|| {
        let fixture = Fixture::new();
        let kinds = ["echo x >", "touch", "mkdir", "ln -s nowhere", "mkfifo", "ln original"];
        fixture.shell("mkdir -p out/tree; echo saved > tree/original; echo present > out/tree/original");
        for (row, saved) in kinds.iter().enumerate() {
            for (column, present) in kinds.iter().enumerate() {
                fixture.shell(&format!("cd tree; {saved} {row}-{column}; cd ../out/tree; {present} {row}-{column}"));
            }
        }
        fixture.put_and_back_up();
        fixture.cli.ok("restore --overwrite --kit kit out");
        fixture.assert_restored();
    });
}

#[test]
fn paths_longer_than_path_max_round_trip() {
    simulate(|| {
        let fixture = Fixture::new();
        let descend = format!("for _ in $(seq 45); do mkdir -p {0}; cd {0}; done", "d".repeat(200));
        fixture
            .shell(&format!("cd tree; {descend}; echo x > small; seq 400000 > large; ln small hard; ln -s small soft"));
        assert_eq!(fixture.cli.exits(0, "fs put -r tree /").stderr, "");
        fixture.cli.ok("backup run p");
        fixture.cli.ok("restore --kit kit out");
        fixture.cli.ok("fs get -r /tree copy");
        for copy in ["out/tree", "copy"] {
            fixture.shell(&format!(
                "cd {copy}; {descend}; seq 400000 | cmp - large; echo x | cmp - soft; test small -ef hard"
            ));
        }
    });
}

#[test]
fn put_warns_when_a_file_changes_with_constant_mtime() {
    simulate(|| {
        let fixture = Fixture::new();
        fixture.shell("head -c 32M /dev/urandom > large");
        let file = File::options().write(true).open(fixture.cluster.path("large")).unwrap();
        let mtime = file.metadata().unwrap().modified().unwrap();
        let put = fixture.cli.start("fs put large /tree");
        while put.is_running() {
            file.write_all_at(b"rewritten", 0).unwrap();
            file.set_modified(mtime).unwrap();
            sleep(Duration::from_millis(2));
        }
        assert_contains(&put.stderr(), "changed while it was read");
    });
}
