//! Keeps the intact part of damaged metadata, and gives up the rest. This applies to the only voter, and to a member
//! that has not received a state since [`heal`](super::heal) discarded its own. In the second case, the discarded files
//! are read but not changed.
//!
//! If anything is lost, the first durable step is the vote that makes the next start [force a new
//! group](crate::Stopped::force_new_group). Its caller then skips the IDs that the lost changes may have used. The state and
//! the log are replaced afterwards, and an interrupted repair can be repeated.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use namespace::ClosedStore;
use runtime::{FileError, Files};

use super::fetch::other_members;
use super::{DAMAGED, Findings, Incomplete, link_file};
use crate::apply::store_entries;
use crate::log::LogDir;
use crate::member::force::next_generation;
use crate::raft::{Position, payload};
use crate::state::{StateError, StateStore, read_applied};
use crate::{ConsensusError, LogError, Options, Result};

/// The paths that are listed for lost entries.
const PATHS_MAX: usize = 100;

/// A repair that is prepared. So far it has at most applied log entries to the state, as a start does.
pub struct Salvage {
    found: Findings,
    /// The position of the state that is kept.
    base: Option<Position>,
    /// Whether a copy of the intact rows replaces the state.
    has_copy: bool,
    /// The store that the member would open.
    current: PathBuf,
    /// Whether `found` describes the files that an earlier repair has moved aside.
    is_discarded: bool,
    /// Describes the damage.
    pub damage: String,
    /// What the repair gives up, in lines for an administrator; empty if nothing.
    pub losses: Vec<String>,
    /// The directory that has the damaged files afterwards.
    pub kept_in: PathBuf,
}

impl Salvage {
    /// Verifies a stopped member's files, and finds out what can be saved. Blocks.
    ///
    /// # Errors
    /// [`ConsensusError::RepairRefused`] if nothing is damaged or the member has yet to ask the other voters, and
    /// [`ConsensusError::BeyondRepair`] if no consistent state can be saved.
    pub fn prepare(options: &Options, files: &Files) -> Result<Self> {
        let found = Findings::gather(options, files)?;
        let refused = |reason| ConsensusError::RepairRefused { reason };
        let current = found.store.current.clone();
        let has_lost_state = found.has_lost_state();
        let discarded = if has_lost_state { found.of_discarded()? } else { None };
        let is_discarded = discarded.is_some();
        let mut found = discarded.unwrap_or(found);
        let waiting = has_lost_state.then(|| "this node has not fetched its metadata again".to_owned());
        let damage = found.damage().or(waiting).ok_or_else(|| refused("the metadata is not damaged"))?;
        if found.has_peers && !has_lost_state {
            return Err(refused(
                "this node has other voters, and repairs itself when it is started without the option. If no voter is \
                 intact, force a new cluster on this node first",
            ));
        }
        if is_discarded {
            // Without this directory, a start would mistake an unfinished copy for the state.
            files.create_dirs(&current).map_err(LogError::from)?;
        } else if !found.log.completes(found.applied.position) {
            found.keep_tables().map_err(LogError::from)?;
        }
        let has_copy = (is_discarded || found.state_damage.is_some()) && !found.log.completes(None);
        if has_copy && !is_discarded {
            found.catch_up(&damage)?;
        }
        let base = if has_copy { found.applied.position } else { found.base().filter(|_| !is_discarded) };
        let kept_in = options.dir.join(DAMAGED);
        let mut salvage = Self { found, base, has_copy, current, is_discarded, damage, losses: Vec::new(), kept_in };
        let is_usable = !has_copy || (salvage.found.log.reach(base).is_some() && salvage.copy_state()?);
        let is_complete = salvage.found.log.completes(base);
        let is_empty = salvage.found.log.reach(base).is_none();
        if !is_usable || (is_empty && (!is_complete || has_lost_state)) {
            return Err(ConsensusError::BeyondRepair { reason: salvage.damage, losses: salvage.losses });
        }
        if !is_complete {
            salvage.describe_lost_entries()?;
        }
        if has_lost_state {
            salvage.losses.push("Any changes that only the other voters have.".to_owned());
        }
        if !salvage.losses.is_empty() {
            salvage.kept_in = salvage.found.unused_archive()?;
        }
        Ok(salvage)
    }

