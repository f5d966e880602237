//! Committing buffered writes.
//!
//! A small buffer of a file under an exclusive lease moves to the change log. Any other becomes a *batch*. A file's batches
//! store their blocks concurrently, and each is published atomically and in order, so a crash or a snapshot always sees a prefix
//! of the file's writes. Under an exclusive lease, the log [publishes](super::leased) them. The stored batches of a
//! [sequential write](super::stream) share one commit.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is committed")]

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::{ClientError, FileUpdate, PATCH_LENGTH_MAX, Parts, Piece, Published, Session, StagedUpdate, concatenate};
use runtime::OnError;
use rustix::io::Errno;
use tokio::sync::oneshot;
use types::{Change, FileExtent, Lin, Outcome, Tail};

use super::stream::Turn;
use super::write::WriteState;
use super::{FileHandle, OpenFile};
use crate::allowance::WriteThrough;
use crate::cache::Stamp;
use crate::fail_stop::Cause;
use crate::lease::Local;
use crate::log::queue::{Body, Record};
use crate::session::Tenure;
use crate::{Error, Node, Requester, Result, Stat, Vfs};

/// The largest buffer that moves to the change log, in bytes and ranges.
const LOGGED_BYTES_MAX: usize = 1 << 20;
const LOGGED_RANGES_MAX: usize = 64;
/// A buffer is committed once its first write is this old.
const BUFFER_AGE_MAX: Duration = Duration::from_millis(750);
pub const WRITE_BACK_INTERVAL: Duration = Duration::from_millis(250);
/// Old buffers are written back in groups, because each needs its memory again while it is encoded and sent. The memory for
/// uncommitted bytes holds this many groups, however many files share it.
const OLD_BUFFER_GROUPS: usize = 8;
/// The next group starts after this time regardless, so that a distant cluster or a stuck file delays it only briefly.
const OLD_BUFFERS_PAUSE_MAX: Duration = Duration::from_millis(100);
/// How long the rest of a partial append may take to arrive.
const APPEND_PART_DELAY: Duration = Duration::from_millis(100);

type Report = oneshot::Sender<Result<()>>;

/// Why a buffer is written back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Flush,
    /// A program waits for it to be durable.
    Sync,
    /// The allowance ends. A write-through may be waiting for its shares, so only accepted writes are awaited.
    EndAllowance,
}

/// Writes that commit together.
#[derive(Clone)]
pub struct Batch {
    /// Its position among the file's batches, starting at 1. A batch that absorbs another takes over its number.
    pub number: u64,
    pub update: FileUpdate,
    pub appending: bool,
    /// The file offsets at which its content-defined chunks end, if the chunker has found them.
    pub(super) chunk_ends: Option<Vec<u64>>,
    pub(super) writer: Option<Requester>,
    /// The newest record of the log when it was started.
    pub(super) follows: u64,
    /// The number of the file's failures before this batch. After another, committing it would leave a gap.
    pub(super) failures: u64,
    /// Set for a single write whose caller waits for the result.
    pub(super) write_through: Option<WriteThrough>,
}

impl Batch {
    /// Returns whether its writes have been acknowledged.
    pub const fn is_accepted(&self) -> bool {
        self.write_through.is_none()
    }
}

/// Returns the records that have the effect of an update.
pub(super) fn records_of(mut update: FileUpdate, requester: Option<Requester>) -> Vec<Record> {
    let lin = update.lin;
    let time = update.mtime;
    let attributes = update.attributes.take().map(|changes| Body::Change(Change::SetAttributes { lin, changes }));
    let record = |body| Record::new(body, time, requester.clone(), vec![lin]);
    std::iter::once(Body::Write(update)).chain(attributes).map(record).collect()
}

