//! SMB shares, served by Samba (docs/protocols/access.md#smb).
//!
//! The node that holds a floating address runs one server for the exports at that address, and one node runs a server on its
//! own addresses for the shares that have no floating one. A server is a child process in
//! mount and PID namespaces of its own, where it mounts those exports, generates all of Samba's files on a tmpfs, and runs `smbd`
//! and `winbindd`. Nothing of it outlasts that process, so a successor needs only the replicated records and their secrets.
//!
//! | module | runs in | responsibility |
//! | --- | --- | --- |
//! | `admin` | the daemon | joining the domain, and the checks of exports |
//! | `domain` | both | the copy of the domain's users and groups |
//! | `status` | the daemon | what each address should serve, what the nodes report, and the alert |
//! | `supervisor` | the daemon | starts, updates and stops the servers |
//! | `discovery` | the daemon | the node's entry in the clients' network view |
//! | `process` | the daemon | the prerequisites of a child, and the messages to and from it |
//! | `settings` | both | validation, and the text of Samba's files |
//! | `audience` | both | who sees a share |
//! | `logins`, `connections` | both | the limits on wrong passwords and on connections |
//! | `audit` | both | the reads and denials in Samba's log |
//! | `open_files` | both | who has which file open, and ending a connection |
//! | `changes` | the daemon | the changes that were not made through SMB |
//! | `leases` | both | which shares let clients cache, and breaking their leases |
//! | `names` | both | the characters that Windows forbids |
//! | `features`, `messages` | the child | what the installed Samba supports; messages to its processes |
//! | `peers` | the child | the account and the address of each `smbd` process |
//! | `affinity` | the child | one CPU for a mount and an `smbd` that makes a burst of requests |
//! | `groups` | the child | the local groups, and their SIDs |
//! | `windows_acl` | the child | the translation between Windows and POSIX ACLs |
//! | `server`, `sandbox` | the child | the mounts and Samba's processes; its private `/etc` and `/run/samba` |

mod admin;
mod affinity;
mod audience;
mod audit;
mod changes;
mod connections;
mod discovery;
mod domain;
mod features;
mod groups;
mod leases;
mod logins;
mod messages;
mod names;
mod open_files;
mod peers;
mod process;
mod sandbox;
mod server;
mod settings;
mod status;
mod supervisor;
mod windows_acl;

use std::time::Duration;

pub use admin::Smb;
pub use domain::DomainCopier;
pub use fuse::can_hold_homes;
pub use open_files::{RunningServers, SmbOpenFile};
pub use process::SERVER_COMMAND;
pub use server::run_server;
pub use settings::{check_export_name, check_ids, check_share_name, check_user_name, password_hash};
pub use status::{ShareStatus, alerts};
pub use supervisor::{Servers, stopped};
#[cfg(feature = "fuzzing")]
pub use windows_acl::fuzzing;
pub use windows_acl::grants_control;

/// How often the local state is read.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The TCP port at which SMB is served.
pub const PORT: u16 = 445;

/// A sentence for the admin about what went wrong, without a final period.
type Problem = String;

/// A result whose error is a [`cluster::ClusterError`], unless it names another.
type Result<T, E = cluster::ClusterError> = std::result::Result<T, E>;

const NO_COMPUTER_ACCOUNT: &str =
    "the computer account has not arrived: if that persists, leave the domain and join it again";

/// Returns a function that describes the failure of an action.
fn cannot<E: std::fmt::Display>(action: &str) -> impl FnOnce(E) -> Problem {
    move |error| format!("cannot {action}: {error}")
}
