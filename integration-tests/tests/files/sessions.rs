//! The CLI closes its session on exit. Unpublished blocks are garbage collected once their session has ended
//! (docs/protocols/storage-data.md#orphans).

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use namespace::{SessionState, Store};
use rustix::process::{Pid, Signal, kill_process};
use testkit::cluster::{Cli, Cluster};

/// Starts an upload from standard input that holds a session open indefinitely.
fn start_endless_put(cli: &Cli) -> Child {
    feed(cli.command("fs put - /stream"))
}

fn feed(mut put: Command) -> Child {
    let mut put = put.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    // A pipe holds 64 KiB, so the session is open by the time this returns.
    put.stdin.as_mut().unwrap().write_all(&vec![7; 4 << 20]).unwrap();
    put
}

/// Returns the sessions in the state store of a stopped node.
fn open_sessions(node: &Path) -> Vec<SessionState> {
    let stores = node.join("data/raft/state");
    let current = fs::read_to_string(stores.join("CURRENT")).unwrap();
    let store = Store::open(stores.join(current.trim())).unwrap();
    store.view().unwrap().sessions(None, 100).unwrap()
}

#[test]
fn session_is_closed_on_failure_or_interrupt_but_not_on_kill() {
    let mut cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    cli.ok("fs mkdir /a");
    let failing: [&[&str]; 4] = [
        &["fs", "mkdir", "/a"],
        &["fs", "put", "/no/such/file", "/a"],
        &["fs", "mv", "/missing", "/b"],
        &["fs", "rm", "/missing"],
    ];
    for line in failing {
        let output = cli.run(line);
        assert_ne!(output.code, Some(0), "{line:?}");
    }
    let mut interrupted = start_endless_put(&cli);
    kill_process(Pid::from_child(&interrupted), Signal::INT).unwrap();
    assert_eq!(interrupted.wait().unwrap().code(), Some(130));
    // The tests may run under `nohup`, and a child inherits that.
    let mut detached = cli.other_program("env");
    let put = cli.command("fs put - /stream");
    detached.arg("--default-signal=HUP").arg(put.get_program()).args(put.get_args());
    let mut hung_up = feed(detached);
    kill_process(Pid::from_child(&hung_up), Signal::HUP).unwrap();
    assert_eq!(hung_up.wait().unwrap().code(), Some(143));
    let mut killed = start_endless_put(&cli);
    killed.kill().unwrap();
    killed.wait().unwrap();

    cluster.node(1).terminate(Duration::from_secs(30)).unwrap();

    let labels: Vec<_> = open_sessions(cluster.node(1).dir()).into_iter().map(|session| session.label).collect();
    assert_eq!(labels, [format!("holdfast, process {}", killed.id())]);
}
