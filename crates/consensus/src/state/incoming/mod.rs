//! The state of the leader, as it arrives (rule P5).
//!
//! The leader offers a copy: its files, each with its length and the digest of its bytes. What arrives is kept in a directory
//! of its own, in *parts* that are named by digest, not by file. So a transfer that was cut off, by either end or by a
//! restart, goes on where it stopped; and a later copy, of which most files are the same, begins with those that are
//! there. This node says how much of each file it has, and the leader sends the rest in order.
//!
//! Each chunk is checked before it is written, and each file against its digest before the copy is handed on, because a
//! crash may have lost what was not synced. A part that is not what its name says is emptied, and sent again. That is done
//! when the last chunk of a file comes: a leader does not wait for all files at once when it asks for the installation.
//!
//! The call in which a copy is handed on may end before it is installed. So the copy is kept here until it is, and is there
//! for the next call, or gives its files back to the next offer.
//!
//! **Room.** The log lies on the same disk, and a node that cannot write it cannot start. So a state is taken only if it
//! leaves the reserve alone, and its parts go when the room becomes short nevertheless, be it at the next start.
//!
//! **Crash**: parts stay, and are taken up by the next offer; a copy that was handed on goes. **Limits.** One transfer at a time; there are parts of the
//! last offer only, and none once nothing has come for [`IDLE`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use runtime::{Clock, File, Files};
use tokio::time::Instant;
use tracing::{info, warn};
use types::ErrorKind;

use super::checkpoint::{Contents, FileEntry, digest_of};
use super::{Checkpoint, StateError, Stores};

/// How long parts stay when nothing comes any more: a leader tries again within seconds, a new one within an election.
const IDLE: Duration = Duration::from_secs(3600);

/// Where received state goes; at most one transfer at a time.
pub(crate) struct Incoming {
    files: Files,
    stores: Stores,
    clock: Clock,
    /// Free bytes that a received state leaves alone.
    reserve: u64,
    transfer: Mutex<Transfers>,
}

struct Transfers {
    begun: u64,
    current: Option<Receiving>,
    used: Instant,
    /// Whether there was no room for the last one that was offered or sent: a leader offers it again and again.
    is_refused: bool,
}

struct Receiving {
    number: u64,
    contents: Contents,
    received: Received,
}

/// What there is of an offered copy.
enum Received {
    /// As much as has come: one part for each file, in the order of the contents.
    Parts(Vec<Part>),
    /// All of it, to be installed.
    Copy(Arc<Checkpoint>),
}

/// As much of a file as is there.
struct Part {
    file: File,
    length: u64,
    /// Whether it was found to be what its name says, and is on the medium.
    is_sound: bool,
}

/// A piece of a file.
#[derive(Debug)]
pub(crate) struct Chunk<'a> {
    pub transfer: u64,
    pub file: usize,
    pub offset: u64,
    pub crc: u32,
    pub bytes: &'a [u8],
}

impl Incoming {
    pub fn new(files: Files, stores: Stores, clock: Clock, reserve: u64) -> Self {
        let transfers = Transfers { begun: 0, current: None, used: clock.now(), is_refused: false };
        Self { files, stores, clock, reserve, transfer: Mutex::new(transfers) }
    }

    /// Begins a transfer, or goes on with one that was offered before. Gives its number, and how much of each file is
    /// there. Blocks.
    pub fn offer(&self, contents: Contents) -> Result<(u64, Vec<u64>), StateError> {
        self.with_room(|transfers| self.begin(transfers, contents))
    }

    fn begin(&self, transfers: &mut Transfers, contents: Contents) -> Result<(u64, Vec<u64>), StateError> {
        let is_same = |receiving: &&Receiving| receiving.contents == contents && !receiving.is_installed();
        if let Some(receiving) = transfers.current.as_ref().filter(is_same) {
            return Ok((receiving.number, receiving.lengths()));
        }
        if let Some(bad) = contents.files.iter().find(|file| !file.is_plain()) {
            return Err(StateError::Chunk { file: bad.name.clone() });
        }
        let sound = match transfers.current.take() {
            Some(before) => self.take_apart(before)?,
            None => BTreeSet::new(),
        };
        transfers.begun += 1;
        let received = Received::Parts(self.open_parts(&contents.files, &sound)?);
        let receiving = Receiving { number: transfers.begun, contents, received };
        let (number, lengths) = (receiving.number, receiving.lengths());
        let (there, whole) = (lengths.iter().sum::<u64>(), receiving.contents.length());
        // It takes the room of a whole state, and maybe no entry comes by which it would go before this one is installed.
        self.stores.confirm();
        self.check_room(whole.saturating_sub(there), self.reserve)?;
        info!(bytes = whole, there, "a state snapshot is offered");
        transfers.current = Some(receiving);
        Ok((number, lengths))
    }

