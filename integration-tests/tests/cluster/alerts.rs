//! Provokes alerts, and receives them through `status`, metrics, webhooks and e-mail.

use std::fs;
use std::process::{Child, Command};

use serde_json::Value;
use testkit::cluster::{Cli, Cluster, eventually, free_ports};
use wire::AlertCode;

use crate::support::Webhook;

/// A mail server that requires the password `hunter2`, and appends each message to a file.
const MAIL_SERVER: &str = r#"
import sys, threading
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
class Handler:
    async def handle_DATA(self, server, session, envelope):
        with open(sys.argv[2], "ab") as inbox:
            inbox.write(envelope.content)
        return "250 OK"
def check(server, session, envelope, mechanism, login):
    return AuthResult(success=(login.login, login.password) == (b"nas", b"hunter2"), handled=False)
Controller(Handler(), hostname="127.0.0.1", port=int(sys.argv[1]), ready_timeout=60, authenticator=check,
           auth_required=True, auth_require_tls=False).start()
open(sys.argv[2], "a").close()
threading.Event().wait()
"#;

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn subscribe(cli: &Cli, name: &str) -> Webhook {
    let webhook = Webhook::start();
    cli.ok(&["notify", "create", name, "--webhook", &webhook.url]);
    webhook
}

fn alert(cli: &Cli, code: &str) -> Option<Value> {
    let status = cli.run_json("status").rows().remove(0);
    status["alerts"].as_array().unwrap().iter().find(|alert| alert["code"] == code).cloned()
}

/// Returns the number of the leader's process.
fn leader(cli: &Cli) -> usize {
    let status = cli.json("cluster status");
    let node = status["nodes"].as_array().unwrap().iter().find(|node| node["node"] == status["leader"]).unwrap();
    node["name"].as_str().unwrap()[1..].parse().unwrap()
}

#[test]
fn every_code_is_documented() {
    let guide = include_str!("../../../docs/alerts.md");
    for code in AlertCode::ALL {
        let row = format!("| `{}` | {} |", code.name(), code.alert("", "").severity().name());
        assert!(guide.contains(&row), "{row}");
    }
}

#[test]
fn alerts_are_sent_once_across_a_leader_change() {
    let mut cluster = Cluster::formed(3).unwrap();
    let old = leader(&cluster.cli(1));
    let cli = cluster.cli(old % 3 + 1);
    let webhook = subscribe(&cli, "hook");
    // Stays in force throughout.
    cli.ok("pool set default --replicas 4");
    let lasting = webhook.wait_for("firing", "too_few_nodes");
    // The leader records one message before it sends the next.
    cli.ok("user create brief --role viewer --valid-for 1s");
    webhook.wait_for("firing", "certificate_expiring brief");

    cluster.node(old).kill().unwrap();
    let down = format!("node_down n{old}");
    let fired = webhook.wait_for("firing", &down);
    assert!(fired["remedy"].as_str().unwrap().contains(&format!("holdfast node remove n{old}")), "{fired}");
    cli.exits(1, "status").assert_stderr(&down);

    cluster.node(old).start().unwrap();
    webhook.wait_for("resolved", &down);
    assert_eq!(alert(&cluster.cli(old), "too_few_nodes").unwrap()["since"], lasting["since"]);
    let count = |key| ["firing", "resolved"].map(|state| webhook.reports(state, key).len());
    assert_eq!(count("too_few_nodes"), [1, 0]);
    assert_eq!(count(&down), [1, 1]);
}

#[test]
fn lost_quorum_is_sent_once_by_a_survivor() {
    let mut cluster = Cluster::formed(3).unwrap();
    let cli = cluster.cli(3);
    let webhook = subscribe(&cluster.cli(1), "hook");
    // Makes sure that the survivor has applied the new record.
    cli.ok("notify test hook");
    [1, 2].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
    cli.exits(1, "status").assert_stdout("holdfastd --force-new-cluster").assert_stdout("docs/runbooks.md");
    assert_eq!(webhook.wait_for("firing", "no_quorum")["severity"], "critical");

    cluster.node(1).start().unwrap();
    webhook.wait_for("resolved", "no_quorum");
    assert_eq!(webhook.reports("firing", "no_quorum").len(), 1);
}

