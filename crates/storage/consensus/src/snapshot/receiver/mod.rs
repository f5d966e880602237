//! The receiving side of resumable snapshot transfer.
//!
//! The leader offers a manifest with each file's length and digest. The follower replies with how much of each file it
//! has, and the leader sends the rest in order. Received data is stored in *parts* named by digest, so an interrupted
//! transfer resumes even after a restart, and a later snapshot reuses unchanged files.
//!
//! Each chunk's CRC is verified before it is written. Each file's digest is verified when its last chunk arrives,
//! because a crash may have lost unsynced data; a corrupt part is emptied and sent again. Verifying per file also keeps
//! the install request short.
//!
//! An install request can be cancelled, so the assembled snapshot stays here until it is installed. It serves a
//! repeated request, or its files become parts again for the next offer. It does not survive a restart.
//!
//! The log shares the disk, and a node that cannot write its log cannot start. An offer is therefore accepted only if
//! it leaves the reserve free, and parts are deleted if space runs low anyway.
//!
//! One transfer runs at a time. Only the latest offer's parts are kept, for at most [`IDLE`] without activity.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::{Clock, File, Files};
use tokio::time::Instant;
use tracing::{info, warn};
use types::ErrorKind;

use crate::state::{Checkpoint, FileEntry, Manifest, StateError, StateStore, check_space, digest_of};

/// How long parts of an inactive transfer are kept. A leader retries within seconds.
const IDLE: Duration = Duration::from_secs(3600);

/// Receives snapshots, one at a time.
pub(crate) struct SnapshotReceiver {
    files: Files,
    store: StateStore,
    clock: Clock,
    /// Bytes that must remain free.
    reserve: u64,
    transfer: Mutex<Transfers>,
}

struct Transfers {
    last_id: u64,
    current: Option<ActiveTransfer>,
    used: Instant,
    /// Whether the last step failed for lack of space; suppresses repeated warnings.
    out_of_space: bool,
}

struct ActiveTransfer {
    number: u64,
    manifest: Manifest,
    received: Received,
}

/// The received data of a snapshot.
enum Received {
    /// One part per file, in manifest order.
    Parts(Vec<Part>),
    /// Complete and ready to install.
    Complete(Arc<Checkpoint>),
}

/// The received prefix of a file.
struct Part {
    file: File,
    length: u64,
    /// Whether the part is complete, verified and synced.
    is_verified: bool,
}

/// A chunk of a snapshot file.
#[derive(Debug)]
pub(crate) struct Chunk<'a> {
    pub transfer: u64,
    pub file: usize,
    pub offset: u64,
    pub crc: u32,
    pub bytes: &'a [u8],
}

impl SnapshotReceiver {
    pub fn new(files: Files, store: StateStore, clock: Clock, reserve: u64) -> Self {
        let transfers = Transfers { last_id: 0, current: None, used: clock.now(), out_of_space: false };
        Self { files, store, clock, reserve, transfer: Mutex::new(transfers) }
    }

    /// Starts or resumes a transfer. Returns its id and the bytes already received of each file. Blocks.
    pub fn offer(&self, manifest: Manifest) -> Result<(u64, Vec<u64>), StateError> {
        self.run_step(|transfers| self.begin(transfers, manifest))
    }

    fn begin(&self, transfers: &mut Transfers, manifest: Manifest) -> Result<(u64, Vec<u64>), StateError> {
        let is_same = |active: &&ActiveTransfer| active.manifest == manifest && !active.is_installed();
        if let Some(active) = transfers.current.as_ref().filter(is_same) {
            return Ok((active.number, active.lengths()));
        }
        if let Some(bad) = manifest.files.iter().find(|file| !file.has_safe_name()) {
            return Err(StateError::Chunk { file: bad.name.clone() });
        }
        let verified = transfers.current.take().map_or(Ok(BTreeSet::new()), |previous| self.disassemble(previous))?;
        transfers.last_id += 1;
        let received = Received::Parts(self.open_parts(&manifest.files, &verified)?);
        let active = ActiveTransfer { number: transfers.last_id, manifest, received };
        let number = active.number;
        let lengths = active.lengths();
        let received_bytes = lengths.iter().sum::<u64>();
        let total = active.manifest.length();
        // Free the previous store now: no entry may be applied before this snapshot is installed.
        self.store.remove_previous();
        check_space(&self.files, &self.store.parts_dir(), total.saturating_sub(received_bytes), self.reserve)?;
        info!(bytes = total, received = received_bytes, "receiving a Raft snapshot");
        transfers.current = Some(active);
        Ok((number, lengths))
    }

