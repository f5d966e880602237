//! CLI behaviour on terminals and pipes, under signals, and with unusual file names.

use std::ffi::OsStr;
use std::fs;
use std::io::{PipeReader, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::io::ioctl_fionread;
use rustix::process::{Pid, Signal, kill_process};
use testkit::cluster::{Cluster, wait_for};
use testkit::compare::{CompareOptions, compare};
use testkit::noise;

/// A transfer of this many bytes lasts long enough to show progress, and to be interrupted.
const BIG: usize = 150 << 20;
const DEADLINE: Duration = Duration::from_secs(60);

fn arg(path: &Path) -> String {
    path.display().to_string()
}

/// Returns a single-node cluster with the file `/big`.
fn cluster_with_file(length: usize) -> Cluster {
    let cluster = Cluster::formed(1).unwrap();
    fs::write(cluster.path("big"), noise(0, length)).unwrap();
    cluster.cli(1).ok("fs put DIR/big /big");
    cluster
}

/// Returns every line that a terminal transcript displayed, without escape sequences.
fn displayed_lines(transcript: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(transcript);
    let mut plain = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '\x1b' => drop(characters.by_ref().find(char::is_ascii_alphabetic)),
            other => plain.push(other),
        }
    }
    plain.split(['\r', '\n']).map(str::to_owned).filter(|line| !line.trim().is_empty()).collect()
}

#[test]
fn progress_is_one_line_and_only_on_a_terminal() {
    let cluster = Cluster::formed(1).unwrap();
    let big = cluster.path("big");
    fs::write(&big, noise(0, BIG)).unwrap();
    let put = ["fs", "put", &arg(&big), "/again"];

    let on_terminal = cluster.cli(1).on_terminal(70, &put).output().unwrap();
    assert!(on_terminal.status.success());
    let lines = displayed_lines(&on_terminal.stdout);
    let (summary, progress) = lines.split_last().unwrap();
    assert_eq!(summary.trim(), "uploaded 1 file, 150.00 MiB");
    assert!(progress.iter().any(|line| line.contains(" of 150.00 MiB") && line.contains("MiB/s")), "{lines:?}");
    // Space is left for an echoed ^C, so that both can be cleared.
    assert!(lines.iter().all(|line| line.chars().count() <= 67), "{lines:?}");
    assert!(on_terminal.stdout.windows(4).any(|bytes| bytes == b"\x1b[2K"), "the line is cleared");

    let in_pipe = cluster.cli(1).run(&put);
    assert_eq!((in_pipe.code, in_pipe.stderr.as_str()), (Some(0), ""));
    let quiet = ["--quiet", "fs", "put", &arg(&big), "/again"];
    assert_eq!(cluster.cli(1).on_terminal(70, &quiet).output().unwrap().stdout, b"");
}

/// Waits until a process has written 1 MiB. Uses its I/O counters, because the file may not have a name yet.
fn wait_until_it_writes(process: &Child) {
    let written = || {
        let counters = fs::read_to_string(format!("/proc/{}/io", process.id())).unwrap_or_default();
        let line = counters.lines().find_map(|line| line.strip_prefix("wchar: ")).map(str::parse);
        line.and_then(Result::ok).unwrap_or(0_u64)
    };
    wait_for("the first writes", DEADLINE, || if written() > 1 << 20 { Ok(()) } else { Err(written()) }).unwrap();
}

fn interrupt(process: &Child) {
    kill_process(Pid::from_child(process), Signal::INT).unwrap();
}

#[test]
fn interrupted_get_leaves_the_destination_unchanged() {
    let cluster = cluster_with_file(BIG);
    let dir = cluster.path("back");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("big"), b"old").unwrap();
    let mut get = cluster.cli(1).command(&["fs", "get", "/big", &arg(&dir)]);
    let mut get = get.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    wait_until_it_writes(&get);

    interrupt(&get);

    let status = get.wait().unwrap();
    let mut text = String::new();
    get.stderr.take().unwrap().read_to_string(&mut text).unwrap();
    assert_eq!(status.code(), Some(130), "{text}");
    assert_eq!(text, "holdfast: interrupted\n");
    assert_eq!(fs::read(dir.join("big")).unwrap(), b"old");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "no temporary files remain");
}

