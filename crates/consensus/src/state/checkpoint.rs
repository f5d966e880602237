//! A copy of the state at one entry, as a directory of files.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use runtime::{File, Files};
use serde::{Deserialize, Serialize};
use tracing::{error, warn};

use super::StateError;
use super::stores::AppliedState;
use crate::position::{MembershipRecord, Position};

/// Bytes that are read at once where all of a file is.
const READ_BYTES: u64 = 4 << 20;

/// A copy of the state at one entry. Its directory goes when the last user does, unless it was installed.
#[derive(Debug)]
pub(crate) struct Checkpoint {
    files: Files,
    dir: PathBuf,
    applied: AppliedState,
    names: Vec<String>,
    /// Known once somebody has asked: it takes a read of all files.
    contents: OnceLock<Contents>,
    /// Tables of which an earlier copy knows what is in them, sorted by name.
    known: Vec<FileEntry>,
    /// Whether a member has found that wrong: then it is only compared with what the tables have.
    is_known_doubted: bool,
    /// Whether a member has found wrong what is said of a file. Later copies that have taken that over share it.
    is_doubted: Arc<AtomicBool>,
    /// Whether a member has taken something of it since somebody looked.
    is_used: AtomicBool,
    /// Whether it came from another member. Then nobody reads it before it is installed.
    is_received: bool,
    is_moved: AtomicBool,
}

/// What is in a copy: sent ahead of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contents {
    pub position: Option<Position>,
    pub membership: Option<MembershipRecord>,
    pub files: Vec<FileEntry>,
}

/// One file of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileEntry {
    pub name: String,
    pub length: u64,
    /// BLAKE3 of its bytes: what is the same file in two copies (rule P5).
    pub digest: [u8; 32],
}

impl Checkpoint {
    /// Takes over a directory into which the store has just copied itself.
    pub fn open(files: &Files, dir: &Path, applied: AppliedState) -> Result<Self, StateError> {
        let names = files.list(dir)?.into_iter().map(|entry| entry.name.to_string_lossy().into_owned()).collect();
        Ok(Self::new(files, dir, applied, names))
    }

    /// Takes over a directory into which a copy is received.
    pub fn received(files: &Files, dir: &Path, contents: Contents) -> Self {
        let names = contents.files.iter().map(|entry| entry.name.clone()).collect();
        let applied = AppliedState { position: contents.position, membership: contents.membership.clone() };
        let mut copy = Self::new(files, dir, applied, names);
        (copy.contents, copy.is_received) = (OnceLock::from(contents), true);
        copy
    }

    fn new(files: &Files, dir: &Path, applied: AppliedState, names: Vec<String>) -> Self {
        Self {
            files: files.clone(),
            dir: dir.to_owned(),
            applied,
            names,
            contents: OnceLock::new(),
            known: Vec::new(),
            is_known_doubted: false,
            is_doubted: Arc::default(),
            is_used: AtomicBool::new(false),
            is_received: false,
            is_moved: AtomicBool::new(false),
        }
    }

    /// Takes over what an earlier copy of the same store knows: a table never changes, and no other one gets its name. A wrong
    /// digest would stay for as long as the table does, so tables of a copy that is doubted are read again.
    pub fn learn_from(&mut self, earlier: &Self) {
        let (known, is_known_doubted) = match earlier.contents.get() {
            Some(contents) => (&contents.files, false),
            None => (&earlier.known, earlier.is_known_doubted),
        };
        self.known = known.iter().filter(|file| file.name.ends_with(".sst")).cloned().collect();
        self.is_known_doubted = is_known_doubted || earlier.is_doubted();
        if !self.is_known_doubted {
            self.is_doubted = Arc::clone(&earlier.is_doubted);
        }
    }

    /// What is in it, for whoever is to get it; the first time all files are read that are not known. Blocks.
    pub fn contents(&self) -> Result<&Contents, StateError> {
        if let Some(contents) = self.contents.get() {
            return Ok(contents);
        }
        let AppliedState { position, membership } = self.applied.clone();
        let files = self.names.iter().map(|name| self.describe(name)).collect::<Result<_, _>>()?;
        Ok(self.contents.get_or_init(|| Contents { position, membership, files }))
    }

