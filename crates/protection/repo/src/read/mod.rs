//! Reads blocks from a repository, and those that it has lost from others
//! (docs/protocols/protection-backups.md#independent-copies).
//!
//! Reads are sorted by object and offset, and merged. Every block is verified against its digest. Damage affects only
//! the blocks concerned, and counts only if a second read finds it too. Any other error ends the read.

mod fallback;
mod ranges;

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use runtime::blocking;
use tokio::sync::Semaphore;

pub use self::fallback::Fallback;
use self::ranges::{Range, Slot, Wanted, ranges};
use crate::{Backup, BlockRow, KeyedDigest, MemberCodec, ObjectKey, RepoError, Result};

/// How a [`BlockReader`] uses requests and memory. Lengths are in bytes.
#[derive(Clone, Copy, Debug)]
pub struct ReadOptions {
    /// The longest range read with one request, unless a single slot is longer.
    pub range_length: u64,
    /// The longest gap between two slots that is read to save a request.
    pub gap_length: u64,
    /// Ranges being fetched or consumed concurrently.
    pub reads_max: usize,
    /// The total length of those ranges.
    pub read_bytes_max: u32,
}

impl Default for ReadOptions {
    fn default() -> Self {
        Self { range_length: 16 << 20, gap_length: 256 << 10, reads_max: 8, read_bytes_max: 160 << 20 }
    }
}

impl ReadOptions {
    /// Returns the length in bytes of each request that reading some blocks takes.
    pub fn requests(&self, blocks: &[BlockRow]) -> Vec<u64> {
        let ranges = ranges(blocks.iter().copied().enumerate(), self);
        ranges.iter().map(|range| range.bytes.end - range.bytes.start).collect()
    }
}

/// A verified block. Its bytes may keep their whole slot in memory.
pub struct Block {
    /// The content.
    pub plain: Bytes,
    /// The content in the block store's encoding, if the repository holds it so.
    pub stored: Option<Bytes>,
}

/// What a read could not get, and what it cost.
#[derive(Debug, Default)]
pub struct ReadOutcome {
    /// The indices of the blocks that no repository supplied, by the first one's reason: damaged, missing or archived.
    pub lost: Vec<(RepoError, Vec<usize>)>,
    /// Why a fallback that may have some of those was unusable.
    pub fallback_error: Option<RepoError>,
    /// The number of blocks that fallbacks supplied.
    pub recovered: u64,
    /// The range requests that succeeded.
    pub requests: u64,
    /// The bytes that they returned.
    pub bytes_fetched: u64,
}

/// Reads the blocks of one backup. Its limits apply to all concurrent reads together.
pub struct BlockReader {
    source: Backup,
    fallbacks: Vec<Fallback>,
    options: ReadOptions,
    reads: Semaphore,
    read_bytes: Semaphore,
}

/// Receives a block and its index.
type Consumer = dyn Fn(usize, &Block) -> Result<(), Abort> + Send + Sync;

/// The state of one read, which its threads share.
struct Read {
    consume: Box<Consumer>,
    /// The blocks that have not been consumed.
    pending: Mutex<Vec<bool>>,
    outcome: Mutex<ReadOutcome>,
}

/// Why reading from one repository ended early.
#[derive(derive_more::From)]
enum Abort {
    #[from]
    Repository(RepoError),
    /// The consumer's error. Its type is hidden, so that reading is compiled once for all consumers.
    Consumer(Box<dyn Any + Send>),
}

impl BlockReader {
    /// Creates a reader that tries `fallbacks` in order.
    pub fn new(source: Backup, fallbacks: Vec<Fallback>, options: ReadOptions) -> Self {
        let reads = Semaphore::new(options.reads_max);
        let read_bytes = Semaphore::new(options.read_bytes_max as usize);
        Self { source, fallbacks, options, reads, read_bytes }
    }

