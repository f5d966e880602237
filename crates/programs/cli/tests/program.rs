//! Tests of the `holdfast` binary that need no cluster.

#![allow(clippy::disallowed_methods, reason = "tests use real files and processes")]

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{BufRead, BufReader};
    use std::os::unix::fs::symlink;
    use std::path::Path;
    use std::process::{Child, Command, Output, Stdio};
    use std::time::{Duration, Instant};

    use rustix::io::ioctl_fionread;
    use rustix::process::{Pid, Signal, kill_process};

    use repo::{KeyObject, NewRepository, PassphraseCost, Repository};
    use runtime::Seed;
    use site::Site;
    use types::{ClusterId, Generation, RepositoryId};

    const PASSPHRASE: &str = "a long passphrase";

    fn holdfast(dir: &Path, arguments: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
        command.env_clear().env("HOME", dir).stdin(Stdio::null()).args(arguments).output().unwrap()
    }

    fn error_of(output: &Output) -> serde_json::Value {
        let text = String::from_utf8(output.stderr.clone()).unwrap();
        serde_json::from_str::<serde_json::Value>(&text).unwrap_or_else(|error| panic!("{error}: {text}"))["error"]
            .take()
    }

    #[test]
    fn json_flag_applies_to_all_errors() {
        let home = tempfile::tempdir().unwrap();
        let wrong_usage: [&[&str]; 4] = [
            &["--json", "nonsense"],
            &["fs", "mv", "/a", "--json"],
            &["--json"],
            &["--json", "fs", "mkdir", "-m9", "/"],
        ];
        for line in wrong_usage {
            let output = holdfast(home.path(), line);
            assert_eq!(output.status.code(), Some(2), "{line:?}");
            let error = error_of(&output);
            assert_eq!((&error["code"], &error["exit"]), (&"usage".into(), &2.into()), "{line:?}");
            assert_eq!(output.stdout, b"");
        }
        let unreachable = holdfast(home.path(), &["--json", "--socket", "/nowhere", "cluster", "status"]);
        assert_eq!((unreachable.status.code(), &error_of(&unreachable)["exit"]), (Some(6), &6.into()));
    }

    #[test]
    fn json_after_double_dash_is_not_a_flag() {
        let home = tempfile::tempdir().unwrap();
        let output = holdfast(home.path(), &["nonsense", "--", "--json"]);
        assert_eq!(output.status.code(), Some(2));
        assert!(output.stderr.starts_with(b"error: "));
    }

    #[test]
    fn contexts_can_be_listed_selected_and_removed() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join(".config/holdfast");
        fs::create_dir_all(dir.join("home")).unwrap();
        let text = "current = \"home\"\n[contexts.home]\ncluster = \"c1\"\nendpoints = [\"a:1\", \"b:1\"]\n\
                    [contexts.work]\ncluster = \"c2\"\nendpoints = [\"c:1\"]\n";
        fs::write(dir.join("config.toml"), text).unwrap();
        fs::write(dir.join("home/admin.key"), "key").unwrap();
        let stdout = |arguments: &[&str]| {
            let output = holdfast(home.path(), arguments);
            assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
            String::from_utf8(output.stdout).unwrap()
        };

        assert_eq!(
            stdout(&["context", "list"]),
            "   NAME  CLUSTER  ENDPOINTS\n*  home  c1       a:1 b:1\n   work  c2       c:1\n"
        );
        stdout(&["context", "use", "work"]);
        assert!(stdout(&["context", "show", "work", "--json"]).contains(r#""current":true"#));
        stdout(&["context", "delete", "home"]);
        assert!(!dir.join("home").exists());
        for command in ["show", "use", "delete"] {
            assert_eq!(holdfast(home.path(), &["context", command, "home"]).status.code(), Some(3), "{command}");
        }
    }

    #[test]
    fn version_shows_commit_protocol_and_formats() {
        let home = tempfile::tempdir().unwrap();
        let text = String::from_utf8(holdfast(home.path(), &["--version"]).stdout).unwrap();
        let lines: Vec<_> = text.lines().collect();
        let [name, commit, protocol, formats] = lines[..] else { panic!("{text}") };
        assert_eq!(name, concat!("holdfast ", env!("CARGO_PKG_VERSION")));
        assert!(commit.strip_prefix("commit ").is_some_and(|commit| !commit.is_empty()), "{text}");
        assert_eq!(protocol, "protocol: holdfast.v1");
        let listed: Vec<_> = formats.strip_prefix("formats: ").unwrap().split(", ").map(str::to_owned).collect();
        let written = repo::FORMATS.map(|(format, version)| format!("{format} {version}"));
        assert_eq!(listed, written);
    }

    #[test]
    fn completions_include_every_command_group() {
        let home = tempfile::tempdir().unwrap();
        for shell in ["bash", "zsh", "fish"] {
            let script = String::from_utf8(holdfast(home.path(), &["generate", shell]).stdout).unwrap();
            for group in ["cluster", "fs", "snapshot", "site", "policy", "backup", "repo", "restore", "context"] {
                assert!(script.contains(group), "{shell} lacks {group}");
            }
        }
    }

    #[test]
    fn closed_pipe_succeeds_and_full_disk_fails() {
        let home = tempfile::tempdir().unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
        command.env("HOME", home.path()).args(["generate", "zsh"]);
        let mut process = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        drop(process.stdout.take());
        let output = process.wait_with_output().unwrap();
        assert_eq!((output.status.code(), &output.stderr[..]), (Some(0), &b""[..]));

        let full = fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
        assert_eq!(command.stdout(full).stderr(Stdio::null()).status().unwrap().code(), Some(8));
    }

    /// Waits for a process and returns its exit code. Kills it and panics on timeout.
    fn wait_with_timeout(limit: Duration, process: &mut Child) -> Option<i32> {
        let begin = Instant::now();
        loop {
            if let Some(status) = process.try_wait().unwrap() {
                return status.code();
            }
            if begin.elapsed() > limit {
                process.kill().unwrap();
                process.wait().unwrap();
                panic!("still running after {limit:?}");
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    #[test]
    fn signal_terminates_a_command_blocked_on_output() {
        let home = tempfile::tempdir().unwrap();
        for (signal, code) in [(Signal::TERM, 143), (Signal::INT, 130)] {
            let (reader, writer) = std::io::pipe().unwrap();
            // Standard error shares the pipe, as in `holdfast … 2>&1 | less`.
            let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
            command.env("HOME", home.path()).args(["generate", "zsh"]).stderr(writer.try_clone().unwrap());
            let mut process = command.stdout(writer).spawn().unwrap();
            drop(command);
            // The completion script exceeds the pipe's capacity.
            let begin = Instant::now();
            while ioctl_fionread(&reader).unwrap() < 65_536 {
                assert!(begin.elapsed() < Duration::from_secs(60), "the pipe is not full");
                std::thread::sleep(Duration::from_millis(20));
            }
            kill_process(Pid::from_child(&process), signal).unwrap();
            assert_eq!(wait_with_timeout(Duration::from_secs(10), &mut process), Some(code));
        }
    }

    #[test]
    fn missing_passphrase_error_lists_the_alternatives() {
        let home = tempfile::tempdir().unwrap();
        let mut command = Command::new("setsid");
        command.arg("--wait").arg(env!("CARGO_BIN_EXE_holdfast")).args(["repo", "list", "--url", "file:///tmp"]);
        let output = command.env("HOME", home.path()).stdin(Stdio::null()).output().unwrap();
        assert_eq!(output.status.code(), Some(2));
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(stderr.contains("--passphrase-file") && stderr.contains("$HOLDFAST_PASSPHRASE"), "{stderr}");
    }

    /// Creates an empty repository in `dir` and returns its URL.
    fn repository(dir: &Path) -> String {
        fs::create_dir(dir).unwrap();
        let url = format!("file://{}", dir.display());
        let seed = Seed::from_os();
        let repository = RepositoryId(seed.uuid());
        let keys = KeyObject::create(repository, PASSPHRASE, PassphraseCost::MIN, &seed).unwrap().object;
        let cluster = ClusterId(seed.uuid());
        let new = NewRepository { repository, cluster, generation: Generation(1), keys };
        let create = async { Repository::create(&Site::open(&url).unwrap(), &new).await.map(drop) };
        tokio::runtime::Runtime::new().unwrap().block_on(create).unwrap();
        url
    }

    #[test]
    fn unreadable_bootstrap_is_reported_without_retries() {
        let home = tempfile::tempdir().unwrap();
        let url = repository(&home.path().join("site"));
        let [bootstrap, aside, passphrase] =
            ["site/holdfast.json", "aside", "passphrase"].map(|name| home.path().join(name));
        fs::write(&passphrase, PASSPHRASE).unwrap();
        // A symlink loop makes the read fail with ELOOP rather than ENOENT.
        fs::rename(&bootstrap, &aside).unwrap();
        symlink("holdfast.json", &bootstrap).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
        command.env_clear().env("HOME", home.path()).args(["--json", "repo", "list", "--url", &url]);
        command.arg("--passphrase-file").arg(&passphrase).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let mut text = String::new();
        BufReader::new(process.stderr.as_mut().unwrap()).read_line(&mut text).unwrap();
        serde_json::from_str::<serde_json::Value>(&text).unwrap_or_else(|error| panic!("{error}: {text}"));
        assert!(text.contains("\"warning\"") && text.contains("holdfast.json"), "{text}");
        assert_eq!(process.wait_with_output().unwrap().status.code(), Some(0));
    }
}
