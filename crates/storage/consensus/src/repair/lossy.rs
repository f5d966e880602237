//! Continues the only voter from the best that it has left, and gives up the entries after that.
//!
//! If anything is lost, the first durable step is the vote that makes the next start [force a new
//! group](crate::Stopped::force_new_group). Its caller then skips the IDs that the lost changes may have used. The state and
//! the log are replaced afterwards, and an interrupted repair can be repeated.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use namespace::ClosedStore;
use runtime::{FileError, Files};

use super::fetch::other_members;
use super::{DAMAGED, Findings, link_file};
use crate::member::force::next_generation;
use crate::raft::{Position, payload};
use crate::state::Checkpoint;
use crate::{ConsensusError, LogError, Options, Result};

/// The paths that are listed for lost entries.
const PATHS_MAX: usize = 100;

/// A repair that has been prepared, and has removed nothing yet.
pub struct LossyRepair {
    found: Findings,
    /// The position of the state that is kept.
    base: Option<Position>,
    /// Whether a state from one of [`Options::copies`] has been staged to replace the member's own.
    is_from_copy: bool,
    /// Whether the member has such a copy, so that it loses at most what that had yet to sync.
    pub has_copy: bool,
    /// Whether the result ends before the last flush of the damaged state, as with a copy that had been retired.
    pub is_outdated: bool,
    /// Describes the damage.
    pub damage: String,
    /// What the repair gives up, in lines for an administrator; empty if nothing.
    pub losses: Vec<String>,
    /// The directory that has the damaged files afterwards.
    pub kept_in: PathBuf,
}

impl LossyRepair {
    /// Verifies a stopped member's files and its copies, and finds out how far they reach. Blocks.
    ///
    /// # Errors
    /// [`ConsensusError::RepairRefused`] if nothing is damaged or there are other voters, and [`ConsensusError::BeyondRepair`] if no
    /// state is intact and the log cannot rebuild one.
    pub fn prepare(options: &Options, files: &Files) -> Result<Self> {
        let found = Findings::gather(options, files)?;
        let refused = |reason| ConsensusError::RepairRefused { reason };
        if found.has_peers {
            return Err(refused(
                "this node has other voters, and repairs itself when it is started without the option. If those are lost, force \
                 a new cluster on a node that has its metadata, or import the disks of one that has a copy",
            ));
        }
        let damage = found.damage().ok_or_else(|| refused("the metadata is not damaged"))?;
        let own_reach = found.log.reach(found.base());
        let copies = found.copies();
        let restored = found.restore(&copies, |end| found.log.reach(Some(end)) > own_reach)?;
        let base = restored.as_ref().map_or(found.base(), Checkpoint::position);
        let (reach, is_complete) = (found.log.reach(base), found.log.completes(base));
        if reach.is_none() && !is_complete {
            if other_members(options, files).is_empty() {
                return Err(ConsensusError::BeyondRepair { reason: damage });
            }
            return Err(refused(
                "another node may have the metadata. Start that node, and then this one without the option, which fetches it. \
                 If that node is lost or damaged too, import its disks, or recover from the backups",
            ));
        }
        if !is_complete {
            found.keep_tables().map_err(LogError::from)?;
        }
        let mut repair = Self {
            base,
            is_from_copy: restored.is_some(),
            has_copy: !copies.is_empty(),
            is_outdated: reach < found.applied.position.max(found.log.entries.purged),
            damage,
            losses: Vec::new(),
            kept_in: if is_complete { options.dir.join(DAMAGED) } else { found.unused_archive()? },
            found,
        };
        if let Some(state) = restored {
            // Without this directory, a start would take the staged state although the log does not continue it yet.
            files.create_dirs(&repair.found.store.current).map_err(LogError::from)?;
            repair.found.stage(state)?;
        }
        if !is_complete {
            repair.describe_lost_entries()?;
        }
        Ok(repair)
    }

    /// Returns the addresses of the member's learners, which may have what the repair gives up. Blocks.
    pub fn learners(&self) -> Vec<String> {
        other_members(&self.found.options, &self.found.files).into_values().collect()
    }

    fn describe_lost_entries(&mut self) -> Result<(), LogError> {
        let Findings { log, store, .. } = &self.found;
        let kept = log.reach(self.base);
        let state = ClosedStore::open(if self.is_from_copy { &store.next } else { &store.current }).ok();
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
        let Self { found, base, is_from_copy, losses, kept_in, .. } = self;
        if !losses.is_empty() || found.log.term.is_none() {
            let last = found.log.entries.last.max(base).map(|last| last.term);
            found.log.write_vote(next_generation(found.log.term.max(last).unwrap_or(0)))?;
        }
        if is_from_copy {
            found.replace_damaged_log(base)?;
            found.put_aside(&found.store.current, "state")?;
        } else {
            found.discard_damaged_state()?;
            found.replace_damaged_log(base)?;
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
}
