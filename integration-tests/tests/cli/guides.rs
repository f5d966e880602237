//! Runs the commands of the guides verbatim, in one shell.
//!
//! The shell has network and mount namespaces of its own, because the nodes use their default ports.

use std::fs;
use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use testkit::cluster::{Programs, eventually};

const GETTING_STARTED: &str = include_str!("../../../docs/getting-started.md");
const RESTORE: &str = include_str!("../../../docs/restore.md");
const DISASTER_RECOVERY: &str = include_str!("../../../docs/disaster-recovery.md");

/// Returns the commands of the block that a guide marks as tested.
fn lines(guide: &str) -> Vec<&str> {
    let (_, text) = guide.split_once("<!-- An integration test runs this block").unwrap();
    let block = text.split("```").nth(1).unwrap();
    let lines: Vec<_> = block.lines().skip(1).filter(|line| !line.trim().is_empty()).collect();
    assert!(lines.len() >= 4 && lines.iter().any(|line| line.starts_with("holdfast ")), "{lines:?}");
    lines
}

/// A bash process that is fed one line at a time.
struct Shell {
    process: Child,
    stdin: Option<ChildStdin>,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl Shell {
    fn start(home: &Path, checkout: &Path) -> Self {
        let programs = Programs::find().unwrap();
        let programs = programs.holdfast.parent().unwrap();
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
        let mut bash = Command::new("unshare");
        bash.args(["--net", "--mount", "bash"]).env_remove("XDG_STATE_HOME");
        bash.current_dir(checkout).env("HOME", home).env("PATH", path).env_remove("XDG_CONFIG_HOME");
        bash.env("HOLDFAST_PASSPHRASE", "correct horse battery").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = bash.spawn().unwrap();
        let stdin = process.stdin.take();
        let stdout = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut shell = Self { process, stdin, stdout };
        // Kills the nodes even if the test fails.
        shell.run("trap 'kill -9 $(jobs -p) 2> /dev/null' EXIT");
        shell.run("ip link set lo up");
        shell
    }

    /// Runs a line, asserts that it succeeds, and returns its output.
    fn run(&mut self, line: &str) -> String {
        let (code, printed) = self.attempt(line);
        assert_eq!(code, 0, "{line}: {printed}");
        printed
    }

    /// Runs a line, and asserts its exit code and a part of its error.
    fn fails(&mut self, line: &str, code: u8, message: &str) {
        let (found, printed) = self.attempt(&format!("timeout 100 {line} 2>&1"));
        assert!(found == code && printed.contains(message), "{line}: exit code {found}: {printed}");
    }

    /// Runs a line, and returns its exit code and output.
    fn attempt(&mut self, line: &str) -> (u8, String) {
        let stdin = self.stdin.as_mut().unwrap();
        writeln!(stdin, "{line}\necho \"=== $?\"").unwrap();
        let mut printed = Vec::new();
        for next in self.stdout.by_ref() {
            let next = next.unwrap();
            match next.strip_prefix("=== ") {
                Some(code) => return (code.parse().unwrap(), printed.join("\n")),
                None => printed.push(next),
            }
        }
        panic!("{line}: the shell exited")
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        drop(self.stdin.take());
        let _reaped = self.process.wait();
    }
}

/// Returns whether the shell's namespaces can be created, and reports a skipped test if not.
fn can_isolate() -> bool {
    let probe = Command::new("unshare").args(["--net", "--mount", "ip", "link", "set", "lo", "up"]).status();
    let is_possible = probe.is_ok_and(|status| status.success());
    if !is_possible {
        testkit::skip("network and mount namespaces are not available");
    }
    is_possible
}

fn follow(shell: &mut Shell, guide: &str) {
    for line in lines(guide) {
        shell.run(line);
    }
}

fn wait_for_three_replicas(shell: &mut Shell) {
    let check = "holdfast --json pool list | grep '\"replicas\":3' && holdfast cluster status --check";
    eventually("three replicas", || shell.attempt(check).0 == 0);
    eventually("the last node's first start", || shell.attempt("grep 'Joined cluster' node-3.log").0 == 0);
}

fn check_nfs_without_configuration(shell: &mut Shell) {
    shell.run("holdfast export create photos /photos --nfs --no-root-squash --clients 127.0.0.1");
    let read = "nfs-cat 'nfs://127.0.0.1/photos/one' | cmp - ~/photos/one";
    shell.run(read);
    shell.run("holdfast export delete photos");
}

fn check_protect_again(shell: &mut Shell) {
    let kit = shell.run("cksum nas.kit");
    shell.run("holdfast policy update daily --keep-last 99");
    shell.run("env -u HOLDFAST_PASSPHRASE holdfast protect / file://$PWD/bucket --kit nas.kit");
    assert!(shell.run("holdfast --json policy show daily").contains("\"keep_last\":99"));
    for (list, count) in [("site", 1), ("policy", 1), ("snapshot schedule", 1), ("backup", 2)] {
        assert_eq!(shell.run(&format!("holdfast --json {list} list")).lines().count(), count, "{list}");
    }

    shell.run("mkdir second");
    shell.fails("holdfast protect / file://$PWD/second --kit nas.kit", 4, "never overwritten");
    // The state after an interruption between the site and its kit.
    shell.run("holdfast site add second file://$PWD/second");
    shell.fails("holdfast protect / file://$PWD/second --kit nas.kit", 4, "another repository");
    shell.run("holdfast protect / file://$PWD/second --kit second.kit");
    assert!(shell.run("holdfast repo kit --verify second.kit").contains("has 1 backup"));
    assert_eq!(shell.run("cksum nas.kit"), kit);

    shell.run("rm second.kit");
    let printed = shell.run("holdfast protect / file://$PWD/second --kit second.kit && test ! -e second.kit");
    assert!(printed.contains("second.kit: NOT written"), "{printed}");
    shell.run("holdfast policy pause daily-2");
    shell.fails("holdfast protect / file://$PWD/second --kit second.kit", 4, "is paused or has no schedule");
}

/// A running backup to another of the policy's sites does not count as the backup to this one.
fn check_protect_beside_another_site(shell: &mut Shell) {
    shell.run("mkdir spare && holdfast site add spare file://$PWD/spare && holdfast repo kit spare --output spare.kit");
    shell.run("mkdir slow && head -c 1M /dev/urandom > slow/one && holdfast fs put -r slow /slow");
    let options = "--site second --site spare --copies 1 --schedule @yearly --bandwidth-limit 1KiB/s";
    shell.run(&format!("holdfast policy create both /slow {options}"));
    shell.run("holdfast backup run both --detach");
    shell.fails("holdfast protect /slow file://$PWD/spare --kit spare.kit", 4, "cannot protect the directory");
    shell.run("holdfast policy update both --clear bandwidth-limit");
    eventually("the slow backup", || shell.attempt("holdfast job list --subject both | grep succeeded").0 == 0);
}

/// An admin who uses the local node without a context keeps that access.
fn check_import_beside_a_local_node(shell: &mut Shell) {
    let names = r"user = 'laptop'\nexports = []\ncluster = 'other'\nendpoints = ['127.0.0.1:1']\n";
    shell.run(&format!(r#"printf "{names}authority = ''\ncertificate = ''\nkey = ''\n" > laptop.holdfast"#));
    shell.run("XDG_CONFIG_HOME=$PWD/imported holdfast context import laptop.holdfast");
    shell.run("XDG_CONFIG_HOME=$PWD/imported holdfast user list");
}

fn check_protect_into_the_mount(shell: &mut Shell) {
    shell.run("holdfast mount nas &");
    shell.run("until mountpoint -q nas; do sleep 0.1; done; mkdir third");
    shell.fails("holdfast protect / file://$PWD/third --kit nas/third.kit", 2, "is in a Holdfast mount");
    shell.fails("holdfast protect / file://$PWD/nas/new --kit third.kit", 2, "is in a Holdfast mount");
    shell.fails("holdfast protect $PWD/nas file://$PWD/third --kit third.kit", 2, "without the mount point");
    shell.run("cp nas.kit nas/copy.kit");
    shell.fails("holdfast protect / file://$PWD/bucket --kit nas/copy.kit", 2, "is in a Holdfast mount");
    shell.run("kill $! && wait $!");
}

/// Commands must not guess which of two clusters is meant.
fn check_other_clusters(shell: &mut Shell) {
    let context = r"current = 'work'\n[contexts.work]\ncluster = 'other'\nendpoints = ['127.0.0.1:1']\n";
    shell.run(&format!("printf \"{context}\" > work.toml"));
    shell.fails("holdfast --config work.toml fs mkdir /stray", 2, "select one with --context work or --socket");

    shell.fails("holdfastd --data-dir other/data --bootstrap", 78, "start that with --config");
    shell.run("echo 'volumes = [\"disk\"]' > volumes.toml");
    shell.fails("holdfastd --config volumes.toml --data-dir unused --bootstrap", 78, "leave out the option");

    // As if the packaged service were running too.
    shell.run("mount -t tmpfs run /run && mkdir /run/holdfast");
    shell.run("ln -s $PWD/new-1/holdfastd.sock /run/holdfast/holdfastd.sock");
    shell.fails("holdfast fs mkdir /stray", 2, "several nodes run on this machine");
}

/// Leaves the founder as the last background job.
fn check_restarts(shell: &mut Shell) {
    let members = r#"holdfast --json cluster status | grep -oE '"(cluster|address)":"[^"]*"'"#;
    let before = shell.run(members);
    for (pid, node, flags) in [("$!", "node-3", "--join spent"), ("$(jobs -p %1)", "node-1", "--bootstrap")] {
        shell.run(&format!("pid={pid}; kill $pid; wait $pid"));
        shell.run(&format!("holdfastd --data-dir {node} {flags} > {node}.log 2>&1 &"));
        shell.run(&format!("holdfast --socket {node}/holdfastd.sock cluster status --wait"));
    }
    assert_eq!(shell.run(members), before);
}

fn check_wiped_founder(shell: &mut Shell) {
    shell.run("kill -9 $!; wait $!; rm -r node-1");
    let founder = "holdfastd --data-dir node-1 --bootstrap";
    shell.fails(founder, 64, "held a node of cluster");
    shell.run("echo damaged > $(grep -l /node-1/ ~/.local/state/holdfast/nodes/*)");
    shell.fails(founder, 64, "is unreadable");
    // As if the whole machine had been reinstalled.
    let reinstalled = format!("env XDG_STATE_HOME=$PWD/reinstalled {founder}");
    shell.fails(&reinstalled, 64, "expects a member of its cluster");
    shell.fails(&format!("{reinstalled} --peer 127.0.0.1:1 --peer 127.0.0.1:7500"), 64, "answers at 127.0.0.1:7500");
    shell.fails("holdfastd --data-dir node-1 --join mistyped", 64, "invalid join token");
}

fn check_ordinary_user(shell: &mut Shell) {
    shell.run("export XDG_STATE_HOME=$PWD/other-user");
    // Pasted commands may get ahead of the node.
    shell.run("holdfast mount nas 2> early.log & early=$!");
    eventually("the mount to wait", || shell.attempt("grep 'waiting for a node to start' early.log").0 == 0);
    shell.run("unshare --map-user=1234 holdfastd --data-dir other --bootstrap > other.log 2>&1 &");
    eventually("the mount", || shell.attempt("mountpoint -q nas").0 == 0);
    shell.run("kill $early && wait $early");
    eventually("the first start", || shell.attempt("grep 'Founded cluster' other.log").0 == 0);
    assert!(shell.run("holdfast fs stat /").contains("1234:"));
    shell.run("grep -qz ^MALLOC_ARENA_MAX= /proc/$!/environ");
}

#[test]
fn guides_run_as_written() {
    if !crate::mount::can_mount() || !can_isolate() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("home");
    let checkout = dir.path().join("checkout");
    fs::create_dir(&checkout).unwrap();
    fs::create_dir_all(home.join("photos")).unwrap();
    fs::write(home.join("photos/one"), vec![1; 100_000]).unwrap();
    let mut shell = Shell::start(&home, &checkout);

    follow(&mut shell, GETTING_STARTED);
    shell.run("grep 'Console: .*token=' node-1.log");
    shell.run("holdfast fs cat /photos/one | cmp - ~/photos/one");
    shell.fails("holdfast mount missing", 3, "mkdir -p missing");
    wait_for_three_replicas(&mut shell);
    check_nfs_without_configuration(&mut shell);
    check_protect_again(&mut shell);
    check_protect_beside_another_site(&mut shell);
    check_import_beside_a_local_node(&mut shell);
    check_restarts(&mut shell);
    check_wiped_founder(&mut shell);
    follow(&mut shell, RESTORE);
    follow(&mut shell, DISASTER_RECOVERY);
    check_protect_into_the_mount(&mut shell);
    check_ordinary_user(&mut shell);
    check_other_clusters(&mut shell);

    let trial = home.join("holdfast-trial");
    for restored in ["restored/photos/one", "older/one", "recovered/one"] {
        assert!(fs::read(trial.join(restored)).unwrap() == vec![1; 100_000], "{restored}");
    }
    assert_eq!(fs::read_dir(&checkout).unwrap().count(), 0, "the guides must not write into the checkout");
}
