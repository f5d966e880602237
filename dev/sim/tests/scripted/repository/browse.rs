//! The passphrases that open a repository.

use serde_json::{Value, json};
use sim::cluster::simulate;

use super::Fixture;

#[test]
fn passphrases_are_added_changed_and_removed() {
    simulate(|| {
        let fixture = Fixture::with_backups(1);
        fixture.shell("echo second passphrase > second; echo third passphrase > third; echo short > short");
        let with = |file: &str| format!("--url file://{} --passphrase-file {file}", fixture.repository.display());
        let id = |row: &Value| row["id"].as_str().unwrap().to_owned();
        let first = id(&fixture.cli.rows("repo key list --kit kit")[0]);
        fixture.cli.exits(4, &format!("repo key delete --kit kit {first}")).assert_stderr("last one");
        fixture.cli.exits(2, "repo key create --kit kit --new-passphrase-file short");

        fixture.cli.ok(&format!("repo key create {} --new-passphrase-file second --label bob", with("passphrase")));
        let third = id(&fixture
            .cli
            .rows(&format!("repo key create --replace {} --new-passphrase-file third", with("second")))[0]);
        let keys = fixture.cli.rows(&format!("repo key list {}", with("third")));
        let keys: Value = keys.iter().map(|key| json!([key["id"], key["current"], key["label"]])).collect();
        assert_eq!(keys, json!([[first, false, null], [third, true, "bob"]]));
        fixture.cli.exits(2, &format!("repo key delete {} {third}", with("third"))).assert_stderr("in use");
        fixture.cli.ok(&format!("repo key delete {} {}", with("third"), &first[..8]));

        for old in ["passphrase", "second"] {
            fixture.cli.exits(9, &format!("repo list {}", with(old)));
        }
        assert_eq!(fixture.cli.exits(0, "backup run p").stderr, "");
        assert_eq!(fixture.restore(&with("third")), "");
        fixture.cli.ok("repo kit cloud --passphrase-file third --output kit2");
        assert_eq!(fixture.restore("--kit kit"), "");
    });
}
