//! Fuzz target for spill files.

use runtime::File;

use super::run::{Encoding, examples};
use crate::sort::{SpillReader, encode};
use crate::tables::rows::{BlockRow, EntryRow, ExtentRow, InodeRow, ObjectRow, Row, Table};

/// Smaller than a row, so that rows span several reads.
const READ_LENGTH: u64 = 16;

/// Reads `file` as spilled rows of the table with index `table`.
pub async fn spooled_rows(table: u8, file: File) {
    match Table::ALL.get(usize::from(table)) {
        Some(Table::Inodes) => read::<InodeRow>(file).await,
        Some(Table::Entries) => read::<EntryRow>(file).await,
        Some(Table::Extents) => read::<ExtentRow>(file).await,
        Some(Table::Blocks) => read::<BlockRow>(file).await,
        Some(Table::Objects) => read::<ObjectRow>(file).await,
        None => {}
    }
}

/// Returns one seed input per table: its index, then its rows.
pub fn spooled_row_examples() -> Vec<Vec<u8>> {
    examples::<Spooled>()
}

async fn read<R: Row>(file: File) {
    let length = file.len().expect("input file is readable");
    let mut rows = SpillReader::<R>::new(file, 0..length, READ_LENGTH);
    while let Ok(Some(row)) = rows.next().await {
        let again = postcard::to_stdvec(&row).expect("rows are always serializable");
        assert_eq!(postcard::from_bytes::<R>(&again).as_ref(), Ok(&row), "rows must round-trip");
    }
}

/// The spill file encoding.
struct Spooled;

impl Encoding for Spooled {
    fn encode<R: Row>(rows: &[R]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for row in rows {
            encode(row, &mut bytes);
        }
        bytes
    }
}
