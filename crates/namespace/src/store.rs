//! The store: the one that applies log entries, and makes views.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use types::{Act, Author, Batch, OperationError, Outcome};

use crate::apply;
use crate::comparison::{self, Compared};
use crate::database::Database;
use crate::error::StoreError;
use crate::genesis;
use crate::meta;
use crate::rows::ProgressRow;
use crate::transaction::Carried;
use crate::view::View;

/// A log entry, with what the consensus wants to find again after a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its index in the log.
    pub index: u64,
    /// Its position in the consensus' own words.
    pub position: Bytes,
    /// The membership that it sets.
    pub membership: Option<MembershipChange>,
    /// The operations; an entry of the consensus' own has none.
    pub batch: Option<Batch>,
}

/// A membership that an entry sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipChange {
    /// The membership in the consensus' own words.
    pub record: Bytes,
    /// On whose behalf it changed.
    pub author: Option<Author>,
    /// What was done to the nodes with that, for the audit log. Each act is an operation.
    pub acts: Vec<Act>,
}

/// How far a store is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The last log entry; 0 if there was none.
    pub index: u64,
    /// Its position in the consensus' own words.
    pub position: Option<Bytes>,
    /// The last membership in the consensus' own words.
    pub membership: Option<Bytes>,
}

/// The results of the operations of one log entry, in their order.
///
/// There is one for the first operation at least. If they are fewer than the operations, these were too much work for one
/// entry: it has ended before one that is not quick ([`crate::is_quick`]), and the others are as if they had not come. Who
/// proposed them proposes them again.
pub type Results = Vec<Result<Outcome, OperationError>>;

/// The replicated state machine on one node. Cheap to clone; all calls block, so async callers go through
/// `runtime::blocking`.
#[derive(Clone)]
pub struct Store {
    database: Arc<Database>,
    writer: Arc<Mutex<Writer>>,
    /// The state that is to be compared, until somebody takes it. It has a lock of its own, so that nobody waits for a
    /// write to ask for it.
    compared: Arc<Mutex<Option<Compared>>>,
}

/// What applying needs to itself.
struct Writer {
    /// What the last batch left behind.
    carried: Carried,
    /// Set by a failed write: memory and disk may differ from then on.
    stopped: bool,
}

