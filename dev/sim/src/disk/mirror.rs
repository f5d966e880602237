//! Keeps a `testkit::power::Disk` equal to a node's real files, so that it knows which of their changes are durable.
//!
//! RocksDB bypasses the file hook. Its files are *adopted*: copied into the model as durable, because it syncs all that it writes.
//! That happens before a crash, and before their directory is renamed or removed.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::Result;
use runtime::{FileChange, Seed};
use testkit::power::{DeviceState, Disk, FsError, InodeNumber, OnConflict, ROOT};

use super::{DATA, VOLUME};

/// Effectively unlimited. A full disk is injected.
const CAPACITY_BYTES: u64 = 1 << 40;
const FILE_MODE: u16 = 0o600;
const DIR_MODE: u16 = 0o700;

/// The model of one machine's data directory and volume. Paths are relative to the machine's directory, unless noted.
#[derive(Clone)]
pub(super) struct Mirror {
    root: PathBuf,
    disk: Disk,
    /// A change names the path with which its file was opened, even after a rename.
    opened: BTreeMap<PathBuf, InodeNumber>,
}

impl Mirror {
    /// Mirrors the files below `root`, and takes them to be durable.
    pub(super) fn load(root: &Path) -> Result<Self> {
        let mut mirror = Self { root: root.to_owned(), disk: Disk::new(CAPACITY_BYTES), opened: BTreeMap::new() };
        mirror.adopt(Path::new(""))?;
        mirror.sync_tree(ROOT)?;
        Ok(mirror)
    }

