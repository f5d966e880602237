//! Fetches, decrypts and writes a window's data.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use repo::{Backup, BlockRow, ExtentRecord, Fallback, RepoError};
use types::ErrorKind;

use super::Restore;
use super::open_file::{OpenFile, OpenWindow, Sink};
use crate::RestoreError;
use crate::plan::{Piece, Range, Slot, ranges, ranges_of};
use crate::report::PathFault;

/// One attempt to read pieces of a window, from one repository.
struct Pass {
    backup: Backup,
    sinks: Arc<Vec<Sink>>,
    /// The pieces whose blocks it could not read.
    lost: Mutex<Vec<(Piece, PathFault)>>,
}

impl Pass {
    fn lose<'a>(&self, pieces: impl IntoIterator<Item = &'a Piece>, error: &RepoError) {
        let failure = PathFault::repository(error);
        self.lost.lock().extend(pieces.into_iter().map(|piece| (*piece, failure.clone())));
    }
}

impl Restore {
    /// Fetches and writes the data of a window, in (object, offset) order. Returns the files that end in it.
    pub(super) async fn fill(self: &Arc<Self>, window: OpenWindow) -> Result<Vec<OpenFile>, RestoreError> {
        let ranges = ranges(&window.parts, &self.options);
        let sinks = Arc::new(window.sinks);
        let mut lost = self.read(self.backup.clone(), ranges, Arc::clone(&sinks)).await?;
        for fallback in &self.options.fallbacks {
            lost = Box::pin(self.recover(fallback, lost, Arc::clone(&sinks))).await?;
        }
        for (piece, failure) in lost {
            sinks.get(piece.part).into_iter().for_each(|sink| sink.fail(failure.clone()));
        }
        Ok(window.files)
    }

    /// Writes those of the `lost` pieces that another repository has (docs/protocols.md#independent-copies). Returns
    /// the rest.
    async fn recover(
        self: &Arc<Self>,
        fallback: &Fallback,
        mut lost: Vec<(Piece, PathFault)>,
        sinks: Arc<Vec<Sink>>,
    ) -> Result<Vec<(Piece, PathFault)>, RestoreError> {
        let digests: BTreeSet<_> = lost.iter().map(|(piece, _)| piece.extent.digest).collect();
        // A fallback whose tables are unreadable is as good as one without the blocks.
        let found = fallback.locate(&self.keys, &digests).await.unwrap_or_default();
        let mut pieces = Vec::new();
        for (piece, _) in &lost {
            let Some(&BlockRow { digest, location }) = found.get(&piece.extent.digest) else { continue };
            pieces.push(Piece { extent: ExtentRecord { digest, location, ..piece.extent }, ..*piece });
        }
        let failed = self.read(fallback.reader.clone(), ranges_of(pieces, &self.options), sinks).await?;
        let failed: BTreeSet<_> = failed.into_iter().map(|(piece, _)| (piece.part, piece.offset)).collect();
        let before = lost.len();
        lost.retain(|(piece, _)| {
            !found.contains_key(&piece.extent.digest) || failed.contains(&(piece.part, piece.offset))
        });
        self.report().extents_recovered += (before - lost.len()) as u64;
        Ok(lost)
    }

    /// Fetches and writes ranges. Returns the pieces whose blocks are damaged, missing or archived.
    async fn read(
        self: &Arc<Self>,
        backup: Backup,
        ranges: Vec<Range>,
        sinks: Arc<Vec<Sink>>,
    ) -> Result<Vec<(Piece, PathFault)>, RestoreError> {
        let pass = Arc::new(Pass { backup, sinks, lost: Mutex::default() });
        let reads = stream::iter(ranges).map(|range| (range, Arc::clone(&pass))).map(|(range, pass)| async move {
            let length = (range.end - range.start).min(self.options.read_bytes_max.into()) as u32;
            let _read = self.reads.acquire().await.expect("the semaphore is never closed");
            let _bytes = self.read_bytes.acquire_many(length).await.expect("the semaphore is never closed");
            Arc::clone(self).fill_range(range, pass).await
        });
        reads.buffer_unordered(self.options.reads_max).try_collect::<()>().await?;
        let lost = std::mem::take(&mut *pass.lost.lock());
        Ok(lost)
    }

