//! The detection of ransomware, and automatic blocking (docs/protocols/protection-backups.md#ransomware-detection).
//!
//! A backup looks for encrypted files before it commits, so the absence of an alert after it is conclusive.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use client::{Client, FilePath, LastLink, Options};
use runtime::Tasks;
use sim::cluster::{Cli, Cluster, Runtime, eventually, simulate, wait_for};
use types::{Change, Content, Credentials};
use wire::Requester;

use crate::support::{Certificate, PROMPT_ALERTS, Webhook};

const DOCUMENTS: [&str; 8] =
    ["letter.docx", "budget.xlsx", "minutes.odt", "invoice.pdf", "photo.jpg", "scan.png", "plain.zip", "plain.7z"];
const DISMISS: &str = "status --dismiss ransomware_suspected";
/// Long enough to be stored in a block.
const LARGE: usize = 80_000;

#[derive(Clone)]
struct File {
    name: String,
    bytes: Vec<u8>,
}

impl File {
    fn encrypted(self, length: usize) -> Self {
        let rest = self.bytes.get(length..).unwrap_or_default();
        Self { bytes: [&random(&self.name, length)[..], rest].concat(), name: self.name }
    }
}

fn fixture(name: &str) -> Vec<u8> {
    fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/protection/backup/fixtures").join(name)).unwrap()
}

fn random(label: &str, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    testkit::seed().child(label).fill(&mut bytes);
    bytes
}

/// Every third document has incompressible data appended, like one with pictures.
fn documents(numbers: Range<usize>) -> impl Iterator<Item = File> {
    numbers.map(|number| {
        let source = DOCUMENTS[number % DOCUMENTS.len()];
        let pictures = random("pictures", if number % 3 == 0 { LARGE } else { 0 });
        File { name: format!("{number}-{source}"), bytes: [fixture(source), pictures].concat() }
    })
}

fn numbered(suffix: &str, bytes: impl Fn(&str) -> Vec<u8>) -> impl Iterator<Item = File> {
    (0..20).map(move |number| format!("{number}.{suffix}")).map(move |name| File { bytes: bytes(&name), name })
}

/// Runs a command such as `fs put` with the files as its sources.
fn put(cli: &Cli, command: &str, directory: &str, files: impl Iterator<Item = File>) {
    let local = tempfile::tempdir_in(cli.dir()).unwrap();
    let mut line = command.to_owned();
    for File { name, bytes } in files {
        let path = local.path().join(name);
        fs::write(&path, bytes).unwrap();
        line = format!("{line} {}", path.display());
    }
    cli.ok(&format!("{line} {directory}"));
}

fn remove(cli: &Cli, directory: &str, files: impl Iterator<Item = File>) {
    cli.ok(&format!("fs rm{}", String::from_iter(files.map(|file| format!(" {directory}/{}", file.name)))));
}

fn summary(cli: &Cli) -> Option<String> {
    let alerts = cli.run_json("status").last_row()["alerts"].as_array().unwrap().clone();
    let alert = alerts.iter().find(|alert| alert["code"] == "ransomware_suspected")?;
    Some(format!("{} {}", alert["summary"].as_str().unwrap(), alert["remedy"].as_str().unwrap()))
}

/// Waits until the alert says all of `texts`, and returns it.
#[track_caller]
fn alert_with(cli: &Cli, texts: &[&str]) -> String {
    let check = || {
        let summary = summary(cli).unwrap_or_default();
        if texts.iter().all(|text| summary.contains(text)) { Ok(summary) } else { Err(summary) }
    };
    wait_for(&format!("{texts:?}"), Duration::from_mins(2), check).unwrap()
}