#[test]
fn full_volume_is_a_failure_until_space_is_freed() {
    let mut cluster = Cluster::formed_with(1, "[blocks]\nreserve_mib = 1\ncapacity_mib = 16\n").unwrap();
    let cli = cluster.cli(1);
    let webhook = subscribe(&cli, "hook");
    let local = cluster.path("local").display().to_string();
    let mut bytes = vec![0; 2 << 20];
    let mut put = |number: u64| {
        runtime::Seed::fixed(number).fill(&mut bytes);
        fs::write(&local, &bytes).unwrap();
        cli.try_ok(&["fs", "put", &local, &format!("/{number}")]).is_ok()
    };
    let stored = (0..9).take_while(|number| put(*number)).count();
    assert!(stored < 9);

    cli.exits(1, "status").assert_stderr("volume_full n1:").assert_stdout("degraded");
    webhook.wait_for("firing", "volume_nearly_full n1");
    webhook.wait_for("firing", "volume_full n1");
    assert!(cluster.node(1).metrics().unwrap().contains(r#"holdfast_alert{code="volume_full",severity="error""#));

    (0..stored).for_each(|number| drop(cli.ok(&format!("fs rm /{number}"))));
    webhook.wait_for("resolved", "volume_full n1");
    cli.ok("status");
    assert!(!cluster.node(1).metrics().unwrap().contains(r#"code="volume_full""#));
}

#[test]
fn failed_job_is_delivered_after_the_receiver_recovers() {
    let mut cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    let webhook = subscribe(&cli, "hook");
    let heartbeat = Webhook::start();
    cli.ok(&["notify", "create", "alive", "--heartbeat", &heartbeat.url]);
    let [vault, passphrase, kit] = ["vault", "passphrase", "kit"].map(|name| cluster.path(name).display().to_string());
    fs::create_dir(&vault).unwrap();
    fs::write(&passphrase, "correct horse battery staple").unwrap();
    cli.all_ok(&[
        &format!("site add vault file://{vault} --passphrase-file {passphrase}"),
        &format!("repo kit vault --passphrase-file {passphrase} --output {kit}"),
        "fs mkdir /home /scratch",
        &format!("fs put {passphrase} /home/file"),
        "policy create p --site vault /home",
        "backup run p",
    ]);
    assert_eq!(alert(&cli, "no_policy"), None);
    cli.ok(&format!("fs put {passphrase} /scratch/file"));
    cli.exits(0, "status").assert_stdout("Files in no policy: 1, with 28 bytes, such as /scratch/file.");

    webhook.answer_with(503);
    ["commits", "mirror/commits"].iter().for_each(|dir| fs::remove_dir_all(format!("{vault}/{dir}")).unwrap());
    cli.exits(4, "repo prune vault");
    eventually("a failed delivery", || alert(&cli, "notification_failing").is_some());
    webhook.answer_with(200);
    webhook.wait_for("firing", "job_failed prune-1");
    cli.ok("job dismiss prune-1");
    webhook.wait_for("resolved", "job_failed prune-1");
    assert_eq!(webhook.reports("firing", "job_failed").len(), 1);
    assert_eq!(alert(&cli, "notification_failing"), None);

    eventually("a heartbeat after the test message", || heartbeat.accepted().len() > 1);
    assert!(heartbeat.accepted().iter().all(Value::is_null));
    assert!(!(cluster.node(1).log() + &cli.ok("--json notify list")).contains("secret-token"));
}

#[test]
fn mail_reaches_a_real_server_and_its_password_only_the_keystore() {
    let python = std::env::var_os("HOLDFAST_PYTHON").unwrap_or_else(|| "python3".into());
    if !Command::new(&python).args(["-c", "import aiosmtpd"]).output().is_ok_and(|output| output.status.success()) {
        return testkit::skip("needs the Python package aiosmtpd (scripts/test installs it)");
    }
    let mut cluster = Cluster::formed(1).unwrap();
    let with_password = |password: &str| cluster.cli(1).with_variables(&[("HOLDFAST_SMTP_PASSWORD", password.into())]);
    let cli = with_password("hunter2");
    let port = free_ports(1).unwrap()[0];
    let create = format!("notify create ops --email ops@example.org --smtp smtp://127.0.0.1:{port} --smtp-user nas");
    cli.fails(&create, &format!("cannot deliver to smtp://127.0.0.1:{port}"));

    let inbox = cluster.path("inbox");
    let server = Command::new(python).args(["-c", MAIL_SERVER, &port.to_string()]).arg(&inbox).spawn();
    let _server = KillOnDrop(server.unwrap());
    eventually("the mail server", || inbox.exists());
    with_password("wrong").fails(&create, "535");
    cli.fails(&create.replace("smtp://", "smtps://"), "cannot deliver to smtps://");
    assert!(cli.rows("notify list").is_empty());

    cli.ok(&create);
    cli.fails(&create, "already exists");
    let has_mail = |text: &str| fs::read_to_string(&inbox).unwrap().replace("=\r\n", "").contains(text);
    assert!(has_mail("Subject: Holdfast: test") && has_mail("To: ops@example.org"));
    cli.ok("pool set default --replicas 2");
    eventually("a mail about the alert", || has_mail("Alert: too_few_nodes (error)"));
    cli.ok("pool set default --replicas 1");
    eventually("a mail about the recovery", || has_mail("Resolved: Too few nodes"));

    let dir = cluster.node(1).dir().to_owned();
    let holders = || {
        let found = Command::new("grep").args(["-rl", "-D", "skip", "hunter2"]).arg(&dir).output().unwrap();
        String::from_utf8(found.stdout).unwrap()
    };
    assert!(holders().lines().count() == 1 && holders().contains("/credentials-"), "{}", holders());
    cli.ok("notify delete ops");
    eventually("the deletion of the password", || holders().is_empty());
}
