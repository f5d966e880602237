//! Rebuilds a damaged state, or bridges a damaged part of the log, from one of the member's own [copies](crate::copy).

use std::cmp::Reverse;

use tracing::warn;

use super::Findings;
use crate::copy::FoundCopy;
use crate::member::force::next_generation;
use crate::raft::Position;
use crate::state::Checkpoint;
use crate::{LogError, Result};

impl Findings {
    /// Returns the readable copies that are of the member's history, newest first.
    pub(super) fn copies(&self) -> Vec<FoundCopy> {
        let read = |dir: &std::path::PathBuf| -> Result<Option<FoundCopy>> {
            let Some(copy) = FoundCopy::read(&self.files, dir)? else { return Ok(None) };
            Ok(self.shares_history(&copy)?.then_some(copy))
        };
        let skip = |error| warn!(%error, "cannot read a copy of the metadata");
        let mut copies: Vec<_> = self.options.copies.iter().filter_map(|dir| read(dir).map_err(skip).ok()?).collect();
        copies.sort_by_key(|copy| Reverse(copy.end()));
        copies
    }

    /// Returns whether nothing contradicts a common history. The two logs must agree on the last entry that both should have.
    fn shares_history(&self, copy: &FoundCopy) -> Result<bool, LogError> {
        let end = copy.end();
        let is_same_group = |term: u64| end.term <= term && next_generation(end.term) == next_generation(term);
        if copy.node() != self.options.node || !self.log.term.is_none_or(is_same_group) {
            return Ok(false);
        }
        let index = self.log.entries.last.map_or(end.index, |last| last.index.min(end.index));
        Ok(!self.log.contradicts(&copy.log, index)?)
    }

    /// Returns the state at the end of the first of `copies` that is intact and `is_wanted`.
    ///
    /// # Errors
    /// The data directory has no room for it, which says nothing about the copy.
    pub(super) fn restore(
        &self,
        copies: &[FoundCopy],
        is_wanted: impl Fn(Position) -> bool,
    ) -> Result<Option<Checkpoint>> {
        // The next start removes this directory.
        let scratch = self.store.current.with_file_name("incoming-copy");
        for copy in copies.iter().filter(|copy| is_wanted(copy.end())) {
            match copy.restore(&self.files, &scratch).and_then(|state| Ok(state.into_checkpoint()?)) {
                Ok(state) if state.position() == Some(copy.end()) => return Ok(Some(state)),
                Ok(_) => {}
                Err(error) if error.kind() == types::ErrorKind::NoSpace => {
                    self.files.remove_dir_all(&scratch).map_err(LogError::from)?;
                    return Err(error);
                }
                Err(error) => warn!(%error, "cannot use a copy of the metadata"),
            }
        }
        Ok(None)
    }
}