#[test]
fn interrupted_put_leaves_no_file() {
    let cluster = Cluster::formed(1).unwrap();
    let mut put = cluster.cli(1).command("fs put - /stream");
    let mut put = put.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    // Standard input stays open, so only the signal can stop the upload.
    put.stdin.as_mut().unwrap().write_all(&noise(0, 20 << 20)).unwrap();

    interrupt(&put);

    assert_eq!(put.wait().unwrap().code(), Some(130));
    assert_eq!(cluster.cli(1).ok("fs ls /"), "");
}

fn wait_until_full(reader: &PipeReader) {
    let buffered = || ioctl_fionread(reader).unwrap();
    wait_for("a full pipe", DEADLINE, || if buffered() >= 65_536 { Ok(()) } else { Err(buffered()) }).unwrap();
}

#[test]
fn signal_terminates_cat_blocked_on_output() {
    let cluster = cluster_with_file(24 << 20);
    let (reader, writer) = std::io::pipe().unwrap();
    let mut cat = cluster.cli(1).command("fs cat /big").stdout(writer).spawn().unwrap();
    wait_until_full(&reader);

    kill_process(Pid::from_child(&cat), Signal::TERM).unwrap();

    let exited = wait_for("cat to exit", Duration::from_secs(10), || cat.try_wait().unwrap().ok_or("still running"));
    if exited.is_err() {
        cat.kill().unwrap();
        cat.wait().unwrap();
    }
    assert_eq!(exited.unwrap().code(), Some(143));
}

#[test]
fn unusual_names_and_file_types_round_trip() {
    let cluster = Cluster::formed(1).unwrap();
    let tree = cluster.path("tree");
    let back = cluster.path("back");
    fs::create_dir(&tree).unwrap();
    let names: [&[u8]; 7] = [b"\xff\xfe", b"new\nline", b"-dash", &[b'x'; 255], b"\x1b[31mred", b" ", b"empty"];
    for name in names {
        let content = if name == b"empty" { &b""[..] } else { name };
        fs::write(tree.join(OsStr::from_bytes(name)), content).unwrap();
    }
    fs::File::create(tree.join("hole")).unwrap().set_len(1 << 30).unwrap();
    symlink("nowhere", tree.join("dangling")).unwrap();
    let mut deep = tree.join("deep");
    for _ in 0..15 {
        deep = deep.join("d".repeat(250));
    }
    fs::create_dir_all(&deep).unwrap();
    fs::write(deep.join("leaf"), b"leaf").unwrap();
    let fifo = Command::new("mkfifo").arg(tree.join("fifo")).status().unwrap();
    assert!(fifo.success());
    let _listener = std::os::unix::net::UnixListener::bind(tree.join("socket")).unwrap();
    let device = Command::new("mknod").arg(tree.join("null")).args(["c", "1", "3"]).output().unwrap();
    let may_make_devices = device.status.success();

    let put = cluster.cli(1).run(&["--json", "fs", "put", "-r", &arg(&tree), "/tree"]);
    assert_eq!(put.code, Some(0), "{}", put.stderr);
    let summary = String::from_utf8(put.stdout).unwrap();
    let special = if may_make_devices { 3 } else { 2 };
    assert!(summary.contains(&format!(r#""special_files":{special}"#)), "{summary}");
    cluster.cli(1).ok(&["fs", "get", "-r", "/tree", &arg(&back)]);

    let differences = compare(&tree, &back, CompareOptions::default()).unwrap().differences;
    assert!(differences.is_empty(), "{differences:?}");
    let stat = cluster.cli(1).ok("fs stat /tree/fifo");
    assert!(stat.contains("pipe"));
    assert!(fs::metadata(back.join("hole")).unwrap().blocks() < 100);

    let listed = cluster.cli(1).bytes("fs ls /tree");
    assert!(listed.windows(2).any(|bytes| bytes == b"\xff\xfe"), "pipes receive raw bytes");
    let on_terminal = cluster.cli(1).on_terminal(80, &["fs", "ls", "/tree"]).output().unwrap().stdout;
    assert!(!on_terminal.contains(&0x1b), "escape sequences do not reach the terminal");
    assert!(String::from_utf8_lossy(&on_terminal).contains(r"\x1b[31mred"));
}

/// Returns a command that runs as `nobody`, after making the admin socket accessible to that user.
fn as_nobody(cluster: &Cluster, arguments: &[&str]) -> Command {
    for path in [cluster.dir().to_owned(), cluster.path("n1"), cluster.path("n1/admin.sock")] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o777)).unwrap();
    }
    cluster.cli(1).through("setpriv --reuid=65534 --regid=65534 --clear-groups").command(arguments)
}

