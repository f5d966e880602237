//! Repairs the damaged log or state of a stopped member (docs/protocols/storage-cluster.md#damaged-metadata).
//!
//! [`heal`] and [`fetch_state`] make only repairs that lose no committed entry of the group. [`LossyRepair`] is for the only
//! voter, and may lose changes. All move the damaged files to the directory `damaged`, which
//! keeps only the latest of each kind. A repair that loses something renames it, so that no later repair replaces them.
//!
//! The durable steps of [`heal`] are: write [`Incomplete`] if entries will be missing, move the state aside, prepare the new
//! log, move the old one aside, rename the new one. After a crash the next start finishes the last step, or finds the
//! remaining damage again.

mod conversion;
mod fetch;
mod from_copy;
mod lossy;
pub(crate) mod markers;

use std::path::Path;

use runtime::{FileError, FileOperation, Files};
use tracing::error;

pub use self::conversion::Conversion;
pub use self::fetch::{StateSource, fetch_state};
pub use self::lossy::LossyRepair;
pub(crate) use self::markers::{Incomplete, Partner, record_membership};
use crate::log::{LogDir, Remains};
use crate::member::start::check_log;
use crate::raft::Position;
use crate::state::{AppliedState, StateError, StateStore, StoreDirs, read_applied, verify_store};
use crate::{ConsensusError, LogError, Options, Result};

const DAMAGED: &str = "damaged";

/// Damage that a running member has found in its files.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Damage {
    /// The state store is damaged, for this reason.
    State(String),
    /// Only the log is known to be damaged, for this reason.
    Log(String),
}

/// What [`heal`] does with a damaged state that only another voter can replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamagedState {
    /// Keeps it if the log continues it, because the other copies may be worse.
    Keep,
    /// Moves it aside, because another voter has verified its own, or because the member cannot run on it.
    Discard,
}

/// The result of [`heal`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Healing {
    /// Nothing is damaged.
    NotNeeded,
    /// The damaged files have been moved aside.
    Done,
    /// The state has this damage, and was kept. The member can start with [`Options::state_damage`].
    Postponed(String),
}

/// Verifies a stopped member's log and state, and replaces what is damaged. Blocks.
///
/// The state is rebuilt from the log, or the log continued from the state or from one of [`Options::copies`], if that loses no entry.
/// Otherwise the member gets the missing entries or a snapshot from the leader after its next start.
///
/// # Errors
/// [`ConsensusError::NeedsRepair`] if entries would be lost and there is no other voter, or [`ConsensusError::VoteLost`].
/// Nothing has changed then.
pub fn heal(options: &Options, files: &Files, state: DamagedState) -> Result<Healing> {
    let found = Findings::gather(options, files)?;
    let Some(reason) = found.damage() else { return Ok(Healing::NotNeeded) };
    let base = found.base();
    let is_lossless = found.log.completes(base);
    if found.log.term.is_none() && found.has_peers {
        return Err(ConsensusError::VoteLost { path: LogDir::new(&options.dir).vote, data_dir: options.data_dir() });
    }
    if !is_lossless
        && found.log.term.is_some()
        && let Ok(Some(state)) = found.restore(&found.copies(), |end| found.log.completes(Some(end)))
    {
        error!(reason, "the metadata is damaged; rebuilding it from its copy on a volume");
        return found.install(state).map(|()| Healing::Done);
    }
    let is_log_intact =
        found.log.term.is_some() && found.log.entries.damage.is_none() && found.log.completes(found.applied.position);
    if found.log.term.is_none() || !(is_lossless || found.has_peers) {
        return Err(ConsensusError::NeedsRepair { reason, is_log_intact });
    }
    if !is_lossless && is_log_intact && state == DamagedState::Keep {
        return Ok(Healing::Postponed(reason));
    }
    if is_lossless {
        error!(reason, "the metadata is damaged; rebuilding it from this node's intact files");
    } else {
        error!(reason, "the metadata is damaged; fetching it again from the other nodes");
        let former_end = found.log.former_end(found.applied.position);
        let incomplete = Incomplete { former_end, has_lost_state: base.is_none() };
        incomplete.merged(found.incomplete).write(files, &options.dir)?;
    }
    found.discard_damaged_state()?;
    found.replace_damaged_log(base)?;
    Ok(Healing::Done)
}

/// The condition of a stopped member's files.
struct Findings {
    options: Options,
    files: Files,
    log: Remains,
    store: StoreDirs,
    state_damage: Option<String>,
    /// Empty if it cannot be read.
    applied: AppliedState,
    /// What an earlier repair has left to do.
    incomplete: Option<Incomplete>,
    /// Whether the latest known membership has another voter.
    has_peers: bool,
}

