//! A unit on its way through a worker: differences are found, blocks are read, all is sealed. The three stages run at
//! the same time, with short queues between them.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use repo::{RepoError, Writer};
use site::Retry;
use tokio::sync::mpsc;
use types::{ErrorKind, Extent, Lin};

use super::{WorkError, Worker};
use crate::bandwidth::object_length;
use crate::pack::{Differ, Difference, Loaded, Packed, Piece};
use crate::plan::Unit;
use crate::surroundings::BlockReadError;

/// Differences that go from stage to stage together.
const BATCH_DIFFERENCES: usize = 512;
/// Plain bytes of the blocks of a batch, about: with the queues, a unit has some five batches in memory.
const BATCH_BYTES: u64 = 8 << 20;
/// Batches that wait between two stages.
const BATCHES_WAITING: usize = 1;
/// Retries of a block whose replicas are offline: about 15 seconds, enough for a node to restart.
const READ_RETRIES: u32 = 5;

impl Worker {
    /// Packs a unit; objects that become full are sent on.
    pub(super) async fn pack_unit(
        &self,
        unit: Unit,
        writer: Writer,
        sender: &mpsc::Sender<Packed>,
    ) -> Result<(), WorkError> {
        let (found_sender, found) = mpsc::channel(BATCHES_WAITING);
        let (loaded_sender, loaded) = mpsc::channel(BATCHES_WAITING);
        let (differ, around, job) = (Arc::clone(&self.differ), self.around.clone(), self.job.clone());
        let find = async {
            let found = runtime::blocking(move || {
                let mut differ = differ.lock().unwrap_or_else(PoisonError::into_inner);
                differ.renew(&around.state.view()?, &job)?;
                find(&mut differ, &unit, &found_sender)
            });
            found.await
        };
        // A stage whose successor has failed stops as well; the failure is the successor's to tell.
        let (found, loaded, sealed) =
            futures::join!(find, self.load(found, loaded_sender), self.seal(loaded, writer, sender));
        sealed.and(untold(loaded)).and(untold(found))?;
        Ok(())
    }

    async fn load(
        &self,
        mut found: mpsc::Receiver<Vec<Difference>>,
        sender: mpsc::Sender<Vec<Loaded>>,
    ) -> Result<(), WorkError> {
        while let Some(batch) = found.recv().await {
            let reads = stream::iter(batch).map(|difference| self.load_one(difference));
            let loaded = reads.buffered(self.options.reads_max).try_collect().await?;
            sender.send(loaded).await.map_err(|_| WorkError::Stopped)?;
        }
        Ok(())
    }

    async fn load_one(&self, difference: Difference) -> Result<Loaded, WorkError> {
        let Difference::Piece { lin, piece: Piece::Block(extent), .. } = &difference else {
            return Ok(Loaded { difference, stored: None });
        };
        let stored = self.read_block(*lin, extent).await?;
        self.around.metrics.read_bytes.inc_by(stored.as_ref().map_or(0, Bytes::len) as u64);
        Ok(Loaded { difference, stored })
    }

    /// Reads a block from any replica. `None` makes the backup partial.
    async fn read_block(&self, lin: Lin, extent: &Extent) -> Result<Option<Bytes>, WorkError> {
        let times = if self.replicas_offline.load(Ordering::Relaxed) { 0 } else { READ_RETRIES };
        let retry = Retry::new(&self.around.clock, times, self.options.retry_first);
        let read = || self.around.blocks.read(extent);
        let error = match retry.run("read a block", |error: &BlockReadError| error.kind, read).await {
            Ok(stored) => return Ok(Some(stored)),
            Err(error) => error,
        };
        // If it is this node that is cut off, the worker fails here and another one gets the unit.
        self.around.state.latest().await?;
        self.replicas_offline.fetch_or(error.kind == ErrorKind::Unavailable, Ordering::Relaxed);
        tracing::warn!(job = %self.job.id, %lin, offset = extent.offset, %error, "skipping an unreadable extent");
        Ok(None)
    }

    async fn seal(
        &self,
        mut loaded: mpsc::Receiver<Vec<Loaded>>,
        writer: Writer,
        sender: &mpsc::Sender<Packed>,
    ) -> Result<(), WorkError> {
        while let Some(batch) = loaded.recv().await {
            let packer = Arc::clone(&self.packer);
            let length_max = object_length(self.line.bandwidth_limit().await?);
            let sealed = runtime::blocking(move || seal(&packer, batch, writer, length_max)).await?;
            for packed in sealed {
                sender.send(packed).await.map_err(|_| WorkError::Stopped)?;
            }
        }
        Ok(())
    }
}

/// Finds the differences of a unit, and sends them on in batches.
fn find(differ: &mut Differ, unit: &Unit, sender: &mpsc::Sender<Vec<Difference>>) -> Result<(), WorkError> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for item in &unit.items {
        differ.diff(*item, &mut |difference| {
            bytes += match &difference {
                Difference::Piece { piece: Piece::Block(extent), .. } => u64::from(extent.block_length),
                Difference::Piece { piece: Piece::Inline { bytes, .. }, .. } => bytes.len() as u64,
                _ => 0,
            };
            batch.push(difference);
            if batch.len() < BATCH_DIFFERENCES && bytes < BATCH_BYTES {
                return Ok(());
            }
            bytes = 0;
            sender.blocking_send(std::mem::take(&mut batch)).map_err(|_| WorkError::Stopped)
        })?;
    }
    if batch.is_empty() { Ok(()) } else { sender.blocking_send(batch).map_err(|_| WorkError::Stopped) }
}

fn seal(
    packer: &Mutex<crate::pack::Packer>,
    batch: Vec<Loaded>,
    writer: Writer,
    length_max: usize,
) -> Result<Vec<Packed>, RepoError> {
    let mut packer = packer.lock().unwrap_or_else(PoisonError::into_inner);
    packer.limit_length(length_max);
    let mut full = Vec::new();
    for loaded in batch {
        packer.add(loaded, writer)?;
        full.extend(packer.take_full()?);
    }
    Ok(full)
}

/// A stage's own failure, and not that it was stopped by another one's.
fn untold(result: Result<(), WorkError>) -> Result<(), WorkError> {
    match result {
        Err(WorkError::Stopped) => Ok(()),
        other => other,
    }
}
