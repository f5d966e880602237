//! The files in use, and the write verifier (RFC 1813, section 3.3.7).
//!
//! A file is opened by its first read or write, and closed once it is idle and clean. If its write-back fails, the next write
//! or commit gets the error. Other clients may have lost data too, so the verifier changes, which makes them write it again.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use client::Client;
use cluster::ReplicatedState;
use control::CancelOnDrop;
use namespace::{StoreError, View};
use parking_lot::Mutex;
use runtime::{Clock, Shutdown};
use rustix::io::Errno;
use tokio::time::Instant;
use vfs::{FileHandle, Node, Result, Stamp, Stat, Vfs, WriteMode};

use crate::{is_unusable, retry};

const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Above this many open files, opening another first closes all that are not in use.
const OPEN_FILES_MAX: usize = 8192;

pub struct OpenFiles {
    pub vfs: Arc<Vfs>,
    pub client: Client,
    pub clock: Clock,
    /// The node's local state includes all that `vfs` had committed by then.
    caught_up: Mutex<Option<Stamp>>,
    /// The log index of the latest view in which the session was usable.
    usable_at: Mutex<Option<u64>>,
    table: Mutex<Table>,
    /// Stops the tasks of `vfs` once it has been replaced and its last request has finished.
    _tasks: CancelOnDrop,
}

struct Table {
    /// Random for each session, and incremented whenever buffered writes are discarded.
    verifier: u64,
    /// Each file with the time of its last use.
    files: HashMap<Node, (Arc<FileHandle>, Instant)>,
}

impl OpenFiles {
    pub fn new(vfs: Arc<Vfs>, client: Client, clock: Clock, verifier: u64, tasks: CancelOnDrop) -> Self {
        let table = Mutex::new(Table { verifier, files: HashMap::new() });
        Self { vfs, client, clock, caught_up: Mutex::default(), usable_at: Mutex::default(), table, _tasks: tasks }
    }

    /// Returns `false` if the session has ended or been fenced. Reads its row once for each view.
    pub fn is_usable(&self, view: &View) -> Result<bool, StoreError> {
        let index = Some(view.applied_index());
        if *self.usable_at.lock() != index {
            if is_unusable(view, self.vfs.session_id())? {
                return Ok(false);
            }
            *self.usable_at.lock() = index;
        }
        Ok(true)
    }

    /// Makes the node's local state current.
    pub async fn catch_up(&self, state: &ReplicatedState) -> Result<()> {
        let started = self.vfs.stamp();
        retry(&self.clock, || state.latest_leased()).await?;
        *self.caught_up.lock() = Some(started);
        Ok(())
    }

    /// Returns whether the local state is known to have this gateway's changes to an inode. A follower applies them late.
    pub fn has_caught_up(&self, node: Node) -> bool {
        self.caught_up.lock().is_some_and(|stamp| self.vfs.is_unchanged_since(node, stamp))
    }

    /// Returns whether a file has been created, read or written in the last seconds.
    pub fn is_open(&self, node: Node) -> bool {
        self.table.lock().files.contains_key(&node)
    }

    /// Reads data that is at least as new as `stat`. A client would cache older data under those attributes indefinitely.
    pub async fn read(&self, stat: &Stat, offset: u64, length: u32) -> Result<Vec<Bytes>> {
        let (file, _) = self.open(stat.node, None).await;
        self.vfs.read_version(&file, stat, offset, length).await
    }

    /// Buffers a write, and returns the verifier from before it.
    pub async fn write(&self, node: Node, offset: u64, data: &[u8], is_stable: bool) -> Result<u64> {
        let (file, verifier) = self.open(node, None).await;
        let written = self.vfs.write(&file, WriteMode::At(offset), data).await;
        if is_stable || written.is_err() {
            self.flush(&file).await?;
        }
        written.map(|()| verifier)
    }

    /// Makes a file's buffered writes durable, and returns the verifier from afterwards.
    pub async fn commit(&self, node: Node) -> Result<u64> {
        self.flush(&self.open(node, None).await.0).await?;
        Ok(self.table.lock().verifier)
    }

    /// Opens a new file ahead of its first write, which can then be stored inline or next to its siblings
    /// (docs/protocols/storage-data.md#block-integrity).
    pub async fn open_created(&self, node: Node, directory: Node) {
        self.open(node, Some(directory)).await;
    }

    async fn open(&self, node: Node, created_in: Option<Node>) -> (Arc<FileHandle>, u64) {
        if self.table.lock().files.len() >= OPEN_FILES_MAX {
            Box::pin(self.close_idle(Duration::ZERO)).await;
        }
        let mut table = self.table.lock();
        let now = self.clock.now();
        let verifier = table.verifier;
        let open = || Arc::new(self.vfs.open_stateless(node, created_in));
        let (file, used) = table.files.entry(node).or_insert_with(|| (open(), now));
        *used = now;
        (Arc::clone(file), verifier)
    }

    /// Flushes a file. A handle's error is permanent, so the file is closed after one.
    async fn flush(&self, file: &Arc<FileHandle>) -> Result<()> {
        let result = self.vfs.flush(file).await;
        if let Err(error) = result {
            // Nobody can miss the data of a deleted file.
            self.close_if(file, error.0 != Errno::STALE, |_| true).await;
        }
        result
    }

    /// Closes a file if it is still open and its time of last use satisfies `condition`.
    async fn close_if(&self, file: &Arc<FileHandle>, lost_data: bool, condition: impl Fn(Instant) -> bool) {
        {
            let mut table = self.table.lock();
            if !table.files.get(&file.node()).is_some_and(|(open, used)| Arc::ptr_eq(open, file) && condition(*used)) {
                return;
            }
            table.files.remove(&file.node());
            table.verifier = table.verifier.wrapping_add(lost_data.into());
        }
        self.vfs.release(file).await;
    }

    async fn close_idle(&self, timeout: Duration) {
        let now = self.clock.now();
        let is_idle =
            |(file, used): &&(Arc<FileHandle>, Instant)| Arc::strong_count(file) == 1 && *used + timeout < now;
        let idle: Vec<_> = self.table.lock().files.values().filter(is_idle).cloned().collect();
        for (file, last_used) in idle {
            // The file stays in the table meanwhile, so that a commit cannot overlook a failure.
            if self.flush(&file).await.is_ok() {
                self.close_if(&file, false, |used| used == last_used).await;
            }
        }
    }

    pub async fn close_idle_periodically(files: Weak<Self>, clock: Clock, shutdown: Shutdown) {
        while shutdown.unless_cancelled(clock.sleep(IDLE_TIMEOUT)).await.is_some()
            && let Some(files) = files.upgrade()
        {
            files.close_idle(IDLE_TIMEOUT).await;
        }
    }
}
