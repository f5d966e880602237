//! Damaged, missing, stray and foreign objects.

use std::fs;
use std::path::Path;

use sim::cluster::simulate;

use super::{Fixture, assert_contains, edit};

fn flip(path: &Path) {
    edit(path, |bytes| {
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
    });
}

fn truncate(path: &Path) {
    edit(path, |bytes| bytes.truncate(bytes.len() / 2));
}

fn delete(path: &Path) {
    fs::remove_file(path).unwrap();
}

#[test]
fn no_single_object_destroys_more_than_the_file_data_inside_it() {
    simulate(|| {
        let mut fixture = Fixture::with_backups(2);
        fixture.cluster.destroy().unwrap();
        let damages = [("flip", flip as fn(&Path)), ("truncate", truncate), ("delete", delete)];
        // Each round adds one kind of damage for every object, starting with a random one.
        let kinds = damages.len().min(testkit::rounds(1) as usize);
        let seed = testkit::seed();
        for name in fixture.objects("") {
            let path = fixture.repository.join(&name);
            let intact = fs::read(&path).unwrap();
            for (how, damage) in damages.iter().cycle().skip(seed.below(3) as usize).take(kinds) {
                println!("{how} {name}");
                damage(&path);
                fixture.cli.exits(10, "repo check --kit kit").assert_stdout(&name);
                if name.starts_with("objects/") {
                    fixture.shell("rm -rf out");
                    fixture.cli.exits(7, "restore --kit kit out").assert_stderr(&name);
                    fixture.shell("cd out/tree; test $(ls -A | wc -l) = 1; for f in *; do cmp $f ../../tree/$f; done");
                } else {
                    fixture.restore("--kit kit");
                }
                fs::write(&path, &intact).unwrap();
            }
        }
        assert_eq!(fixture.restore("--kit kit"), "");
    });
}

#[test]
fn backup_reports_damaged_metadata_and_rewrites_missing_copies() {
    simulate(|| {
        let fixture = Fixture::with_backups(1);
        for copy in ["", "mirror/"] {
            let kinds = ["holdfast.json", "keys/", "owner/", "commits/", "tables/inodes/", "tables/objects/"];
            let names = kinds.map(|kind| fixture.objects(&format!("{copy}{kind}")).remove(0));
            for damage in [flip, truncate, delete] {
                names.iter().for_each(|name| damage(&fixture.repository.join(name)));
                fixture.shell("rm kit");
                fixture.cli.ok("repo kit cloud --passphrase-file passphrase --output kit");
                let warnings = fixture.cli.exits(0, "backup run p").stderr;
                names.iter().for_each(|name| assert_contains(&warnings, &format!(" {name}")));
                fixture.restore_by_passphrase();
            }
            assert_eq!(fixture.cli.exits(0, "backup run p").stderr, "");
            fixture.cli.ok("repo check --kit kit");
        }
    });
}

#[test]
fn backup_that_builds_on_lost_objects_is_not_a_plain_success() {
    simulate(|| {
        let fixture = Fixture::with_backups(1);
        fixture.shell("rm repository/objects/*");
        fixture.cli.exits(1, "backup run p").assert_stderr("data objects of backup 1");
        fixture.shell("rm -r repository/{,mirror/}tables/entries");
        fixture.cli.exits(1, "backup run p").assert_stderr("tables/entries");
        assert_eq!(fixture.cli.exits(0, "backup run p --full").stderr, "");

        fixture.shell("truncate -s 0 repository/{,mirror/}keys/*");
        fixture.cli.exits(0, "backup run p").assert_stderr("only the recovery kit");
        fixture.restore("--kit kit");
    });
}

