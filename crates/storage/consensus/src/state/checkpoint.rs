//! Raft snapshots, stored as RocksDB checkpoint directories.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use namespace::ClosedStore;
use parking_lot::Mutex;
use runtime::{File, Files};
use serde::{Deserialize, Serialize};
use tracing::{error, warn};

use super::StateError;
use super::store::AppliedState;
use crate::raft::{MembershipRecord, Position};

/// The read size for hashing and copying.
const READ_BYTES: u64 = 4 << 20;

/// The first damage that has been found in the tables of a store.
pub(super) type FirstDamage = Arc<OnceLock<String>>;

/// The state as of one log entry. The directory is removed on drop unless it was installed.
#[derive(Debug)]
pub(crate) struct Checkpoint {
    files: Files,
    pub dir: PathBuf,
    pub applied: AppliedState,
    names: Vec<String>,
    /// Computed on first use, because it requires reading all files.
    manifest: OnceLock<Manifest>,
    /// SST digests inherited from an earlier checkpoint, sorted by name.
    inherited: Vec<FileEntry>,
    /// Whether the inherited digests are suspect. If so, they are recomputed and only compared.
    is_inherited_suspect: bool,
    /// Whether a follower reported a digest mismatch. Shared with later checkpoints that inherited the digests.
    is_suspect: Arc<AtomicBool>,
    /// Whether a transfer used this checkpoint since the last idle check.
    is_used: AtomicBool,
    /// Whether it was received from the leader, in which case it has no other readers.
    is_received: bool,
    is_moved: AtomicBool,
    /// The size in bytes, once the checksums have been verified. Locked during the verification.
    verified: Mutex<Option<u64>>,
    /// Shared with the store whose tables the checkpoint links.
    damage: FirstDamage,
}

/// The description of a snapshot, sent in the offer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub position: Option<Position>,
    pub membership: Option<MembershipRecord>,
    pub files: Vec<FileEntry>,
}

/// One file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileEntry {
    pub name: String,
    pub length: u64,
    /// The BLAKE3 digest, which identifies a file across snapshots.
    pub digest: [u8; 32],
}

impl Checkpoint {
    /// Takes ownership of a newly created checkpoint directory.
    pub fn open(files: &Files, dir: &Path, applied: AppliedState, damage: FirstDamage) -> Result<Self, StateError> {
        let names = files.list(dir)?.into_iter().map(|entry| entry.name.to_string_lossy().into_owned()).collect();
        Ok(Self::new(files, dir, applied, names, damage))
    }

    /// Takes ownership of the directory of a received snapshot.
    pub fn received(files: &Files, dir: &Path, manifest: Manifest) -> Self {
        let names = manifest.files.iter().map(|entry| entry.name.clone()).collect();
        let applied = AppliedState { position: manifest.position, membership: manifest.membership.clone() };
        let mut checkpoint = Self::new(files, dir, applied, names, FirstDamage::default());
        (checkpoint.manifest, checkpoint.is_received) = (OnceLock::from(manifest), true);
        checkpoint
    }

    fn new(files: &Files, dir: &Path, applied: AppliedState, names: Vec<String>, damage: FirstDamage) -> Self {
        Self {
            files: files.clone(),
            dir: dir.to_owned(),
            applied,
            names,
            manifest: OnceLock::new(),
            inherited: Vec::new(),
            is_inherited_suspect: false,
            is_suspect: Arc::default(),
            is_used: AtomicBool::new(false),
            is_received: false,
            is_moved: AtomicBool::new(false),
            verified: Mutex::default(),
            damage,
        }
    }

    /// Verifies RocksDB's checksums once, and returns the size in bytes. The digests of a transfer would only confirm
    /// that damage was copied faithfully. Blocks.
    pub fn verify(&self) -> Result<u64, StateError> {
        let mut verified = self.verified.lock();
        if let Some(reason) = self.damage.get() {
            return Err(StateError::Damaged { reason: reason.clone() });
        }
        if let Some(bytes) = *verified {
            return Ok(bytes);
        }
        let result = verify_store(&self.files, &self.dir);
        self.mark_used();
        if let Some(reason) = result.as_ref().err().and_then(StateError::damage) {
            error!(reason, "the state in a checkpoint is damaged");
            self.damage.get_or_init(|| reason);
        }
        *verified = result.as_ref().ok().copied();
        result
    }

    /// Reuses the SST digests of an earlier checkpoint of the same store; SSTs are immutable and their names unique.
    /// Suspect digests are recomputed, since a wrong one would otherwise persist as long as its file.
    pub fn inherit_digests(&mut self, earlier: &Self) {
        let (inherited, is_inherited_suspect) = match earlier.manifest.get() {
            Some(manifest) => (&manifest.files, false),
            None => (&earlier.inherited, earlier.is_inherited_suspect),
        };
        self.inherited = inherited.iter().filter(|file| file.name.ends_with(".sst")).cloned().collect();
        self.is_inherited_suspect = is_inherited_suspect || earlier.is_suspect();
        if !self.is_inherited_suspect {
            self.is_suspect = Arc::clone(&earlier.is_suspect);
        }
    }

    /// Returns the manifest. The first call hashes all files without an inherited digest. Blocks.
    pub fn manifest(&self) -> Result<&Manifest, StateError> {
        if let Some(manifest) = self.manifest.get() {
            return Ok(manifest);
        }
        let AppliedState { position, membership } = self.applied.clone();
        let files = self.names.iter().map(|name| self.describe(name)).collect::<Result<_, _>>()?;
        Ok(self.manifest.get_or_init(|| Manifest { position, membership, files }))
    }

