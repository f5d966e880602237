//! Writes a new checkpoint of the state store into a copy.

use std::path::Path;

use super::label::{Label, VERSION};
use super::writer::Source;
use crate::state::{Checkpoint, FileEntry, StateError, copy_file, verify_store};

impl Source {
    /// Durably writes and verifies a checkpoint, and returns the label that would publish it with a new log. Tables that the
    /// `previous` one has are linked instead of copied. Blocks.
    pub(super) fn write_checkpoint(&self, previous: Option<&Label>) -> Result<Label, StateError> {
        // A checkpoint flushes the store, and RocksDB refuses all writes after a flush that ran out of space.
        self.require_room(&self.member.dir, 0, self.member.reserve_bytes)?;
        let checkpoint = self.store.checkpoint()?;
        let number = previous.map_or(0, |previous| previous.checkpoint.max(previous.log)).wrapping_add(1);
        let label = Label {
            version: VERSION,
            cluster: self.options.cluster,
            node: self.member.node,
            checkpoint: number,
            log: number,
            position: checkpoint.position().ok_or(StateError::Position)?,
            files: checkpoint.manifest()?.files.clone(),
            verified_seconds: self.clock.wall().seconds,
        };
        let mut written = self.copy_files(&checkpoint, &label, previous);
        if written.as_ref().is_err_and(|error| error.damage().is_some()) {
            // The damage is either in the store, which this reports, or in a linked table.
            written = checkpoint.verify().and_then(|_| self.copy_files(&checkpoint, &label, None));
        }
        if written.is_err() {
            self.files.remove_dir_all(&label.checkpoint_dir(&self.options.dir))?;
        }
        written.map(|()| label)
    }

    fn copy_files(&self, checkpoint: &Checkpoint, label: &Label, previous: Option<&Label>) -> Result<(), StateError> {
        let (files, dir) = (&self.files, &self.options.dir);
        let target = label.checkpoint_dir(dir);
        files.remove_dir_all(&target)?;
        files.create_dirs(&target)?;
        let link = |file: &FileEntry| {
            let unchanged = previous.filter(|previous| file.name.ends_with(".sst") && previous.files.contains(file));
            let existing = unchanged.map(|previous| previous.checkpoint_dir(dir).join(&file.name));
            existing.is_some_and(|existing| std::fs::hard_link(existing, target.join(&file.name)).is_ok())
        };
        let new: Vec<&FileEntry> = label.files.iter().filter(|file| !link(file)).collect();
        self.require_room(dir, new.iter().map(|file| file.length).sum(), self.options.margin_bytes)?;
        for file in new {
            if self.stop.is_cancelled() {
                return Err(StateError::CopyStopped);
            }
            copy_file(files, &checkpoint.dir.join(&file.name), &target.join(&file.name))?;
        }
        files.sync_dir(&target)?;
        verify_store(files, &target).map(drop)
    }

    /// Fails unless `bytes` more in `dir` would leave `margin` free. Blocks.
    pub(super) fn require_room(&self, dir: &Path, bytes: u64, margin: u64) -> Result<(), StateError> {
        let (needed, free) = (bytes.saturating_add(margin), self.files.free_space(dir)?.free);
        if needed > free { Err(StateError::NoRoomForCopy { dir: dir.to_owned(), needed, free }) } else { Ok(()) }
    }
}
