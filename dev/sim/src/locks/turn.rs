//! The system calls of one run of a program. Paths are relative to its directory, and have one or two components.
//!
//! A mount stops a program that holds a lost lock. Nothing stops the *new* calls of an NFS client, or those after a lost name. So
//! after a delay, such a program asks whether it has lost anything, and gives up if it has. A call that it has begun must do no harm.

use std::time::Duration;

use runtime::{Clock, Seed};
use rustix::io::Errno;
use types::{Lock, LockKind, LockMode, LockRange, Removal};
use vfs::{OpenMode, Result};

use super::file_system::{Descriptor, FileSystem, Inode};
use super::pair::{Call, Job, Pair, Role, Stage};
use crate::checkers::updates::{self, State, Update};

/// No lock is lost in a shorter delay.
const DELAY: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// One run of a program.
pub(super) struct Turn<'a> {
    pub(super) fs: &'a mut dyn FileSystem,
    pub(super) pair: &'a Pair,
    pub(super) role: Role,
    pub(super) job: &'a Job,
    pub(super) directory: &'a Inode,
    pub(super) seed: &'a Seed,
    /// The number of its update.
    pub(super) number: u64,
    /// The updates that had been synced when it began.
    pub(super) synced: State,
    /// Whether it calls `fsync` where that is optional.
    pub(super) syncs: bool,
    /// Whether it stays in its critical section until the holder has returned.
    pub(super) lingers: bool,
    /// When it began, or last asked whether it has lost anything.
    pub(super) confirmed_at: Duration,
    pub(super) held: Held,
}

/// What a program has yet to release.
#[derive(Default)]
pub(super) struct Held {
    files: Vec<Descriptor>,
    last_created: Option<Descriptor>,
    lock: Option<(Descriptor, Lock)>,
    /// Whether it has created the file or directory that serves as its lock.
    pub(super) has_name: bool,
}

/// Turns `ENOENT` into `None`.
pub(super) fn optional<T>(result: Result<T>) -> Result<Option<T>> {
    result.map(Some).or_else(|error| if error.0 == Errno::NOENT { Ok(None) } else { Err(error) })
}