impl WriteState {
    /// Returns the number of the last batch that a write-back waits for.
    fn awaited_batch(&self, purpose: Purpose) -> Option<u64> {
        let awaited = self.in_flight.iter().rfind(|batch| batch.is_accepted() || purpose != Purpose::EndAllowance);
        awaited.map(|batch| batch.number)
    }

    /// Returns the batch that a small buffer waits for before it is written back. It could not be published earlier, and meanwhile
    /// collects the writes of others who sync the file (group commit).
    fn batch_ahead(&self, purpose: Purpose) -> Option<u64> {
        let is_small = (1..=PATCH_LENGTH_MAX).contains(&self.buffer.bytes());
        self.awaited_batch(purpose).filter(|_| is_small && purpose != Purpose::EndAllowance)
    }
}

impl OpenFile {
    pub(super) async fn wait_for_batch(&self, number: u64) {
        // The sender is a field of the file, so it cannot have been dropped.
        let _ = self.batches_ended.subscribe().wait_for(|ended| *ended >= number).await;
    }

    /// Returns the batch that has the data of the one with this number, which must not have ended.
    fn batch(&self, number: u64) -> Option<Arc<Batch>> {
        self.writes.lock().in_flight.iter().find(|batch| batch.number >= number).cloned()
    }

    pub(super) fn has_ended(&self, number: u64) -> bool {
        *self.batches_ended.borrow() >= number
    }
}

impl Vfs {
    /// Makes all writes to the file visible to other clients (`close(2)`). In a server, or without an exclusive lease, they are
    /// then durable.
    ///
    /// # Errors
    /// Any write to the file has failed since the handle was opened: `EDQUOT`, `ENOSPC` or `EIO`.
    #[runtime::boxed]
    pub async fn flush(&self, handle: &FileHandle) -> Result<()> {
        if let Some(file) = &handle.file {
            self.write_back(file).await?;
            if self.is_smb_server() {
                self.commit_logged(handle).await?;
            }
        }
        self.check(handle)
    }

    /// Makes all writes to the file, and all earlier changes of this client, durable on a quorum (`fsync(2)`).
    ///
    /// # Errors
    /// As [`Self::flush`] and [`Self::sync_directory`].
    #[runtime::boxed]
    pub async fn sync(&self, handle: &FileHandle) -> Result<()> {
        let Some(file) = &handle.file else { return Ok(()) };
        let written = self.write_back_for(file, Purpose::Sync).await;
        let logged =
            if self.is_smb_server() { self.commit_logged(handle).await } else { self.sync_log(file.lin).await };
        written.and(self.check(handle)).and(logged)
    }

    /// Makes all earlier changes of this client durable, except writes to files that are still open.
    ///
    /// # Errors
    /// The mount has stopped, changes of this user have failed since this was last reported, or the cluster is unreachable.
    pub async fn sync_directory(&self, node: Node) -> Result<()> {
        if self.is_smb_server() { self.drain_changes().await } else { self.sync_log(node.lin).await }
    }

    pub(super) fn check(&self, handle: &FileHandle) -> Result<()> {
        let Some(file) = &handle.file else { return Ok(()) };
        self.check_locks(handle)?;
        file.writes.lock().check(handle)
    }

    /// Flushes a file, if it is open. Returns the latest write-back error since it was first opened, which its handles report too.
    pub async fn write_back_node(&self, node: Node) -> Option<Error> {
        let file = self.open_file(node)?;
        let _ = self.write_back(&file).await;
        file.writes.lock().error
    }

    /// In a server, commits the current user's buffered writes before a removal or a rename. A client that caches handles closes
    /// a copy only after its program has removed the original.
    ///
    /// # Errors
    /// That of an open file of the user, other than `removed`, which has lost writes. Each loss fails one call, so that the user
    /// can still make room.
    pub(crate) async fn commit_possible_copies(&self, removed: Option<Lin>) -> Result<()> {
        if !self.is_smb_server() {
            return Ok(());
        }
        let mut files = self.files_written_by(Requester::current().as_ref().and_then(Requester::user));
        files.retain(|file| Some(file.lin) != removed && file.writes.lock().writer.is_some());
        if files.is_empty() {
            return Ok(());
        }
        let dirty = files.iter().filter(|file| !file.is_idle());
        let write_back = futures::future::try_join_all(dirty.map(|file| self.write_back(file)));
        let committed = Box::pin(self.durably(None, write_back)).await;
        files.iter().find_map(|file| self.take_loss_of_copy(file)).map_or_else(|| committed.map(drop), Err)
    }