#[test]
fn objects_that_do_not_authenticate_are_skipped_whatever_version_they_claim() {
    simulate(|| {
        let fixture = Fixture::with_backups(2);
        let zeros = "0".repeat(16);
        let older = fixture.objects("commits/").remove(1);
        let key = format!("keys/{zeros}-{zeros}{zeros}-{zeros}");
        let newer = format!("commits/{zeros}-{zeros}-{}{}", "f".repeat(16), format!("-{zeros}").repeat(5));
        for name in [&key, &newer, &format!("owner/{zeros}-{zeros}{zeros}"), "holdfast.json"] {
            fs::write(fixture.repository.join(name), r#"{"format_version":9}"#).unwrap();
        }
        edit(&fixture.repository.join(&older), |bytes| bytes[0] = 9);
        for warnings in [fixture.restore("--kit kit"), fixture.restore_by_passphrase()] {
            for expected in [&key, &older, &newer, "holdfast.json", "THE NEWEST BACKUP MAY BE MISSING"] {
                assert_contains(&warnings, expected);
            }
        }
        let warnings = fixture.cli.exits(0, "backup run p").stderr;
        assert_contains(&warnings, &key);
        assert_contains(&warnings, &newer);
    });
}

#[test]
fn foreign_files_are_listed_and_ignored() {
    simulate(|| {
        let fixture = Fixture::with_backups(1);
        let own = fixture.objects("");
        fixture.shell(
            r#"for f in $(find repository -type f); do cp $f "$f (conflicted copy)"; echo x > ${f%/*}/._${f##*/}; done
            for d in $(find repository -type d); do mkdir $d/@eaDir; touch $d/{.DS_Store,@eaDir/index,Icon$'\r',$'\xff'}; done"#,
        );
        let mut foreign = fixture.objects("");
        foreign.retain(|name| {
            !own.contains(name) && name.is_ascii() && !name.contains('\r') && !name.starts_with("probe/")
        });
        for check in ["repo check --kit kit", "repo check --kit kit --without-key"] {
            let listed = fixture.cli.ok(check);
            foreign.iter().for_each(|name| assert_contains(&listed, &format!("{name}: foreign")));
        }
        assert_eq!(fixture.cli.exits(0, "backup run p").stderr, "");
        assert_eq!(fixture.restore("--kit kit") + &fixture.restore_by_passphrase(), "");
    });
}

#[test]
fn another_repository_with_the_same_passphrase_is_not_mistaken_for_the_sites() {
    simulate(|| {
        let fixture = Fixture::with_backups(1);
        fixture.shell("mkdir other");
        fixture.cli.ok(&format!(
            "site add other file://{} --passphrase-file passphrase",
            fixture.cluster.path("other").display()
        ));
        let ids = ["repository", "other"].map(|directory| {
            let bootstrap = fs::read(fixture.cluster.path(directory).join("holdfast.json")).unwrap();
            serde_json::from_slice::<serde_json::Value>(&bootstrap).unwrap()["repository"].as_str().unwrap().to_owned()
        });
        // Renumbered, so that it is tried first.
        fixture.shell("for f in other/keys/*; do cp $f repository/keys/0${f#other/keys/?}; done");
        assert_contains(&fixture.restore_by_passphrase(), "another repository");

        fixture.shell("rm -r repository; mv other repository");
        for (code, command) in
            [(4, "repo kit cloud --passphrase-file passphrase --output wrong"), (7, "restore --kit kit wrong")]
        {
            let error = fixture.cli.exits(code, command).stderr;
            ids.iter().for_each(|id| assert_contains(&error, id));
            assert!(!fixture.cluster.path("wrong").exists());
        }
    });
}

#[test]
fn recreated_policy_restores_the_newest_backup_of_its_name() {
    simulate(|| {
        let fixture = Fixture::with_backups(1);
        fixture.cli.ok("policy delete p");
        fixture.cli.ok("policy create p --site cloud /tree");
        fixture.shell("echo new > tree/new");
        fixture.put_and_back_up();
        fixture.restore("--kit kit");

        fixture.cli.ok("policy create q --site cloud /tree/new");
        for _ in 0..5 {
            fixture.cli.ok("backup run q");
        }
        fixture.restore("--kit kit --policy p");
        fixture.cli.exits(2, "restore --kit kit ambiguous").assert_stderr("(p, q)");
    });
}

#[test]
fn check_fails_when_every_commit_is_lost() {
    simulate(|| {
        let fixture = Fixture::with_backups(2);
        for name in [fixture.objects("commits/"), fixture.objects("mirror/commits/")].concat() {
            delete(&fixture.repository.join(name));
        }
        fixture.cli.exits(10, "repo check --kit kit").assert_stdout("nothing can be restored");
    });
}