    /// Converts an absolute path, unless it is outside the model.
    pub(super) fn relative<'p>(&self, path: &'p Path) -> Option<&'p Path> {
        path.strip_prefix(&self.root).ok().filter(|path| is_modelled(path))
    }

    /// Repeats a change, whose paths are absolute, in the model.
    pub(super) fn apply(&mut self, change: FileChange<'_>) {
        if let Some(path) = self.relative(change.path()) {
            // The file is RocksDB's, or has no name left. The next adoption removes any difference.
            let _unknown = self.try_apply(change, path);
        }
    }

    fn try_apply(&mut self, change: FileChange<'_>, path: &Path) -> Result<()> {
        match change {
            FileChange::CreatedDirs(_) => self.create_dirs(path).map(drop)?,
            FileChange::Opened(_) => self.open(path)?,
            FileChange::Wrote { offset, bytes, .. } => self.disk.write(self.file(path)?, offset, bytes)?,
            FileChange::Resized { length, .. } => self.disk.resize(self.file(path)?, length)?,
            FileChange::Punched { offset, length, .. } => self.disk.punch(self.file(path)?, offset, length)?,
            FileChange::Synced(_) => self.disk.sync(self.file(path)?)?,
            FileChange::SyncedDir(_) => self.sync_dir(path)?,
            FileChange::Renamed { to, .. } => {
                let to = self.relative(to).ok_or(FsError::Invalid)?;
                let from = self.entry(path)?;
                let to = self.entry(to)?;
                self.disk.rename(from, to, OnConflict::Replace)?;
            }
            FileChange::Removed(_) => {
                let (dir, name) = self.entry(path)?;
                self.remove(dir, name)?;
            }
        }
        Ok(())
    }

    /// Fails a sync. As on Linux, a later one does not persist the pages concerned.
    pub(super) fn fail_sync(&mut self, path: &Path) {
        if let Ok(file) = self.file(path) {
            self.disk.set_device_state(DeviceState::Failed);
            let _fails = self.disk.sync(file);
            self.disk.set_device_state(DeviceState::Healthy);
        }
    }

    /// Drops the unsynced changes that `seed` does not let survive. The real files stay until [`Mirror::write_out`].
    pub(super) fn lose_power(&mut self, seed: &Seed) {
        self.disk = self.disk.after_power_loss(seed);
        self.opened.clear();
    }

    /// Replaces the real directory at `path` below `root` with that of the model. The files are new, so they carry no locks.
    pub(super) fn write_out(&self, root: &Path, path: &Path) -> Result<()> {
        let real = root.join(path);
        if real.exists() {
            fs::remove_dir_all(&real)?;
        }
        self.find(path).map_or(Ok(()), |dir| self.write_entry(dir, &real))
    }

    fn write_entry(&self, number: InodeNumber, real: &Path) -> Result<()> {
        if let Ok(entries) = self.disk.list(number) {
            fs::DirBuilder::new().mode(DIR_MODE.into()).create(real)?;
            return entries.into_iter().try_for_each(|(name, inner)| self.write_entry(inner, &real.join(name)));
        }
        let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(FILE_MODE.into()).open(real)?;
        Ok(file.write_all(&self.disk.read(number, 0, u64::MAX)?)?)
    }

    /// Adopts whatever a rename or removal of `path` affects.
    pub(super) fn adopt_entry(&mut self, path: &Path) -> Result<()> {
        let real = self.root.join(path);
        match path.parent() {
            _ if real.is_dir() => self.adopt(path),
            Some(parent) if real.exists() && self.find(path).is_err() => self.adopt(parent),
            _ => Ok(()),
        }
    }

    /// Copies into the model what has changed in the directory `path`, or below it, without passing the hook.
    pub(super) fn adopt(&mut self, path: &Path) -> Result<()> {
        let dir = self.create_dirs(path)?;
        let real = self.list_real(path)?;
        let mut has_changed = false;
        for name in self.disk.list(dir)?.into_keys().filter(|name| !real.contains_key(name)) {
            self.remove(dir, &name)?;
            has_changed = true;
        }
        for (name, kind) in real {
            if kind.is_dir() {
                self.adopt(&path.join(name))?;
            } else {
                has_changed |= self.adopt_file(&path.join(name))?;
            }
        }
        if has_changed {
            self.disk.sync(dir)?;
        }
        Ok(())
    }

    /// Returns whether the file differed.
    fn adopt_file(&mut self, path: &Path) -> Result<bool> {
        let bytes = match fs::read(self.root.join(path)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            read => read?,
        };
        let (dir, name) = self.entry(path)?;
        if let Ok(known) = self.disk.lookup(dir, name) {
            if self.disk.read(known, 0, u64::MAX)? == bytes {
                return Ok(false);
            }
            self.disk.unlink(dir, name)?;
        }
        let file = self.disk.create(dir, name, FILE_MODE)?;
        self.disk.write(file, 0, &bytes)?;
        self.disk.sync(file)?;
        Ok(true)
    }

    fn list_real(&self, path: &Path) -> Result<BTreeMap<OsString, fs::FileType>> {
        let mut entries = BTreeMap::new();
        for entry in fs::read_dir(self.root.join(path))? {
            let entry = entry?;
            if is_modelled(&path.join(entry.file_name())) {
                entries.insert(entry.file_name(), entry.file_type()?);
            }
        }
        Ok(entries)
    }

    fn open(&mut self, path: &Path) -> Result<()> {
        self.opened.remove(path);
        // An unknown file with content is RocksDB's.
        if self.find(path).is_err() && fs::metadata(self.root.join(path))?.len() == 0 {
            let (dir, name) = self.entry(path)?;
            self.disk.create(dir, name, FILE_MODE)?;
        }
        let file = self.find(path)?;
        self.opened.insert(path.to_owned(), file);
        Ok(())
    }

    /// The sync also covers the names of the subdirectories that RocksDB has created.
    fn sync_dir(&mut self, path: &Path) -> Result<()> {
        let dir = self.create_dirs(path)?;
        for (name, _) in self.list_real(path)?.into_iter().filter(|(_, kind)| kind.is_dir()) {
            self.create_dirs(&path.join(name))?;
        }
        Ok(self.disk.sync(dir)?)
    }

    fn sync_tree(&mut self, number: InodeNumber) -> Result<(), FsError> {
        self.disk.sync(number)?;
        self.disk.list(number).unwrap_or_default().into_values().try_for_each(|inner| self.sync_tree(inner))
    }

    fn remove(&mut self, dir: InodeNumber, name: &OsStr) -> Result<(), FsError> {
        let number = self.disk.lookup(dir, name)?;
        let Ok(entries) = self.disk.list(number) else { return self.disk.unlink(dir, name) };
        entries.keys().try_for_each(|inner| self.remove(number, inner))?;
        self.disk.remove_directory(dir, name)
    }

    fn file(&self, path: &Path) -> Result<InodeNumber, FsError> {
        self.opened.get(path).map_or_else(|| self.find(path), |file| Ok(*file))
    }

    fn find(&self, path: &Path) -> Result<InodeNumber, FsError> {
        path.iter().try_fold(ROOT, |dir, name| self.disk.lookup(dir, name))
    }

    /// Returns the directory and the last name of `path`. Creates the directory if necessary.
    fn entry<'p>(&mut self, path: &'p Path) -> Result<(InodeNumber, &'p OsStr), FsError> {
        let name = path.file_name().ok_or(FsError::Invalid)?;
        Ok((self.create_dirs(path.parent().ok_or(FsError::Invalid)?)?, name))
    }

    fn create_dirs(&mut self, path: &Path) -> Result<InodeNumber, FsError> {
        path.iter().try_fold(ROOT, |dir, name| match self.disk.lookup(dir, name) {
            Err(FsError::NotFound) => self.disk.create_directory(dir, name, DIR_MODE),
            found => found,
        })
    }
}

/// Leaves out RocksDB's text logs and its empty write-ahead logs, which its own threads change at times that no seed decides.
fn is_modelled(path: &Path) -> bool {
    let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
    let is_log = name.starts_with("LOG") || (name.ends_with(".log") && name.len() == "000001.log".len());
    !is_log && (path.as_os_str().is_empty() || path.starts_with(DATA) || path.starts_with(VOLUME))
}