    /// Returns the open files whose latest write was a user's.
    pub(super) fn files_written_by(&self, user: Option<u32>) -> Vec<Arc<OpenFile>> {
        let is_own = |file: &&Arc<OpenFile>| file.writes.lock().writer.as_ref().and_then(Requester::user) == user;
        self.open_files.lock().values().filter(is_own).cloned().collect()
    }

    /// Returns whether a file's uncommitted writes must not reach it any more.
    pub(super) fn has_lost_tenure(&self, file: &OpenFile) -> bool {
        self.check_tenure(file.writes.lock().tenure).is_err()
    }

    /// Returns whether this client has removed a file's last name. No other can open it, so its writes meet no conflict.
    async fn is_nameless(&self, file: &OpenFile) -> bool {
        let describe = || self.client.describe(file.lin, Parts::default(), None);
        file.is_unlinked_here() && describe().await.is_ok_and(|inode| inode.attributes.nlink == 0)
    }

    /// Returns the error that has cost a file some writes, unless that loss has been returned before.
    fn take_loss_of_copy(&self, file: &OpenFile) -> Option<Error> {
        let logged = self.local.lock().losses.of(file.lin);
        let mut state = file.writes.lock();
        let error = state.error.or(logged)?;
        let failures = state.failures;
        (state.failures_at_removal.replace(failures) != Some(failures)).then_some(error)
    }

    /// Flushes a file before a program reads its times, as NFS clients do: git and tar rely on the times not changing afterwards.
    /// That is unnecessary if a program has already chosen the modification time.
    pub async fn settle_times(&self, node: Node) {
        let needs_flush = |file: &Arc<OpenFile>| {
            let state = file.writes.lock();
            !state.expects_more && state.attributes.as_ref().is_none_or(|changes| changes.mtime.is_none())
        };
        if let Some(file) = self.open_file(node).filter(needs_flush) {
            let _ = self.write_back(&file).await;
        }
    }

    pub(super) async fn write_back(&self, file: &Arc<OpenFile>) -> Result<()> {
        self.write_back_for(file, Purpose::Flush).await
    }

    /// Writes the buffer back, and waits for all batches of the file. Cancel-safe.
    async fn write_back_for(&self, file: &Arc<OpenFile>, purpose: Purpose) -> Result<()> {
        let (failures, taken, ahead) = {
            let state = file.writes.lock();
            (state.failures, state.buffers_taken, state.batch_ahead(purpose))
        };
        if let Some(number) = ahead {
            file.wait_for_batch(number).await;
        }
        let is_waiting = self.local.lock().log.is_full() && file.writes.lock().buffer.bytes() > 0;
        if is_waiting {
            // If this fails, the log is still full, and the batch that the buffer becomes reports the failure.
            let _ = self.wait_for_room().await;
        }
        let last = {
            let mut state = file.writes.lock();
            // What has been written since another caller took the buffer may wait for company.
            if state.buffers_taken == taken {
                self.start_write_back(file, &mut state, purpose);
            }
            state.awaited_batch(purpose)
        };
        if let Some(number) = last {
            file.wait_for_batch(number).await;
        }
        let state = file.writes.lock();
        state.error.filter(|_| state.failures > failures).map_or(Ok(()), Err)
    }

