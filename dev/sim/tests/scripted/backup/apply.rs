//! `holdfast apply`.

use std::fs;

use serde_json::{Value, json};
use sim::cluster::{Cluster, simulate};

use crate::support::Webhook;

const FILE: &str = r#"[policy.p]
site = "cloud"
paths = ["/"]
schedule = "@every 3s"

[snapshot_schedule.s]
schedule = "@every 2s"

[site.cloud]
passphrase_file = "passphrase"
kit = "kit"
"#;

/// Writes the file and its passphrase, and returns the file's path.
fn write_file(cluster: &Cluster, text: &str) -> String {
    fs::write(cluster.path("passphrase"), "correct horse battery staple").unwrap();
    fs::write(cluster.path("backup.toml"), text).unwrap();
    cluster.path("backup.toml").display().to_string()
}

#[test]
fn apply_validates_first_shows_a_diff_and_is_idempotent() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let bucket = cluster.path("bucket");
        fs::create_dir(&bucket).unwrap();
        let good = format!("{FILE}url = \"file://{}\"\n", bucket.display());
        let apply =
            |text: &str, flags: &[&str]| cli.rows(&[&["apply", "-f", &write_file(&cluster, text)], flags].concat());
        let actions =
            |diffs: Vec<Value>| diffs.iter().filter_map(|diff| diff.get("action").cloned()).collect::<Vec<_>>();

        let audit = cli.rows("audit");
        for (from, to, expected) in [
            ("@every 2s", "30 25 * * *", "backup.toml:7:12: invalid schedule \"30 25 * * *\" at column 4: bad hour"),
            ("site = \"cloud\"", "site = \"clout\"", "backup.toml:2:8: unknown site"),
            ("paths", "path", "backup.toml:3:1: unknown field"),
            ("[\"/\"]", "[]", "backup.toml:3:9:"),
            ("kit =", "kitt =", "backup.toml:11:1: unknown field"),
            ("kit =", "kitt =", "`url`, `passphrase_file`, `kit`"),
            ("kit =", "allow_http =", "backup.toml:11:14: invalid type"),
            ("\"kit\"", "\"missing/kit\"", "missing"),
            ("file://", "ftp://", "backup.toml:12:7:"),
            ("[snapshot_schedule.s]", "[policy.p]", "backup.toml:6:9: duplicate key"),
        ] {
            let output = cli.run(&["apply", "-f", &write_file(&cluster, &good.replace(from, to))]);
            assert!(output.code == Some(2) && output.stderr.contains(expected), "{to}: {}", output.stderr);
        }
        assert_eq!(actions(apply(&good, &["--dry-run"])), ["create"; 3]);
        assert_eq!(cli.rows("audit"), audit);
        assert_eq!(fs::read_dir(&bucket).unwrap().count(), 0);

        apply(&good, &[]);
        cli.ok("policy pause p");
        let audit = cli.rows("audit");
        assert_eq!(actions(apply(&good, &[])), ["unchanged"; 3]);
        assert_eq!(cli.rows("audit"), audit);

        let diffs = apply(&good.replace("@every 3s", "@daily").replace("schedule.s]", "schedule.t]"), &[]);
        assert_eq!(diffs[1]["changes"], json!({ "schedule": { "old": "@every 3s", "new": "@daily" } }));
        assert_eq!(actions(diffs), ["unchanged", "update", "create", "undeclared"]);
        assert_eq!(cli.json("policy show p")["schedule"], "@daily");
    });
}

const ACCESS: &str = r#"[export.home]
path = "/home"

[user.laptop]
role = "client"
exports = ["home"]
output = "laptop"

[quota."/home"]
bytes = "1GiB"

[user_quota.1000]
inodes = 7

[notification.chat]
webhook_file = "url"
"#;

/// Everything refers to something that the same file creates.
const PEOPLE: &str = r#"[group.finance]

[user.ann]
groups = ["finance"]
role = "client"
exports = ["finance"]
output = "ann"

[export.finance]
path = "/finance"
allow = ["group:finance=write"]

[quota."/finance"]
bytes = "1GiB"

[user_quota.ann]
inodes = 7
"#;

