//! How errors and the notes of jobs reach the CLI: with names and remedies, and without the names of files for a viewer.

use std::fs;

use serde_json::Value;
use sim::cluster::patient::eventually;
use sim::cluster::{Cluster, simulate};

#[test]
fn error_in_json_has_its_code_its_subjects_and_its_remedies() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let output = cluster.cli(1).run_json("job show prune-7");
        let error = &serde_json::from_str::<Value>(&output.stderr).unwrap()["error"];
        assert_eq!(
            (&error["code"], &error["subjects"][0]["text"]),
            (&"no_record".into(), &"prune-7".into()),
            "{error}"
        );
        assert_eq!(error["remedies"][0]["command"], "holdfast job list", "{error}");
    });
}

#[test]
fn quota_error_names_the_directory_only_as_the_export_shows_it() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli_without_cluster();
        fs::write(cluster.path("large"), [7; 5000]).unwrap();
        cli.all_ok(&["fs mkdir /board", "fs mkdir -m 777 /board/team", "fs mkdir -m 777 /board/team/plans"]);
        cli.all_ok(&["export create team /board/team", "user create pc --role client --export team"]);

        let limit = |path: &str| {
            cli.ok(&format!("quota set {path} --bytes 1KiB"));
            eventually("the count", || cli.rows("quota list").iter().all(|quota| quota["state"] == "enforced"));
        };
        limit("/board/team/plans");
        cli.fails("fs put DIR/large /board/team/plans/new", "quota exceeded for /board/team/plans:");
        cli.fails("--context pc fs put DIR/large /plans/new", "quota exceeded for /plans:");

        limit("/board");
        let refusal = cli.fails("--context pc fs put DIR/large /new", "a directory that contains the export");
        assert!(!refusal.stderr.contains("board"), "{}", refusal.stderr);
    });
}

#[test]
fn viewer_sees_no_file_name_in_jobs_or_errors_but_learns_what_has_failed() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli_without_cluster();
        fs::create_dir_all(cluster.path("vault")).unwrap();
        cli.all_ok(&[
            "fs mkdir /salaries",
            "snapshot create monday",
            "snapshot restore monday /salaries --to /salaries-2",
        ]);
        fs::write(cluster.path("passphrase"), "correct horse battery staple\n").unwrap();
        cli.ok("site add cloud file://DIR/vault --passphrase-file DIR/passphrase");
        cli.ok("repo kit cloud --passphrase-file DIR/passphrase --output DIR/kit");
        cli.all_ok(&["policy create nightly /salaries --site cloud", "fs mv /salaries /moved"]);
        cli.fails("backup run nightly", "cannot back up /salaries");
        cli.ok("user create vera --role viewer");

        let jobs = ["job list", "job show backup-1", "job show snapshot-restore-1", "job wait backup-1"];
        for line in jobs.into_iter().flat_map(|line| [line.to_owned(), format!("--json {line}")]) {
            let shown = cli.run(&line).to_string();
            assert!(shown.contains("salaries"), "{shown}");
            let seen = cli.run(&format!("--context vera {line}")).to_string();
            assert!(!seen.contains("salaries") && seen.contains("[hidden path]"), "{line}: {seen}");
        }
        assert!(!cli.run("--context vera --json status").text().contains("back up /salaries"));
        cli.fails("--context vera policy show weekly", "weekly");
        cli.fails("--context vera job show prune-7", "job prune-7 does not exist");
    });
}
