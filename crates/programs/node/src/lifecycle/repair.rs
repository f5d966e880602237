//! Repairs damaged metadata (docs/protocols/storage-cluster.md#damaged-metadata).
//!
//! Only a stopped Raft member can be repaired. A node that finds damage therefore shuts down, which transfers its
//! leadership, and executes itself again with a variable that makes it call [`consensus::heal`] first. A marker file tells
//! the new process that it may give up the state. Any other start only removes that file: after a crash, the scrub that follows
//! each start finds the damage again.
//!
//! `--repair` writes its report before it changes anything. The next start then sets a hold.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use auth::{IdentityFile, MembershipState};
use blockstore::volumes::metadata_dir;
use cluster::ClusterError;
use consensus::{ConsensusError, Context, DamagedState, Healing, LossyRepair, Options};
use runtime::Files;

use super::member::raft_options;
use crate::config::Config;
use crate::daemon::{Daemon, DataDir};
use crate::{NodeError, Result};

/// The environment variable that is set in a process that has been executed again in order to repair its metadata.
pub const RESTART_VARIABLE: &str = "HOLDFAST_METADATA_DAMAGED";

const RECOVERY_COMMANDS: &str = "
  holdfastd --config node.toml --reuse-volumes    (or with --data-dir)
  holdfast cluster init --bootstrap-expect 1 --name recovered
  holdfast cluster recover --kit KIT";

/// Replaces the error of a failed start by the advice to run `--repair`, if damage that a restart could not remove caused it.
pub fn explain_start(daemon: &Daemon, error: NodeError) -> NodeError {
    match daemon.repair.state_damage.get().cloned() {
        Some(reason) if is_damage(&error) && !is_postponed(daemon) => {
            ConsensusError::NeedsRepair { reason, is_log_intact: true }.into()
        }
        _ => error,
    }
}

/// Restores damaged identity files before they are read, and leaves it to those reads to report a failure. Blocks the
/// calling thread.
pub fn heal_identity_files(daemon: &Daemon) {
    if let Err(error) = DataDir::heal_identity_files(&daemon.platform.files, &daemon.dir.path) {
        tracing::warn!(%error, "cannot compare the identity files with their second copies");
    }
}

