//! Verifies a store that no one writes, and copies what is intact in a damaged one.
//!
//! A family keeps the rows before its first damaged block and after its last. The rows in between are recomputed if other
//! rows imply them. If they described files, what depends on them is removed from the copy. Otherwise the copy is unusable.

mod affected;
mod derived;
mod file_audit;
mod repair;
mod report;
mod sessions;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rocksdb::WriteBatch;
use types::{Change, Lin, Name};

use self::affected::{Affected, Stores, Unreadable};
use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::KeyRange;
use crate::schema::rows::ProgressRow;
use crate::schema::tables::Records;
use crate::storage::{Database, Direction, HISTORIES, Read as _, Rows as _, meta};
use crate::{Applied, View};

const BATCH_BYTES: usize = 4 << 20;
/// The families that can lose rows without making others wrong. The consistency check cannot replace this list, because
/// it would not notice a missing user or setting. A replica that has lost its `freed` row is collected as an orphan.
const EXPENDABLE: [Family; 4] = [Family::Accessed, Family::Cooldown, Family::CachedResult, Family::Freed];
/// The families of deferred work, which mostly hold only tombstones. None of their rows may be lost, or truncated data could
/// reappear. The consistency check compares them with their counters.
const COUNTED: [Family; 2] = [Family::Orphan, Family::Search];
/// The families besides `inode` whose lost rows can be traced to files, or recomputed. Lost audit records can be counted.
const REPAIRABLE: [Family; 14] = [
    Family::Extent,
    Family::Xattr,
    Family::Dentry,
    Family::Link,
    Family::Changed,
    Family::Deadlist,
    Family::Block,
    Family::GroupBlock,
    Family::Reference,
    Family::TailLength,
    Family::Scope,
    Family::Usage,
    Family::Audit,
    Family::AuditClass,
];

/// A read-only handle to a checkpoint, or to the store of a stopped node. All methods block the calling thread.
pub struct ClosedStore {
    database: Arc<Database>,
}

/// The size of some rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableSize {
    /// Their number.
    pub rows: u64,
    /// The length of their keys and values, before compression.
    pub bytes: u64,
}

/// The result of [`ClosedStore::salvage`].
#[derive(Debug)]
pub struct Salvaged {
    /// Whether the copy satisfies all invariants and can replace the store.
    pub is_usable: bool,
    /// Whether files, snapshots, sessions or quota scopes were removed or changed. Later log entries may then have other results, and
    /// must not be applied to the copy.
    pub has_diverged: bool,
    /// What is missing from the copy, in lines for an administrator.
    pub losses: Vec<String>,
}

impl ClosedStore {
    /// Opens the store in an existing directory.
    ///
    /// # Errors
    /// The store has another format, or its list of tables is damaged.
    pub fn open(dir: &Path) -> Result<Self> {
        meta::reject_other_format(dir)?;
        Ok(Self { database: Arc::new(Database::open_read_only(dir)?) })
    }

    /// Reads every row, which verifies the checksums of the tables.
    ///
    /// # Errors
    /// See [`crate::StoreError::damage`].
    pub fn verify(&self) -> Result<()> {
        let mut pairs = Family::ALL.into_iter().flat_map(|family| self.database.scan(family, KeyRange::all()));
        pairs.try_for_each(|pair| pair.map(drop))
    }

    /// Returns the size of each family by its name, and that of each kind of record as `record KIND`. Reads every row.
    pub fn sizes(&self) -> Result<BTreeMap<String, TableSize>> {
        let mut sizes = BTreeMap::<String, TableSize>::new();
        let mut add = |name: String, bytes: usize| {
            let size = sizes.entry(name).or_default();
            *size = TableSize { rows: size.rows + 1, bytes: size.bytes + bytes as u64 };
        };
        for family in Family::ALL.into_iter().filter(|family| *family != Family::Record) {
            for pair in self.database.scan(family, KeyRange::all()) {
                let (key, value) = pair?;
                add(family.name().to_owned(), key.len() + value.len());
            }
        }
        for record in self.database.all::<Records>() {
            let (key, row) = record?;
            add(format!("record {}", key.kind), key.name.len() + row.value.len());
        }
        Ok(sizes)
    }

    /// Returns the apply position.
    pub fn applied(&self) -> Result<Applied> {
        if meta::format(&*self.database)?.is_none() {
            return Ok(Applied::default());
        }
        let ProgressRow { index, position, membership, .. } = meta::progress(&*self.database)?;
        Ok(Applied { index, position, membership })
    }

