//! Brings about the conditions behind alerts, and receives the alerts.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, PASSPHRASE, free_ports, simulate};

use crate::support::{PROMPT_ALERTS, Webhook, assert_complete, files_under, nodes_with_clocks, write_random};

const DEADLINE: Duration = Duration::from_mins(2);
const MIB: usize = 1 << 20;
/// The tables of the configuration file that can name a certificate.
const LISTENERS: [&str; 2] = ["console", "share"];

/// Waits until `status` lists an alert that is not sent, with `text` in its summary.
#[track_caller]
fn wait_for_info(cli: &Cli, code: &str, text: &str) {
    let find = || {
        let alerts = cli.run_json("status").rows().pop().unwrap_or_default()["alerts"].clone();
        let is_wanted = |alert: &&Value| alert["code"] == code && alert["summary"].as_str().unwrap().contains(text);
        alerts.as_array().into_iter().flatten().find(is_wanted).cloned().ok_or(alerts)
    };
    assert_complete(&wait_for(code, DEADLINE, find).unwrap());
}

/// Stores random bytes as `/NAME/file`, and keeps them as the local file `NAME`.
fn put(cli: &Cli, name: &str, length: usize) {
    write_random(&cli.dir().join(name), length);
    cli.all_ok(&[&format!("fs mkdir /{name}"), &format!("fs put DIR/{name} /{name}/file")]);
}

/// Destroys the first node's replica of a file.
pub(super) fn corrupt_replica(cluster: &Cluster, name: &str) {
    let content = fs::read(cluster.path(name)).unwrap();
    for path in files_under(&cluster.path("n1/volume")).into_iter().filter(|path| path.is_file()) {
        if let Some(at) = memchr::memmem::find(&fs::read(&path).unwrap(), &content[1000..1032]) {
            fs::File::options().write(true).open(path).unwrap().write_all_at(&[0; 32], at as u64).unwrap();
        }
    }
}

/// Adds a site in the directory `NAME`, with the kit `NAME.kit`.
fn add_site(cli: &Cli, name: &str) {
    fs::create_dir(cli.dir().join(name)).unwrap();
    cli.all_ok(&[&format!("site add {name} file://DIR/{name}"), &format!("repo kit {name} --output DIR/{name}.kit")]);
}