    /// Restores one range. If the object is truncated, retries slot by slot to salvage the rest.
    async fn fill_range(self: Arc<Self>, range: Range, pass: Arc<Pass>) -> Result<(), RestoreError> {
        let error = match pass.backup.fetch(range.object, range.start..range.end).await {
            Ok(fetched) => return self.fill_from(range, fetched, pass).await,
            Err(error) => match error.archived_object() {
                // Carry on, so that one restore finds every object to thaw.
                Some(name) => {
                    self.report().archived_objects.insert(name.to_owned());
                    error
                }
                None => abort_unless_corrupt(error)?,
            },
        };
        if range.slots.len() < 2 || !matches!(error, RepoError::Damaged { .. }) {
            pass.lose(range.slots.iter().flat_map(|slot| &slot.pieces), &error);
            return Ok(());
        }
        for slot in range.slots {
            let object = range.object;
            let start = slot.location.slot_offset;
            let end = start.saturating_add(u64::from(slot.location.slot_length));
            match pass.backup.fetch(object, start..end).await {
                Ok(fetched) => {
                    let range = Range { object, start, end, slots: vec![slot] };
                    Arc::clone(&self).fill_from(range, fetched, Arc::clone(&pass)).await?;
                }
                Err(error) => pass.lose(&slot.pieces, &abort_unless_corrupt(error)?),
            }
        }
        Ok(())
    }

    /// Decodes and writes a fetched range.
    async fn fill_from(self: Arc<Self>, range: Range, fetched: Bytes, pass: Arc<Pass>) -> Result<(), RestoreError> {
        self.count_fetched(fetched.len() as u64);
        // Decryption, decoding and writing are CPU- and disk-bound. The inner futures only await the object's row and
        // key, which are cached after the first slot.
        runtime::blocking(move || {
            range.slots.iter().try_for_each(|slot| {
                let filled = futures::executor::block_on(self.fill_slot(slot, range.start, &fetched, &pass))?;
                filled.or_else(|error| {
                    pass.lose(&slot.pieces, &abort_unless_corrupt(error)?);
                    Ok(())
                })
            })
        })
        .await
    }

    fn count_fetched(&self, bytes: u64) {
        let mut report = self.report();
        report.requests += 1;
        report.bytes_fetched += bytes;
    }

    /// Writes the pieces of a slot. The inner error affects only this slot.
    async fn fill_slot(
        &self,
        slot: &Slot,
        start: u64,
        fetched: &Bytes,
        pass: &Pass,
    ) -> Result<Result<(), RepoError>, RestoreError> {
        let location = slot.location;
        let from = usize::try_from(location.slot_offset.saturating_sub(start)).unwrap_or(usize::MAX);
        let sealed = fetched.get(from..from.saturating_add(location.slot_length as usize)).unwrap_or_default();
        let opened = match pass.backup.open_slot(&location, sealed).await {
            Ok(opened) => opened,
            Err(error) => return Ok(Err(error)),
        };
        // Consecutive pieces of the same block are decoded once.
        let mut decoded: Option<(repo::KeyedDigest, Bytes)> = None;
        for piece in &slot.pieces {
            let Some(file) = pass.sinks.get(piece.part) else { continue };
            let cached = decoded.as_ref().filter(|(digest, _)| *digest == piece.extent.digest);
            let block = match cached {
                Some((_, block)) => Ok(block.clone()),
                None => pass.backup.member(&opened, &piece.extent.location, &piece.extent.digest).await,
            };
            match block {
                Ok(block) => {
                    self.write(file, piece, &block)?;
                    decoded = Some((piece.extent.digest, block));
                }
                Err(error) => pass.lose([piece], &abort_unless_corrupt(error)?),
            }
        }
        Ok(Ok(()))
    }

    fn write(&self, file: &Sink, piece: &Piece, block: &Bytes) -> Result<(), RestoreError> {
        let from = piece.extent.block_offset as usize;
        let Some(bytes) = block.get(from..from.saturating_add(piece.extent.length as usize)) else {
            file.fail(PathFault::tables("an extent ends past the end of its block"));
            return Ok(());
        };
        self.write_extent(file, bytes, piece.offset)
    }
}

/// Returns corruption errors, which fail only the affected files. Any other repository error aborts the restore.
fn abort_unless_corrupt(error: RepoError) -> Result<RepoError, RestoreError> {
    if error.kind() == ErrorKind::Corrupt { Ok(error) } else { Err(error.into()) }
}