    /// Durably copies the intact rows into a new store in `dir`, removes what has lost rows, and checks the result.
    ///
    /// # Errors
    /// The copy cannot be written.
    pub fn salvage(&self, dir: &Path) -> Result<Salvaged> {
        let copy = &Database::open(dir)?;
        let unreadable = self.copy_families(copy)?;
        let describe = |family: &Family| format!("Some rows of the table `{}`.", family.name());
        let unusable =
            Salvaged { is_usable: false, has_diverged: false, losses: unreadable.keys().map(describe).collect() };
        if !unreadable.keys().all(|&family| is_repairable(family, &unreadable)) {
            return Ok(unusable);
        }
        let mut losses: Vec<_> = unreadable.keys().filter(|family| EXPENDABLE.contains(family)).map(describe).collect();
        let stores = Stores { damaged: &self.database, copy };
        if unreadable.contains_key(&Family::Dentry) || unreadable.contains_key(&Family::Link) {
            derived::complete_names(&stores)?;
        }
        let affected = stores.find_affected(&unreadable)?;
        if unreadable.contains_key(&Family::AuditClass) {
            losses.push(file_audit::rebuild(&stores)?);
        }
        losses.extend(derived::rebuild(copy, &unreadable)?);
        let is_affected = affected != Affected::default();
        if is_affected {
            losses.extend(repair::run(copy, &affected)?);
        }
        let ends_sessions = sessions::FAMILIES.iter().any(|family| unreadable.contains_key(family));
        if ends_sessions {
            losses.push(sessions::end_all(copy)?);
        }
        let has_diverged = is_affected || ends_sessions || unreadable.contains_key(&Family::Scope);
        copy.flush()?;
        let is_usable = crate::check::fsck(copy, &AtomicBool::new(false))?.total == 0;
        Ok(if is_usable { Salvaged { is_usable, has_diverged, losses } } else { unusable })
    }

    fn copy_families(&self, copy: &Database) -> Result<Unreadable> {
        let mut unreadable = Unreadable::new();
        let mut batch = WriteBatch::default();
        for family in Family::ALL {
            if let Some(gap) = self.copy_family(family, copy, &mut batch)? {
                unreadable.insert(family, gap);
            }
        }
        copy.write(batch)?;
        Ok(unreadable)
    }

    /// Copies a family from both ends, and returns the range that could not be read. Leaves the last rows in `batch`.
    fn copy_family(&self, family: Family, copy: &Database, batch: &mut WriteBatch) -> Result<Option<KeyRange>> {
        let mut gap = KeyRange::all();
        for direction in [Direction::Forward, Direction::Reverse] {
            let mut rows = self.database.walk(family, gap.clone(), direction);
            loop {
                let (key, value) = match rows.next() {
                    Some(Ok(pair)) => pair,
                    Some(Err(error)) if error.damage().is_some() => break,
                    Some(Err(error)) => return Err(error),
                    None => return Ok(None),
                };
                batch.put_cf(copy.family(family), &key, &value);
                if batch.size_in_bytes() >= BATCH_BYTES {
                    copy.write(std::mem::take(batch))?;
                }
                match direction {
                    Direction::Forward => gap.start = key,
                    Direction::Reverse => gap.end = Some(key),
                }
            }
        }
        Ok(Some(gap))
    }

    /// Returns the path that a change affects, as far as this store knows it.
    pub fn path_of(&self, change: &Change) -> Option<String> {
        let lin = match change {
            Change::Create(create) => return Some(self.path(create.parent, &create.name)),
            Change::Rename(rename) => return Some(self.path(rename.to_parent, &rename.to_name)),
            Change::Link { parent, name, .. } | Change::Remove { parent, name, .. } => {
                return Some(self.path(*parent, name));
            }
            Change::Append(append) => append.lin,
            Change::Write { lin, .. }
            | Change::WriteInline { lin, .. }
            | Change::Patch { lin, .. }
            | Change::ClearRange { lin, .. }
            | Change::SetAttributes { lin, .. }
            | Change::SetXattr { lin, .. }
            | Change::RemoveXattr { lin, .. } => *lin,
            _ => return None,
        };
        let (parent, name) = self.view()?.links(lin).ok()?.pop()?;
        Some(self.path(parent, &name))
    }

    fn path(&self, parent: Lin, name: &Name) -> String {
        match self.view().and_then(|view| view.directory_path(parent).ok()?) {
            Some(directory) => format!("{}/{name}", String::from_utf8_lossy(&directory).trim_end_matches('/')),
            None => format!("<inode {parent}>/{name}"),
        }
    }

    fn view(&self) -> Option<View> {
        View::new(&self.database).ok()
    }
}

/// The change index and the deadlists tell which inodes and history rows are lost, and are rebuilt from those. Likewise,
/// the live blocks tell which locations are lost.
fn is_repairable(family: Family, unreadable: &Unreadable) -> bool {
    if family == Family::Inode {
        !unreadable.contains_key(&Family::Changed)
    } else if HISTORIES.contains(&family) {
        !unreadable.contains_key(&Family::Deadlist)
    } else if family == Family::Location {
        !unreadable.contains_key(&Family::Block) && !unreadable.contains_key(&Family::GroupBlock)
    } else {
        EXPENDABLE.iter().chain(&COUNTED).chain(&REPAIRABLE).chain(&sessions::FAMILIES).any(|known| *known == family)
    }
}

fn clear(store: &Database, family: Family, range: KeyRange) -> Result<()> {
    store.scan(family, range).try_for_each(|pair| store.delete(family, &pair?.0))
}
