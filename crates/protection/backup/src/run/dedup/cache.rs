//! A node's copy of the `blocks` table of each repository.
//!
//! Each run becomes one [`IndexFile`], named by the run's hash. Runs are immutable, so the copy is up to date exactly
//! when it has the files of the head commit's runs: an update downloads the new runs and deletes the rest.
//!
//! After a prune all runs are new, and a small backup should not wait for them. So they are downloaded only once the lookups at
//! the site have cost as much.
//!
//! An index file holds the rows of one run of the `blocks` table, as fixed-length records in digest order.
//!
//! Keyed digests are uniformly distributed, so an interpolation search finds one in two or three reads and needs nothing
//! in memory. The file is only a cache and is never synced. Each record has a CRC-32: damage can cost an upload, but
//! cannot put a wrong location into a backup.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::lock::Mutex;
use repo::{BlockRow, Inventory, KeyedDigest, RepoError, RunReference, Table};
use runtime::{File, FileError, Files, blocking};
use types::RepositoryId;

/// A result whose error is a [`RepoError`], unless it names another.
type Result<T, E = RepoError> = std::result::Result<T, E>;

/// About what a lookup at the site downloads, in bytes.
const LOOKUP_COST: u64 = 2 << 20;

/// The index files of one node. Clones share them.
#[derive(Clone)]
pub struct IndexCache {
    files: Files,
    dir: PathBuf,
    /// The lookups at each site since its last update. The lock keeps concurrent jobs from downloading the same run.
    lookups: Arc<Mutex<BTreeMap<RepositoryId, u64>>>,
}

impl IndexCache {
    /// Creates a cache in `dir`, whose contents may be lost at any restart.
    pub fn new(files: Files, dir: PathBuf) -> Self {
        Self { files, dir, lookups: Arc::default() }
    }

    /// Brings a repository's files up to date and opens them, newest first. They stay readable after later updates.
    /// Returns `None` if the caller should instead look up its `wanted` digests at the site; never for `usize::MAX`.
    pub async fn update(
        &self,
        id: RepositoryId,
        inventory: &Inventory,
        wanted: usize,
    ) -> Result<Option<Vec<IndexFile>>> {
        let mut lookups = self.lookups.lock().await;
        let dir = self.dir.join(id.to_string());
        let mut runs: Vec<_> = inventory.runs().iter().filter(|run| run.table == Table::Blocks).copied().collect();
        runs.sort_by_key(|run| (run.level, Reverse(run.writer)));
        let paths: Vec<_> = runs.iter().map(|run| dir.join(blake3::Hash::from(run.hash).to_string())).collect();
        let files = self.files.clone();
        let keep = paths.clone();
        blocking(move || remove_others(&files, &dir, &keep)).await?;
        let mut present = Vec::new();
        for path in paths.clone() {
            let files = self.files.clone();
            present.push(blocking(move || IndexFile::open(&files, &path)).await?);
        }
        let missing: u64 = runs.iter().zip(&present).filter(|(_, file)| file.is_none()).map(|(run, _)| run.size).sum();
        let count = lookups.remove(&id).unwrap_or(0).saturating_add(wanted as u64);
        if count.saturating_mul(LOOKUP_COST) < missing {
            lookups.insert(id, count);
            return Ok(None);
        }
        let mut opened = Vec::new();
        for ((run, path), mut file) in runs.into_iter().zip(paths).zip(present) {
            if file.is_none() {
                file = Box::pin(self.download(inventory, &run, &path)).await?;
            }
            opened.extend(file);
        }
        Ok(Some(opened))
    }

    async fn download(&self, inventory: &Inventory, run: &RunReference, path: &Path) -> Result<Option<IndexFile>> {
        let mut file = IndexWriter::create(&self.files, path).await?;
        let mut rows = inventory.scan_runs::<BlockRow>(vec![*run]).await?;
        while let Some(row) = rows.next().await? {
            file.push(row).await?;
        }
        Ok(file.finish().await?)
    }
}

fn remove_others(files: &Files, dir: &Path, keep: &[PathBuf]) -> Result<(), FileError> {
    files.create_dirs(dir)?;
    let mut others = files.list(dir)?.into_iter().filter(|entry| !keep.contains(&entry.path));
    others.try_for_each(|entry| files.remove(&entry.path))
}

/// A row in postcard, at most 78 bytes, padded with zeros.
const ROW_LENGTH: usize = 80;
/// A row and its CRC-32.
const RECORD_LENGTH: usize = ROW_LENGTH + 4;
/// Records per read: about one page.
const WINDOW: u64 = 48;

/// Bytes per write.
const BUFFER_LENGTH: usize = 1 << 20;

type Record = [u8; RECORD_LENGTH];

/// Encodes a row. A file is a concatenation of records with ascending digests.
fn encode(row: &BlockRow) -> Record {
    let mut record = [0; RECORD_LENGTH];
    let (body, crc) = record.split_at_mut(ROW_LENGTH);
    postcard::to_slice(row, body).expect("a row of `blocks` fits into a record");
    crc.copy_from_slice(&crc32fast::hash(body).to_be_bytes());
    record
}

fn decode(record: &Record) -> Option<BlockRow> {
    let (body, crc) = record.split_at(ROW_LENGTH);
    (crc == crc32fast::hash(body).to_be_bytes()).then(|| postcard::from_bytes(body).ok()).flatten()
}