    /// Returns whether the repair makes this member leave other voters.
    pub fn has_peers(&self) -> bool {
        self.found.has_peers
    }

    /// Returns the addresses of the learners of the only voter, which may have what the repair gives up. Blocks.
    pub fn learners(&self) -> Vec<String> {
        let Findings { options, files, has_peers, .. } = &self.found;
        if *has_peers { Vec::new() } else { other_members(options, files).into_values().collect() }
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
                if salvaged.has_diverged {
                    self.found.log.give_up_entries();
                }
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
            let changes = requests.iter().filter_map(|request| request.operation.change());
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
    pub fn commit(self) -> Result<()> {
        let Self { found, base, has_copy, current, is_discarded, losses, kept_in, .. } = self;
        if !losses.is_empty() || found.log.term.is_none() {
            let last = found.log.entries.last.max(base).map(|last| last.term);
            found.log.write_vote(next_generation(found.log.term.max(last).unwrap_or(0)))?;
        }
        if is_discarded {
            found.put_aside(&if has_copy { current } else { found.options.dir.join("state") }, "state")?;
            // The hint describes the log that is being replaced.
            found.files.remove_if_exists(&LogDir::new(&found.options.dir).committed).map_err(LogError::from)?;
            found.replace_log(base)?;
        } else if has_copy {
            // A start after a crash must not apply the entries that were given up to the copy.
            found.replace_damaged_log(base)?;
            found.put_aside(&current, "state")?;
        } else {
            found.discard_damaged_state()?;
            found.replace_damaged_log(base)?;
        }
        if let Some(incomplete) = found.incomplete {
            Incomplete { has_lost_state: false, ..incomplete }.write(&found.files, &found.options.dir)?;
        }
        Ok(found.archive_damaged(&kept_in)?)
    }
}

impl Findings {
    /// Links the files of the state into `damaged`. If its manifest is truncated, the next open for writing deletes the later
    /// tables, which may have the changes that the log has lost.
    fn keep_tables(&self) -> Result<(), FileError> {
        let Self { files, store, options, applied, .. } = self;
        if !files.exists(&store.current)? {
            return Ok(());
        }
        let dir = options.dir.join(DAMAGED).join(format!("tables-{}", applied.end()));
        files.create_dirs(&dir)?;
        for entry in files.list(&store.current)? {
            let path = dir.join(&entry.name);
            if !files.exists(&path)? {
                link_file(&entry.path, &path)?;
            }
        }
        files.sync_dir(&dir)
    }

    /// Returns a new name for the files of a repair that loses something. They are the last copy of that.
    fn unused_archive(&self) -> Result<PathBuf, LogError> {
        let archive = |number: u32| self.options.dir.join(format!("{DAMAGED}-{number}"));
        let mut number = 1;
        while self.files.exists(&archive(number))? {
            number += 1;
        }
        Ok(archive(number))
    }

    fn archive_damaged(&self, archive: &Path) -> Result<(), LogError> {
        let damaged = self.options.dir.join(DAMAGED);
        if damaged != archive && self.files.exists(&damaged)? {
            self.files.rename(&damaged, archive)?;
            self.files.sync_dir(&self.options.dir)?;
        }
        Ok(())
    }

    /// Applies the entries that a crash or a failed flush has kept from a damaged state, up to the first that meets the
    /// damage. They were acknowledged, and a copy that has lost files cannot apply them.
    fn catch_up(&mut self, damage: &str) -> Result<(), StateError> {
        let base = self.applied.position;
        if base.is_none() || self.log.reach(base) == base {
            return Ok(());
        }
        if let Err(error) = self.apply_reachable(damage) {
            tracing::warn!(%error, "cannot apply the whole Raft log to the damaged state");
        }
        self.applied = read_applied(&self.files, &self.store.current)?;
        Ok(())
    }

    fn apply_reachable(&self, damage: &str) -> Result<()> {
        let store = StateStore::open_with(&self.files, &self.options.dir.join("state"), Some(damage))?;
        // One at a time, because an error discards the whole write batch.
        let applied = self.log.visit_reachable(self.applied.position, |entry| -> Result<()> {
            store.apply(&store_entries(&[entry], &store)?)?;
            Ok(())
        });
        store.flush()?;
        applied
    }
}