#[test]
fn slow_partial_and_archiving_attacks_are_noticed_and_ordinary_work_is_not() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = &cluster.cli(1);
        fs::create_dir(cluster.path("repository")).unwrap();
        cli.add_site("file://DIR/repository");
        cli.ok(
            "fs mkdir -p /home/slow /home/partial /home/archived /home/saved /home/logs /home/camera /home/disguised",
        );
        // It has none of the files, so it cannot show that a later snapshot is clean.
        cli.ok("snapshot create empty");
        let upload =
            |directory: &str, files: Vec<File>| put(cli, "fs put", &format!("/home/{directory}"), files.into_iter());
        let logs = || numbered("log", |name| format!("{name} has nothing to report\n").repeat(99).into_bytes());
        for directory in ["slow", "partial", "archived", "saved"] {
            upload(directory, documents(0..24).collect());
        }
        upload("logs", logs().collect());
        upload("disguised", logs().collect());
        upload("camera", numbered("raw", |_| vec![0; LARGE]).collect());
        cli.all_ok(&["policy create nightly --site cloud /home --keep-last 9", "backup run nightly"]);

        upload("camera", numbered("raw", |name| random(name, LARGE)).collect());
        upload(
            "saved",
            documents(0..24).zip(documents(2..26)).map(|(old, new)| File { name: old.name, ..new }).collect(),
        );
        upload("logs", numbered("log.1.gz", |_| fixture("plain.gz")).collect());
        remove(cli, "/home/logs", logs());
        cli.ok("backup run nightly");
        assert_eq!(summary(cli), None);

        upload("slow", documents(0..12).map(|file| file.encrypted(LARGE)).collect());
        cli.all_ok(&["backup run nightly", "backup run nightly"]);
        assert_eq!(summary(cli), None);
        upload("slow", documents(12..24).map(|file| file.encrypted(LARGE)).collect());
        cli.ok("backup run nightly");
        alert_with(cli, &["in /home/slow (24).", "already has some", "Held backup 2 at"]);
        // The backup has released its base, which the lock keeps.
        cli.ok("fsck");
        // No snapshot has the first twelve intact.
        cli.fails(DISMISS, "encrypted (24)");
        cli.ok(&format!("{DISMISS} --accept /home/slow"));

        upload("partial", documents(0..20).map(|file| file.encrypted(4096)).collect());
        alert_with(cli, &["in /home/partial (20)."]);
        cli.ok(&format!("{DISMISS} --accept /home/partial"));

        let archive = |file: File| File { name: format!("{}.7z", file.name), bytes: fixture("encrypted.7z") };
        upload("archived", documents(0..20).map(archive).collect());
        remove(cli, "/home/archived", documents(0..10));
        cli.ok(&["fs", "mkdir", "-p", "/home/Recycle Bin/bob"]);
        for File { name, .. } in documents(10..20) {
            cli.ok(&["fs", "mv", &format!("/home/archived/{name}"), &format!("/home/Recycle Bin/bob/{name}")]);
        }
        alert_with(cli, &["in /home/archived (20)."]);
        cli.ok(&format!("{DISMISS} --accept /home/archived"));

        let header = &fixture("plain.gz")[..10];
        let disguise =
            |File { name, bytes }: File| File { bytes: [header, &random(&name, bytes.len())[..]].concat(), name };
        upload("disguised", logs().map(disguise).collect());
        alert_with(cli, &["in /home/disguised (20)."]);
    });
}

/// Overwrites small files in `/finance/letters` as a client that asserts a UID.
fn encrypt_as(certificate: &Certificate, uid: u32, files: impl Iterator<Item = File>) {
    Runtime::new().unwrap().block_on(async {
        let client = Client::connect(Options::new(vec![certificate.endpoint(0)], Tasks::new("test"))).await.unwrap();
        let credentials = Credentials::new(uid, uid);
        client
            .attach(Requester { export: "finance".to_owned(), credentials, relay: None, caller: None })
            .await
            .unwrap();
        let mut changes = Vec::new();
        for File { name, bytes } in files {
            let path = FilePath::new(format!("/letters/{name}")).unwrap();
            let lin = client.resolve(&path, LastLink::Keep, None).await.unwrap().lin;
            changes.push(Change::Write { lin, content: Content::Inline(bytes.into()), mtime: None });
        }
        let results = client.open_session("forger").await.unwrap().execute(changes).await.unwrap();
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    });
}

#[test]
fn export_blocks_the_authenticated_suspect_once_and_never_a_framed_user() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = &cluster.cli(1);
        let client = cluster.cli_without_cluster();
        cli.all_ok(&[
            "fs mkdir -m 777 /finance /finance/letters /finance/plans",
            "export create finance /finance",
            "user create alice --uid 2001",
            "user create bob --uid 2002",
            "user create alice --role client --export finance",
            "user create bob --role client --export finance",
        ]);
        let may_work = |user: &str| client.run(&format!("--context {user} fs ls /")).code == Some(0);
        let letters = || numbered("pdf", |_| fixture("invoice.pdf"));
        put(client, "--context alice fs put", "/letters", letters());
        put(client, "--context bob fs put", "/plans", documents(0..20));
        cli.ok("snapshot create monday");

        put(client, "--context bob fs put", "/plans", documents(0..20).map(|file| file.encrypted(4096)));
        let undo = "`holdfast snapshot rollback monday /finance --changed-by bob`";
        alert_with(cli, &["Written by bob at ", "(native) (20).", "`holdfast user block bob`", undo]);
        assert!(may_work("bob"), "blocking is off by default");
        cli.ok("user create vera --role viewer");
        let viewed = client.run("--context vera --json status").text();
        assert!(viewed.contains("look encrypted") && !viewed.contains("/plans"), "{viewed}");

        cli.ok("export update finance --block-suspects");
        // The detector looks again after any change to a file.
        cli.ok("fs mkdir /other");
        alert_with(cli, &["Blocked user bob."]);
        eventually("bob to be refused", || !may_work("bob"));
        assert!(cli.rows("audit").iter().any(|record| record["action"] == "user.block"));
        cli.ok("user unblock bob");
        eventually("bob to be admitted", || may_work("bob"));

        let eve = Certificate::create(&cluster, "eve", "--role client --export finance");
        encrypt_as(&eve, 2001, letters().map(|file| file.encrypted(4096)));
        let alert = alert_with(cli, &["alice of client eve at ", "Blocked user eve."]);
        assert!(may_work("alice") && may_work("bob"), "{alert}");
    });
}