/// Returns the first eight bytes of a digest, or of the record that begins with it.
fn prefix(digest: &[u8]) -> u64 {
    digest.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// Writes an index file under a temporary name.
pub struct IndexWriter {
    files: Files,
    path: PathBuf,
    file: Arc<File>,
    buffer: Vec<u8>,
    offset: u64,
    last: Option<BlockRow>,
}

impl IndexWriter {
    pub async fn create(files: &Files, path: &Path) -> Result<Self, FileError> {
        let creator = files.clone();
        let temporary = path.with_extension("new");
        let file = Arc::new(blocking(move || creator.create(&temporary)).await?);
        Ok(Self { files: files.clone(), path: path.to_owned(), file, buffer: Vec::new(), offset: 0, last: None })
    }

    /// Adds a row, in digest order. Of several copies of a block the last one is kept, which is the newest.
    pub async fn push(&mut self, row: BlockRow) -> Result<(), FileError> {
        if let Some(last) = self.last.replace(row).filter(|last| last.digest != row.digest) {
            self.buffer.extend(encode(&last));
        }
        if self.buffer.len() >= BUFFER_LENGTH { self.flush().await } else { Ok(()) }
    }

    /// Gives the file its name, and opens it unless it is empty.
    pub async fn finish(mut self) -> Result<Option<IndexFile>, FileError> {
        self.buffer.extend(self.last.iter().flat_map(encode));
        self.flush().await?;
        let Self { files, path, file, .. } = self;
        blocking(move || files.rename(file.path(), &path).and_then(|()| IndexFile::open(&files, &path))).await
    }

    async fn flush(&mut self) -> Result<(), FileError> {
        let file = Arc::clone(&self.file);
        let bytes = std::mem::take(&mut self.buffer);
        let start = self.offset;
        self.offset += bytes.len() as u64;
        blocking(move || file.write_all_at(start, &bytes)).await
    }
}

/// An open index file. All calls block.
pub struct IndexFile {
    file: File,
    records: u64,
    /// The prefixes of the first and the last digest.
    bounds: (u64, u64),
}

impl IndexFile {
    /// Opens a file. Returns `None` if it is missing, or if a power failure left it incomplete.
    pub fn open(files: &Files, path: &Path) -> Result<Option<Self>, FileError> {
        let file = match files.open_read(path) {
            Err(error) if error.is_not_found() => return Ok(None),
            file => file?,
        };
        let records = file.len()? / RECORD_LENGTH as u64;
        let Some(last) = records.checked_sub(1) else { return Ok(None) };
        let prefix_at = |position| {
            let bytes = read(&file, position, 1)?;
            Ok::<_, FileError>(bytes.first_chunk().and_then(decode).map(|row| prefix(&row.digest.0)))
        };
        let bounds = prefix_at(0)?.zip(prefix_at(last)?);
        Ok(bounds.map(|bounds| Self { file, records, bounds }))
    }

    /// Looks up a digest.
    pub fn find(&self, digest: &KeyedDigest) -> Result<Option<BlockRow>, FileError> {
        let key = prefix(&digest.0);
        let wanted = digest.0.as_slice();
        let mut start = 0;
        let mut end = self.records;
        let (mut low, mut high) = self.bounds;
        while start < end && (low..=high).contains(&key) {
            let offset = u128::from(key - low) * u128::from(end - start) / (u128::from(high - low) + 1);
            let first = (start + u64::try_from(offset).unwrap_or(0)).saturating_sub(WINDOW / 2).max(start);
            let count = WINDOW.min(end - first);
            let bytes = read(&self.file, first, count)?;
            let (window, _) = bytes.as_chunks::<RECORD_LENGTH>();
            match window.binary_search_by(|record| record.split_at(wanted.len()).0.cmp(wanted)) {
                Ok(found) => return Ok(window.get(found).and_then(decode)),
                Err(0) => (end, high) = (first, prefix(&bytes)),
                Err(past) if past == window.len() => {
                    (start, low) = (first + count, window.last().map_or(low, |record| prefix(record)));
                }
                Err(_) => break,
            }
        }
        Ok(None)
    }
}

fn read(file: &File, first: u64, count: u64) -> Result<Vec<u8>, FileError> {
    file.read_exact_at(first * RECORD_LENGTH as u64, usize::try_from(count).unwrap_or(0) * RECORD_LENGTH)
}

#[cfg(test)]
mod tests {
    use repo::{Location, MemberCodec, ObjectNumber};

    use super::*;

    fn row(number: u32) -> BlockRow {
        let location = Location {
            object: ObjectNumber(u64::MAX),
            slot: u32::MAX - number,
            slot_offset: u64::MAX,
            slot_length: u32::MAX,
            offset: u32::MAX,
            stored_length: u32::MAX,
            plain_length: u32::MAX,
            codec: MemberCodec::Frames,
        };
        BlockRow { digest: KeyedDigest(*blake3::hash(&number.to_be_bytes()).as_bytes()), location }
    }

    #[test]
    fn finds_exactly_the_intact_records() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::real();
        for count in [3, 49, 5000] {
            let mut rows: Vec<_> = (0..count).map(row).collect();
            rows.sort_by_key(|row| row.digest);
            let mut bytes: Vec<u8> = rows.iter().flat_map(encode).collect();
            bytes[RECORD_LENGTH + 40] ^= 1;
            let path = dir.path().join(count.to_string());
            files.write_atomic(&path, &bytes, 0o600).unwrap();
            let file = IndexFile::open(&files, &path).unwrap().unwrap();
            for number in 0..2 * count {
                let expected = Some(row(number)).filter(|row| number < count && *row != rows[1]);
                assert_eq!(file.find(&row(number).digest).unwrap(), expected, "{number} of {count}");
            }
            files.write_atomic(&path, &vec![0; bytes.len()], 0o600).unwrap();
            assert!(IndexFile::open(&files, &path).unwrap().is_none());
        }
    }
}