impl Findings {
    fn gather(options: &Options, files: &Files) -> Result<Self> {
        let dir = match check_log(options, files) {
            // A member that has kept its vote and has no others can break no promise.
            Err(ConsensusError::LogLost { .. }) if has_lost_only_segments(options, files)? => LogDir::new(&options.dir),
            checked => checked?,
        };
        let log = Remains::read(files, dir.segments.clone(), dir, options.node)?;
        let store = StateStore::locate(files, &options.dir.join("state"))?;
        let (applied, state_damage) = examine_state(files, &store.current, &log)?;
        let incomplete = Incomplete::read(files, &options.dir)?;
        let known =
            [log.entries.membership.clone(), applied.membership.clone(), markers::read_membership(files, &options.dir)];
        let latest = known.into_iter().flatten().max_by_key(|membership| membership.at);
        let voters = latest.map(|membership| membership.voters).unwrap_or_default();
        let has_peers = incomplete.is_some() || voters.iter().flatten().any(|voter| *voter != options.node.get());
        let options = options.clone();
        Ok(Self { options, files: files.clone(), log, store, state_damage, applied, incomplete, has_peers })
    }

    /// Returns the position of the state, unless that is damaged or empty.
    fn base(&self) -> Option<Position> {
        self.applied.position.filter(|_| self.state_damage.is_none())
    }

    /// Describes the most serious damage.
    fn damage(&self) -> Option<String> {
        let gap = (!self.log.completes(self.base())).then(|| "entries are missing from the Raft log".to_owned());
        let vote = self.log.term.is_none().then(|| "both copies of the Raft vote are damaged".to_owned());
        self.state_damage.clone().or_else(|| self.log.entries.damage.clone()).or(gap).or(vote)
    }

    fn discard_damaged_state(&self) -> Result<(), LogError> {
        if self.state_damage.is_some() { self.put_aside(&self.options.dir.join("state"), "state") } else { Ok(()) }
    }

    /// Leaves a log that continues a state at `base`.
    fn replace_damaged_log(&self, base: Option<Position>) -> Result<(), LogError> {
        if self.log.entries.damage.is_none() && self.log.completes(base) {
            return Ok(());
        }
        self.replace_log(base)
    }

    fn replace_log(&self, base: Option<Position>) -> Result<(), LogError> {
        let dir = LogDir::new(&self.options.dir);
        self.log.prepare_replacement(base, self.options.segment_bytes)?;
        if self.files.exists(&dir.segments)? {
            self.put_aside(&dir.segments, "log")?;
        }
        dir.finish_replacement(&self.files)
    }

    /// Moves a directory to `damaged/NAME`, in place of that of an earlier repair. If that repair has not completed, its
    /// directory may have more, and is kept as well.
    fn put_aside(&self, path: &Path, name: &str) -> Result<(), LogError> {
        let files = &self.files;
        let dir = self.options.dir.join(DAMAGED);
        files.create_dirs(&dir)?;
        let keeps_earlier = self.incomplete.is_some() && files.exists(&dir.join(name))?;
        let target = if keeps_earlier { dir.join(format!("{name}-partial")) } else { dir.join(name) };
        files.remove_dir_all(&target)?;
        files.rename(path, &target)?;
        files.sync_dir(&dir)?;
        Ok(files.sync_dir(path.parent().unwrap_or(path))?)
    }
}

/// Returns whether a member whose log is incomplete has its vote, and is known to be the only member of its group.
fn has_lost_only_segments(options: &Options, files: &Files) -> Result<bool, LogError> {
    let is_alone = markers::read_membership(files, &options.dir).is_some_and(|known| known.is_only(options.node));
    Ok(is_alone && files.exists(&LogDir::new(&options.dir).vote)?)
}

/// Gives a file a second name, or copies it on a file system that has no hard links.
fn link_file(existing: &Path, new: &Path) -> Result<(), FileError> {
    std::fs::hard_link(existing, new).or_else(|_| std::fs::copy(existing, new).map(drop)).map_err(|source| FileError {
        path: new.to_owned(),
        operation: FileOperation::Write,
        source,
    })
}

/// Returns the position of the store in `dir` as far as it can be read, and a description of any damage.
fn examine_state(files: &Files, dir: &Path, log: &Remains) -> Result<(AppliedState, Option<String>), StateError> {
    if files.exists(&dir.join("CURRENT"))?
        && let Err(error) = verify_store(files, dir)
    {
        return Ok((read_applied(files, dir).unwrap_or_default(), Some(error.damage().ok_or(error)?)));
    }
    let applied = read_applied(files, dir)?;
    // Such a store may have tables that its manifest no longer lists, so it must be moved aside and never opened for writing.
    let is_behind = files.exists(dir)? && log.entries.purged.is_some_and(|purged| applied.end() <= purged.index);
    let damage = is_behind.then(|| format!("the state in {} ends before the Raft log begins", dir.display()));
    Ok((applied, damage))
}
