//! Publishing the batches that only a lease keeps from overwriting another client's changes.
//!
//! Such a batch stores its blocks like any other, and then appends its publication to the change log. A revocation thus fences
//! it. A replay takes over the batches that have not got that far, and the buffers, so it finds every conflict.

use std::sync::Arc;

use client::{Published, StagedUpdate};
use rustix::io::Errno;
use tokio::sync::oneshot;
use types::{Lin, SessionId};

use super::OpenFile;
use super::write::WriteState;
use super::write_back::{Batch, Purpose, records_of};
use crate::lease::Local;
use crate::log::queue::{Record, Stored};
use crate::{Error, Node, Result, Vfs};

impl WriteState {
    /// Returns whether the log is responsible for a batch's data.
    pub(super) const fn is_logged(&self, batch: &Batch) -> bool {
        batch.is_accepted() && batch.number <= self.last_logged
    }

    /// Returns the batches whose data is neither in the log nor rescued, oldest first.
    pub(super) fn unsettled_batches(&self) -> impl Iterator<Item = &Arc<Batch>> {
        self.in_flight.iter().filter(move |batch| batch.failures == self.failures && !self.is_logged(batch))
    }

    /// Returns whether only a lease keeps a batch from overwriting another client's changes. Appends overwrite nothing.
    const fn must_log(&self, batch: &Batch) -> bool {
        self.is_leased && batch.is_accepted() && !batch.appending
    }
}

impl Vfs {
    /// Appends a file's oldest batch to the log, if it relies on a lease that has not been released. Takes `staged`, which
    /// `session` has stored, and returns a receiver of the result if it does.
    pub(super) fn log_oldest_batch(
        &self,
        file: &OpenFile,
        batch: &Batch,
        session: SessionId,
        staged: &mut Option<StagedUpdate>,
    ) -> Option<oneshot::Receiver<Published>> {
        let mut state = file.writes.lock();
        self.check_tenure(state.tenure).ok()?;
        let mut local = self.local.lock();
        let is_unsettled = batch.failures == state.failures && !state.is_logged(batch);
        // The lease may have run out. If it was revoked, the replay finds any conflict.
        if !is_unsettled || !state.must_log(batch) || !local.is_unreleased(file.lin) {
            return None;
        }
        let (report, published) = oneshot::channel();
        // The blocks of an expired session are stored again.
        let stored = staged.take().filter(|_| session == self.sessions.id()).map(|staged| Stored { staged, report });
        self.log_batch(&mut local, &mut state, batch, stored);
        Some(published)
    }

    fn log_batch(&self, local: &mut Local, state: &mut WriteState, batch: &Batch, mut stored: Option<Stored>) {
        state.last_logged = batch.number;
        let time = self.now();
        for record in records_of(batch.update.clone(), batch.writer.clone()) {
            match stored.take() {
                Some(stored) => local.log.push_stored(Record { time, ..record }, stored, self.clock.now()),
                None => self.append_record(local, Record { time, ..record }),
            }
        }
    }

    /// Waits until a file's oldest batch may be published outside the log. Returns `false` if a replay has taken it over.
    ///
    /// # Errors
    /// The log cannot be committed, or an earlier write to the file has failed.
    pub(super) async fn bypass_log(&self, file: &OpenFile, batch: &Batch) -> Result<bool> {
        // A lease that is being returned can be revoked until its release has been committed.
        let is_leased = file.writes.lock().is_leased;
        self.wait_for_log(|local| Some(if is_leased { local.log.appended() } else { batch.follows })).await?;
        let mut state = file.writes.lock();
        if state.is_logged(batch) {
            return Ok(false);
        }
        if state.failures > batch.failures {
            return Err(Errno::IO.into());
        }
        state.last_bypassing = batch.number;
        state.is_leased = false;
        Ok(true)
    }

    /// Fails the logged batch that waits for `report`, and with it only its file. Returns `false` if it no longer waits: its
    /// file may have been closed, and later changes may build on it.
    pub(crate) fn fail_logged_batch(&self, lin: Lin, report: &oneshot::Sender<Published>, error: Error) -> bool {
        let Some(file) = self.open_file(Node::head(lin)) else { return false };
        let mut state = file.writes.lock();
        let Some(batch) = state.in_flight.front().filter(|_| !report.is_closed()).cloned() else { return false };
        self.fail_batch(&file, &mut state, &batch, error);
        true
    }

    /// Moves all writes that rely on a lease to the log, whatever their size, because its replay is about to begin.
    pub(crate) fn log_leased_writes(&self) {
        let files: Vec<_> = self.open_files.lock().values().cloned().collect();
        for file in files {
            let mut state = file.writes.lock();
            if !state.is_leased || !self.local.lock().may_lose_lease_on(file.lin) {
                continue;
            }
            self.start_write_back(&file, &mut state, Purpose::Flush);
            let batches: Vec<_> =
                state.unsettled_batches().take_while(|batch| state.must_log(batch)).cloned().collect();
            for batch in batches {
                self.log_batch(&mut self.local.lock(), &mut state, &batch, None);
            }
        }
    }
}