    fn describe(&self, name: &str) -> Result<FileEntry, StateError> {
        // Whoever is to get a large state waits long for the digests, and would wait in vain if the copy went meanwhile.
        self.note_use();
        let file = self.open_file(name)?;
        let length = file.len()?;
        let known = self.known.binary_search_by(|file| file.name.as_str().cmp(name));
        let known = known.ok().and_then(|place| self.known.get(place)).filter(|file| file.length == length);
        if let Some(known) = known.filter(|_| !self.is_known_doubted) {
            return Ok(known.clone());
        }
        let digest = digest_of(&file, length)?;
        if known.is_some_and(|known| known.digest != digest) {
            error!(table = name, "a table of the state does not read as before: disk or memory are damaged");
        }
        Ok(FileEntry { name: name.to_owned(), length, digest })
    }

    /// How far the state in it is.
    pub fn applied(&self) -> &AppliedState {
        &self.applied
    }

    /// The last entry in it, if any was ever applied.
    pub fn position(&self) -> Option<Position> {
        self.applied.position
    }

    /// Notes that a member takes it, or is about to.
    pub fn note_use(&self) {
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// Whether a member has taken something of it since this was asked last.
    pub fn take_use(&self) -> bool {
        self.is_used.swap(false, Ordering::Relaxed)
    }

    /// Notes that a member did not take the piece of a file that ends there. If that was the last one, the file may not be what
    /// its digest says.
    pub fn note_refusal(&self, file: &FileEntry, end: u64) {
        if end == file.length {
            self.is_doubted.store(true, Ordering::Relaxed);
        }
    }

    /// Whether what is said of its files may be wrong.
    pub fn is_doubted(&self) -> bool {
        self.is_doubted.load(Ordering::Relaxed)
    }

    /// Opens one of its files.
    pub fn open_file(&self, name: &str) -> Result<File, StateError> {
        Ok(self.files.open_read(&self.dir.join(name))?)
    }

    /// Where its files are.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Whether it was moved, and is none any more.
    pub fn is_moved(&self) -> bool {
        self.is_moved.load(Ordering::Acquire)
    }

    /// Moves it to another directory, or copies it if somebody else may be reading it. Blocks.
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
            let (from, to) = (self.open_file(name)?, self.files.create(&target.join(name))?);
            let mut written = 0;
            each_piece(&from, from.len()?, |bytes| {
                to.write_all_at(written, bytes)?;
                written += bytes.len() as u64;
                Ok(())
            })?;
            to.sync_data()?;
        }
        Ok(self.files.sync_dir(target)?)
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        if !self.is_moved()
            && let Err(error) = self.files.remove_dir_all(&self.dir)
        {
            warn!(%error, "cannot remove a copy of the state; the next start does");
        }
    }
}

/// The digest of the first bytes of a file. Blocks.
pub(crate) fn digest_of(file: &File, length: u64) -> Result<[u8; 32], StateError> {
    let mut hasher = blake3::Hasher::new();
    each_piece(file, length, |bytes| {
        hasher.update(bytes);
        Ok(())
    })?;
    Ok(*hasher.finalize().as_bytes())
}

/// Reads the first bytes of a file, some at a time.
fn each_piece(
    file: &File,
    length: u64,
    mut take: impl FnMut(&[u8]) -> Result<(), StateError>,
) -> Result<(), StateError> {
    let mut offset = 0;
    while offset < length {
        let piece = READ_BYTES.min(length - offset);
        take(&file.read_exact_at(offset, piece as usize)?)?;
        offset += piece;
    }
    Ok(())
}

impl Contents {
    /// The lengths of all files together.
    pub fn length(&self) -> u64 {
        self.files.iter().map(|file| file.length).fold(0, u64::saturating_add)
    }
}

impl FileEntry {
    /// Whether the name is that of a file in a directory and of nothing elsewhere: it may come from another node.
    pub fn is_plain(&self) -> bool {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
        !self.name.is_empty() && self.name.len() <= 255 && !self.name.starts_with('.') && self.name.bytes().all(plain)
    }
}