    /// Calls `consume` once for each of `blocks` that is readable, with its index, in any order and on blocking threads.
    pub async fn read<E: From<RepoError> + Send + 'static>(
        &self,
        blocks: Vec<BlockRow>,
        consume: impl Fn(usize, &Block) -> Result<(), E> + Send + Sync + 'static,
    ) -> Result<ReadOutcome, E> {
        let consume =
            move |index: usize, block: &Block| consume(index, block).map_err(|error| Abort::Consumer(Box::new(error)));
        let pending = Mutex::new(vec![true; blocks.len()]);
        let read = Arc::new(Read { consume: Box::new(consume), pending, outcome: Mutex::default() });
        Box::pin(self.read_all(blocks, read)).await.map_err(|abort| match abort {
            Abort::Repository(error) => E::from(error),
            Abort::Consumer(error) => *error.downcast::<E>().expect("the consumer returns this type"),
        })
    }

    async fn read_all(&self, blocks: Vec<BlockRow>, read: Arc<Read>) -> Result<ReadOutcome, Abort> {
        Box::pin(self.read_from(None, read.remaining(&blocks), &read)).await?;
        let mut lost = std::mem::take(&mut read.outcome.lock().lost);
        let lost_by_source = read.remaining(&blocks).len();
        let mut fallback_error = None;
        for fallback in &self.fallbacks {
            match Box::pin(self.recover(fallback, read.remaining(&blocks), &read)).await {
                Err(abort @ Abort::Consumer(_)) => return Err(abort),
                // A fallback whose tables are damaged is as good as one without the blocks.
                Err(Abort::Repository(error)) if !error.is_damage() => fallback_error = Some(error),
                _ => {}
            }
        }
        let remaining: BTreeSet<usize> = read.remaining(&blocks).into_iter().map(|(index, _)| index).collect();
        lost.retain_mut(|(_, indices)| {
            indices.retain(|index| remaining.contains(index));
            !indices.is_empty()
        });
        // The source can still supply what it has archived, so only damage depends on a fallback.
        let damaged: BTreeSet<usize> =
            lost.iter().filter(|(error, _)| error.is_damage()).flat_map(|(_, indices)| indices).copied().collect();
        let archived = std::mem::take(&mut read.outcome.lock().lost).into_iter().find(|(error, indices)| {
            error.archived_object().is_some() && indices.iter().any(|index| damaged.contains(index))
        });
        let fallback_error = fallback_error.or(archived.map(|(error, _)| error)).filter(|_| !damaged.is_empty());
        let recovered = (lost_by_source - remaining.len()) as u64;
        let costs = std::mem::take(&mut *read.outcome.lock());
        Ok(ReadOutcome { lost, fallback_error, recovered, ..costs })
    }

    /// Like [`Self::read`], but returns the result of `convert` for each block, or `None` for a lost one. It fails
    /// rather than give up a block that an unusable fallback may have.
    pub async fn collect<T: Send + 'static>(
        &self,
        blocks: Vec<BlockRow>,
        convert: impl Fn(usize, &Block) -> T + Send + Sync + 'static,
    ) -> Result<(Vec<Option<T>>, ReadOutcome)> {
        let results = Arc::new(Mutex::new(Vec::from_iter(blocks.iter().map(|_| None))));
        let shared = Arc::clone(&results);
        let store = move |index: usize, block: &Block| {
            let converted = convert(index, block);
            if let Some(result) = shared.lock().get_mut(index) {
                *result = Some(converted);
            }
            Ok::<_, RepoError>(())
        };
        let mut outcome = self.read(blocks, store).await?;
        let results = std::mem::take(&mut *results.lock());
        outcome.fallback_error.take().map_or(Ok((results, outcome)), Err)
    }

    async fn recover(&self, fallback: &Fallback, lost: Vec<Wanted>, read: &Arc<Read>) -> Result<(), Abort> {
        if !lost.is_empty()
            && let Some((backup, copies)) = fallback.locate(self.source.keys(), lost).await?
        {
            self.read_from(Some(&backup), copies, read).await?;
        }
        Ok(())
    }

    /// Reads blocks from the source or an `other` repository, and then once more those that seemed damaged or missing. A store
    /// or a proxy can answer wrongly once, and callers give up the files whose blocks are lost.
    async fn read_from(&self, other: Option<&Backup>, mut wanted: Vec<Wanted>, read: &Arc<Read>) -> Result<(), Abort> {
        Box::pin(self.read_once(other, wanted.clone(), read)).await?;
        let damaged = read.take_damaged();
        wanted.retain(|(index, _)| damaged.contains(index));
        if !wanted.is_empty() {
            other.unwrap_or(&self.source).site().reconnect();
        }
        Box::pin(self.read_once(other, wanted, read)).await
    }

    async fn read_once(&self, other: Option<&Backup>, wanted: Vec<Wanted>, read: &Arc<Read>) -> Result<(), Abort> {
        let backup = other.unwrap_or(&self.source);
        let (wanted, forged): (Vec<_>, Vec<_>) =
            wanted.into_iter().partition(|(_, row)| row.location.is_within_limits());
        let too_large = "a row references a block larger than the format allows";
        read.lose(RepoError::damaged(&backup.info().commit, too_large), &forged)?;
        let mut ranges = ranges(wanted, &self.options).into_iter();
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < self.options.reads_max
                && let Some(range) = ranges.next()
            {
                running.push(self.read_range(backup.clone(), range, Arc::clone(read)));
            }
            match running.next().await {
                Some(Ok(())) => {}
                // A failed fallback does not end the read, which must not return while threads still consume its blocks.
                Some(Err(error)) if other.is_some() => {
                    while let Some(result) = running.next().await {
                        if let Err(Abort::Consumer(error)) = result {
                            return Err(Abort::Consumer(error));
                        }
                    }
                    return Err(error);
                }
                result => return result.unwrap_or(Ok(())),
            }
        }
    }

    /// Reads one range. If the object is truncated, salvages its slots one by one.
    async fn read_range(&self, backup: Backup, range: Range, read: Arc<Read>) -> Result<(), Abort> {
        let length = (range.bytes.end - range.bytes.start).min(self.options.read_bytes_max.into()) as u32;
        let _read = self.reads.acquire().await.expect("the semaphore is never closed");
        let _bytes = self.read_bytes.acquire_many(length).await.expect("the semaphore is never closed");
        let mut attempts = vec![range];
        while let Some(range @ Range { object, .. }) = attempts.pop() {
            let bytes = range.bytes.clone();
            let fetch = async { Ok::<_, RepoError>((backup.key(object).await?, backup.fetch(object, bytes).await?)) };
            match Box::pin(fetch).await {
                Ok((key, fetched)) => {
                    let read = Arc::clone(&read);
                    let backup = backup.clone();
                    blocking(move || read.decode(&backup, &key, &range, &fetched)).await?;
                }
                Err(RepoError::Damaged { .. }) if range.slots.len() > 1 => {
                    let alone = |slot: Slot| Range { object, bytes: slot.bytes.clone(), slots: vec![slot] };
                    attempts.extend(range.slots.into_iter().rev().map(alone));
                }
                Err(error) => read.lose(error, range.slots.iter().flat_map(|slot| &slot.members))?,
            }
        }
        Ok(())
    }
}