    fn describe(&self, name: &str) -> Result<FileEntry, StateError> {
        // Hashing a large snapshot takes long; keep it from being evicted as idle.
        self.mark_used();
        let file = self.open_file(name)?;
        let length = file.len()?;
        let inherited = self.inherited.binary_search_by(|file| file.name.as_str().cmp(name));
        let inherited = inherited.ok().and_then(|index| self.inherited.get(index)).filter(|file| file.length == length);
        if let Some(inherited) = inherited.filter(|_| !self.is_inherited_suspect) {
            return Ok(inherited.clone());
        }
        let digest = digest_of(&file, length)?;
        if inherited.is_some_and(|inherited| inherited.digest != digest) {
            error!(table = name, "SST digest changed between reads: the disk or memory is faulty");
        }
        Ok(FileEntry { name: name.to_owned(), length, digest })
    }

    /// Returns the last included entry, if any.
    pub fn position(&self) -> Option<Position> {
        self.applied.position
    }

    /// Marks the checkpoint as in use by a transfer.
    pub fn mark_used(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// Returns and clears the in-use flag.
    pub fn take_used(&self) -> bool {
        self.is_used.swap(false, Ordering::Relaxed)
    }

    /// Records that a follower rejected the chunk ending at `end`. Rejection of a file's last chunk may mean that its
    /// digest is wrong.
    pub fn record_rejection(&self, file: &FileEntry, end: u64) {
        if end == file.length {
            self.is_suspect.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether the manifest's digests may be wrong.
    pub fn is_suspect(&self) -> bool {
        self.is_suspect.load(Ordering::Relaxed)
    }

    pub fn open_file(&self, name: &str) -> Result<File, StateError> {
        Ok(self.files.open_read(&self.dir.join(name))?)
    }

    /// Returns whether the directory was moved away by an installation.
    pub fn is_moved(&self) -> bool {
        self.is_moved.load(Ordering::Acquire)
    }

    /// Moves the directory to `target`, or copies it if it may have other readers. Blocks.
    pub fn move_to(self: Arc<Self>, target: &Path) -> Result<(), StateError> {
        if !self.is_received && Arc::strong_count(&self) > 1 {
            return self.copy_to(target);
        }
        self.files.rename(&self.dir, target)?;
        self.is_moved.store(true, Ordering::Release);
        Ok(())
    }

    fn copy_to(&self, target: &Path) -> Result<(), StateError> {
        self.files.create_dirs(target)?;
        for name in &self.names {
            copy_file(&self.files, &self.dir.join(name), &target.join(name))?;
        }
        Ok(self.files.sync_dir(target)?)
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        if !self.is_moved()
            && let Err(error) = self.files.remove_dir_all(&self.dir)
        {
            warn!(%error, "cannot remove snapshot directory; it will be removed at the next start");
        }
    }
}

/// Copies a file, and syncs its content. Blocks.
pub(crate) fn copy_file(files: &Files, from: &Path, to: &Path) -> Result<(), StateError> {
    let (from, to) = (files.open_read(from)?, files.create(to)?);
    for (offset, length) in chunks(from.len()?) {
        to.write_all_at(offset, &from.read_exact_at(offset, length)?)?;
    }
    Ok(to.sync_data()?)
}

/// Verifies the checksums of a store that no one writes, reading it from the disk. Returns its size in bytes. Blocks.
pub(crate) fn verify_store(files: &Files, dir: &Path) -> Result<u64, StateError> {
    let mut bytes = 0;
    for entry in files.list(dir)? {
        let file = files.open_read(&entry.path)?;
        file.evict_cached()?;
        bytes += file.len()?;
    }
    ClosedStore::open(dir)?.verify()?;
    Ok(bytes)
}

/// Hashes the first `length` bytes of a file. Blocks.
pub(crate) fn digest_of(file: &File, length: u64) -> Result<[u8; 32], StateError> {
    let mut hasher = blake3::Hasher::new();
    for (offset, length) in chunks(length) {
        hasher.update(&file.read_exact_at(offset, length)?);
    }
    Ok(*hasher.finalize().as_bytes())
}

/// Divides `length` bytes into bounded chunks, and returns the offset and length of each.
fn chunks(length: u64) -> impl Iterator<Item = (u64, usize)> {
    (0..length).step_by(READ_BYTES as usize).map(move |offset| (offset, READ_BYTES.min(length - offset) as usize))
}

/// Fails unless `missing` more bytes in `dir` would leave `reserve` bytes free.
pub(crate) fn check_space(files: &Files, dir: &Path, missing: u64, reserve: u64) -> Result<(), StateError> {
    let free = files.free_space(dir)?.free;
    if missing.saturating_add(reserve) > free {
        return Err(StateError::NoSpace { missing, free, reserve });
    }
    Ok(())
}

impl Manifest {
    /// Returns the total size of all files.
    pub fn length(&self) -> u64 {
        self.files.iter().map(|file| file.length).fold(0, u64::saturating_add)
    }
}

impl FileEntry {
    /// Returns whether the name, which may come from a peer, is free of path traversal.
    pub fn has_safe_name(&self) -> bool {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
        !self.name.is_empty() && self.name.len() <= 255 && !self.name.starts_with('.') && self.name.bytes().all(plain)
    }
}
