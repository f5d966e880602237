//! The repair of the only voter, which keeps what is intact and gives up the rest.
//!
//! If anything is lost, the first durable step is the vote that makes the next start [force a new
//! group](crate::Stopped::force_new_group). Its caller then skips the IDs that the lost changes may have used. The state and
//! the log are replaced afterwards, and an interrupted repair can be repeated.

use std::collections::BTreeSet;

use namespace::ClosedStore;
use runtime::Files;
use types::{Change, Operation};

use super::Findings;
use crate::member::force::next_generation;
use crate::raft::payload;
use crate::raft::position::Position;
use crate::state::StateError;
use crate::{ConsensusError, LogError, Options};

/// The paths that are listed for lost entries.
const PATHS_MAX: usize = 100;

/// A repair that is prepared, but has changed nothing yet.
pub struct Salvage {
    found: Findings,
    /// The position of the state that is kept.
    base: Option<Position>,
    /// Whether a copy of the intact rows replaces the state.
    has_copy: bool,
    /// Describes the damage.
    pub damage: String,
    /// What the repair gives up, in lines for an administrator; empty if nothing.
    pub losses: Vec<String>,
}

impl Salvage {
    /// Verifies a stopped member's files, and finds out what can be saved. Blocks.
    ///
    /// # Errors
    /// [`ConsensusError::RepairRefused`] if nothing is damaged or there are other voters, and
    /// [`ConsensusError::BeyondRepair`] if no consistent state can be saved.
    pub fn prepare(options: &Options, files: &Files) -> Result<Self, ConsensusError> {
        let found = Findings::gather(options, files)?;
        let refused = |reason| ConsensusError::RepairRefused { reason };
        let damage = found.damage().ok_or_else(|| refused("the metadata is not damaged"))?;
        if found.has_peers {
            return Err(refused(
                "this node has other voters, and repairs itself when it is started without the option",
            ));
        }
        let has_copy = found.state_damage.is_some() && !found.log.completes(None);
        let base = if has_copy { found.applied.position } else { found.base() };
        let mut salvage = Self { found, base, has_copy, damage, losses: Vec::new() };
        let is_complete = salvage.found.log.completes(base);
        let is_usable = !has_copy || salvage.copy_state()?;
        if !is_usable || (!is_complete && salvage.found.log.reach(base).is_none()) {
            return Err(ConsensusError::BeyondRepair { reason: salvage.damage, losses: salvage.losses });
        }
        if !is_complete {
            salvage.describe_lost_entries()?;
        }
        Ok(salvage)
    }

    /// Copies the intact rows, and returns whether they are a consistent state.
    fn copy_state(&mut self) -> Result<bool, StateError> {
        let Findings { files, store, .. } = &self.found;
        files.remove_dir_all(&store.next)?;
        files.create_dirs(&store.next)?;
        let salvaged = ClosedStore::open(&store.current).and_then(|damaged| damaged.salvage(&store.next));
        if !salvaged.as_ref().is_ok_and(|salvaged| salvaged.is_usable) {
            files.remove_dir_all(&store.next)?;
        }
        match salvaged {
            Ok(salvaged) => {
                self.losses = salvaged.losses;
                Ok(salvaged.is_usable)
            }
            Err(error) if error.damage().is_some() => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn describe_lost_entries(&mut self) -> Result<(), LogError> {
        let Findings { log, store, .. } = &self.found;
        let kept = log.reach(self.base);
        let state = ClosedStore::open(if self.has_copy { &store.next } else { &store.current }).ok();
        let mut paths = BTreeSet::new();
        log.visit_batches(kept, |bytes| {
            let requests = payload::decode(bytes).map(|batch| batch.requests).unwrap_or_default();
            let changes = requests.iter().filter_map(|request| change_of(&request.operation));
            let room = PATHS_MAX.saturating_sub(paths.len());
            paths.extend(changes.filter_map(|change| state.as_ref()?.path_of(change)).take(room));
        })?;
        let index = kept.map_or(0, |kept| kept.index);
        self.losses.push(format!(
            "All changes after entry {index} of the Raft log. Up to {PATHS_MAX} paths that its readable entries name:"
        ));
        self.losses.extend(paths.iter().map(|path| format!("  {path}")));
        Ok(())
    }

    /// Moves the damaged files aside, and puts what was saved in their place. Blocks.
    pub fn commit(self) -> Result<(), ConsensusError> {
        let Self { found, base, has_copy, losses, .. } = self;
        if !losses.is_empty() || found.log.term.is_none() {
            let last = found.log.entries.last.max(base).map(|last| last.term);
            found.log.write_vote(next_generation(found.log.term.max(last).unwrap_or(0)))?;
        }
        if has_copy {
            found.put_aside(&found.store.current, "state")?;
        } else {
            found.discard_damaged_state()?;
        }
        Ok(found.replace_damaged_log(base)?)
    }
}

fn change_of(operation: &Operation) -> Option<&Change> {
    match operation {
        Operation::Change(change) | Operation::ChangeAs { change, .. } => Some(change),
        Operation::Logged(logged) => Some(&logged.change),
        _ => None,
    }
}