#[test]
fn apply_declares_exports_users_quotas_and_notifications() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let laptop = |line: &str| cluster.cli_without_cluster().run(&format!("--config DIR/laptop/config.toml {line}"));
        let webhook = Webhook::start();
        fs::write(cluster.path("url"), format!("{}\n", webhook.url)).unwrap();
        cli.ok("fs mkdir /home /media");
        let apply = |text: &str, flags: &[&str]| {
            let diffs = cli.rows(&[&["apply", "-f", &write_file(&cluster, text)], flags].concat());
            assert!(!json!(diffs).to_string().contains("secret-token"), "{diffs:?}");
            let declared =
                diffs.into_iter().filter(|diff| diff.get("action").is_some_and(|action| action != "undeclared"));
            declared.map(|diff| diff["action"].clone()).collect::<Vec<_>>()
        };
        let rejects = |from: &str, to: &str, expected: &str| {
            cli.exits(2, &["apply", "-f", &write_file(&cluster, &ACCESS.replace(from, to))]).assert_stderr(expected);
        };

        let audit = cli.rows("audit");
        rejects("= \"/home\"", "= \"/nowhere\"", "backup.toml:1:1: export home:");
        rejects("[\"home\"]", "[\"hone\"]", "backup.toml:4:1: user laptop: unknown export");
        rejects("\"client\"", "\"viewer\"", "user laptop: only a client");
        rejects("quota.\"/home\"", "quota.\"/nowhere\"", "quota /nowhere:");
        rejects("1000", "no-such-user", "user_quota no-such-user: this host has no user");
        rejects("\"url\"", "\"missing\"", "notification chat:");
        rejects("\"url\"", "\"passphrase\"", "invalid URL");
        rejects("webhook_file", "webhook", "backup.toml:16:1: unknown field");
        assert_eq!(apply(ACCESS, &["--dry-run"]), ["create"; 5]);
        assert_eq!(cli.rows("audit"), audit);
        assert!(webhook.accepted().is_empty() && !cluster.path("laptop").exists());

        apply(ACCESS, &[]);
        laptop("fs ls /").assert_code(0);
        assert_eq!(cli.json("quota show /home")["bytes_limit"], 1 << 30);
        assert_eq!(cli.json("quota show --user 1000")["inodes_limit"], 7);
        assert_eq!(webhook.test_messages(), 1);
        let audit = cli.rows("audit");
        assert_eq!(apply(ACCESS, &[]), ["unchanged"; 5]);
        assert_eq!(cli.rows("audit"), audit);
        rejects("= \"/home\"", "= \"/media\"", "export home: its path is /home");
        rejects("\"client\"\nexports = [\"home\"]", "\"viewer\"", "user laptop: its certificates have the role client");

        fs::write(cluster.path("url"), format!("{}-rotated", webhook.url)).unwrap();
        let changed =
            ACCESS.replace("1GiB", "2GiB").replace("inodes = 7", "inodes = 8").replace("[\"home\"]", "[\"media\"]");
        let changed =
            changed.replace("[user.laptop]", "read_only = true\n[export.media]\npath = \"/media\"\n[user.laptop]");
        assert_eq!(apply(&changed, &[]), ["update", "update", "update", "create", "update", "update"]);
        assert_eq!(apply(&changed, &[]), ["unchanged"; 6]);
        assert_eq!(cli.json("export show home")["read_only"], true);
        laptop("fs --export media ls /").assert_code(0);
        laptop("fs --export home ls /").assert_code(5);

        cli.ok("user revoke laptop");
        cli.run(&["apply", "-f", &write_file(&cluster, &changed)]).assert_code(0).assert_stderr("stays revoked");
        assert_eq!(cli.json("user show laptop")["revoked"], true);

        let misspelled = write_file(&cluster, &PEOPLE.replace("group:finance", "group:fnance"));
        cli.exits(2, &["apply", "-f", &misspelled]).assert_stderr("group:fnance");
        cli.exits(3, "group show finance");
        assert_eq!(apply(PEOPLE, &[]), ["create"; 6]);
        assert_eq!(apply(PEOPLE, &[]), ["unchanged"; 6]);
        assert_eq!(cli.json("group show finance")["members"], json!(["ann"]));
        assert_eq!(cli.json("user show ann")["run_as"], "70000:100");
        assert!(apply(&PEOPLE.replace("groups = [\"finance\"]", "groups = []"), &[]).contains(&json!("update")));
        assert_eq!(cli.json("group show finance")["members"], json!([]));
    });
}
