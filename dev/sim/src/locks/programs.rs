//! The programs, reduced to their system calls. Each reads a state, and stores it with its own update added.

use rustix::io::Errno;
use types::{LockKind, LockRange, Removal};
use vfs::{OpenMode, Result};

use super::file_system::Descriptor;
use super::pair::{Call, Role, Stage};
use super::turn::{Turn, optional};
use crate::checkers::updates::{self, State};
use crate::run::pick;

/// The counter, the index, the packed references, the database or the document.
pub(super) const DATA: &str = "data";
/// The file that `flock` and `fcntl` lock.
pub(super) const LOCK_FILE: &str = "lock";
/// The file or directory that is a lock by existing.
pub(super) const LOCK_NAME: &str = "data.lock";
/// The directory of Git's loose references, which are named by the numbers of their updates.
pub(super) const REFERENCES: &str = "refs";
const RESULT: &str = "data.lock/result";
const JOURNAL: &str = "data-journal";
const BACKUP: &str = "data~";
const SQLITE_LOCK: LockRange = LockRange { start: 1 << 30, end: (1 << 30) + 512 };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Program {
    FlockCounter,
    FcntlCounter,
    GitIndex,
    GitPackRefs,
    Sqlite,
    MkdirLock,
    Editor,
}

impl Program {
    /// Returns whether its lock ends when the holder is silent for long enough.
    pub(super) const fn has_expiring_lock(self) -> bool {
        matches!(self, Self::FlockCounter | Self::FcntlCounter | Self::Sqlite)
    }
}

/// A way to replace the content of a file.
#[derive(Clone, Copy, Debug)]
pub(super) enum Save {
    Overwrite,
    /// Writes a new file, and renames it.
    Atomic,
    /// Truncates the file, and writes it.
    InPlace,
    /// Renames the file to a backup, writes a new one, and removes the backup.
    Vim,
}