#[test]
fn user_who_renames_the_files_of_another_over_documents_is_the_suspect() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = &cluster.cli(1);
        let client = cluster.cli_without_cluster();
        cli.all_ok(&["fs mkdir -m 777 /finance", "export create finance /finance --block-suspects"]);
        for user in ["ann", "bob"] {
            cli.ok(&format!("user create {user} --no-password --role client --export finance"));
        }
        let keys = || numbered("key", |name| random(name, 2000));
        put(client, "--context ann fs put", "/", numbered("pdf", |_| fixture("invoice.pdf")).chain(keys().take(4)));
        cli.ok("snapshot create monday");
        put(client, "--context ann fs put", "/", keys().skip(4));

        for number in 0..16 {
            client.ok(&format!("--context bob fs mv /{number}.key /{number}.pdf"));
        }

        let alert = alert_with(cli, &["Written by bob at ", "Blocked user bob."]);
        assert!(!alert.contains("ann at") && !alert.contains("user ann"), "{alert}");
        client.ok("--context ann fs ls /");
    });
}

#[test]
fn spread_is_reported_and_the_incident_lasts_until_each_file_is_restored_or_accepted() {
    simulate(|| {
        let cluster = Cluster::start_prepared(1, |node| node.configure(PROMPT_ALERTS).unwrap()).unwrap();
        cluster.form().unwrap();
        let cli = &cluster.cli(1);
        let webhook = Webhook::subscribe(cli, "hook");
        let letters = || numbered("pdf", |_| fixture("invoice.pdf"));
        for export in ["finance", "sales"] {
            cli.ok(&format!("export create {export} /{export}"));
            put(cli, "fs put", &format!("/{export}"), letters());
        }
        cli.ok("snapshot create monday");
        put(cli, "fs put", "/finance", letters().map(|file| file.encrypted(4096)));
        webhook.wait_for("firing", "ransomware_suspected");
        cli.ok("snapshot rollback monday /finance");

        put(cli, "fs put", "/sales", letters().take(3).map(|file| file.encrypted(4096)));
        cli.fails(DISMISS, "still look encrypted (3): /sales/0.pdf, /sales/1.pdf, /sales/2.pdf;");
        webhook.wait_for("firing", "ransomware_suspected sales");
        eventually("all three to be found", || cli.run("status").text().contains("/sales (3)"));

        cli.all_ok(&["fs mv /sales/0.pdf /moved", "fs rm /sales/1.pdf"]);
        cli.fails(&format!("{DISMISS} --accept /sales/2.pdf /mov"), "still look encrypted (1): /moved;");
        cli.fails(&format!("{DISMISS} --accept /sales/2.pdf /moved"), "have not been restored (1): /sales/1.pdf;");
        cli.ok(&format!("{DISMISS} --accept /sales/1.pdf /sales/2.pdf /moved"));
        assert_eq!(summary(cli), None);
        cli.exits(0, "audit").assert_stdout("accept=/moved");
        let remote = cluster.cli_without_cluster();
        remote.ok("user create vera --role viewer");
        let viewed = remote.ok("--context vera audit");
        assert!(viewed.contains("alert.dismiss") && !viewed.contains("/moved"), "{viewed}");
    });
}

#[test]
fn user_who_writes_to_encrypted_files_is_not_blocked() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = &cluster.cli(1);
        let client = cluster.cli_without_cluster();
        cli.ok("export create finance /finance --block-suspects --no-root-squash");
        cli.ok("fs mkdir /finance/letters");
        let bob = Certificate::create(&cluster, "bob", "--role client --export finance");
        cli.ok("user create ann --role client --export finance --run-as 0:0");
        let letters = || numbered("pdf", |_| fixture("invoice.pdf")).take(16);
        put(cli, "fs put", "/finance/letters", letters());
        cli.ok("snapshot create monday");

        for file in letters() {
            let append = format!("--context ann fs append /letters/{}", file.name);
            encrypt_as(&bob, 0, [file.encrypted(4096)].into_iter());
            client.with_input(b"seen").ok(&append);
        }

        let alert = alert_with(cli, &["(native) or "]);
        assert!(alert.contains("client bob") && !alert.contains("Blocked"), "{alert}");
    });
}

