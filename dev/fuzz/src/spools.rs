//! Targets for spool files. Only the writing process reads them, but the disk may corrupt them.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Runtime};

use crate::node_files::file;

const UNIT: u8 = 0;
const ROWS: u8 = 1;

/// The row reader is asynchronous.
static EXECUTOR: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().max_blocking_threads(1).build().expect("an executor"));

/// Parses the input as backup units or sorted rows, selected by the first byte.
pub(crate) fn read(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    match *kind {
        UNIT => backup::fuzzing::spooled_unit(file(bytes)),
        ROWS => {
            let Some((table, rows)) = bytes.split_first() else { return };
            EXECUTOR.block_on(repo::fuzzing::spooled_rows(*table, file(rows)));
        }
        _ => {}
    }
}

/// Returns one example of each kind and table.
pub(crate) fn examples() -> Vec<Vec<u8>> {
    let unit = (UNIT, backup::fuzzing::spooled_unit_example());
    let rows = repo::fuzzing::spooled_row_examples().into_iter().map(|rows| (ROWS, rows));
    std::iter::once(unit).chain(rows).map(|(kind, bytes)| [&[kind], &bytes[..]].concat()).collect()
}
