//! Notices that APT knows a newer release. It reads the package lists that the host has fetched, and contacts nobody.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use control::Task;
use runtime::{Clock, blocking};
use tokio::sync::watch;

const PACKAGE: &str = "holdfast-server";
const PACKAGED_PROGRAM: &str = "/usr/bin/holdfastd";
/// APT fetches its lists at most once a day by itself.
const INTERVAL: Duration = Duration::from_hours(1);

/// The task that publishes the release which an upgrade and a restart would run, if that is not this one.
pub struct UpdateWatcher(pub watch::Sender<Option<String>>);

impl UpdateWatcher {
    /// Returns whether this process runs the package's program.
    pub fn applies() -> bool {
        std::env::args_os().next().is_some_and(|program| Path::new(&program) == Path::new(PACKAGED_PROGRAM))
    }
}

impl Task for UpdateWatcher {
    type Error = String;

    async fn step(&mut self, _: &Clock) -> Result<Duration, String> {
        let mut command = Command::new("apt-cache");
        command.args(["policy", PACKAGE]).env("LC_ALL", "C").stdin(Stdio::null());
        // A host without APT gets its updates in another way.
        let policy = blocking(move || command.output()).await.map(|output| output.stdout).unwrap_or_default();
        self.0.send_replace(newer_release(&String::from_utf8_lossy(&policy), env!("CARGO_PKG_VERSION")));
        Ok(INTERVAL)
    }
}

/// Returns the release of the candidate in the output of `apt-cache policy`, if it follows `running`.
fn newer_release(policy: &str, running: &str) -> Option<String> {
    let candidate = policy.lines().find_map(|line| line.trim().strip_prefix("Candidate: "))?;
    let release = candidate.split('-').next()?;
    let numbers = |release: &str| release.split('.').map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>();
    (numbers(release)? > numbers(running)?).then(|| release.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_candidate_is_an_update() {
        let policy = |candidate: &str| format!("holdfast-server:\n  Installed: 0.9.0-1\n  Candidate: {candidate}\n");
        assert_eq!(newer_release(&policy("0.10.0-1~deb13"), "0.9.0").as_deref(), Some("0.10.0"));
        for candidate in ["0.9.0-2", "0.8.9-1", "(none)"] {
            assert_eq!(newer_release(&policy(candidate), "0.9.0"), None, "{candidate}");
        }
        assert_eq!(newer_release("", "0.9.0"), None);
    }
}