#[test]
fn last_clean_snapshot_of_each_directory_with_victims_is_locked() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
        let cli = &cluster.cli(1);
        for share in ["finance", "sales", "quiet"] {
            cli.ok(&format!("fs mkdir /{share}"));
            put(cli, "fs put", &format!("/{share}"), documents(0..24));
            cli.ok(&format!("snapshot create {share}-clean --path /{share}"));
        }
        let encrypt = |directory, count| {
            let files = documents(0..count).map(|file| file.clone().encrypted(file.bytes.len()));
            put(cli, "fs put", directory, files);
        };
        let locked = || {
            let rows = cli.rows("snapshot list").into_iter().filter(|row| row["locked_until"].is_string());
            Vec::from_iter(rows.map(|row| row["name"].as_str().unwrap().to_owned()))
        };
        encrypt("/finance", 24);
        cli.ok("snapshot create finance-late --path /finance");
        alert_with(cli, &["last clean snapshot, finance-clean", "rollback finance-clean /finance"]);
        assert_eq!(locked(), ["finance-clean"]);

        encrypt("/sales", 2);
        alert_with(cli, &["Also locked sales-clean of /sales", "rollback sales-clean /sales"]);
        assert_eq!(locked(), ["finance-clean", "sales-clean"]);
        cli.ok("snapshot rollback finance-clean /finance");
        cli.fails(DISMISS, "/sales/0-letter.docx");
        cli.all_ok(&["snapshot rollback sales-clean /sales", DISMISS]);
    });
}

#[test]
fn file_that_only_a_directory_snapshot_has_must_be_restored_before_a_dismissal() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
        let cli = &cluster.cli(1);
        cli.ok("fs mkdir /finance");
        put(cli, "fs put", "/finance", documents(0..20));
        cli.ok("snapshot create clean --path /finance");
        put(cli, "fs put", "/finance", documents(0..20).map(|file| file.encrypted(4096)));
        alert_with(cli, &["in /finance (20)."]);

        remove(cli, "/finance", documents(0..20));
        cli.fails(DISMISS, "have not been restored (20): /finance/0-letter.docx");
        cli.all_ok(&["snapshot rollback clean /finance", DISMISS]);
    });
}

#[test]
fn backups_since_an_old_directory_snapshot_stay_clean_after_a_dismissal() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
        let cli = &cluster.cli(1);
        fs::create_dir(cluster.path("repository")).unwrap();
        cli.add_site("file://DIR/repository");
        cli.all_ok(&["fs mkdir /finance", "policy create p --site cloud /finance --keep-last 9"]);
        put(cli, "fs put", "/finance", documents(0..20));
        cli.all_ok(&["backup run p", "snapshot create old --path /finance", "backup run p", "backup run p"]);
        let encrypt = || put(cli, "fs put", "/finance", documents(0..20).map(|file| file.encrypted(4096)));
        encrypt();
        alert_with(cli, &["Also locked old of /finance", "backup 1 at", "backup 3 at"]);
        cli.all_ok(&["snapshot rollback old /finance", DISMISS]);

        encrypt();
        alert_with(cli, &["Held backup 3 at"]);
    });
}

#[test]
fn advice_undoes_the_suspect_in_each_share_and_rolls_no_file_back_twice() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
        let cli = &cluster.cli(1);
        let client = cluster.cli_without_cluster();
        cli.all_ok(&["fs mkdir -p /a /b/sub", "export create all / --no-root-squash"]);
        cli.ok("user create bob --role client --export all --run-as 0:0");
        put(cli, "fs put", "/a", documents(0..18));
        put(cli, "fs put", "/b/sub", documents(0..20));
        cli.all_ok(&[
            "snapshot create of-a --path /a",
            "snapshot create old --path /b",
            "snapshot create new --path /b/sub",
        ]);
        put(client, "--context bob fs put", "/a", documents(0..18).map(|file| file.encrypted(4096)));
        put(client, "--context bob fs put", "/b/sub", documents(0..20).map(|file| file.encrypted(4096)));

        let undos = [
            "`holdfast snapshot rollback new /b/sub --changed-by bob`",
            "`holdfast snapshot rollback of-a /a --changed-by bob`",
        ];
        let summary =
            ["in /b/sub (20).", "last clean snapshot, new.", "More look encrypted in /a (18).", "Also locked old"];
        let alert = alert_with(cli, &[&undos[..], &summary].concat());
        assert!(!alert.contains("rollback old") && alert.matches("user block bob").count() == 1, "{alert}");
    });
}