    /// Moves the buffer to the log, or starts a batch for it.
    pub(super) fn start_write_back(&self, file: &Arc<OpenFile>, state: &mut WriteState, purpose: Purpose) {
        let bytes = state.buffer.bytes();
        if bytes == 0 {
            return;
        }
        // On a slow link, one large record would make the log too long to drain for a recall.
        let logged_max = LOGGED_BYTES_MAX.min(self.client.upload_window() / 2);
        let is_small = bytes <= logged_max && state.buffer.range_count() <= LOGGED_RANGES_MAX;
        let mut update = FileUpdate {
            lin: file.lin,
            // Without it, a small update travels in its commit, which then is all that a sync waits for.
            created_in: state.created_in.take().filter(|_| purpose != Purpose::Sync),
            ranges: mem::take(&mut state.buffer).into_pieces(),
            mtime: state.mtime,
            attributes: state.attributes.take(),
        };
        state.first_write = None;
        state.buffers_taken += 1;
        if is_small && state.in_flight.is_empty() && self.log_write(state, &mut update, purpose).is_some() {
            self.dirty_bytes.fetch_sub(bytes, Ordering::SeqCst);
            return;
        }
        let batch = self.new_batch(state, update);
        self.start_batch(file, state, batch, None);
    }

    /// Numbers a file's next batch, and describes it as one of buffered writes.
    pub(super) fn new_batch(&self, state: &mut WriteState, update: FileUpdate) -> Batch {
        state.batches_started += 1;
        let follows = self.local.lock().log.appended();
        Batch {
            number: state.batches_started,
            follows,
            update,
            appending: state.appending,
            chunk_ends: None,
            writer: state.writer.clone(),
            failures: state.failures,
            write_through: None,
        }
    }

    /// Applies an update to the leased tree and appends it to the log, if it can be. Otherwise leaves it unchanged.
    fn log_write(&self, state: &WriteState, update: &mut FileUpdate, purpose: Purpose) -> Option<()> {
        let lin = update.lin;
        self.check_tenure(state.tenure).ok()?;
        // Such a buffer goes to the log even if the lease has run out. If it was revoked, the replay then finds any conflict.
        let local = if state.is_leased { Some(self.local.lock()) } else { self.leases() };
        let mut local = local.filter(|local| !local.log.is_full())?;
        let file = local.tree.owned(lin).filter(|file| !local.tree.may_lose_privileges(file))?;
        if let Some(writer) = state.writer.as_ref().filter(|writer| writer.is_confined()) {
            // The export may have become read-only since. The allowance that covered the writes outlasts that.
            let export = local.attachment.as_ref()?;
            let who = export.effective(writer.credentials.clone());
            self.is_known_as_listed(&who, types::Permissions::WRITE).then_some(())?;
            who.may_access_data(file, self.cached_acl(file)?.as_ref(), types::Permissions::WRITE).then_some(())?;
        }
        let version = self.version(file);
        let size = file.size;
        if let (true, [piece]) = (state.appending, update.ranges.as_mut_slice()) {
            piece.offset = size;
        }
        let fills_file = matches!(update.ranges.as_slice(), [piece] if piece.range() == (0..size));
        let is_first = size == 0 || (update.created_in.is_some() && fills_file);
        update.created_in =
            local.tree.covered(lin).map(|file| file.directory).filter(|_| is_first && purpose != Purpose::Sync);
        let written: Vec<_> = update.ranges.iter().map(Piece::range).collect();
        let time = state.changed;
        local.tree.write(lin, &written, update.mtime, time)?;
        let tail = |piece: &Piece| FileExtent::Tail(Tail { offset: piece.offset, bytes: piece.bytes.clone() });
        self.extents.write(lin, version, &update.ranges.iter().map(tail).collect::<Vec<_>>());
        let body = Body::Write(FileUpdate { attributes: None, ..update.clone() });
        let record = |body| Record::new(body, time, state.writer.clone(), vec![lin]);
        self.append_record(&mut local, Record { is_append: state.appending, ..record(body) });
        if let Some(changes) = update.attributes.take() {
            let change = Change::SetAttributes { lin, changes };
            local.tree.apply(&change, time);
            self.append_record(&mut local, record(Body::Change(change)));
        }
        Some(())
    }