/// Repairs the log and the state if the process was restarted for that.
pub async fn before_resuming(daemon: &Arc<Daemon>, options: &Options, context: &Context) -> Result<()> {
    let repair = &daemon.repair;
    if !repair.is_resumed.load(Ordering::Relaxed) {
        return Ok(());
    }
    let state = daemon.blocking(take_discard_marker).await?;
    if !is_restarted() {
        return Ok(());
    }
    let own = options.clone();
    let healed = daemon.blocking(move |daemon| consensus::heal(&own, &daemon.platform.files, state)).await;
    if let Err(ConsensusError::NeedsRepair { is_log_intact, .. }) = healed {
        let own = options.clone();
        if consensus::fetch_state(options.clone(), context.clone()).await?
            || (!is_log_intact && daemon.blocking(move |daemon| continue_from_copy(daemon, &own)).await?)
        {
            return Ok(());
        }
    }
    match healed {
        Ok(Healing::Done) => {}
        Ok(Healing::NotNeeded) => repair.was_futile.store(true, Ordering::Relaxed),
        Ok(Healing::Postponed(reason)) => {
            tracing::error!(reason, "keeping the damaged state until another voter has verified its own");
            repair.is_postponed.store(true, Ordering::Relaxed);
            repair.state_damage.get_or_init(|| reason);
        }
        Err(ConsensusError::NeedsRepair { reason, is_log_intact: true }) => {
            tracing::error!(reason, "the state needs another node or `holdfastd --repair`; serving what is readable");
            repair.was_futile.store(state == DamagedState::Discard, Ordering::Relaxed);
            repair.state_damage.get_or_init(|| reason);
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Repairs a lone node whose log has lost its end, and returns whether it could. The start then forces a new cluster, whose hold names
/// the report. Blocks the calling thread.
fn continue_from_copy(daemon: &Daemon, options: &Options) -> Result<bool> {
    let files = &daemon.platform.files;
    let prepared = match LossyRepair::prepare(options, files) {
        Ok(prepared) if prepared.has_copy && !prepared.is_outdated && prepared.learners().is_empty() => prepared,
        Ok(_) | Err(ConsensusError::RepairRefused { .. } | ConsensusError::BeyondRepair { .. }) => return Ok(false),
        Err(error) => return Err(error.into()),
    };
    let LossyRepair { damage, losses, kept_in, .. } = &prepared;
    let report = format!(
        "Damage: {damage}\nThe damaged files are kept in {}.\nThe node has continued with the help of the copy on its volumes, which \
         is normally seconds behind. Lost, if there were any:\n{}\n",
        kept_in.display(),
        losses.join("\n")
    );
    files.write_atomic(&DataDir::repair_report(&daemon.dir.path), report.as_bytes(), 0o600)?;
    tracing::error!(damage, "the metadata is damaged; continuing without the last seconds");
    Ok(prepared.commit().map(|()| true)?)
}

/// Lets the next process give up the state, if this one has found an intact source on another node, or has failed to run on the state.
pub async fn before_restarting(daemon: &Arc<Daemon>) -> Result<()> {
    let has_source = daemon.repair.restart.is_cancelled() && !daemon.repair.relies_on_copy.load(Ordering::Relaxed);
    if has_source || (is_postponed(daemon) && !daemon.repair.restart.is_cancelled()) {
        daemon.blocking(|daemon| daemon.platform.files.write_atomic(&daemon.dir.discard_marker, b"", 0o600)).await?;
    }
    Ok(())
}

fn take_discard_marker(daemon: &Daemon) -> Result<DamagedState> {
    if !daemon.platform.files.exists(&daemon.dir.discard_marker)? {
        return Ok(DamagedState::Keep);
    }
    daemon.platform.files.remove(&daemon.dir.discard_marker)?;
    Ok(DamagedState::Discard)
}

fn is_postponed(daemon: &Daemon) -> bool {
    daemon.repair.is_postponed.load(Ordering::Relaxed)
}

fn is_restarted() -> bool {
    std::env::var_os(RESTART_VARIABLE).is_some()
}

/// Returns whether a repair may remove the cause of a fatal error. A start that fails directly after one is not repeated.
pub fn needs_restart(daemon: &Daemon, error: &NodeError) -> bool {
    let repair = &daemon.repair;
    match daemon.started_member() {
        Some(_) if repair.restart.is_cancelled() => true,
        Some(member) => {
            let is_untried = repair.state_damage.get().is_none() && repair.restart_delay().is_zero();
            member.state.consensus.damage().is_some() && (is_untried || (is_postponed(daemon) && is_damage(error)))
        }
        None => is_damage(error) && (!is_restarted() || is_postponed(daemon)),
    }
}

fn is_damage(error: &NodeError) -> bool {
    match error {
        NodeError::Cluster(ClusterError::Consensus(error)) => error.is_damage(),
        NodeError::Cluster(ClusterError::State(error)) => error.damage().is_some(),
        NodeError::Task(failure) => namespace::StoreError::is_damage_quoted_in(&failure.reason),
        _ => false,
    }
}

/// Executes this program again with the same arguments. Returns only if that fails.
pub fn restart(cause: &NodeError) {
    let is_repair = matches!(cause, NodeError::RestartForRepair);
    let purpose = if is_repair { "repair damaged metadata" } else { "check the log and the volumes" };
    tracing::error!("restarting to {purpose}");
    // An upgrade may have replaced the file.
    let program = std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into());
    let mut arguments = std::env::args_os();
    let mut command = Command::new(program);
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    let error = command.env_remove(RESTART_VARIABLE).envs(is_repair.then_some((RESTART_VARIABLE, "1"))).exec();
    tracing::error!(%error, "cannot restart");
}

/// Refuses `--repair` for a directory without an identity file.
pub fn require_node(data_dir: &Path) -> Result<()> {
    if data_dir.join(auth::IDENTITY_FILE).exists() { Ok(()) } else { Err(not_a_member(data_dir)) }
}

fn not_a_member(data_dir: &Path) -> NodeError {
    NodeError::CannotRepair { reason: format!("{} holds no member of a cluster", data_dir.display()) }
}

/// Runs `holdfastd --repair`, and prints its report. Blocks the calling thread.
///
/// # Errors
/// The node is running, needs no such repair, or cannot be repaired. Nothing has been removed then.
pub fn run(files: &Files, config: &Config, accepts_loss: bool) -> Result<()> {
    let path = &config.data_dir;
    require_node(path)?;
    let dir = DataDir::open(files, path)?;
    DataDir::heal_identity_files(files, path)?;
    let identity = IdentityFile::new(files.clone(), path.clone()).read()?;
    let identity =
        identity.filter(|identity| identity.state == MembershipState::Member).ok_or_else(|| not_a_member(path))?;
    if identity.needs_conversion() {
        let reason = "the metadata has not been converted yet, so repair it with release 0.4.0".to_owned();
        return Err(NodeError::CannotRepair { reason });
    }
    let copies = identity.locate_volumes(&config.volumes).0.iter().map(|volume| metadata_dir(volume)).collect();
    let options = Options { copies, ..raft_options(config, &dir, identity.node) };
    let prepared = LossyRepair::prepare(&options, files).map_err(|error| explain(error, path))?;
    if !accepts_loss {
        refuse_avoidable_loss(&prepared)?;
    }
    let report = report(&prepared, &dir);
    if !prepared.losses.is_empty() {
        files.write_atomic(&DataDir::repair_report(path), format!("{report}\n").as_bytes(), 0o600)?;
    }
    prepared.commit()?;
    crate::print_line(std::io::stdout(), &report);
    Ok(())
}

/// Refuses to give up what a backup, or a node without a vote, may still have.
fn refuse_avoidable_loss(repair: &LossyRepair) -> Result<()> {
    if repair.is_outdated {
        let reason = "what is intact is out of date, and the backup may be newer. To continue from it regardless, add --accept-loss";
        return Err(NodeError::CannotRepair { reason: reason.to_owned() });
    }
    let learners = repair.learners();
    if repair.losses.is_empty() || learners.is_empty() {
        return Ok(());
    }
    let reason = format!(
        "it would lose changes that another node may have ({}). Start that node, and then this one without the option, \
         which fetches the intact copy. If that node is lost or damaged too, add --accept-loss",
        learners.join(", ")
    );
    Err(NodeError::CannotRepair { reason })
}

fn recovery_steps(data_dir: &Path) -> String {
    format!(
        "If a data disk is not mounted, mount it and try again, because it may have a copy of the metadata.\n\
         To recover from the backups, move {} aside, keep the volumes, and create a new cluster on them.\n\
         The recovery reuses their blocks:{RECOVERY_COMMANDS}",
        data_dir.display()
    )
}

/// Prints what remains to be done if the metadata is beyond repair.
fn explain(error: ConsensusError, data_dir: &Path) -> NodeError {
    if matches!(error, ConsensusError::BeyondRepair { .. }) {
        crate::print_line(std::io::stdout(), &recovery_steps(data_dir));
    }
    match error {
        ConsensusError::RepairRefused { reason } => NodeError::CannotRepair { reason: reason.to_owned() },
        other => other.into(),
    }
}

fn report(repair: &LossyRepair, dir: &DataDir) -> String {
    let found = format!("Damage: {}\nThe damaged files are kept in {}.", repair.damage, repair.kept_in.display());
    if repair.losses.is_empty() {
        return format!("{found}\nNothing was lost. Start the node as usual.");
    }
    format!(
        "{found}\nLost:\n{}\nStart the node as usual. It ends all sessions, and any other node must join again.\n\
         The blocks of lost files are kept until you release them: see `holdfast cluster holds`.\n\
         This report is in {}.\n{}",
        repair.losses.join("\n"),
        DataDir::repair_report(&dir.path).display(),
        recovery_steps(&dir.path)
    )
}
