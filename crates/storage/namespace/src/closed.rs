//! Reads and verifies a store that no one writes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use types::{Change, Lin, Name};

use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::KeyRange;
use crate::schema::rows::ProgressRow;
use crate::schema::tables::Records;
use crate::storage::{Database, Read as _, Rows as _, meta};
use crate::{Applied, View};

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