    /// Runs one step of a transfer, and aborts the transfer if space runs out.
    fn run_step<T>(&self, step: impl FnOnce(&mut Transfers) -> Result<T, StateError>) -> Result<T, StateError> {
        let mut transfers = self.transfer.lock();
        let done = step(&mut transfers);
        match &done {
            Ok(_) => (transfers.used, transfers.out_of_space) = (self.clock.now(), false),
            Err(error) if error.kind() == ErrorKind::NoSpace => self.abort(&mut transfers, error),
            Err(_) => {}
        }
        done
    }

    /// Aborts a transfer for lack of space. Its parts are kept only if the reserve is intact.
    fn abort(&self, transfers: &mut Transfers, error: &StateError) {
        transfers.current = None;
        if !std::mem::replace(&mut transfers.out_of_space, true) {
            warn!(%error, "cannot receive a Raft snapshot; this node will lag until space is freed");
        }
        if !matches!(error, StateError::NoSpace { free, .. } if *free >= self.reserve) {
            self.remove_parts();
        }
    }

    fn remove_parts(&self) {
        if let Err(error) = self.files.remove_dir_all(&self.store.parts_dir()) {
            warn!(%error, "cannot remove an incomplete Raft snapshot; will retry");
        }
    }

    /// Ends a transfer, turning an assembled snapshot back into parts for reuse. Returns the names of verified parts.
    fn disassemble(&self, previous: ActiveTransfer) -> Result<BTreeSet<PathBuf>, StateError> {
        let names = part_names(&previous.manifest.files);
        let snapshot = match previous.received {
            Received::Parts(parts) => {
                let verified = names.into_iter().zip(parts).filter(|(_, part)| part.is_verified);
                return Ok(verified.map(|(name, _)| name).collect());
            }
            // Another reference means that it is about to be installed.
            Received::Complete(snapshot) => Arc::into_inner(snapshot).filter(|snapshot| !snapshot.is_moved()),
        };
        let Some(snapshot) = snapshot else { return Ok(BTreeSet::new()) };
        for (name, entry) in names.iter().zip(&previous.manifest.files) {
            self.files.rename(&snapshot.dir.join(&entry.name), &self.store.parts_dir().join(name))?;
        }
        Ok(names.into_iter().collect())
    }

    /// Opens or creates the parts of an offer, and removes all others.
    fn open_parts(&self, entries: &[FileEntry], verified: &BTreeSet<PathBuf>) -> Result<Vec<Part>, StateError> {
        let dir = self.store.parts_dir();
        let names = part_names(entries);
        self.files.create_dirs(&dir)?;
        let wanted: BTreeSet<_> = names.iter().map(|name| dir.join(name)).collect();
        for found in self.files.list(&dir)? {
            if !wanted.contains(&found.path) {
                self.files.remove(&found.path)?;
            }
        }
        let open = |(entry, name): (&FileEntry, &PathBuf)| {
            let file = self.files.open_write(&dir.join(name))?;
            let length = file.len()?;
            let mut part = Part { file, length, is_verified: length == entry.length && verified.contains(name) };
            if part.length > entry.length {
                part.clear()?;
            }
            Ok(part)
        };
        entries.iter().zip(&names).map(open).collect()
    }

    /// Writes a chunk. Returns false if its transfer is not current or its file fails verification; the leader must
    /// then offer again. Blocks.
    pub fn chunk(&self, chunk: &Chunk<'_>) -> Result<bool, StateError> {
        self.run_step(|transfers| self.write_chunk(transfers, chunk))
    }

    fn write_chunk(&self, transfers: &mut Transfers, chunk: &Chunk<'_>) -> Result<bool, StateError> {
        let current = transfers.current.as_mut().filter(|active| active.number == chunk.transfer);
        let Some(ActiveTransfer { manifest, received: Received::Parts(parts), .. }) = current else { return Ok(false) };
        let (Some(entry), Some(part)) = (manifest.files.get(chunk.file), parts.get_mut(chunk.file)) else {
            return Ok(false);
        };
        let end = chunk.offset.saturating_add(chunk.bytes.len() as u64);
        if chunk.offset != part.length || end > entry.length || crc32fast::hash(chunk.bytes) != chunk.crc {
            return Err(StateError::Chunk { file: entry.name.clone() });
        }
        // Other writers share the disk. Half of the reserve is for the log alone.
        check_space(&self.files, &self.store.parts_dir(), chunk.bytes.len() as u64, self.reserve / 2)?;
        part.file.write_all_at(chunk.offset, chunk.bytes)?;
        part.length = end;
        Ok(end < entry.length || part.verify(entry)?)
    }