impl Read {
    /// Consumes the blocks in the bytes that were fetched for `range`. Blocks the calling thread.
    fn decode(&self, backup: &Backup, key: &ObjectKey, range: &Range, fetched: &[u8]) -> Result<(), Abort> {
        let mut outcome = self.outcome.lock();
        outcome.requests += 1;
        outcome.bytes_fetched += fetched.len() as u64;
        drop(outcome);
        let offset = |position: u64| usize::try_from(position - range.bytes.start).unwrap_or(usize::MAX);
        for Slot { number, bytes, members } in &range.slots {
            let sealed = fetched.get(offset(bytes.start)..offset(bytes.end)).unwrap_or_default();
            let opened = match key.open(*number, sealed) {
                Ok(opened) => opened,
                Err(error) => {
                    self.lose(error, members)?;
                    continue;
                }
            };
            // A block that many extents share is decoded once.
            let mut last: Option<(KeyedDigest, Block)> = None;
            for member @ (index, row @ BlockRow { digest, location }) in members {
                let block = match last.take_if(|(known, _)| known == digest) {
                    Some((_, block)) => Ok(block),
                    None => key.member(&opened, row, backup.keys()).map(|plain| {
                        let stored = opened.stored(location).filter(|_| location.codec == MemberCodec::Frames);
                        Block { plain, stored }
                    }),
                };
                match block {
                    Ok(block) => {
                        (self.consume)(*index, &block)?;
                        self.pending.lock().get_mut(*index).into_iter().for_each(|is_pending| *is_pending = false);
                        last = Some((*digest, block));
                    }
                    Err(error) => self.lose(error, [member])?,
                }
            }
        }
        Ok(())
    }

    /// Records blocks as lost, unless the error is of a kind that ends the read.
    fn lose<'a>(&self, error: RepoError, blocks: impl IntoIterator<Item = &'a Wanted>) -> Result<()> {
        if !error.is_damage() && error.archived_object().is_none() {
            return Err(error);
        }
        self.outcome.lock().lost.push((error, blocks.into_iter().map(|(index, _)| *index).collect()));
        Ok(())
    }

    /// Forgets the losses that are due to damage, and returns the indices of their blocks that are still pending.
    fn take_damaged(&self) -> BTreeSet<usize> {
        let damaged: Vec<_> = self.outcome.lock().lost.extract_if(.., |(error, _)| error.is_damage()).collect();
        // A fallback may have supplied what an earlier one had lost.
        let pending = self.pending.lock();
        let indices = damaged.into_iter().flat_map(|(_, indices)| indices);
        indices.filter(|index| pending.get(*index) == Some(&true)).collect()
    }

    fn remaining(&self, blocks: &[BlockRow]) -> Vec<Wanted> {
        let pending = self.pending.lock();
        blocks.iter().copied().enumerate().filter(|(index, _)| pending.get(*index) == Some(&true)).collect()
    }
}