#[test]
fn get_continues_after_a_directory_cannot_be_created() {
    if !is_root() {
        testkit::skip("switching users requires root");
        return;
    }
    let cluster = Cluster::formed(1).unwrap();
    let tree = cluster.path("tree");
    let target = cluster.path("theirs");
    for dir in ["a", "b", "c"] {
        fs::create_dir_all(tree.join(dir)).unwrap();
        fs::write(tree.join(dir).join("file"), dir).unwrap();
    }
    cluster.cli(1).ok(&["fs", "put", "-r", &arg(&tree), "/tree"]);
    // `tree/b` already exists and belongs to root.
    fs::create_dir_all(target.join("tree/b")).unwrap();
    for dir in [&target, &target.join("tree")] {
        chown(dir, Some(65534), Some(65534)).unwrap();
    }

    let mut get = as_nobody(&cluster, &["fs", "get", "-r", "/tree", &arg(&target)]);
    let output = get.env("HOME", &target).output().unwrap();

    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.starts_with("holdfast: cannot create /tree/b: ") && text.lines().count() == 2, "{text}");
    for dir in ["a", "c"] {
        assert_eq!(fs::read(target.join("tree").join(dir).join("file")).unwrap(), dir.as_bytes());
    }
}

#[test]
fn unprivileged_get_summarizes_metadata_it_cannot_set() {
    if !is_root() {
        testkit::skip("switching users requires root");
        return;
    }
    let cluster = Cluster::formed(1).unwrap();
    let tree = cluster.path("tree");
    fs::create_dir(&tree).unwrap();
    for (number, mode) in [0o640, 0o4755, 0o444].into_iter().enumerate() {
        let file = tree.join(format!("f{number}"));
        fs::write(&file, b"content").unwrap();
        chown(&file, Some(1234), Some(1234)).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
    }
    cluster.cli(1).ok(&["fs", "put", "-r", &arg(&tree), "/tree"]);
    let target = cluster.path("theirs");
    fs::create_dir(&target).unwrap();
    chown(&target, Some(65534), Some(65534)).unwrap();

    let mut get = as_nobody(&cluster, &["fs", "get", "-r", "/tree", &arg(&target.join("tree"))]);
    let output = get.env("HOME", &target).output().unwrap();

    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(text.trim(), "downloaded 3 files, 1 directory, 21 B; no permission to set 4 owners, 1 set-id bit");
    let modes = ["f0", "f1", "f2"].map(|name| target.join("tree").join(name).metadata().unwrap().mode() & 0o7777);
    assert_eq!(modes, [0o640, 0o755, 0o444], "set-ID bits are dropped when the owner differs");
}

fn is_root() -> bool {
    fs::metadata("/proc/self").is_ok_and(|metadata| metadata.uid() == 0)
}