    /// Returns the complete, durable snapshot; repeatable until it is installed. Returns `None` if it is incomplete,
    /// corrupt or already installed. Blocks.
    pub fn finish(&self, transfer: u64) -> Result<Option<Arc<Checkpoint>>, StateError> {
        self.run_step(|transfers| self.complete(transfers, transfer))
    }

    /// Like [`Self::finish`], but also verifies RocksDB's checksums, and discards a snapshot that fails. Blocks.
    pub fn finish_verified(&self, transfer: u64) -> Result<Option<Arc<Checkpoint>>, StateError> {
        let Some(snapshot) = self.finish(transfer)? else { return Ok(None) };
        if let Err(error) = snapshot.verify() {
            warn!(%error, "discarding a received Raft snapshot");
            self.transfer.lock().current.take_if(|active| active.number == transfer);
            return Err(error);
        }
        Ok(Some(snapshot))
    }

    fn complete(&self, transfers: &mut Transfers, transfer: u64) -> Result<Option<Arc<Checkpoint>>, StateError> {
        let current = transfers.current.as_mut().filter(|active| active.number == transfer);
        let Some(active) = current else { return Ok(None) };
        if active.is_installed() || !active.verify()? {
            return Ok(None);
        }
        let Some(ActiveTransfer { number, manifest, received }) = transfers.current.take() else { return Ok(None) };
        let snapshot = match received {
            Received::Complete(snapshot) => snapshot,
            Received::Parts(_) => Arc::new(self.assemble(number, &manifest)?),
        };
        transfers.current =
            Some(ActiveTransfer { number, manifest, received: Received::Complete(Arc::clone(&snapshot)) });
        Ok(Some(snapshot))
    }

    /// Moves verified parts into a snapshot directory.
    fn assemble(&self, number: u64, manifest: &Manifest) -> Result<Checkpoint, StateError> {
        let dir = self.store.incoming_dir(number)?;
        // Created first, so that the directory is removed on error.
        let snapshot = Checkpoint::received(&self.files, &dir, manifest.clone());
        for (name, entry) in part_names(&manifest.files).iter().zip(&manifest.files) {
            self.files.rename(&self.store.parts_dir().join(name), &dir.join(&entry.name))?;
        }
        self.files.sync_dir(&dir)?;
        Ok(snapshot)
    }

    /// Removes the parts of an inactive transfer. Blocks.
    pub fn drop_idle(&self) {
        let mut transfers = self.transfer.lock();
        if self.clock.now().saturating_duration_since(transfers.used) <= IDLE {
            return;
        }
        transfers.used = self.clock.now();
        transfers.current = None;
        self.remove_parts();
    }
}

impl ActiveTransfer {
    fn lengths(&self) -> Vec<u64> {
        match &self.received {
            Received::Parts(parts) => parts.iter().map(|part| part.length).collect(),
            Received::Complete(_) => self.manifest.files.iter().map(|file| file.length).collect(),
        }
    }

    fn is_installed(&self) -> bool {
        matches!(&self.received, Received::Complete(snapshot) if snapshot.is_moved())
    }

    /// Returns whether all files are complete and verified.
    fn verify(&mut self) -> Result<bool, StateError> {
        let Received::Parts(parts) = &mut self.received else { return Ok(true) };
        let mut verified = true;
        for (entry, part) in self.manifest.files.iter().zip(parts) {
            verified &= part.verify(entry)?;
        }
        Ok(verified)
    }
}

impl Part {
    /// Verifies and syncs a complete part, and returns whether it is usable. A part is emptied if it is corrupt or its
    /// sync fails, because a retried sync would succeed without writing anything.
    fn verify(&mut self, entry: &FileEntry) -> Result<bool, StateError> {
        if self.is_verified || self.length < entry.length {
            return Ok(self.is_verified);
        }
        if digest_of(&self.file, entry.length)? != entry.digest {
            warn!(file = entry.name, "snapshot file is corrupt and will be requested again");
            self.clear()?;
            return Ok(false);
        }
        if let Err(failure) = self.file.sync_data() {
            self.clear()?;
            return Err(failure.into());
        }
        self.is_verified = true;
        Ok(true)
    }

    fn clear(&mut self) -> Result<(), StateError> {
        (self.length, self.is_verified) = (0, false);
        Ok(self.file.set_len(0)?)
    }
}

/// Names each part by its digest and a counter that distinguishes identical files.
fn part_names(entries: &[FileEntry]) -> Vec<PathBuf> {
    let mut same = BTreeMap::new();
    let name = |entry: &FileEntry| {
        let number: &mut u32 = same.entry(entry.digest).or_default();
        *number += 1;
        PathBuf::from(format!("{}.{number}", hex::encode(entry.digest)))
    };
    entries.iter().map(name).collect()
}

#[cfg(test)]
mod tests;