impl Turn<'_> {
    /// Runs the program. Fails with `EAGAIN` or `EEXIST` if another has the lock.
    pub(super) async fn run(&mut self) -> Result<()> {
        let result = match self.job.program {
            Program::FlockCounter => self.increment(LockKind::Whole).await,
            Program::FcntlCounter => self.increment(LockKind::Range).await,
            Program::GitIndex | Program::GitPackRefs => self.git().await,
            Program::Sqlite => self.transact().await,
            Program::MkdirLock => self.work_under_directory().await,
            Program::Editor => self.edit().await,
        };
        self.release_all().await;
        if self.role == Role::Rival {
            self.job.is_occupied.set(false);
        }
        if result.is_err() && self.held.has_name && self.job.is_occupied.get() {
            self.clean_up().await;
        }
        result?;
        self.pair.pass(self.role, Call::Exit).await;
        if self.syncs { self.fs.sync_directory(self.directory).await } else { Ok(()) }
    }

    async fn increment(&mut self, kind: LockKind) -> Result<()> {
        let lock = self.lock(LOCK_FILE, kind, LockRange::ALL).await?;
        let found = self.load(DATA).await?;
        let content = self.add_update(found).await?;
        self.linger(&[DATA]).await?;
        self.save(self.pair.save, &content).await?;
        self.unlock(lock).await
    }

    /// Writes the next version into the lock file, and renames that. `pack-refs` then removes the references that it has packed.
    async fn git(&mut self) -> Result<()> {
        let has_references = self.job.program == Program::GitPackRefs;
        let lock = self.create(LOCK_NAME).await?;
        self.held.has_name = true;
        let names = if has_references { self.list(REFERENCES).await? } else { Vec::new() };
        let loose: State = names.iter().filter_map(|name| name.parse().ok()).collect();
        let found = self.load(DATA).await?.map(|packed| &packed | &loose);
        let content = self.add_update(found).await?;
        if has_references && !self.lingers && self.seed.below(2) == 0 {
            let reference = self.create(&format!("{REFERENCES}/{}", self.number)).await?;
            self.store(reference, &content).await?;
            self.close(lock).await?;
            self.held.has_name = false;
            return self.unlink(LOCK_NAME).await;
        }
        let (first, second) = content.split_at(self.job.page_bytes);
        self.write(lock, 0, first).await?;
        self.note_accepted();
        self.linger(&[DATA, LOCK_NAME]).await?;
        self.write(lock, first.len(), second).await?;
        self.close(lock).await?;
        self.held.has_name = false;
        self.rename(LOCK_NAME, DATA).await?;
        for number in loose {
            optional(self.unlink(&format!("{REFERENCES}/{number}")).await)?;
        }
        Ok(())
    }

    /// Commits a transaction as SQLite does with `journal_mode=DELETE`, after rolling back one that was interrupted.
    async fn transact(&mut self) -> Result<()> {
        let page_bytes = self.job.page_bytes;
        let database = self.lock(DATA, LockKind::Range, SQLITE_LOCK).await?;
        if let Some(journal) = self.read_file(JOURNAL).await? {
            if updates::decode(&journal, page_bytes).is_some() {
                self.write(database, 0, &journal).await?;
                self.sync(database).await?;
                self.pair.tally("rolled-back transaction".to_owned());
            }
            self.unlink(JOURNAL).await?;
        }
        let old = self.fs.read(database).await?;
        let content = self.add_update(updates::decode(&old, page_bytes)).await?;
        let journal = self.create(JOURNAL).await?;
        self.write(journal, 0, &old).await?;
        self.sync(journal).await?;
        self.close(journal).await?;
        self.linger(&[DATA, JOURNAL]).await?;
        for (index, page) in content.chunks(page_bytes).enumerate() {
            self.write(database, index * page_bytes, page).await?;
        }
        self.sync(database).await?;
        self.unlink(JOURNAL).await?;
        self.unlock(database).await
    }

    /// Runs `mkdir LOCK`, writes a file there and updates another outside, and ends with `rm -r LOCK`.
    async fn work_under_directory(&mut self) -> Result<()> {
        self.make_directory(LOCK_NAME).await?;
        self.held.has_name = true;
        let result = self.create(RESULT).await?;
        self.write(result, 0, self.number.to_string().as_bytes()).await?;
        self.close(result).await?;
        let found = self.load(DATA).await?;
        let content = self.add_update(found).await?;
        self.linger(&[DATA, RESULT]).await?;
        self.save(self.pair.save, &content).await?;
        self.unlink(RESULT).await?;
        self.held.has_name = false;
        self.remove(LOCK_NAME, Removal::Directory).await
    }

    /// Releases a name that the rival has won, as a script does that ignores errors. The rival checks that this has no effect.
    async fn clean_up(&mut self) {
        self.pair.tally("release of a lost name".to_owned());
        self.confirmed_at = self.pair.world.now();
        let _outcomes = match self.job.program {
            Program::MkdirLock => [self.unlink(RESULT).await, self.remove(LOCK_NAME, Removal::Directory).await],
            _ => [self.rename(LOCK_NAME, DATA).await, self.unlink(LOCK_NAME).await],
        };
    }

    /// Editors take no lock, so their users save one at a time, and not while a mount returns.
    async fn edit(&mut self) -> Result<()> {
        let job = self.job;
        let began = self.pair.stage.get();
        if began == Stage::Return || job.saver.get().is_some() {
            return Err(Errno::AGAIN.into());
        }
        job.saver.set(Some(self.role));
        let result = self.save_document().await;
        job.saver.set(None);
        let ended = self.pair.stage.get();
        let has_met_return = self.role == Role::Rival && began < Stage::Return && ended >= Stage::Return;
        // A call that has failed in an outage may still take effect.
        if has_met_return || (result.is_err() && ended == Stage::Outage) {
            job.has_raced.set(true);
        }
        result
    }

    async fn save_document(&mut self) -> Result<()> {
        let content = self.read_file(DATA).await?;
        let mut found = content.as_ref().and_then(|content| updates::decode(content, self.job.page_bytes));
        // An interrupted save can leave no document, as on a local disk. The user still has it in the editor.
        if self.job.last_reader.get().is_some_and(|saver| !self.synced.contains(&saver)) || self.job.has_raced.get() {
            found.get_or_insert_with(|| self.job.last_read.borrow().clone());
        }
        let updated = self.add_update(found).await?;
        let way = pick(self.seed, &[Save::InPlace, Save::Atomic, Save::Vim]);
        self.save(if content.is_some() { way } else { Save::Atomic }, &updated).await
    }

    /// Returns the state in a file, or `None` if that is missing or partly written.
    async fn load(&mut self, path: &str) -> Result<Option<State>> {
        Ok(self.read_file(path).await?.and_then(|content| updates::decode(&content, self.job.page_bytes)))
    }

    /// Checks the state that the program has found, and returns the content of the next one.
    async fn add_update(&mut self, found: Option<State>) -> Result<Vec<u8>> {
        self.confirm().await?;
        let Some(mut state) = found else {
            self.violation("finds the data missing or partly written");
            return Err(Errno::IO.into());
        };
        if let Some(lost) = self.synced.difference(&state).next().filter(|_| !self.job.has_raced.get()) {
            self.violation(&format!("reads {state:?}, although update {lost} had been synced"));
        }
        self.job.last_reader.set(Some(self.number));
        self.job.last_read.replace(state.clone());
        state.insert(self.number);
        Ok(updates::encode(&state, self.job.page_bytes))
    }

    async fn save(&mut self, way: Save, content: &[u8]) -> Result<()> {
        self.pair.tally(format!("save: {way:?}"));
        match way {
            Save::Overwrite | Save::InPlace => {
                let file = self.open(DATA, OpenMode::Write).await?;
                if matches!(way, Save::InPlace) {
                    self.before(Call::Truncate).await?;
                    self.fs.truncate(file).await?;
                }
                self.store(file, content).await
            }
            Save::Atomic => {
                let temporary = format!("new-{}", self.number);
                let file = self.create(&temporary).await?;
                self.store(file, content).await?;
                self.rename(&temporary, DATA).await
            }
            Save::Vim => {
                self.rename(DATA, BACKUP).await?;
                let file = self.create(DATA).await?;
                self.store(file, content).await?;
                self.unlink(BACKUP).await
            }
        }
    }

    /// Writes content that has this turn's update, and closes the file.
    async fn store(&mut self, file: Descriptor, content: &[u8]) -> Result<()> {
        self.write(file, 0, content).await?;
        self.note_accepted();
        self.close(file).await
    }

    fn note_accepted(&self) {
        self.note(|update| update.must_be_kept = self.pair.side(self.role).protocol.is_mount());
    }
}