/// Types each answer when its prompt appears. Returns the terminal output and the exit code.
fn interact(mut on_terminal: Command, answers: &[(&str, &[u8])]) -> (String, Option<i32>) {
    let mut process = on_terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut typing = process.stdin.take().unwrap();
    let mut screen = process.stdout.take().unwrap();
    let mut seen = Vec::new();
    for (prompt, answer) in answers {
        let from = seen.len();
        while !String::from_utf8_lossy(&seen[from..]).contains(prompt) {
            let mut byte = [0];
            assert_eq!(
                screen.read(&mut byte).unwrap(),
                1,
                "prompt {prompt:?} did not appear: {}",
                String::from_utf8_lossy(&seen)
            );
            seen.push(byte[0]);
        }
        typing.write_all(answer).unwrap();
    }
    screen.read_to_end(&mut seen).unwrap();
    (String::from_utf8_lossy(&seen).into_owned(), process.wait().unwrap().code())
}

#[test]
fn new_passphrase_is_confirmed_and_never_echoed() {
    let cluster = Cluster::formed(1).unwrap();
    fs::create_dir(cluster.path("repository")).unwrap();
    let url = format!("file://{}", arg(&cluster.path("repository")));
    let add = cluster.cli(1).on_terminal(200, &["site", "add", "cloud", &url]);
    let typed: &[u8] = b"correct horse battery\n";

    let (screen, code) =
        interact(add, &[("Passphrase: ", typed), ("Confirm passphrase: ", b"correct house battery\n")]);
    assert_eq!(code, Some(2), "{screen}");
    assert!(screen.contains("do not match"), "{screen}");

    let add = cluster.cli(1).on_terminal(200, &["site", "add", "cloud", &url]);
    let (screen, code) = interact(add, &[("Passphrase: ", typed), ("Confirm passphrase: ", typed)]);
    assert_eq!(code, Some(0), "{screen}");
    assert!(!screen.contains("horse"), "{screen}");

    let list = ["repo", "list", "--url", &url];
    let (screen, code) = interact(cluster.cli(1).on_terminal(200, &list), &[("Passphrase: ", b"wrong passphrase\n")]);
    assert_eq!(code, Some(9), "{screen}");
    // Ctrl-C at the prompt restores echo.
    let ask = cluster.cli(1).on_terminal_then(200, &list, "code=$?; stty -a | grep -wo -e '-*echo'; exit $code");
    let (screen, code) = interact(ask, &[("Passphrase: ", b"\x03")]);
    assert_eq!(code, Some(130), "{screen}");
    assert!(screen.trim_end().ends_with("\necho"), "{screen:?}");
}

#[test]
fn exit_code_survives_closed_stderr() {
    let cluster = Cluster::formed(1).unwrap();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let status = cluster.cli(1).command("fs ls /nowhere").stderr(writer).status().unwrap();
    assert_eq!(status.code(), Some(3), "{status:?}");
}

#[test]
fn interrupted_restore_leaves_only_what_the_next_one_continues() {
    let cluster = cluster_with_file(BIG);
    let cli = cluster.cli(1);
    let path = |name: &str| arg(&cluster.path(name));
    for dir in ["repository", "temporary"] {
        fs::create_dir(cluster.path(dir)).unwrap();
    }
    fs::write(cluster.path("passphrase"), b"correct horse battery staple").unwrap();
    let url = format!("file://{}", path("repository"));
    cli.ok(&["site", "add", "cloud", &url, "--passphrase-file", &path("passphrase")]);
    cli.ok(&["repo", "kit", "cloud", "--passphrase-file", &path("passphrase"), "--output", &path("kit")]);
    cli.ok("policy create daily --site cloud /big");
    cli.ok("backup run daily");
    let mut restore = cli.command(&["restore", "--kit", &path("kit"), &path("restored")]);
    let restore = restore.env("TMPDIR", cluster.path("temporary")).stdout(Stdio::null()).stderr(Stdio::piped());
    let restore = restore.spawn().unwrap();
    let entries = |dir: &str| fs::read_dir(cluster.path(dir)).map_or(0, Iterator::count);
    wait_until_it_writes(&restore);

    interrupt(&restore);

    let output = restore.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!((cluster.path("restored/big").exists(), entries("temporary")), (false, 0));
    cli.ok("restore --kit DIR/kit DIR/restored");
    assert_eq!((cluster.path("restored/big").exists(), entries("restored")), (true, 1));
}
