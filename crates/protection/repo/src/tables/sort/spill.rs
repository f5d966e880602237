//! Temporary files of sorted runs.
//!
//! A record is its length (4 bytes, big-endian) followed by its postcard encoding. The files belong to one process, so
//! they are never synced or recovered. They are not encrypted.

use std::io;
use std::marker::PhantomData;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes};
use runtime::{File, FileError, FileOperation, Files, blocking};
use serde::Serialize;
use serde::de::DeserializeOwned;

const WRITE_BUFFER_LENGTH: usize = 1 << 20;
/// Bounds on the read-ahead per run. At the minimum, a thousand runs take 4 MiB.
const READ_AHEAD_MIN: u64 = 4 << 10;
const READ_AHEAD_MAX: u64 = 1 << 20;

/// A scratch directory for one operation's spill files. It is created on first use and then deleted on drop.
#[derive(Debug)]
pub struct SpillDir {
    files: Files,
    path: PathBuf,
    files_created: AtomicU64,
}

impl SpillDir {
    /// Uses `path`, which must be empty or not exist.
    pub fn new(files: &Files, path: &Path) -> Arc<Self> {
        Arc::new(Self { files: files.clone(), path: path.to_owned(), files_created: AtomicU64::new(0) })
    }

    /// Uses `path` after deleting anything that a previous process left there.
    pub(crate) async fn cleared(files: &Files, path: &Path) -> Result<Arc<Self>, FileError> {
        let dir = Self::new(files, path);
        blocking(move || dir.files.remove_dir_all(&dir.path).map(|()| dir)).await
    }

    fn create_file(&self) -> Result<File, FileError> {
        let number = self.files_created.fetch_add(1, Ordering::Relaxed);
        self.files.create_dirs(&self.path)?;
        self.files.create(&self.path.join(number.to_string()))
    }
}

impl Drop for SpillDir {
    fn drop(&mut self) {
        if *self.files_created.get_mut() > 0 {
            let _ = self.files.remove_dir_all(&self.path);
        }
    }
}

/// A sequence of sorted runs in one file, which is created on first write and deleted on drop.
#[derive(Debug)]
pub(crate) struct SpillFile {
    dir: Arc<SpillDir>,
    file: Option<File>,
    /// Bytes written to `file`.
    length: u64,
    buffer: Vec<u8>,
    runs: Vec<Range<u64>>,
}

impl SpillFile {
    pub(crate) fn new(dir: &Arc<SpillDir>) -> Self {
        Self { dir: Arc::clone(dir), file: None, length: 0, buffer: Vec::new(), runs: Vec::new() }
    }

    /// Returns the number of finished runs.
    pub(crate) fn run_count(&self) -> usize {
        self.runs.len()
    }

    /// Appends a record to the current run and returns its encoded length.
    pub(crate) async fn push(&mut self, record: &impl Serialize) -> Result<u64, FileError> {
        let length = encode(record, &mut self.buffer);
        if self.buffer.len() >= WRITE_BUFFER_LENGTH {
            self.flush().await?;
        }
        Ok(length)
    }

    /// Ends the current run, which may be empty.
    pub(crate) async fn finish_run(&mut self) -> Result<(), FileError> {
        self.flush().await?;
        self.runs.push(self.runs.last().map_or(0, |run| run.end)..self.length);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), FileError> {
        let dir = Arc::clone(&self.dir);
        let file = self.file.clone();
        let offset = self.length;
        let bytes = std::mem::take(&mut self.buffer);
        self.length += bytes.len() as u64;
        let written = blocking(move || {
            let file = file.map_or_else(|| dir.create_file(), Ok)?;
            file.write_all_at(offset, &bytes).map(|()| file)
        });
        self.file = Some(written.await?);
        Ok(())
    }

    /// Returns a reader for each of the given runs. They share about `read_ahead` bytes of buffer.
    pub(crate) fn readers<T>(&self, runs: Range<usize>, read_ahead: u64) -> impl Iterator<Item = SpillReader<T>> {
        let read_ahead = (read_ahead / runs.len().max(1) as u64).clamp(READ_AHEAD_MIN, READ_AHEAD_MAX);
        let runs = self.runs.get(runs).unwrap_or_default().iter();
        runs.filter_map(move |run| Some(SpillReader::new(self.file.clone()?, run.clone(), read_ahead)))
    }
}

impl Drop for SpillFile {
    fn drop(&mut self) {
        if let Some(file) = &self.file {
            // Frees the space early. On failure the file is removed with its directory.
            let _ = self.dir.files.remove_if_exists(file.path());
        }
    }
}

/// Appends a length-prefixed record to `bytes` and returns its length.
pub(crate) fn encode(record: &impl Serialize, bytes: &mut Vec<u8>) -> u64 {
    let record = postcard::to_stdvec(record).expect("records are always serializable");
    let length = u32::try_from(record.len()).expect("a record is smaller than 4 GiB");
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(&record);
    length.into()
}

/// A buffered reader of one run.
pub(crate) struct SpillReader<T>(RunBytes, PhantomData<T>);

/// The part of a [`SpillReader`] that does not depend on its records, and so is compiled once.
struct RunBytes {
    file: File,
    unread: Range<u64>,
    read_ahead: u64,
    buffer: Bytes,
}

impl<T> SpillReader<T> {
    pub(crate) fn new(file: File, range: Range<u64>, read_ahead: u64) -> Self {
        Self(RunBytes { file, unread: range, read_ahead, buffer: Bytes::new() }, PhantomData)
    }
}

impl<T: DeserializeOwned> SpillReader<T> {
    pub(crate) async fn next(&mut self) -> Result<Option<T>, FileError> {
        let Self(bytes, _) = self;
        if bytes.buffer.is_empty() && bytes.unread.is_empty() {
            return Ok(None);
        }
        let length = u64::from(bytes.take(4).await?.get_u32());
        match postcard::take_from_bytes(&bytes.take(length).await?) {
            Ok((record, [])) => Ok(Some(record)),
            _ => Err(bytes.corrupt()),
        }
    }
}

impl RunBytes {
    /// Consumes `length` bytes, refilling the buffer if necessary.
    async fn take(&mut self, length: u64) -> Result<Bytes, FileError> {
        let buffered = self.buffer.len() as u64;
        if buffered < length {
            let wanted = (length - buffered).max(self.read_ahead).min(self.unread.end - self.unread.start);
            let file = self.file.clone();
            let offset = self.unread.start;
            let count = usize::try_from(wanted).map_err(|_| self.corrupt())?;
            let bytes = blocking(move || file.read_exact_at(offset, count)).await?;
            self.unread.start += wanted;
            self.buffer = [&self.buffer[..], &bytes].concat().into();
        }
        let length = usize::try_from(length).ok().filter(|length| *length <= self.buffer.len());
        let length = length.ok_or_else(|| self.corrupt())?;
        Ok(self.buffer.split_to(length))
    }

    fn corrupt(&self) -> FileError {
        let source = io::Error::new(io::ErrorKind::InvalidData, "corrupt record in spill file");
        FileError { path: self.file.path().to_owned(), operation: FileOperation::Read, source }
    }
}
