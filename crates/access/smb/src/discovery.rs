//! The node's entry in the network view of Windows (WS-Discovery) and of macOS (DNS-SD), made by Debian's `wsdd` and Avahi.

use std::process::Stdio;

use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};

use crate::PORT;
use crate::process::PATH;

/// They parse what anybody on the network sends, so they get no privileges. They also end if the daemon dies.
const SETPRIV_OPTIONS: &str =
    "--reuid=65534 --regid=65534 --clear-groups --inh-caps=-all --ambient-caps=-all --no-new-privs --pdeathsig=TERM";

/// The programs that announce this machine under its host name, until this is dropped.
pub struct Announcers(Vec<Child>);

impl Announcers {
    /// Starts those that are installed. Their errors go to the daemon's standard error, and do not affect the shares.
    pub fn start() -> Self {
        let system = rustix::system::uname();
        let host = system.nodename().to_string_lossy();
        let name = host.split('.').next().unwrap_or_default();
        let commands: [&[&str]; 2] = [
            &["wsdd", "--shortlog"],
            &["avahi-publish", "--no-fail", "--service", "--", name, "_smb._tcp", &PORT.to_string()],
        ];
        let spawn = |arguments: &[&str]| {
            let mut command = Command::new("setpriv");
            command.args(SETPRIV_OPTIONS.split(' ')).args(arguments).env_clear().env("PATH", PATH);
            let spawned = command.current_dir("/").stdin(Stdio::null()).stdout(Stdio::null()).spawn();
            spawned.inspect_err(|error| tracing::warn!(%error, "cannot announce the SMB server")).ok()
        };
        Self(commands.into_iter().filter_map(spawn).collect())
    }
}

impl Drop for Announcers {
    /// Unlike `SIGKILL`, this signal lets them withdraw their announcements.
    fn drop(&mut self) {
        for pid in self.0.iter().filter_map(|child| Pid::from_raw(child.id()?.cast_signed())) {
            // It may have ended by itself.
            let _ = rustix::process::kill_process(pid, Signal::TERM);
        }
    }
}