    /// Commits a single write. Its failure loses nothing that has been acknowledged, so it does not affect the file's handles.
    pub(super) async fn write_through(
        &self,
        file: &Arc<OpenFile>,
        tenure: Tenure,
        piece: Piece,
        appending: bool,
        charged_bytes: u64,
    ) -> Result<()> {
        let write_through = Some(self.prepare_write_through(charged_bytes).await);
        self.drain_log_before_change().await?;
        let (sender, result) = oneshot::channel();
        {
            let mut state = file.writes.lock();
            self.sessions.ensure_open()?;
            // Writes that were accepted meanwhile must not wait for this one.
            self.start_write_back(file, &mut state, Purpose::Flush);
            state.admit(tenure);
            self.dirty_bytes.fetch_add(piece.bytes.len(), Ordering::SeqCst);
            state.mtime = self.now();
            state.changed = state.mtime;
            let created_in = state.created_in.take();
            let update =
                FileUpdate { lin: file.lin, created_in, ranges: vec![piece], mtime: state.mtime, attributes: None };
            let writer = Requester::current();
            let batch = Batch { appending, writer, write_through, ..self.new_batch(&mut state, update) };
            self.start_batch(file, &mut state, batch, Some(sender));
        }
        result.await.unwrap_or(Err(Errno::IO.into()))
    }

    /// Commits a batch in the background. If that fails and nobody takes the result, see [`Self::fail_batch`].
    pub(super) fn start_batch(
        &self,
        file: &Arc<OpenFile>,
        state: &mut WriteState,
        batch: Batch,
        report: Option<Report>,
    ) {
        let (number, writer) = (batch.number, batch.writer.clone());
        state.in_flight.push_back(Arc::new(batch));
        let vfs = self.shared();
        let file = Arc::clone(file);
        self.tasks.spawn("write-back", OnError::Log, async move {
            let started = vfs.attributes.stamp();
            let result = Requester::scope_of(writer, Box::pin(vfs.commit_batch(&file, number))).await;
            file.wait_for_batch(number - 1).await;
            let mut state = file.writes.lock();
            // A predecessor that has absorbed the batch has ended it too.
            let Some(batch) = state.in_flight.front().filter(|_| !file.has_ended(number)).cloned() else { return };
            // Before the batch leaves `in_flight`, so that no reader combines stale cache entries with a clean state.
            let is_cached =
                matches!(&result, Ok(Some(published)) if vfs.learn_write(&batch, published, started).is_some());
            if !is_cached {
                vfs.invalidate(file.lin);
            }
            state.in_flight.pop_front();
            vfs.dirty_bytes.fetch_sub(batch.update.length(), Ordering::SeqCst);
            match (result.map(drop), report) {
                (result, Some(report)) => drop(report.send(result)),
                (Err(error), None) if state.failures == batch.failures && !state.is_logged(&batch) => {
                    vfs.fail_batch(&file, &mut state, &batch, error)
                }
                _ => {}
            }
            file.batches_ended.send_replace(batch.number);
        });
    }

