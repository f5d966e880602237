//! Ransomware detection, with a client that works through a mount
//! (docs/protocols/protection-backups.md#ransomware-detection).

use serde_json::Value;
use testkit::cluster::{Cli, eventually};

use crate::mount::Fixture;
use crate::support::{PROMPT_ALERTS, Webhook};

const RUNBOOKS: &str = include_str!("../../../docs/runbooks.md");

/// `text` writes compressible files, some of which are small enough to be stored in the namespace. `encrypt` copies one.
const FUNCTIONS: &str = "
text() { mkdir -p $1; for n in $(seq 10 $2); do seq $((n % 2 ? 300 + n : 9000 + 99 * n)) | sed \"s|$| ${3:-line} of $n|\" > $1/$n.txt; done; }
random() { mkdir -p $1; for n in $(seq 10 $2); do head -c $((40000 + 999 * n)) /dev/urandom > $1/$n.$3; done; }
encrypt() { head -c $(($(stat -c %s $1) + 32)) /dev/urandom; }
";

fn alert(cli: &Cli) -> Option<Value> {
    let alerts = cli.run_json("status").last_row()["alerts"].as_array().unwrap().clone();
    alerts.into_iter().find(|alert| alert["code"] == "ransomware_suspected")
}

/// Waits until the alert says all of `texts`.
#[track_caller]
fn assert_alert_says(cli: &Cli, texts: &[&str]) {
    let check = || {
        let summary = alert(cli).map(|alert| alert["summary"].as_str().unwrap().to_owned()).unwrap_or_default();
        if texts.iter().all(|text| summary.contains(text)) { Ok(()) } else { Err(summary) }
    };
    testkit::cluster::wait_for(&format!("{texts:?}"), std::time::Duration::from_mins(2), check).unwrap();
}

fn held(cli: &Cli) -> Vec<u64> {
    let backups = cli.rows("backup list");
    backups.iter().filter(|backup| backup["held"] == true).map(|backup| backup["backup"].as_u64().unwrap()).collect()
}

#[test]
fn encryption_raises_an_alert_and_ordinary_work_does_not() {
    let Some(mut fixture) = Fixture::configured(1, PROMPT_ALERTS, &[]) else { return };
    let cli = fixture.cluster.cli(1);
    let webhook = Webhook::subscribe(&cli, "hook");
    std::fs::create_dir(cli.dir().join("repository")).unwrap();
    cli.add_site("file://DIR/repository");
    fixture.shell(
        "holdfast fs mkdir /home; holdfast export create home /home --no-root-squash
        holdfast user create laptop --role client --export home; holdfast policy create nightly --site cloud /home --keep-last 2",
    );
    fixture.mount("nas", &["--context", "laptop", "--export", "home"]);
    let shell = |script: &str| fixture.shell(&format!("{FUNCTIONS}{script}"));
    // Each directory has more than the 16 files that raise an alert.
    shell(
        "text nas/letters 39; text nas/ada 31; text nas/logs 27; random nas/videos 27 mp4; text nas/videos 27
        export GIT_CONFIG_GLOBAL=/dev/null; git init -q -b one nas/code; cd nas/code; git config user.name a; git config user.email a@b
        text src 30; git add .; git commit -qm one; git checkout -qb two
        git rm -qr src; text src 15 changed; random src 30 png; git add .; git commit -qm two; git checkout -q one
        text target 27 object; cd ../..; holdfast backup run nightly",
    );

    // A backup looks for encrypted files before it commits, so there is nothing to wait for.
    shell(
        "random nas/videos 27 mp4; random nas/videos 27 mkv; mv nas/videos/2*.mp4 nas; rm nas/videos/*.txt; gzip nas/logs/*
        cd nas/code; git checkout -q two; text target 27 rebuilt; for n in target/*.txt; do gzip < $n > ${n%.txt}.rlib; done
        cd ../..; holdfast backup run nightly",
    );
    assert_eq!(alert(&cli), None);

    // In place, across two backups. The second would expire the last clean one.
    let overwrite = |files: &str| {
        shell(&format!(
            "for n in nas/letters/{files}; do encrypt $n > new; dd if=new of=$n bs=1M conv=notrunc; done; holdfast backup run nightly"
        ));
    };
    overwrite("1[0-3].txt");
    assert_eq!(alert(&cli), None);
    overwrite("[23]*.txt");
    assert_eq!(held(&cli), [2]);
    assert_alert_says(&cli, &["in /home/letters (", "client laptop at ", "already has some", "backup 2 at site cloud"]);
    webhook.wait_for("firing", "ransomware_suspected");
    cli.all_ok(&[
        "status --dismiss ransomware_suspected --accept /home/letters",
        "backup release 2",
        "backup run nightly",
    ]);
    assert_eq!(alert(&cli), None);

    // Into new files, across several snapshots, with a pause. The last files are written by a session that has ended.
    let clean_backup = cli.rows("backup list")[0]["backup"].as_u64().unwrap();
    shell(
        "cp -r nas/ada original; holdfast snapshot create older; holdfast snapshot create monday
        for n in nas/ada/1[01].txt; do encrypt $n > $n.locked; rm $n; done
        for name in a b c; do holdfast snapshot create $name; done
        mkdir out; for n in nas/ada/*.txt; do encrypt $n > out/${n##*/}.locked; done
        holdfast --context laptop fs put out/* /ada; rm nas/ada/*.txt",
    );
    let backup = format!("Held backup {clean_backup} at");
    assert_alert_says(&cli, &["in /home/ada (", "client laptop at ", "last clean snapshot, monday.", &backup]);
    cli.exits(4, "snapshot lock monday --for 1s").assert_stderr("can only be extended");
    cli.exits(4, "snapshot delete monday").assert_stderr("it is locked");
    assert_eq!(held(&cli), [clean_backup]);

    let runbook = RUNBOOKS.split("\n## ").find(|section| section.starts_with("Ransomware")).unwrap();
    let commands: String =
        runbook.split("```").skip(1).step_by(2).map(|block| block.trim_start_matches("sh")).collect();
    shell(&commands.replace("release 7", &format!("release {clean_backup}")));
    shell("holdfast fs get -r /home/ada restored; diff -r original restored");
    eventually("the alert to end", || alert(&cli).is_none());
    assert_eq!(held(&cli), [0; 0]);
}

#[test]
fn second_attack_does_not_make_the_first_one_count_as_clean() {
    let Some(mut fixture) = Fixture::configured(1, PROMPT_ALERTS, &[]) else { return };
    let cli = fixture.cluster.cli(1);
    std::fs::create_dir(cli.dir().join("repository")).unwrap();
    cli.add_site("file://DIR/repository");
    cli.all_ok(&["fs mkdir /home", "policy create nightly --site cloud /home"]);
    fixture.mount("nas", &[]);
    let shell = |script: &str| fixture.shell(&format!("{FUNCTIONS}{script}"));
    let attack = |directory: &str| {
        shell(&format!(
            "for n in nas/home/{directory}/*; do encrypt $n > new; dd if=new of=$n bs=1M conv=notrunc; touch -d 2020-01-01 $n; done
            sync nas/home/{directory}/*"
        ));
    };
    shell("text nas/home/a 30; text nas/home/b 30; cp -r nas/home original; holdfast backup run nightly");
    cli.ok("snapshot create monday");
    attack("a");
    cli.ok("backup run nightly");
    assert_alert_says(&cli, &["in /home/a (", "Held backup 1 at"]);
    cli.all_ok(&["snapshot rollback monday /home", "status --dismiss ransomware_suspected", "backup release 1"]);

    attack("b");
    assert_alert_says(&cli, &["in /home/b (", "Held backup 1 at"]);
    assert_eq!(held(&cli), [1]);
    let summary = alert(&cli).unwrap()["summary"].as_str().unwrap().to_owned();
    let clean = summary.split("last clean snapshot, ").nth(1).unwrap().split('.').next().unwrap();
    shell(&format!(
        "holdfast snapshot rollback {clean} /home; holdfast fs get -r /home restored; diff -r original restored"
    ));
}
