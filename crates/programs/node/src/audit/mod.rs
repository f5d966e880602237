//! What reaches the audit log from outside the state machine, and its copy to syslog (docs/audit.md).

mod accesses;
mod observations;
mod retention;
mod syslog;

use std::sync::Arc;

use control::TaskRunner;

pub use self::accesses::Accesses;
pub use self::observations::Observations;
pub use self::retention::retention_alert;
pub use self::syslog::SyslogTarget;
use crate::daemon::{Daemon, Member};

/// Starts the tasks in the member's background group.
pub fn spawn(daemon: &Daemon, member: &Member) {
    let runner = TaskRunner { tasks: member.background.clone(), clock: member.platform.clock.clone() };
    let observations = Arc::clone(&daemon.observations);
    runner.spawn("audit", observations::Recorder { observations, state: member.state.clone() });
    runner.spawn(
        "file audit",
        accesses::Recorder { accesses: Arc::clone(&daemon.accesses), state: member.state.clone() },
    );
    if let Some(target) = member.config.audit.syslog.clone() {
        syslog::spawn(&runner, target, member, &daemon.dir);
    }
}