    /// Deals with a batch that could not be committed, and with the file's later writes. A mount rescues them. A gateway drops
    /// them, as the Linux page cache does. The file's handles report the error.
    pub(super) fn fail_batch(&self, file: &OpenFile, state: &mut WriteState, batch: &Batch, error: Error) {
        tracing::error!(lin = %file.lin, bytes = batch.update.length(), %error, "write-back failed");
        let mut records = records_of(batch.update.clone(), batch.writer.clone());
        records.extend(self.take_uncommitted(file.lin, state, error));
        self.discard_cached_data();
        // A stateless server has its clients write the data again. The data of a deleted file is not needed.
        let is_deleted = error.0 == Errno::STALE && (file.is_unlinked_here() || !self.can_rescue());
        if file.is_stateless() || is_deleted {
            return;
        }
        let cause = Cause { error, text: format!("cannot commit buffered writes: {error}") };
        // A refusal concerns only this file, whose `close` and `fsync` report it. So does its removal, or its move out of the export.
        if ![Errno::DQUOT, Errno::NOSPC, Errno::ACCESS, Errno::PERM, Errno::STALE].contains(&error.0) {
            self.stop(&cause);
        }
        self.rescue_writes(records, &cause);
    }

    /// Makes a file's handles and batches fail, and returns its uncommitted writes that the log does not have, in order.
    /// Committing them would leave a gap where earlier ones belong.
    pub(crate) fn take_uncommitted(&self, lin: Lin, state: &mut WriteState, error: Error) -> Vec<Record> {
        let batches = state.unsettled_batches();
        let mut records: Vec<_> =
            batches.flat_map(|batch| records_of(batch.update.clone(), batch.writer.clone())).collect();
        let buffer = mem::take(&mut state.buffer);
        let attributes = state.attributes.take();
        if buffer.bytes() > 0 {
            self.dirty_bytes.fetch_sub(buffer.bytes(), Ordering::SeqCst);
            let ranges = buffer.into_pieces();
            let update = FileUpdate { lin, created_in: None, ranges, mtime: state.mtime, attributes };
            records.extend(records_of(update, state.writer.clone()));
        }
        self.remember_owner(lin, state.owner);
        state.failures += 1;
        state.error = Some(error);
        state.first_write = None;
        records
    }

    /// Returns `None` if the extents are unknown, as after an append or a replay.
    async fn commit_batch(&self, file: &OpenFile, number: u64) -> Result<Option<Published>> {
        // The log may create the file. Its later records include the earlier batches, which must not hold up the upload.
        let follows = file.writes.lock().in_flight.front().map(|oldest| oldest.follows);
        self.wait_for_log(|_| follows).await?;
        let commit = |session: Session| self.commit_batch_in(session, file, number);
        let first_session = self.sessions.id();
        let result = self.sessions.run(commit).await;
        // It is unknown whether the expired session has committed the batch, but only an append would take effect twice.
        let is_append = file.batch(number).is_some_and(|batch| batch.appending);
        let may_repeat = !is_append || self.has_lost_tenure(file);
        if result.is_err() && self.sessions.id() != first_session && may_repeat && self.can_rescue() {
            return self.sessions.run(commit).await.flatten();
        }
        result.flatten()
    }

    async fn commit_batch_in(
        &self,
        session: Session,
        file: &OpenFile,
        number: u64,
    ) -> Result<Result<Option<Published>>, ClientError> {
        let Some(batch) = file.batch(number) else { return Ok(Ok(None)) };
        let is_replayed = file.writes.lock().is_logged(&batch);
        let staged = match (batch.appending || is_replayed, &batch.chunk_ends) {
            (true, _) => None,
            (false, Some(ends)) => Some(session.stage_chunks(batch.update.clone(), ends.clone()).await?),
            (false, None) => session.stage(vec![batch.update.clone()]).await?.pop(),
        };
        let Some(Turn { batch, mut staged }) = file.wait_for_turn(number, session.id(), staged).await else {
            return Ok(Ok(None));
        };
        let batch = &*batch;
        let logged = self.log_oldest_batch(file, batch, session.id(), &mut staged);
        let may_bypass = if logged.is_some() { Ok(false) } else { self.bypass_log(file, batch).await };
        let published = match (may_bypass, staged) {
            (Err(error), _) => return Ok(Err(error)),
            // An outage does not fail a batch that is in the log, because the log outlasts that.
            (Ok(false), _) => self.drain_changes_to(file.lin).await.ok().and_then(|()| logged?.try_recv().ok()),
            (Ok(true), _) if self.has_lost_tenure(file) && !Box::pin(self.is_nameless(file)).await => {
                return Ok(Box::pin(self.divert_batch(file, &batch.update)).await.map(|()| None));
            }
            (Ok(true), Some(staged)) => Some(session.publish_update(staged).await?),
            (Ok(true), None) => {
                // Separate appends would let those of other clients come between the parts of one write.
                session.append(file.lin, concatenate(&batch.update.ranges)).await?;
                None
            }
        };
        Ok(Ok(published))
    }