impl Store {
    /// Opens the store in a directory, or makes one there; the directory's parent must exist.
    ///
    /// # Errors
    /// The directory cannot be opened, is open already, or holds a store of another format.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, StoreError> {
        meta::refuse_another_format(dir.as_ref())?;
        let database = Arc::new(Database::open(dir.as_ref())?);
        if meta::format(&*database)?.is_none() {
            genesis::write(&database)?;
        }
        let progress = meta::progress(&*database)?;
        let writer = Arc::new(Mutex::new(Writer { carried: Carried::new(progress), stopped: false }));
        Ok(Self { database, writer, compared: Arc::default() })
    }

    /// Applies log entries in one write batch, and gives the results of each entry's operations. Behind entries that were much
    /// work a new batch begins, so that no more of it is in memory; and behind one that asks for a comparison: see
    /// [`Store::take_compared`].
    ///
    /// A batch is in memory only: after a crash the store is at the last [`Store::flush`], and the log has the rest.
    ///
    /// # Errors
    /// The store failed. The batches before that are applied, and nothing more will be until it is opened again.
    pub fn apply(&self, entries: &[Entry]) -> Result<Vec<Results>, StoreError> {
        let mut writer = self.writer();
        if writer.stopped {
            return Err(StoreError::Stopped);
        }
        let applied = self.apply_batches(&mut writer, entries);
        writer.stopped = applied.is_err();
        applied
    }

    fn apply_batches(&self, writer: &mut Writer, entries: &[Entry]) -> Result<Vec<Results>, StoreError> {
        let mut results = Vec::with_capacity(entries.len());
        for mut left in entries.split_inclusive(|entry| comparison::asked(entry, usize::MAX).is_some()) {
            let (last, mut done) = (left.last(), 0);
            while !left.is_empty() {
                let (carried, of_batch) = apply::entries(&self.database, writer.carried.take(), left)?;
                writer.carried = carried;
                left = left.get(of_batch.len()..).unwrap_or_default();
                done = of_batch.last().map_or(0, Vec::len);
                results.extend(of_batch);
            }
            if let Some(comparison) = last.and_then(|last| comparison::asked(last, done)) {
                // While the writer is locked, nothing comes behind the entry.
                let compared = Compared { view: self.view()?, comparison: comparison.clone() };
                *self.compared() = Some(compared);
            }
        }
        Ok(results)
    }

    /// Takes the state after the last entry that asked for a comparison, if nobody has taken it yet. Only the newest one is
    /// kept: whoever is late compares nothing else, and nothing piles up.
    #[must_use]
    pub fn take_compared(&self) -> Option<Compared> {
        self.compared().take()
    }

    /// How far the store is.
    #[must_use]
    pub fn applied(&self) -> Applied {
        let writer = self.writer();
        let ProgressRow { index, position, membership, .. } = writer.carried.progress.clone();
        Applied { index, position, membership }
    }

    /// The chained hash of all writes so far, as [`View::digest`] has it.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        self.writer().carried.progress.digest
    }

    /// Whether operations have left something to later ones, as [`View::has_leftovers`] tells.
    #[must_use]
    pub fn has_leftovers(&self) -> bool {
        self.writer().carried.progress.has_leftovers()
    }

    /// Makes what is applied durable, and gives the index that the log may be purged up to: the one that was applied
    /// before the flush began (rule P5).
    ///
    /// # Errors
    /// The store failed; nothing may be purged.
    pub fn flush(&self) -> Result<u64, StoreError> {
        self.flush_by(Database::flush)
    }

    /// The same by any flush. Others may apply entries while it runs, which it need not have.
    fn flush_by(&self, flush: impl FnOnce(&Database) -> Result<(), StoreError>) -> Result<u64, StoreError> {
        let index = self.writer().carried.progress.index;
        flush(&self.database)?;
        Ok(index)
    }

    /// Makes a durable copy of the store between two batches, in a directory that does not exist yet, and says how far the
    /// copy is. It shares files with the store where the file system can. [`Store::open`] opens it.
    ///
    /// # Errors
    /// The directory is there, or the store failed.
    pub fn checkpoint(&self, dir: impl AsRef<Path>) -> Result<Applied, StoreError> {
        // Most of the flush happens before the lock, so that applying waits for the rest of it only.
        self.database.flush()?;
        let writer = self.writer();
        self.database.checkpoint(dir.as_ref())?;
        let ProgressRow { index, position, membership, .. } = writer.carried.progress.clone();
        Ok(Applied { index, position, membership })
    }

    /// The state of this moment, for reading.
    ///
    /// # Errors
    /// The store failed.
    pub fn view(&self) -> Result<View, StoreError> {
        View::new(Arc::clone(&self.database))
    }

    /// The rows as they are.
    pub(crate) fn database(&self) -> &Database {
        &self.database
    }

    /// It is replaced and taken as a whole.
    fn compared(&self) -> MutexGuard<'_, Option<Compared>> {
        self.compared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A panic while applying leaves nothing half done: the progress is replaced as a whole, after the write.
    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use types::{Operation, Request};

    use crate::session::tests::{apply, store_with_session};

    /// Rule P5: the log is purged up to the index that a flush gives.
    #[test]
    fn a_flush_gives_the_index_before_it_whatever_is_applied_while_it_runs() {
        let (_dir, store, _) = store_with_session();
        let flushed = store.flush_by(|database| {
            database.flush()?;
            let operation = Operation::OpenSession { label: "meanwhile".into() };
            apply(&store, 2, Request { key: None, author: None, operation }).0.unwrap();
            Ok(())
        });
        assert_eq!((flushed.unwrap(), store.applied().index), (1, 2));
    }
}
