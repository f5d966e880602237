//! Retention, holds, deletion and prune.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use super::{Fixture, assert_contains};
use crate::support::files_under;

impl Fixture {
    fn retained(&self) -> Vec<u64> {
        self.cli.rows("repo list --kit kit").iter().map(|backup| backup["backup"].as_u64().unwrap()).collect()
    }

    fn stored_bytes(&self) -> u64 {
        files_under(&self.repository).iter().map(|file| fs::metadata(file).unwrap().len()).sum()
    }

    /// Replaces the files `f1` to `f{count}`, backs up, and saves the tree as `saved-{backup}`.
    fn replace_and_back_up(&self, count: u32, backup: u32) {
        self.shell(&format!(
            "for n in $(seq {count}); do head -c 100000 /dev/urandom > tree/f$n; done; cp -a tree saved-{backup}"
        ));
        let files: Vec<_> = (1..=count).map(|number| format!("tree/f{number}")).collect();
        self.cli.ok(&format!("fs put {} /tree", files.join(" ")));
        assert_eq!(self.cli.exits(0, "backup run p").stderr, "");
    }

    fn assert_backups_restore(&self, options: &str, backups: &[u64]) {
        for backup in backups {
            self.cli.ok(&format!("restore --kit kit {options}--backup {backup} out"));
            self.shell(&format!("diff -r out/tree saved-{backup}; rm -r out"));
        }
    }
}

#[test]
fn prune_reclaims_what_retention_and_deletion_release() {
    let fixture = Fixture::new();
    for (count, backup) in [20, 12, 11, 10, 2, 1].into_iter().zip(1..) {
        fixture.replace_and_back_up(count, backup);
    }
    fixture.cli.ok("backup hold 2");
    fixture.cli.exits(4, "backup delete 2").assert_stderr("backup release");
    fixture.cli.exits(4, "backup delete 6 --site cloud").assert_stderr("last complete backup");
    fixture.cli.exits(3, "backup hold 99").assert_stderr("no backup 99");
    fixture.cli.ok("backup delete 5");
    fixture.cli.ok("policy update p --keep-last 2");

    let before = fixture.objects("");
    let planned = fixture.cli.rows("repo prune cloud --dry-run");
    let reasons: Vec<_> =
        planned.iter().filter_map(|row| Some((row["backup"].as_u64()?, row["reason"].as_str()?))).collect();
    let newest = "keep-last, last complete backup";
    let expired = "no retention rule selects it";
    assert_eq!(reasons, [(6, newest), (4, "keep-last"), (3, expired), (2, "held"), (1, expired)]);
    assert!(planned.last().unwrap()["bytes_freed"].as_u64().unwrap() > 2_000_000, "{planned:?}");
    assert_eq!(fixture.objects(""), before, "a dry run changes nothing");

    // Within the grace period nothing is deleted, and older commits remain readable.
    assert_contains(&fixture.cli.ok("repo prune cloud"), "after the grace period");
    assert!(BTreeSet::from_iter(before).is_subset(&fixture.objects("").into_iter().collect()));
    assert_eq!(fixture.retained(), [6, 4, 2]);
    fixture.assert_backups_restore("--at-commit 6 ", &[1, 5]);
    assert_eq!(fixture.cli.rows("repo sweep --kit kit --grace 1h")[0]["objects_deleted"], 0);

    // The time in a commit is only the cluster's claim: the store's own time must be old enough too.
    std::thread::sleep(Duration::from_secs(2));
    fixture.shell("touch -d +1hour repository/commits/*");
    assert_eq!(fixture.cli.rows("repo sweep --kit kit --grace 1s")[0]["objects_deleted"], 0);
    fixture.shell("touch -d -1hour repository/commits/*");
    fixture.cli.ok("repo sweep --kit kit --grace 1s");
    fixture.assert_backups_restore("", &[6, 4, 2]);
    // Backup 2 has 20 files, backup 4 another 11 versions, and backup 6 another 2.
    assert!(fixture.stored_bytes() <= 33 * 125_000, "{} bytes", fixture.stored_bytes());
    assert_eq!(fixture.cli.exits(0, "repo check --kit kit --deep").stderr, "");

    // The next backup is incremental, and applies the rules by itself.
    fixture.cli.ok("backup release 2");
    fixture.replace_and_back_up(1, 7);
    assert_eq!(fixture.retained(), [7, 6]);
    fixture.cli.ok("repo prune cloud --grace 0s");
    assert!(fixture.stored_bytes() <= 21 * 125_000, "{} bytes", fixture.stored_bytes());
    assert_eq!(fixture.objects("commits/").len(), 1);
    fixture.assert_backups_restore("", &[7, 6]);
    assert!(!fixture.cli.ok("repo check --kit kit --deep").contains("no commit"));
    let audit = fixture.cli.ok("audit");
    ["backup.hold", "backup.delete", "backup.release", "repo.prune"]
        .iter()
        .for_each(|action| assert_contains(&audit, action));
}