    /// Updates the caches after a batch that was begun at `started`. Returns `None` if they must be discarded instead.
    fn learn_write(&self, batch: &Batch, published: &Published, started: Stamp) -> Option<()> {
        if batch.update.attributes.is_some() {
            return None;
        }
        let local = &mut self.local.lock();
        self.learn_leased_write(local, batch, published, started)
            .or_else(|| self.learn_revision(local, published, started))
    }

    /// Applies a write to the cached version, if a lease has kept other clients from changing the file since `started`.
    fn learn_leased_write(
        &self,
        local: &mut Local,
        batch: &Batch,
        published: &Published,
        started: Stamp,
    ) -> Option<()> {
        let lin = batch.update.lin;
        if started.precedes(local.tree.covering(lin)?.since) {
            return None;
        }
        let written: Vec<_> = batch.update.ranges.iter().map(Piece::range).collect();
        local.tree.write(lin, &written, published.attributes.mtime, published.attributes.ctime)?;
        if local.log.pending(lin).is_none() {
            local.tree.limit_allocated(&published.attributes);
        }
        self.attributes.invalidate(lin);
        self.extents.write(lin, self.version(local.tree.attributes(lin)?), &published.extents);
        Some(())
    }

    /// Moves the caches to the revision that a write has made, so that the next write or read needs no request for either.
    fn learn_revision(&self, local: &mut Local, published: &Published, started: Stamp) -> Option<()> {
        let lin = published.attributes.lin;
        let previous = published.previous.filter(|_| local.log.pending(lin).is_none())?;
        let version = self.version(&published.attributes);
        self.extents.advance(lin, version.at(previous), version, &published.extents);
        local.tree.forget_attributes(lin);
        match local.tree.covered(lin) {
            Some(_) => self.attributes.invalidate(lin),
            None => self.attributes.replace(Node::head(lin), started, published.attributes.clone()),
        }
        Some(())
    }

    /// Updates the caches once the log has committed a write to a large file, unless later changes are still in the log.
    ///
    /// The extent map then refers to the blocks instead of keeping the bytes, which would soon make it too large to keep.
    pub(crate) fn learn_logged_write(&self, local: &mut Local, staged: &StagedUpdate, outcome: &Outcome) {
        let Outcome::Written { attributes, .. } = outcome else { return };
        let lin = attributes.lin;
        if attributes.size <= LOGGED_BYTES_MAX as u64 || local.log.pending(lin).is_some() {
            return;
        }
        local.tree.limit_allocated(attributes);
        if let Some(file) = local.tree.attributes(lin) {
            let mut blocks = staged.extents();
            blocks.retain(|extent| matches!(extent, FileExtent::Block(_)));
            if !blocks.is_empty() {
                self.extents.write(lin, self.version(file), &blocks);
            }
        }
    }

    /// Waits for a batch that is being published, if only that may separate the cached extents from those of `stat`. A reader can
    /// learn the batch's revision before its writer does.
    pub(super) async fn await_own_revision(&self, stat: &Stat) {
        let Some(file) = self.open_file(stat.node).filter(|_| self.extents.is_behind(stat.node, stat.version)) else {
            return;
        };
        let number = file.writes.lock().last_bypassing;
        file.wait_for_batch(number).await;
    }