    /// Refuses bytes that would not leave so many free.
    fn check_room(&self, missing: u64, reserve: u64) -> Result<(), StateError> {
        let free = self.files.free_space(&self.stores.parts_dir())?.free;
        if missing.saturating_add(reserve) > free {
            return Err(StateError::NoRoom { missing, free, reserve });
        }
        Ok(())
    }

    /// Does a step of a transfer, and ends the transfer if there is no room for it.
    fn with_room<T>(&self, step: impl FnOnce(&mut Transfers) -> Result<T, StateError>) -> Result<T, StateError> {
        let mut transfers = self.transfers();
        let done = step(&mut transfers);
        match &done {
            Ok(_) => (transfers.used, transfers.is_refused) = (self.clock.now(), false),
            Err(error) if error.kind() == ErrorKind::NoSpace => self.give_up(&mut transfers, error),
            Err(_) => {}
        }
        done
    }

    /// Ends a transfer for which there is no room. What has come stays only while the node has enough for itself.
    fn give_up(&self, transfers: &mut Transfers, error: &StateError) {
        transfers.current = None;
        if !std::mem::replace(&mut transfers.is_refused, true) {
            warn!(%error, "this node cannot take the state that it lacks, and stays behind until there is room");
        }
        if !matches!(error, StateError::NoRoom { free, .. } if *free >= self.reserve) {
            self.remove_parts();
        }
    }

    fn remove_parts(&self) {
        if let Err(error) = self.files.remove_dir_all(&self.stores.parts_dir()) {
            warn!(%error, "cannot remove a state snapshot that was never received in full; it is tried again");
        }
    }

    /// Ends a transfer, of whose files the next copy may have most, and makes parts of them again if it was complete. Gives
    /// the names of those that are sound.
    fn take_apart(&self, before: Receiving) -> Result<BTreeSet<PathBuf>, StateError> {
        let names = part_names(&before.contents.files);
        let copy = match before.received {
            Received::Parts(parts) => {
                let sound = names.into_iter().zip(parts).filter(|(_, part)| part.is_sound);
                return Ok(sound.map(|(name, _)| name).collect());
            }
            // If somebody else has it, it is about to be installed.
            Received::Copy(copy) => Arc::into_inner(copy).filter(|copy| !copy.is_moved()),
        };
        let Some(copy) = copy else { return Ok(BTreeSet::new()) };
        for (name, entry) in names.iter().zip(&before.contents.files) {
            self.files.rename(&copy.dir().join(&entry.name), &self.stores.parts_dir().join(name))?;
        }
        Ok(names.into_iter().collect())
    }

