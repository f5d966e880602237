//! Files in which a job keeps what does not fit into memory. The process that wrote them reads them again, and the disk
//! may give it other bytes.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Runtime};

use crate::node_files::file;

const UNIT: u8 = 0;
const LINKS: u8 = 1;
const ROWS: u8 = 2;

/// Rows are read by tasks.
static EXECUTOR: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().max_blocking_threads(1).build().expect("an executor"));

/// The work of a backup, the names of a restore, the rows of a merge. The first byte says what it is.
pub(crate) fn read(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    match *kind {
        UNIT => backup::decoders::spooled_unit(file(bytes)),
        LINKS => restore::decoders::links(file(bytes)),
        ROWS => {
            let Some((table, rows)) = bytes.split_first() else { return };
            EXECUTOR.block_on(repo::decoders::spooled_rows(*table, file(rows)));
        }
        _ => {}
    }
}

/// One of each, and of the rows those of each table.
pub(crate) fn examples() -> Vec<Vec<u8>> {
    let unit = (UNIT, backup::decoders::spooled_unit_example());
    let links = (LINKS, restore::decoders::links_example());
    let rows = repo::decoders::spooled_row_examples().into_iter().map(|rows| (ROWS, rows));
    [unit, links].into_iter().chain(rows).map(|(kind, bytes)| [&[kind], &bytes[..]].concat()).collect()
}