    /// Commits the buffers of all files, and the log.
    ///
    /// # Errors
    /// Those of [`Self::sync`].
    #[runtime::boxed]
    pub async fn flush_all(&self) -> Result<()> {
        self.flush_all_for(Purpose::Flush).await
    }

    pub(crate) async fn flush_all_for(&self, purpose: Purpose) -> Result<()> {
        let files: Vec<_> = self.open_files.lock().values().filter(|file| file.pending().is_some()).cloned().collect();
        let writes: Vec<_> = files.iter().map(|file| self.write_back_for(file, purpose)).collect();
        let written = futures::future::join_all(writes).await;
        let drained = self.drain_log().await;
        written.into_iter().collect::<Result<()>>().and(drained)
    }

    pub(crate) async fn write_back_old_buffers(self: Arc<Self>) {
        let files: Vec<_> = self.open_files.lock().values().cloned().collect();
        let group_bytes_max = self.dirty_bytes_max() / OLD_BUFFER_GROUPS;
        let mut started = Vec::new();
        let mut group_bytes = 0;
        for file in &files {
            let bytes = file.writes.lock().buffer.bytes();
            let Some(number) = self.write_back_if_old(file) else { continue };
            started.push(file.wait_for_batch(number));
            group_bytes += bytes;
            if group_bytes >= group_bytes_max {
                group_bytes = 0;
                let group = futures::future::join_all(mem::take(&mut started));
                let _ = self.clock.timeout(OLD_BUFFERS_PAUSE_MAX, group).await;
            }
        }
    }

    /// Returns the number of the batch that it has started, if any.
    fn write_back_if_old(&self, file: &Arc<OpenFile>) -> Option<u64> {
        let now = self.clock.now();
        let mut state = file.writes.lock();
        let is_old = state.first_write.is_some_and(|first| first + BUFFER_AGE_MAX <= now);
        let is_partial = state.expects_more && state.last_write.is_some_and(|last| now < last + APPEND_PART_DELAY);
        if !is_old || is_partial || state.is_writing_back() {
            return None;
        }
        self.start_write_back(file, &mut state, Purpose::Flush);
        state.awaited_batch(Purpose::Flush)
    }
}

#[cfg(test)]
mod tests {
    use types::Timestamp;

    use super::*;
    use crate::file::WriteMode;

    fn batch(number: u64, write_through: Option<WriteThrough>) -> Arc<Batch> {
        let ranges = vec![Piece { offset: 0, bytes: "data".into() }];
        Arc::new(Batch {
            number,
            follows: 0,
            update: FileUpdate { lin: Lin(2), created_in: None, ranges, mtime: Timestamp::default(), attributes: None },
            appending: false,
            chunk_ends: None,
            writer: None,
            failures: 0,
            write_through,
        })
    }

    #[test]
    fn batches_that_the_log_has_are_not_rescued_a_second_time() {
        let in_flight = [batch(1, None), batch(2, None), batch(3, Some(Arc::new(4)))].into();
        let mut state = WriteState { in_flight, last_logged: 1, ..WriteState::default() };
        assert_eq!(state.unsettled_batches().map(|batch| batch.number).collect::<Vec<_>>(), [2, 3]);
        state.failures += 1;
        assert_eq!(state.unsettled_batches().count(), 0);
    }

    #[test]
    fn end_of_an_allowance_does_not_wait_for_a_write_through() {
        let mut state = WriteState::default();
        state.in_flight.push_back(batch(1, None));
        assert!(state.can_combine(WriteMode::At(0)));
        state.in_flight.push_back(batch(2, Some(Arc::new(4))));
        assert_eq!(state.awaited_batch(Purpose::Flush), Some(2));
        assert_eq!(state.awaited_batch(Purpose::EndAllowance), Some(1));
        assert!(!state.can_combine(WriteMode::At(0)), "an accepted write would wait for it");
    }
}
