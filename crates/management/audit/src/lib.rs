//! The node's side of the two audits (docs/audit.md): the *audit log* of administrative actions, and the *file audit* of
//! changes to files.
//!
//! The state machine records each operation that it applies. This crate adds the events that are not operations, such as
//! logins, reads and denied requests. It also answers queries, and forwards both audits to syslog.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `observations` | coalescing logins, denials and other events, and committing them to the audit log |
//! | `accesses` | the same for reads of files and denied accesses, in the file audit |
//! | `actions` | recording administrative actions that take effect outside Raft |
//! | `log` | the `Audit` gRPC service |
//! | `file_audit` | the `FileAudit` gRPC service: file events, open files, blocking a user; the retention alert |
//! | `retention` | publishing the configured retention period |
//! | `syslog` | forwarding to syslog |

mod accesses;
mod actions;
mod file_audit;
mod log;
mod observations;
mod retention;
mod syslog;

use std::sync::Arc;

use accounts::AccountContext;
use cluster::ReplicatedState;
use cluster::net::Peers;
use control::TaskRunner;
use runtime::Tasks;

pub use self::accesses::Accesses;
pub use self::file_audit::{FileAuditService, retention_alert};
pub use self::log::AuditService;
pub use self::observations::Observations;
pub use self::retention::RetentionPublisher;
pub use self::syslog::{Syslog, SyslogTarget};

type Result<T, E = cluster::ClusterError> = std::result::Result<T, E>;

/// The handles of a cluster member that this crate's services and tasks use.
pub struct Context {
    /// The replicated state, which holds both audits.
    pub state: ReplicatedState,
    /// The other nodes, whose SMB servers are asked for their open files.
    pub peers: Peers,
    /// This node's SMB servers.
    pub smb: smb::Smb,
    /// The handles with which users are blocked and unblocked.
    pub accounts: Arc<AccountContext>,
    /// The events that wait to be committed to the audit log.
    pub observations: Arc<Observations>,
    /// The reads and denied accesses that wait to be committed to the file audit.
    pub accesses: Arc<Accesses>,
    /// The task group of actions that outlive their request.
    pub background: Tasks,
}

impl Context {
    /// Starts the tasks that commit the pending events to both audits.
    pub fn spawn_recorders(&self, runner: &TaskRunner) {
        let observations = Arc::clone(&self.observations);
        runner.spawn("audit", observations::Recorder { observations, state: self.state.clone() });
        let accesses = Arc::clone(&self.accesses);
        runner.spawn("file audit", accesses::Recorder { accesses, state: self.state.clone() });
    }
}
