//! Reads a copy without changing it, and builds a state store from it.

use std::path::{Path, PathBuf};

use namespace::View;
use runtime::Files;
use types::{ClusterId, NodeId};

use super::label::Label;
use crate::apply::store_entries;
use crate::log::{LogDir, Remains};
use crate::member::force::next_generation;
use crate::raft::Position;
use crate::state::{Checkpoint, StateError, StateStore, copy_file, verify_store};
use crate::{Options, Result};

/// A copy of the metadata that no member is writing. All methods block.
pub struct FoundCopy {
    dir: PathBuf,
    label: Label,
    pub(crate) log: Remains,
}

/// The state at the end of a copy, in a scratch directory that the caller removes. All methods block.
pub struct RestoredState {
    store: StateStore,
    position: Position,
}

impl FoundCopy {
    /// Reads the label and the log of the copy in `dir`. Returns `None` if there is no copy.
    ///
    /// # Errors
    /// The label is damaged or of a later release, or the disk has failed.
    pub fn read(files: &Files, dir: &Path) -> Result<Option<Self>> {
        let Some(label) = Label::read(files, dir)? else { return Ok(None) };
        let log = Remains::of_copy(files, label.log_dir(dir), label.node)?;
        Ok(Some(Self { dir: dir.to_owned(), label, log }))
    }

    /// Returns the cluster whose metadata this is.
    pub const fn cluster(&self) -> ClusterId {
        self.label.cluster
    }

    /// Returns the node that has written it.
    pub const fn node(&self) -> NodeId {
        self.label.node
    }

    /// Returns the last entry that the checkpoint and the intact entries after it reach.
    pub fn end(&self) -> Position {
        self.log.reach(Some(self.label.position)).unwrap_or(self.label.position)
    }

    /// Returns the last entry of which there is any trace. It is after [`Self::end`] only if the log is damaged.
    pub fn former_end(&self) -> Position {
        self.log.entries.last.map_or(self.end(), |last| last.max(self.end()))
    }

    /// Copies the checkpoint to `scratch`, in place of whatever is there, verifies it, and applies the entries up to [`Self::end`].
    ///
    /// # Errors
    /// The checkpoint is damaged, a later release has written an entry, or `scratch` has no room.
    pub fn restore(&self, files: &Files, scratch: &Path) -> Result<RestoredState> {
        files.remove_dir_all(scratch).map_err(StateError::from)?;
        self.copy_checkpoint(files, &StateStore::locate(files, scratch)?.current)?;
        let store = StateStore::open(files, scratch)?;
        // RocksDB takes a truncated manifest for an earlier state.
        let (found, announced) = (store.applied()?.position, Some(self.label.position));
        if found != announced {
            let index = |position: Option<Position>| position.map(|position| position.index);
            return Err(StateError::WrongState { found: index(found), announced: index(announced) }.into());
        }
        self.log.visit_reachable(found, |entry| -> Result<()> {
            store.apply(&store_entries(&[entry], &store)?)?;
            Ok(())
        })?;
        let position = store.applied()?.position.ok_or(StateError::Position)?;
        Ok(RestoredState { store, position })
    }

    fn copy_checkpoint(&self, files: &Files, target: &Path) -> Result<(), StateError> {
        let source = self.label.checkpoint_dir(&self.dir);
        files.create_dirs(target)?;
        for file in &self.label.files {
            copy_file(files, &source.join(&file.name), &target.join(&file.name))?;
        }
        verify_store(files, target).map(drop)
    }
}

impl RestoredState {
    /// Returns the state.
    ///
    /// # Errors
    /// The scratch directory cannot be read.
    pub fn view(&self) -> Result<View> {
        Ok(self.store.view()?)
    }

    /// Returns a durable checkpoint of the state, inside the scratch directory.
    pub(crate) fn into_checkpoint(self) -> Result<Checkpoint, StateError> {
        self.store.checkpoint()
    }

    /// Creates the files of a member that has this state, and whose first start [forces a new group](crate::Stopped::force_new_group).
    /// A copy has neither a vote nor the end of the log, so the member could not take part in its old one.
    ///
    /// The scratch directory must be on the file system of the member's. After an interruption, remove the latter and its marker.
    ///
    /// # Errors
    /// The member has a log already, or the disk has failed.
    pub fn into_member(self, options: &Options, files: &Files) -> Result<()> {
        let position = self.position;
        crate::create(options, files)?;
        StateStore::replace_closed(files, &options.dir.join("state"), self.into_checkpoint()?)?;
        // The first start purges the empty log up to the state.
        let dir = LogDir::new(&options.dir);
        let log = Remains::read(files, dir.segments.clone(), dir, options.node)?;
        Ok(log.write_vote(next_generation(position.term))?)
    }
}
