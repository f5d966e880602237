//! Runs the commands of the guides verbatim, in one shell.

use std::fs;
use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use testkit::cluster::{Programs, free_ports};

const GETTING_STARTED: &str = include_str!("../../../docs/getting-started.md");
const RESTORE: &str = include_str!("../../../docs/restore.md");
const DISASTER_RECOVERY: &str = include_str!("../../../docs/disaster-recovery.md");

/// Returns the commands of the block that a guide marks as tested.
fn lines(guide: &str) -> Vec<&str> {
    let (_, text) = guide.split_once("<!-- An integration test runs this block").unwrap();
    let block = text.split("```").nth(1).unwrap();
    let lines: Vec<_> = block.lines().skip(1).filter(|line| !line.trim().is_empty()).collect();
    assert!(lines.len() >= 5 && lines.iter().any(|line| line.starts_with("holdfast ")), "{lines:?}");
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
        let mut bash = Command::new("bash");
        bash.current_dir(checkout).env("HOME", home).env("PATH", path).env_remove("XDG_CONFIG_HOME");
        bash.env("HOLDFAST_PASSPHRASE", "correct horse battery").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = bash.spawn().unwrap();
        let stdin = process.stdin.take();
        let stdout = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut shell = Self { process, stdin, stdout };
        // Kills the nodes even if the test fails.
        shell.run("trap 'kill -9 $(jobs -p) 2> /dev/null' EXIT");
        shell
    }

    /// Runs a line, asserts that it succeeds, and returns its output.
    fn run(&mut self, line: &str) -> Vec<String> {
        let stdin = self.stdin.as_mut().unwrap();
        writeln!(stdin, "{line}\necho \"=== $?\"").unwrap();
        let mut printed = Vec::new();
        for next in self.stdout.by_ref() {
            let next = next.unwrap();
            match next.strip_prefix("=== ") {
                Some("0") => return printed,
                Some(code) => panic!("{line}: exit code {code}"),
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

/// Copies the example configurations, substituting free ports.
fn copy_examples(checkout: &Path) {
    let ports = free_ports(6).unwrap();
    let dir = checkout.join("cluster-config");
    fs::create_dir_all(&dir).unwrap();
    for (node, ports) in (1..).zip(ports.chunks_exact(2)) {
        let name = format!("local-{node}.toml");
        let path = Path::new("../cluster-config").join(&name);
        let example = fs::read_to_string(path).unwrap();
        let [peers, metrics] = [ports[0], ports[1]].map(|port| format!("127.0.0.1:{port}"));
        let moved = example.replace(&format!("127.0.0.1:741{node}"), &peers);
        let moved = moved.replace(&format!("127.0.0.1:742{node}"), &metrics);
        assert_eq!((moved.matches(&peers).count(), moved.matches(&metrics).count()), (2, 1), "{name}");
        fs::write(dir.join(name), moved).unwrap();
    }
}

#[test]
fn guides_run_as_written() {
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("home");
    let checkout = dir.path().join("checkout");
    copy_examples(&checkout);
    fs::create_dir_all(home.join("photos")).unwrap();
    fs::write(home.join("photos/one"), vec![1; 100_000]).unwrap();
    let mut shell = Shell::start(&home, &checkout);

    let mut tokens = Vec::<String>::new();
    for line in [GETTING_STARTED, RESTORE, DISASTER_RECOVERY].into_iter().flat_map(lines) {
        let token = if line.contains("TOKEN") { tokens.remove(0) } else { String::new() };
        let printed = shell.run(&line.replace("TOKEN", &token));
        tokens.extend(printed.iter().filter_map(|line| Some(line.split_once("cluster join ")?.1.to_owned())));
    }

    let trial = home.join("holdfast-trial");
    for restored in ["restored/photos/one", "older/one", "recovered/one"] {
        assert!(fs::read(trial.join(restored)).unwrap() == vec![1; 100_000], "{restored}");
    }
    assert_eq!(fs::read_dir(&checkout).unwrap().count(), 1, "the guides must not write into the checkout");
}
