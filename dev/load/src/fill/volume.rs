//! Writes the segments and the index of a volume.

use std::path::Path;

use anyhow::{Result, ensure};
use block::Encoded;
use rocksdb::{DB, DEFAULT_COLUMN_FAMILY_NAME as FAMILY};
use runtime::{Clock, Files};

use super::{BLOCK_BYTES, NewFile, ingest, options};

const SEGMENT_HEADER_BYTES: usize = 56;
const RECORD_HEADER_BYTES: usize = 88;
const INDEX_VERSION: u8 = 2;

/// Replaces the content of the volume in `dir` by one segment for each file, as a reconciled volume has it after a shutdown.
pub fn fill(dir: &Path, files: &[NewFile], blocks: &[Encoded]) -> Result<()> {
    let disk = Files::real();
    let payload_bytes = blocks[0].stored.len();
    ensure!(blocks.iter().all(|block| block.stored.len() == payload_bytes), "the blocks differ in length");
    let record_bytes = (RECORD_HEADER_BYTES + payload_bytes).next_multiple_of(8);
    let offset_of = |number: usize| (SEGMENT_HEADER_BYTES + number * record_bytes) as u64;
    let volume = &disk.read(&dir.join("volume"))?[8..24];
    let segments: Vec<(u64, &NewFile)> = (1..).zip(files).collect();

    let mut records: Vec<u8> = blocks.iter().flat_map(|block| record(block, record_bytes)).collect();
    let mut length = 0;
    for &(segment, file) in &segments {
        let records = &mut records[..file.extents * record_bytes];
        let place = [volume, &segment.to_le_bytes()].concat();
        locate(records, record_bytes, &place, file);
        let header = [&b"HFSEGMNT"[..], &fields(&[1]), &place, &fields(&[length]), &[0; 4]].concat();
        let bytes = [&header[..], &crc32fast::hash(&header).to_le_bytes(), records].concat();
        disk.write_atomic(&dir.join(format!("segments/{segment:016x}.segment")), &bytes, 0o600)?;
        length = offset_of(file.extents);
    }

    disk.remove_dir_all(&dir.join("index"))?;
    let db = DB::open_cf(&options(), dir.join("index"), [FAMILY])?;
    ingest(&db, FAMILY, &segments, |table, &(segment, file)| {
        let lengths = [payload_bytes as u32, BLOCK_BYTES, file.pg.0].map(u32::to_le_bytes).concat();
        let mut row = [&[INDEX_VERSION, 0][..], &fields(&[segment, 0]), &lengths, &[0; 32]].concat();
        file.write_rows(table, b"b", &mut row, |row, number| {
            [row[10], row[11], row[12], row[13]] = (offset_of(number) as u32).to_le_bytes();
            row[30..].copy_from_slice(&blocks[number].digest.0);
        })
    })?;
    let markers = [
        ("mclosed", Vec::new()),
        ("mcompared", versioned(&Clock::real().wall().seconds.to_le_bytes())),
        ("mcovered", versioned(&[volume, &fields(&[files.len() as u64, length])].concat())),
        ("mreconciled", versioned(&[2])),
    ];
    ingest(&db, FAMILY, &markers, |table, (key, value)| Ok(table.put(key, value)?))?;
    ingest(&db, FAMILY, files, |table, file| {
        file.write_rows(table, &[&b"p"[..], &file.pg.0.to_be_bytes()].concat(), &mut [], |_, _| {})
    })?;
    ingest(&db, FAMILY, &segments, |table, &(segment, file)| {
        let usage = [file.extents as u64, (file.extents * record_bytes) as u64, 0, 0, offset_of(file.extents)];
        Ok(table.put([&b"s"[..], &segment.to_be_bytes()].concat(), versioned(&fields(&usage)))?)
    })
}

fn fields(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

fn versioned(body: &[u8]) -> Vec<u8> {
    [&[INDEX_VERSION], body].concat()
}

/// Returns a block's record without its ID, its group and the checksum of its header.
fn record(block: &Encoded, record_bytes: usize) -> Vec<u8> {
    let payload =
        [BLOCK_BYTES, block.stored.len() as u32, crc32fast::hash(&block.stored)].map(u32::to_le_bytes).concat();
    let mut record =
        [&b"HFRE\x01\x01"[..], &[0; 22], &payload, &[0; 8], &block.digest.0, &[0; 8], &block.stored].concat();
    record.resize(record_bytes, 0);
    record
}

/// Completes the records of a file. `place` is the volume's UUID and the segment's number.
fn locate(records: &mut [u8], record_bytes: usize, place: &[u8], file: &NewFile) {
    let mut of_place = crc32fast::Hasher::new();
    of_place.update(place);
    for (number, record) in records.chunks_exact_mut(record_bytes).enumerate() {
        record[8..24].copy_from_slice(&file.block(number).to_bytes());
        [record[24], record[25], record[26], record[27]] = file.pg.0.to_le_bytes();
        let mut crc = of_place.clone();
        crc.update(&((SEGMENT_HEADER_BYTES + number * record_bytes) as u64).to_le_bytes());
        crc.update(&record[..84]);
        [record[84], record[85], record[86], record[87]] = crc.finalize().to_le_bytes();
    }
}