#[test]
fn problems_of_backups_and_tasks_are_sent() {
    simulate(|| {
        // Nothing listens there, so the task that forwards the audit log fails throughout.
        let settings = format!("{PROMPT_ALERTS}[audit]\nsyslog = \"tcp://127.0.0.1:1\"\n");
        let cluster = Cluster::formed_with(1, &settings).unwrap();
        let cli = cluster.cli(1).with_variables(&[("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned())]);
        let webhook = Webhook::subscribe(&cli, "hook");
        assert!(!cli.run_json("status").text().contains("no_policy"), "there are no files");
        put(&cli, "slow", MIB);
        wait_for_info(&cli, "no_policy", "No backup policies: 1.00 MiB");
        ["near", "far"].into_iter().for_each(|site| add_site(&cli, site));
        // Its first run takes hours, and is overdue after half a minute.
        let create = "policy create slow /slow --site far --bandwidth-limit 100 --schedule".split(' ');
        cli.ok(&create.chain(["@every 1s"]).collect::<Vec<_>>());

        put(&cli, "data", 300_000);
        cli.ok("policy create p /data --site near");
        wait_for_info(&cli, "backup_waiting", "first backup of policy p");
        cli.ok("policy pause p");
        wait_for_info(&cli, "backup_waiting", "Policy p is paused");
        assert!(!cli.run_json("status").text().contains("backup run p`"), "a paused policy is advised to run");
        cli.ok("policy resume p");
        cli.ok("policy update p --continuous 1s");
        webhook.wait_for("firing", "protection_lagging p at near");
        cli.ok("backup run p");
        webhook.wait_for("resolved", "protection_lagging p at near");

        cli.ok("policy update p --clear continuous");
        fs::remove_file(cluster.path("near/mirror/holdfast.json")).unwrap();
        cli.ok("backup run p");
        webhook.wait_for("firing", "backup_warning p");
        cli.ok("backup run p");
        webhook.wait_for("resolved", "backup_warning p");

        tiering_loses_its_site(&cli, &webhook);
        only_replica_is_corrupt(&cluster, &cli, &webhook);

        // An intact replica would heal the site.
        corrupt_replica(&cluster, "data");
        files_under(&cluster.path("near/objects")).iter().for_each(|object| fs::remove_file(object).unwrap());
        cli.run("site rebuild near --kit DIR/far.kit");
        webhook.wait_for("firing", "job_partial rebuild-1");
        webhook.wait_for("firing", "site_damaged near");

        webhook.wait_for("firing", "backup_overdue slow");
        cli.ok("policy pause slow");
        webhook.wait_for("resolved", "backup_overdue slow");
        search_for_uncovered_files_stops(&cli);
        failing_task_is_named(&cli, &webhook);
    });
}

fn failing_task_is_named(cli: &Cli, webhook: &Webhook) {
    webhook.wait_for("firing", "task_failing n1");
    let tasks = cli.run_json("node tasks").rows();
    let task = |name: &str| tasks.iter().find(|task| task["task"] == name).unwrap();
    assert_eq!(task("syslog")["state"], "failing");
    assert!(task("syslog")["last_error"].as_str().unwrap().contains("refused"), "{}", task("syslog"));
    assert_eq!(task("heartbeat")["state"], "ok");
}

fn tiering_loses_its_site(cli: &Cli, webhook: &Webhook) {
    let site = cli.dir().join("near");
    let unmounted = cli.dir().join("unmounted");
    cli.ok("policy update p --tier-after 90d");
    fs::rename(&site, &unmounted).unwrap();
    cli.ok("policy update p --tier-after 1s");
    webhook.wait_for("firing", "tiering_failing policy p");
    cli.ok("policy update p --clear tier-after");
    webhook.wait_for("resolved", "tiering_failing policy p");
    fs::rename(&unmounted, &site).unwrap();
}

fn only_replica_is_corrupt(cluster: &Cluster, cli: &Cli, webhook: &Webhook) {
    put(cli, "rotten", 100_000);
    corrupt_replica(cluster, "rotten");
    cli.ok("policy create q /rotten --site near");
    cli.exits(13, "backup run q");
    webhook.wait_for("firing", "backup_partial q");
    webhook.wait_for("firing", "blocks_corrupt n1");
    webhook.wait_for("firing", "blocks_lost");
    cli.all_ok(&["fs rm /rotten/file", "backup run q"]);
    webhook.wait_for("resolved", "backup_partial q");
    webhook.wait_for("resolved", "blocks_lost");
}

/// The search reads 2,000 names, level by level, and does not get to the first file.
fn search_for_uncovered_files_stops(cli: &Cli) {
    (0..2000).for_each(|number| fs::create_dir_all(cli.dir().join(format!("wide/{number}"))).unwrap());
    fs::write(cli.dir().join("wide/0/file"), "unprotected").unwrap();
    cli.ok("fs put -r DIR/wide /wide");
    wait_for_info(cli, "no_policy", "Directories in no policy: at least");
    cli.ok("fs put DIR/wide/0/file /file");
    wait_for_info(cli, "no_policy", "Files in no policy: at least 1, with at least 11 B,");
}

#[test]
fn problems_of_placement_are_sent() {
    simulate(|| {
        let prepared = Cluster::start_prepared(2, |node| {
            node.configure(PROMPT_ALERTS).unwrap();
            if node.number() == 2 {
                node.configure("[blocks]\ncapacity_mib = 1\n").unwrap();
            }
        });
        let cluster = prepared.unwrap();
        let cli = cluster.cli(1);
        cli.all_ok(&["cluster init --bootstrap-expect 1 --rank A", "cluster status --wait", "fs mkdir /ranked"]);
        let webhook = Webhook::subscribe(&cli, "hook");
        cli.all_ok(&["placement set /ranked --rank A", "node update n1 --rank B"]);
        webhook.wait_for("firing", "placement_unmet /ranked");
        cli.ok("placement delete /ranked");
        webhook.wait_for("resolved", "placement_unmet /ranked");

        put(&cli, "large", 8 * MIB);
        cluster.join(2, 1).unwrap();
        webhook.wait_for("firing", "no_space_for_replicas");
        cli.ok("pool set default --replicas 1");
        webhook.wait_for("resolved", "no_space_for_replicas");
    });
}

#[test]
fn quota_is_reported_before_it_is_full() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
        let cli = cluster.cli(1);
        let webhook = Webhook::subscribe(&cli, "hook");
        put(&cli, "team", 950);
        cli.ok("quota set /team --bytes 1000B");
        let alert = webhook.wait_for("firing", "quota_nearly_full /team");
        assert_eq!(alert["summary"], "The quota of /team is 95% full: 950 B of 1000 B.");
        cli.ok("quota set /team --bytes 950B");
        cli.exits(0, "status").assert_stdout("The quota of /team is full");
        cli.ok("fs rm /team/file");
        webhook.wait_for("resolved", "quota_nearly_full /team");
    });
}

#[test]
fn expiring_certificates_are_sent() {
    simulate(|| {
        const YEAR_HOURS: i32 = 365 * 24;
        let (cluster, clocks) = nodes_with_clocks(1, PROMPT_ALERTS);
        let webhook = Webhook::subscribe(&cluster.cli(1), "hook");
        let key = cluster.path("n1/data/keystore/authority.key");
        fs::remove_file(key.with_added_extension("copy")).unwrap();
        fs::rename(&key, cluster.path("key")).unwrap();
        webhook.wait_for("firing", "secrets_missing n1");

        clocks[0].set_offset(10 * YEAR_HOURS - 48);
        let alert = webhook.wait_for("firing", "node_certificate_expiring n1");
        assert!(alert["summary"].as_str().unwrap().contains("expires at"), "{alert}");
        fs::rename(cluster.path("key"), &key).unwrap();
        webhook.wait_for("resolved", "secrets_missing n1");
        webhook.wait_for("resolved", "node_certificate_expiring n1");

        assert!(webhook.reports("firing", "authority_expiring").is_empty());
        clocks[0].set_offset(29 * YEAR_HOURS + 48);
        webhook.wait_for("firing", "authority_expiring");
    });
}