    /// Opens the parts of an offer as far as they are there, and removes those of other offers.
    fn open_parts(&self, entries: &[FileEntry], sound: &BTreeSet<PathBuf>) -> Result<Vec<Part>, StateError> {
        let (dir, names) = (self.stores.parts_dir(), part_names(entries));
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
            let mut part = Part { file, length, is_sound: length == entry.length && sound.contains(name) };
            if part.length > entry.length {
                part.empty()?;
            }
            Ok(part)
        };
        entries.iter().zip(&names).map(open).collect()
    }

    /// Takes in a chunk; false if it belongs to no transfer that is in progress, and the leader has to offer again.
    /// Blocks.
    pub fn chunk(&self, chunk: &Chunk<'_>) -> Result<bool, StateError> {
        self.with_room(|transfers| self.take(transfers, chunk))
    }

    fn take(&self, transfers: &mut Transfers, chunk: &Chunk<'_>) -> Result<bool, StateError> {
        let current = transfers.current.as_mut().filter(|receiving| receiving.number == chunk.transfer);
        let Some(Receiving { contents, received: Received::Parts(parts), .. }) = current else { return Ok(false) };
        let (Some(entry), Some(part)) = (contents.files.get(chunk.file), parts.get_mut(chunk.file)) else {
            return Ok(false);
        };
        let end = chunk.offset.saturating_add(chunk.bytes.len() as u64);
        if chunk.offset != part.length || end > entry.length || crc32fast::hash(chunk.bytes) != chunk.crc {
            return Err(StateError::Chunk { file: entry.name.clone() });
        }
        // Others write to the disk, too. What is left of the reserve is for the log alone.
        self.check_room(chunk.bytes.len() as u64, self.reserve / 2)?;
        part.file.write_all_at(chunk.offset, chunk.bytes)?;
        part.length = end;
        Ok(end < entry.length || part.settle(entry)?)
    }

    /// Ends a transfer and gives the copy, durable; `None` if something is missing or damaged, or it was installed, and the
    /// leader has to offer again. It is given again until it is installed. Blocks.
    pub fn finish(&self, transfer: u64) -> Result<Option<Arc<Checkpoint>>, StateError> {
        self.with_room(|transfers| self.complete(transfers, transfer))
    }

    fn complete(&self, transfers: &mut Transfers, transfer: u64) -> Result<Option<Arc<Checkpoint>>, StateError> {
        let Some(receiving) = transfers.current.as_mut().filter(|receiving| receiving.number == transfer) else {
            return Ok(None);
        };
        if receiving.is_installed() || !receiving.settle()? {
            return Ok(None);
        }
        let Some(Receiving { number, contents, received }) = transfers.current.take() else { return Ok(None) };
        let copy = match received {
            Received::Copy(copy) => copy,
            Received::Parts(_) => Arc::new(self.put_together(number, &contents)?),
        };
        transfers.current = Some(Receiving { number, contents, received: Received::Copy(Arc::clone(&copy)) });
        Ok(Some(copy))
    }

    /// Makes a copy of sound parts.
    fn put_together(&self, number: u64, contents: &Contents) -> Result<Checkpoint, StateError> {
        let dir = self.stores.incoming_dir(number)?;
        // Should a step fail, the directory goes with it.
        let copy = Checkpoint::received(&self.files, &dir, contents.clone());
        for (name, entry) in part_names(&contents.files).iter().zip(&contents.files) {
            self.files.rename(&self.stores.parts_dir().join(name), &dir.join(&entry.name))?;
        }
        self.files.sync_dir(&dir)?;
        Ok(copy)
    }

    /// Removes the parts of a transfer with which nobody goes on. Blocks.
    pub fn drop_idle(&self) {
        let mut transfers = self.transfers();
        if self.clock.now().saturating_duration_since(transfers.used) <= IDLE {
            return;
        }
        transfers.used = self.clock.now();
        transfers.current = None;
        self.remove_parts();
    }

    fn transfers(&self) -> MutexGuard<'_, Transfers> {
        self.transfer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Receiving {
    fn lengths(&self) -> Vec<u64> {
        match &self.received {
            Received::Parts(parts) => parts.iter().map(|part| part.length).collect(),
            Received::Copy(_) => self.contents.files.iter().map(|file| file.length).collect(),
        }
    }

    fn is_installed(&self) -> bool {
        matches!(&self.received, Received::Copy(copy) if copy.is_moved())
    }

    /// Whether all files are there, and sound.
    fn settle(&mut self) -> Result<bool, StateError> {
        let Received::Parts(parts) = &mut self.received else { return Ok(true) };
        let mut sound = true;
        for (entry, part) in self.contents.files.iter().zip(parts) {
            sound &= part.settle(entry)?;
        }
        Ok(sound)
    }
}

impl Part {
    /// Whether all of a file is there, is what its name says, and is on the medium. One that is damaged is emptied, and so is
    /// one whose sync fails: the next sync would succeed, and bring nothing.
    fn settle(&mut self, entry: &FileEntry) -> Result<bool, StateError> {
        if self.is_sound || self.length < entry.length {
            return Ok(self.is_sound);
        }
        if digest_of(&self.file, entry.length)? != entry.digest {
            warn!(file = entry.name, "a file of a state snapshot is damaged, and is sent again");
            self.empty()?;
            return Ok(false);
        }
        if let Err(failure) = self.file.sync_data() {
            self.empty()?;
            return Err(failure.into());
        }
        self.is_sound = true;
        Ok(true)
    }

    fn empty(&mut self) -> Result<(), StateError> {
        (self.length, self.is_sound) = (0, false);
        Ok(self.file.set_len(0)?)
    }
}

/// The names of the parts: the digest, and a number that tells files with the same bytes apart.
fn part_names(entries: &[FileEntry]) -> Vec<PathBuf> {
    let mut same = BTreeMap::new();
    let name = |entry: &FileEntry| {
        let number: &mut u32 = same.entry(entry.digest).or_default();
        *number += 1;
        let digest: String = entry.digest.iter().map(|byte| format!("{byte:02x}")).collect();
        PathBuf::from(format!("{digest}.{number}"))
    };
    entries.iter().map(name).collect()
}

#[cfg(test)]
mod tests;
