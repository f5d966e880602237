//! The node's entry in the network view of Windows, which `wsdd` or `wsdd2` makes by WS-Discovery. For macOS, Samba registers with Avahi.

use std::process::Stdio;

use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};

use crate::process::{PATH, has_program};

/// It parses what anybody on the network sends, so it gets no privileges. It also ends if the daemon dies.
const ARGUMENTS: &str = "--reuid=65534 --regid=65534 --clear-groups --inh-caps=-all --ambient-caps=-all --no-new-privs \
                         --pdeathsig=TERM";
/// Debian 13 has only the second program. It would also answer LLMNR, and ask the host's Samba for its workgroup.
const WSDD: &str = "wsdd --shortlog";
const WSDD2: &str = "wsdd2 -w -G WORKGROUP";

/// Announces this machine under its host name, until it is dropped.
pub struct Wsdd(Option<Child>);

impl Wsdd {
    /// Its errors, such as not being installed, go to the daemon's standard error, and do not affect the shares.
    pub fn start() -> Self {
        let mut command = Command::new("setpriv");
        let program = if has_program("wsdd") || !has_program("wsdd2") { WSDD } else { WSDD2 };
        command.args(ARGUMENTS.split(' ').chain(program.split(' '))).env_clear().env("PATH", PATH);
        let spawned = command.current_dir("/").stdin(Stdio::null()).stdout(Stdio::null()).spawn();
        Self(spawned.inspect_err(|error| tracing::warn!(%error, "cannot run wsdd")).ok())
    }
}

impl Drop for Wsdd {
    /// Unlike `SIGKILL`, this signal lets it withdraw its announcement.
    fn drop(&mut self) {
        if let Some(pid) = self.0.as_ref().and_then(|child| Pid::from_raw(child.id()?.cast_signed())) {
            // It may have ended by itself.
            let _ = rustix::process::kill_process(pid, Signal::TERM);
        }
    }
}
