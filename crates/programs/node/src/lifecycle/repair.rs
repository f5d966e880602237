//! Repairs damaged metadata (docs/protocols/storage-cluster.md#damaged-metadata).
//!
//! Only a stopped Raft member can be repaired. A node that finds damage therefore shuts down, which transfers its
//! leadership, and executes itself again with a variable that makes it call [`consensus::heal`] first. Nothing records that
//! intent: after a crash, the scrub that follows each start finds the damage again.
//!
//! `--repair` writes its report before it changes anything. The next start then sets a hold.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::Duration;

use auth::{IdentityFile, MembershipState};
use cluster::ClusterError;
use consensus::{ConsensusError, Salvage};
use runtime::Files;
use types::NodeId;

use super::member::raft_options;
use crate::NodeError;
use crate::config::Config;
use crate::daemon::{Daemon, DataDir};

/// The environment variable that is set in a process that has been executed again in order to repair its metadata.
pub const RESTART_VARIABLE: &str = "HOLDFAST_METADATA_DAMAGED";

const RECOVERY_COMMANDS: &str = "
  holdfastd --config node.toml --reuse-volumes    (or with --data-dir)
  holdfast cluster init --bootstrap-expect 1 --name recovered
  holdfast cluster recover --kit KIT";

/// Replaces the error of a failed start by the advice to run `--repair`, if damage that a restart could not remove caused it.
pub fn explain_start(daemon: &Daemon, error: NodeError) -> NodeError {
    match daemon.repair.state_damage.get().cloned() {
        Some(reason) if is_damage(&error) => ConsensusError::NeedsRepair { reason, is_log_intact: true }.into(),
        _ => error,
    }
}

/// Restores damaged identity files before they are read, and leaves it to those reads to report a failure. Blocks the
/// calling thread.
pub fn heal_identity_files(daemon: &Daemon) {
    if let Err(error) = DataDir::heal_identity_files(&daemon.platform.files, daemon.dir.path()) {
        tracing::warn!(%error, "cannot compare the identity files with their second copies");
    }
}

/// Repairs the log and the state if the process was restarted for that. Blocks the calling thread.
pub fn before_resuming(daemon: &Daemon, node: NodeId) -> Result<(), NodeError> {
    daemon.repair.is_resumed.store(true, Ordering::Relaxed);
    if is_restarted() {
        match consensus::heal(&raft_options(&daemon.config, &daemon.dir, node), &daemon.platform.files) {
            Ok(has_found_damage) => daemon.repair.has_found_nothing.store(!has_found_damage, Ordering::Relaxed),
            Err(ConsensusError::NeedsRepair { reason, is_log_intact: true }) => {
                tracing::error!(reason, "the state needs `holdfastd --repair`; trying to serve what is readable");
                daemon.repair.state_damage.get_or_init(|| reason);
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn is_restarted() -> bool {
    std::env::var_os(RESTART_VARIABLE).is_some()
}

/// Returns whether a repair may remove the cause of a fatal error. A start that fails directly after one is not repeated.
pub fn needs_restart(daemon: &Daemon, error: &NodeError) -> bool {
    match daemon.started_member() {
        Some(member) => {
            member.state.consensus.damage().is_some() && daemon.repair.restart_delay() == Some(Duration::ZERO)
        }
        None => is_damage(error) && !is_restarted(),
    }
}

fn is_damage(error: &NodeError) -> bool {
    match error {
        NodeError::Cluster(ClusterError::Consensus(error)) => error.is_damage(),
        NodeError::Cluster(ClusterError::State(error)) => error.damage().is_some(),
        _ => false,
    }
}

/// Executes this program again with the same arguments. Returns only if that fails.
pub fn restart() {
    tracing::error!("restarting to repair damaged metadata");
    // An upgrade may have replaced the file.
    let program = std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into());
    let mut arguments = std::env::args_os();
    let error = Command::new(program)
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .env(RESTART_VARIABLE, "1")
        .exec();
    tracing::error!(%error, "cannot restart");
}

/// Refuses `--repair` for a directory without an identity file.
pub fn require_node(data_dir: &Path) -> Result<(), NodeError> {
    if data_dir.join(auth::IDENTITY_FILE).exists() { Ok(()) } else { Err(not_a_member(data_dir)) }
}

fn not_a_member(data_dir: &Path) -> NodeError {
    NodeError::CannotRepair { reason: format!("{} holds no member of a cluster", data_dir.display()) }
}

/// Runs `holdfastd --repair`, and prints its report. Blocks the calling thread.
///
/// # Errors
/// The node is running, needs no such repair, or cannot be repaired. Nothing has been removed then.
pub fn salvage(files: &Files, config: &Config) -> Result<(), NodeError> {
    let path = &config.data_dir;
    require_node(path)?;
    let dir = DataDir::open(files, path)?;
    DataDir::heal_identity_files(files, path)?;
    let identity = IdentityFile::new(files.clone(), path.clone()).read()?;
    let identity =
        identity.filter(|identity| identity.state == MembershipState::Member).ok_or_else(|| not_a_member(path))?;
    let prepared =
        Salvage::prepare(&raft_options(config, &dir, identity.node), files).map_err(|error| explain(error, path))?;
    let report = report(&prepared, &dir);
    if !prepared.losses.is_empty() {
        files.write_atomic(&DataDir::repair_report(path), format!("{report}\n").as_bytes(), 0o600)?;
    }
    prepared.commit()?;
    crate::print_line(std::io::stdout(), &report);
    Ok(())
}

fn recovery_steps(data_dir: &Path) -> String {
    format!(
        "To recover from the backups, move {} aside, keep the volumes, and create a new cluster on them.\n\
         The recovery reuses their blocks:{RECOVERY_COMMANDS}",
        data_dir.display()
    )
}

/// Prints what remains to be done if the metadata is beyond repair.
fn explain(error: ConsensusError, data_dir: &Path) -> NodeError {
    if let ConsensusError::BeyondRepair { losses, .. } = &error {
        let steps = recovery_steps(data_dir);
        let lines = losses.iter().chain([&steps]).map(String::as_str);
        lines.for_each(|line| crate::print_line(std::io::stdout(), line));
    }
    match error {
        ConsensusError::RepairRefused { reason } => NodeError::CannotRepair { reason: reason.to_owned() },
        other => other.into(),
    }
}

fn report(salvage: &Salvage, dir: &DataDir) -> String {
    let found = format!("Damage: {}\nThe damaged files are kept in {}.", salvage.damage, salvage.kept_in.display());
    if salvage.losses.is_empty() {
        return format!("{found}\nNothing was lost. Start the node as usual.");
    }
    let start = if salvage.has_peers() {
        "Stop all other nodes, and start this one with --force-new-cluster"
    } else {
        "Start the node as usual"
    };
    format!(
        "{found}\nLost:\n{}\n{start}. It ends all sessions, and any other node must join again.\n\
         The blocks of lost files are kept until you release them: see `holdfast cluster holds`.\n\
         This report is in {}.\n{}",
        salvage.losses.join("\n"),
        DataDir::repair_report(dir.path()).display(),
        recovery_steps(dir.path())
    )
}
