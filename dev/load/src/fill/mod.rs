//! Gives a new, stopped cluster the metadata of many terabytes, for `benches/scale`.
//!
//! Each extent has a block of its own with eight bytes, so the volumes' indexes have their real size too, and the nodes find nothing
//! to repair. For speed, the rows of extents and blocks go straight into RocksDB's table files, and records into segments, as the
//! `FORMAT.md` of `namespace` and `blockstore` describe them. The files can be read, but `fsck` objects to their inodes' counters.

#![allow(clippy::indexing_slicing, reason = "the formats have fixed offsets")]

mod state;
mod volume;

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use block::Encoded;
use clap::Args;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, DB, DBCompressionType, IngestExternalFileOptions, Options, SstFileWriter,
};
use runtime::Files;
use types::{BlockId, PgId, SessionId};

/// As in a file of 10 GiB.
const FILE_EXTENTS: u64 = 10_000;
/// Makes table files of about 50 MiB.
const FILES_PER_TABLE: usize = 100;
const BLOCK_BYTES: u32 = 8;
/// The sequence number of a file's first block. From there on, all of them take three bytes in a row.
const FIRST_SEQUENCE: u64 = 1 << 14;

/// What to add, and where.
#[derive(Args)]
pub struct Plan {
    /// The data directory of one node; copy its raft/state to the others afterwards
    #[arg(long)]
    data_dir: PathBuf,
    /// The only volume of each node
    #[arg(long, required = true, num_args = 1..=3)]
    volumes: Vec<PathBuf>,
    /// Number of extents
    #[arg(long, default_value_t = 100_000_000)]
    extents: u64,
}

/// A synthetic file. Later ones have higher sessions, and no lower groups, so their keys are sorted.
struct NewFile {
    session: SessionId,
    pg: PgId,
    extents: usize,
}

impl NewFile {
    const fn block(&self, number: usize) -> BlockId {
        BlockId { session: self.session, sequence: FIRST_SEQUENCE + number as u64 }
    }

    /// Writes a row for each block, whose key is `prefix` and the block's ID. `edit` adapts the value to the block's number.
    fn write_rows(
        &self,
        table: &mut SstFileWriter<'_>,
        prefix: &[u8],
        value: &mut [u8],
        mut edit: impl FnMut(&mut [u8], usize),
    ) -> Result<()> {
        let mut key = [prefix, &self.block(0).to_bytes()].concat();
        let key = key.as_mut_slice();
        let end = key.len();
        for number in 0..self.extents {
            [key[end - 2], key[end - 1]] = (self.block(number).sequence as u16).to_be_bytes();
            edit(value, number);
            table.put(&*key, &*value)?;
        }
        Ok(())
    }
}

/// Creates the files `/synthetic-N`, where N is the number of the file's first extent. Blocks the calling thread.
pub fn run(plan: &Plan) -> Result<()> {
    let _lock =
        Files::real().lock(&plan.data_dir.join("lock")).context("lock the data directory: stop the node first")?;
    // All files have the same content. Equal digests are too far apart for a table's compression to notice.
    let blocks = (0..FILE_EXTENTS).map(|number| block::encode(&number.to_be_bytes()));
    let blocks = blocks.collect::<Result<Vec<Encoded>, _>>()?;
    let files = state::fill(&plan.data_dir.join("raft/state"), plan.extents, &blocks)?;
    plan.volumes.iter().try_for_each(|dir| volume::fill(dir, &files, &blocks))
}

/// Returns the options that shape the table files of a node, except that it compresses the oldest state with zstd.
fn options() -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_bloom_filter(10.0, false);
    table.set_format_version(5);
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&table);
    options.set_compression_type(DBCompressionType::Lz4);
    options
}

/// Adds the rows that `write` produces for each item, in key order, to a column family.
fn ingest<T>(
    db: &DB,
    family: &str,
    items: &[T],
    mut write: impl FnMut(&mut SstFileWriter<'_>, &T) -> Result<()>,
) -> Result<()> {
    let options = options();
    let mut moving = IngestExternalFileOptions::default();
    moving.set_move_files(true);
    let path = db.path().join("synthetic");
    for chunk in items.chunks(FILES_PER_TABLE) {
        let mut table = SstFileWriter::create(&options);
        table.open(&path)?;
        chunk.iter().try_for_each(|item| write(&mut table, item))?;
        table.finish()?;
        db.ingest_external_file_cf_opts(db.cf_handle(family).context("find the family")?, &moving, vec![&path])?;
    }
    Ok(())
}
