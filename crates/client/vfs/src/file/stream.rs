//! Cutting a sequential write into batches at content-defined boundaries, and publishing those together.
//!
//! The *chunker* searches a full buffer for boundaries on a blocking thread, while the writer continues. The bytes stay in the buffer
//! meanwhile, so reads, flushes, replays and rescues find them there, and none of them waits for the chunker. If one of them takes the
//! buffer, the chunker's result is dropped. The buffer begins at a boundary, so whoever stores it finds the same ones.

use std::sync::Arc;

use client::{FileUpdate, Piece, StagedUpdate, UPDATE_RANGES_MAX};
use runtime::metrics::CpuTimer;
use runtime::{OnError, blocking};
use types::SessionId;

use super::OpenFile;
use super::write::WriteState;
use super::write_back::{Batch, Purpose};
use crate::Vfs;

/// The stored blocks of a batch that waits for its predecessors.
pub(super) struct Waiting {
    session: SessionId,
    staged: StagedUpdate,
}

/// The oldest batch of a file, which may be published now.
pub(super) struct Turn {
    pub(super) batch: Arc<Batch>,
    pub(super) staged: Option<StagedUpdate>,
}

impl WriteState {
    /// Returns whether a part of the buffer can become a batch by itself.
    fn can_be_cut(&self) -> bool {
        !self.appending && self.attributes.is_none() && self.buffer.range_count() < UPDATE_RANGES_MAX
    }

    /// Joins the oldest batch, whose blocks are `staged`, with the next, if that continues its stream and is stored in the same
    /// session. Returns whether it did.
    fn absorb_next_batch(&mut self, session: SessionId, staged: &mut StagedUpdate) -> bool {
        let (Some(first), Some(next)) = (self.in_flight.front(), self.in_flight.get(1)) else { return false };
        let shares_fate = first.chunk_ends.is_some()
            && !self.is_logged(first)
            && first.failures == self.failures
            && next.is_accepted()
            && next.writer == first.writer;
        let waiting = self.waiting.get_mut(&next.number).filter(|waiting| shares_fate && waiting.session == session);
        if !waiting.is_some_and(|waiting| staged.absorb(&mut waiting.staged)) {
            return false;
        }
        self.waiting.remove(&next.number);
        let ends = first.chunk_ends.as_deref().zip(next.chunk_ends.as_deref());
        let chunk_ends = ends.map(|(earlier, later)| [earlier, later].concat());
        let joined = Batch { update: staged.update().clone(), chunk_ends, ..Batch::clone(next) };
        self.in_flight.drain(..2);
        self.in_flight.push_front(Arc::new(joined));
        true
    }
}

impl OpenFile {
    /// Waits until a batch is the oldest, and lets it absorb its stored successors. Returns `None` if it has been absorbed itself,
    /// and so has ended.
    pub(super) async fn wait_for_turn(
        &self,
        number: u64,
        session: SessionId,
        staged: Option<StagedUpdate>,
    ) -> Option<Turn> {
        self.writes.lock().waiting.extend(staged.map(|staged| (number, Waiting { session, staged })));
        self.wait_for_batch(number - 1).await;
        let mut state = self.writes.lock();
        if self.has_ended(number) {
            return None;
        }
        let mut staged = state.waiting.remove(&number).map(|waiting| waiting.staged);
        if let Some(staged) = &mut staged {
            while state.absorb_next_batch(session, staged) {}
        }
        Some(Turn { batch: Arc::clone(state.in_flight.front()?), staged })
    }
}

impl Vfs {
    /// Starts to write back a buffer if it is full. The unfinished chunk of a sequential write stays in it, so that the file is cut
    /// into the same blocks as any other copy of it. So do a few writes that have overtaken their predecessors.
    pub(super) fn write_back_if_full(&self, file: &Arc<OpenFile>, state: &mut WriteState) {
        if !state.is_full() || (state.is_chunking && state.can_be_cut()) {
            return;
        }
        let stream = if state.can_be_cut() { state.buffer.seal_stream() } else { None };
        let Some(stream) = stream else { return self.start_write_back(file, state, Purpose::Flush) };
        state.is_chunking = true;
        self.tasks.spawn("chunker", OnError::Log, self.shared().chunk(Arc::clone(file), stream));
    }

    async fn chunk(self: Arc<Self>, file: Arc<OpenFile>, stream: Vec<Piece>) {
        let start = stream.first().map_or(0, |first| first.offset);
        let session = self.sessions.current();
        let ends = blocking(move || {
            // This stage is serial for a file, so the benchmarks read its CPU time from the log.
            let timer = CpuTimer::default();
            let ends = timer.time(|| session.chunk_ends(&stream));
            tracing::debug!(cpu_seconds = timer.seconds(), "chunked a buffer");
            ends
        });
        let ends = ends.await;
        let mut state = file.writes.lock();
        state.is_chunking = false;
        let end = ends.last().copied().filter(|_| state.can_be_cut());
        match end.and_then(|end| state.buffer.take_sealed(&(start..end))) {
            Some(ranges) => {
                self.start_chunked_batch(&file, &mut state, ranges, ends);
                self.write_back_if_full(&file, &mut state);
            }
            // A writer that keeps overwriting the buffer could defeat every further attempt too.
            None if state.is_full() => self.start_write_back(&file, &mut state, Purpose::Flush),
            None => {}
        }
        file.chunked.send_replace(());
    }

    fn start_chunked_batch(&self, file: &Arc<OpenFile>, state: &mut WriteState, ranges: Vec<Piece>, ends: Vec<u64>) {
        let created_in = state.created_in.take();
        let update = FileUpdate { lin: file.lin, created_in, ranges, mtime: state.mtime, attributes: None };
        state.first_write = state.last_write.filter(|_| state.buffer.bytes() > 0);
        let batch = Batch { chunk_ends: Some(ends), ..self.new_batch(state, update) };
        self.start_batch(file, state, batch, None);
    }
}