/// Writes a certificate and its key to one file. It is valid from 2025 until the given day of 2026, in which a world begins.
pub fn write_certificate(path: &Path, month: u8, day: u8) {
    write_certificate_from(path, (2025, 1, 1), month, day);
}

fn write_certificate_from(path: &Path, (first_year, first_month, first_day): (i32, u8, u8), month: u8, day: u8) {
    let mut params = rcgen::CertificateParams::new(["nas.example".to_owned()]).unwrap();
    params.not_before = rcgen::date_time_ymd(first_year, first_month, first_day);
    params.not_after = rcgen::date_time_ymd(2026, month, day);
    let key = rcgen::KeyPair::generate().unwrap();
    fs::write(path, params.self_signed(&key).unwrap().pem() + &key.serialize_pem()).unwrap();
}

#[test]
fn expiring_certificates_of_listeners_are_sent_until_their_files_are_replaced() {
    simulate(|| {
        let cluster = Cluster::start_prepared(1, |node| {
            node.configure(PROMPT_ALERTS).unwrap();
            for (listener, port) in LISTENERS.into_iter().zip(free_ports(2).unwrap()) {
                write_certificate(&node.dir().join(format!("{listener}.pem")), 1, 30);
                let files = format!("certificate = '{listener}.pem'\nkey = '{listener}.pem'");
                node.configure(&format!("[{listener}]\nlisten = '127.0.0.1:{port}'\n{files}\n")).unwrap();
            }
        });
        let cluster = cluster.unwrap();
        cluster.form().unwrap();
        let webhook = Webhook::subscribe(&cluster.cli(1), "hook");
        for listener in LISTENERS {
            let alert = webhook.wait_for("firing", &format!("listener_certificate_expiring n1:{listener}"));
            assert!(alert["summary"].as_str().unwrap().contains("expires at 2026-01-30"), "{alert}");
            write_certificate(&cluster.path(&format!("n1/{listener}.pem")), 2, 2);
        }
        for listener in LISTENERS {
            webhook.wait_for("resolved", &format!("listener_certificate_expiring n1:{listener}"));
        }
    });
}

#[test]
fn node_starts_although_the_certificates_of_its_listeners_are_unusable() {
    simulate(|| {
        let cluster = Cluster::start_prepared(1, |node| {
            node.configure(PROMPT_ALERTS).unwrap();
            // The other file is missing.
            fs::write(node.dir().join("console.pem"), "").unwrap();
            for (listener, port) in LISTENERS.into_iter().zip(free_ports(2).unwrap()) {
                let files = format!("certificate = '{listener}.pem'\nkey = '{listener}.pem'");
                node.configure(&format!("[{listener}]\nlisten = '127.0.0.1:{port}'\n{files}\n")).unwrap();
            }
        });
        let cluster = cluster.unwrap();
        cluster.form().unwrap();
        let webhook = Webhook::subscribe(&cluster.cli(1), "hook");
        for listener in LISTENERS {
            let alert = webhook.wait_for("firing", &format!("listener_certificate_expiring n1:{listener}"));
            assert!(alert["summary"].as_str().unwrap().contains("cannot be loaded"), "{alert}");
            write_certificate(&cluster.path(&format!("n1/{listener}.pem")), 12, 31);
        }
        for listener in LISTENERS {
            webhook.wait_for("resolved", &format!("listener_certificate_expiring n1:{listener}"));
        }
    });
}

#[test]
fn certificate_of_a_listener_is_not_replaced_before_the_next_is_valid() {
    simulate(|| {
        let port = free_ports(1).unwrap()[0];
        let cluster = Cluster::start_prepared(1, |node| {
            write_certificate(&node.dir().join("tls.pem"), 6, 1);
            node.configure(&format!(
                "[console]\nlisten = '127.0.0.1:{port}'\ncertificate = 'tls.pem'\nkey = 'tls.pem'\n"
            ))
            .unwrap();
        });
        let cluster = cluster.unwrap();
        let node = &cluster.nodes()[0];
        let is_loaded_after_a_minute = || {
            node.machine().skip_monotonic_time(Duration::from_mins(1));
            sim::cluster::sleep(Duration::from_secs(1));
            node.log().contains("loaded a new certificate")
        };
        cluster.form().unwrap();
        write_certificate_from(&cluster.path("n1/tls.pem"), (2026, 1, 2), 12, 31);
        assert!(!is_loaded_after_a_minute(), "{}", node.log_tail());
        node.machine().jump_clock(24 * 3_600_000_000_000);
        assert!(is_loaded_after_a_minute(), "{}", node.log_tail());
    });
}