impl Turn<'_> {
    /// Fails if the program has been delayed, and is told that it has lost its lock or a change.
    pub(super) async fn confirm(&mut self) -> Result<()> {
        while self.pair.world.now() >= self.confirmed_at + DELAY {
            self.confirmed_at = self.pair.world.now();
            if let Some((file, lock)) = self.held.lock {
                self.fs.lock(file, lock).await?;
            }
            self.fs.sync_directory(self.directory).await?;
        }
        Ok(())
    }

    /// Precedes each call that changes something. The outage may begin here.
    pub(super) async fn before(&mut self, call: Call) -> Result<()> {
        self.pair.pass(self.role, call).await;
        if self.held.lock.is_none() || self.pair.side(self.role).protocol.is_nfs() {
            self.confirm().await?;
        }
        self.pair.world.trace().detail(format_args!("update {}: {call:?}", self.number));
        Ok(())
    }

    pub(super) fn note(&self, change: impl FnOnce(&mut Update)) {
        change(self.job.history.borrow_mut().0.entry(self.number).or_default());
    }

    pub(super) fn violation(&self, problem: &str) {
        self.job.violation.get_or_init(|| format!("update {} {problem}", self.number));
    }

    /// Returns the directory and the last component of a path.
    async fn split<'p>(&mut self, path: &'p str) -> Result<(Inode, &'p str)> {
        match path.split_once('/') {
            Some((parent, entry)) => Ok((self.fs.lookup(self.directory, parent).await?, entry)),
            None => Ok((self.directory.clone(), path)),
        }
    }

    /// Like [`Self::split`], before a change of the name. The kernel looks it up first, and fails unless it is as `exists` says.
    async fn prepare<'p>(&mut self, path: &'p str, exists: bool, call: Call) -> Result<(Inode, &'p str)> {
        let (parent, entry) = self.split(path).await?;
        if optional(self.fs.lookup(&parent, entry).await)?.is_some() != exists {
            return Err(vfs::Error(if exists { Errno::NOENT } else { Errno::EXIST }));
        }
        self.before(call).await?;
        Ok((parent, entry))
    }

    pub(super) async fn list(&mut self, name: &str) -> Result<Vec<String>> {
        let directory = self.fs.lookup(self.directory, name).await?;
        self.fs.list(&directory).await
    }

    pub(super) async fn make_directory(&mut self, path: &str) -> Result<()> {
        let (parent, entry) = self.prepare(path, false, Call::Create).await?;
        self.fs.make_directory(&parent, entry).await
    }

    pub(super) async fn remove(&mut self, path: &str, kind: Removal) -> Result<()> {
        let (parent, entry) = self.prepare(path, true, Call::Remove).await?;
        self.fs.remove(&parent, entry, kind).await
    }

    pub(super) async fn unlink(&mut self, path: &str) -> Result<()> {
        self.remove(path, Removal::NotDirectory).await
    }

    pub(super) async fn rename(&mut self, from: &str, to: &str) -> Result<()> {
        optional(self.fs.lookup(self.directory, to).await)?;
        let (parent, entry) = self.prepare(from, true, Call::Rename).await?;
        self.fs.rename(&parent, entry, to).await
    }

    pub(super) async fn create(&mut self, path: &str) -> Result<Descriptor> {
        let (parent, entry) = self.prepare(path, false, Call::Create).await?;
        let file = self.fs.create(&parent, entry).await?;
        self.held.files.push(file);
        self.held.last_created = Some(file);
        Ok(file)
    }

    pub(super) async fn open(&mut self, path: &str, mode: OpenMode) -> Result<Descriptor> {
        let (parent, entry) = self.split(path).await?;
        let inode = self.fs.lookup(&parent, entry).await?;
        let file = self.fs.open(&inode, mode).await?;
        self.held.files.push(file);
        Ok(file)
    }

    /// Opens and locks a file.
    pub(super) async fn lock(&mut self, path: &str, kind: LockKind, range: LockRange) -> Result<Descriptor> {
        let file = self.open(path, OpenMode::Write).await?;
        let lock = Lock { kind, owner: self.number, range, mode: LockMode::Exclusive };
        self.before(Call::Lock).await?;
        self.fs.lock(file, lock).await?;
        self.held.lock = Some((file, lock));
        Ok(file)
    }

    /// Returns the content of a file, or `None` if it does not exist.
    pub(super) async fn read_file(&mut self, path: &str) -> Result<Option<Vec<u8>>> {
        let Some(file) = optional(self.open(path, OpenMode::Read).await)? else { return Ok(None) };
        let content = self.fs.read(file).await?;
        self.release(file).await?;
        Ok(Some(content))
    }

    pub(super) async fn write(&mut self, file: Descriptor, offset: usize, data: &[u8]) -> Result<()> {
        self.before(Call::Write).await?;
        self.fs.write(file, offset as u64, data).await
    }

    async fn before_flush(&mut self, file: Descriptor) -> Result<()> {
        self.before(if self.held.last_created == Some(file) { Call::FlushNew } else { Call::Flush }).await
    }

    pub(super) async fn sync(&mut self, file: Descriptor) -> Result<()> {
        self.before_flush(file).await?;
        self.fs.sync(file).await
    }

    /// Closes a file that has been written.
    pub(super) async fn close(&mut self, file: Descriptor) -> Result<()> {
        self.before_flush(file).await?;
        if self.syncs {
            self.fs.sync(file).await?;
        }
        self.fs.flush(file).await?;
        self.release(file).await
    }

    /// Closes the file from [`Self::lock`].
    pub(super) async fn unlock(&mut self, file: Descriptor) -> Result<()> {
        self.before(Call::Unlock).await?;
        self.fs.flush(file).await?;
        self.release(file).await
    }

    async fn release(&mut self, file: Descriptor) -> Result<()> {
        self.held.files.retain(|open| *open != file);
        self.held.lock.take_if(|(locked, _)| *locked == file);
        self.fs.release(file).await
    }

    /// Closes the remaining files, the locked one last.
    pub(super) async fn release_all(&mut self) {
        while let Some(file) = self.held.files.pop() {
            let _outcome = self.release(file).await;
        }
    }

    /// Stays in the critical section until the holder has returned, if this turn is to. None of `paths` may change meanwhile.
    pub(super) async fn linger(&mut self, paths: &[&str]) -> Result<()> {
        if !self.lingers || self.pair.stage.get() != Stage::Outage {
            return Ok(());
        }
        for file in self.held.files.clone() {
            self.sync(file).await?;
        }
        self.fs.sync_directory(self.directory).await?;
        let mut contents = Vec::new();
        for path in paths {
            contents.push(self.read_file(path).await?);
        }
        self.job.is_occupied.set(true);
        while self.pair.stage.get() < Stage::Aftermath {
            Clock::real().sleep(POLL_INTERVAL).await;
            self.confirm().await?;
        }
        for (path, before) in paths.iter().zip(contents) {
            let after = self.read_file(path).await?;
            self.confirm().await?;
            if after != before {
                let [before, after] = [before, after].map(|content| content.as_deref().map(updates::salvage));
                self.violation(&format!("holds the lock, but {path} has changed from {before:?} to {after:?}"));
            }
        }
        self.pair.tally(format!("return into another's lock: {:?}", self.job.program));
        Ok(())
    }
}
