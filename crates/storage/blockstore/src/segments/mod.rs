//! A volume's segment files: creation, scanning, hole punching and deletion, with a bounded cache of open descriptors.
//!
//! Deletion has two steps: the segment is durably recorded as retired, then its file is removed. A retired segment's
//! blocks are never read, even if the file still exists.

mod active;
mod scan;
mod suspect;

use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use runtime::{File, FileError, Files};
use types::{BlockId, VolumeId};

pub(crate) use self::active::ActiveSegment;
pub(crate) use self::scan::{ScanItem, Segment};
pub(crate) use self::suspect::SuspectRecords;
use crate::format::record::RecordKind;
use crate::format::retired::RetiredSegments;
use crate::format::segment::{SegmentHeader, SegmentId, SegmentNumber};
use crate::index::{Index, Row};
use crate::{Cache, Result};

/// Leaves file descriptors for other volumes, RocksDB and sockets.
const OPEN_MAX: usize = 256;
/// The name of the retired segment list.
const RETIRED_FILE: &str = "gone";
const FILE_MODE: u32 = 0o600;
/// Records scanned per compaction step.
pub(crate) const STEP_RECORDS: usize = 4096;

#[derive(Debug)]
pub(crate) struct SegmentFiles {
    pub(crate) cache: Cache,
    pub(crate) files: Files,
    pub(crate) volume_dir: PathBuf,
    dir: PathBuf,
    pub(crate) volume: VolumeId,
    retired: Mutex<RetiredSegments>,
    /// Serializes updates of the retired segment list.
    retiring: Mutex<()>,
    open: Mutex<OpenFiles>,
    /// Set once the file system has rejected hole punching as unsupported.
    punch_unsupported: AtomicBool,
}

#[derive(Debug, Default)]
struct OpenFiles {
    files: BTreeMap<SegmentNumber, File>,
    oldest_first: VecDeque<SegmentNumber>,
}

impl SegmentFiles {
    pub(crate) fn open(files: Files, dir: &Path, volume: VolumeId, cache: Cache) -> Result<Self> {
        Ok(Self {
            retired: Mutex::new(RetiredSegments::read(&files, &dir.join(RETIRED_FILE), volume)?),
            cache,
            files,
            dir: dir.join("segments"),
            volume_dir: dir.to_owned(),
            volume,
            retiring: Mutex::default(),
            open: Mutex::default(),
            punch_unsupported: AtomicBool::new(false),
        })
    }

    /// Lists the segments of a volume, in order.
    pub(crate) fn list(files: &Files, volume_dir: &Path) -> Result<Vec<SegmentNumber>, FileError> {
        let entries = files.list(&volume_dir.join("segments"))?;
        Ok(entries.iter().filter_map(|entry| SegmentNumber::from_file_name(&entry.name)).collect())
    }

    /// Opens an existing segment, or returns the cached descriptor.
    pub(crate) fn get(&self, number: SegmentNumber) -> Result<Segment, FileError> {
        if let Some(segment) = self.get_if_open(number) {
            return Ok(segment);
        }
        let path = self.path(number);
        let file = match self.files.open_update(&path) {
            // File systems are remounted read-only after disk errors, but remain readable.
            Err(error) if error.io_kind() == ErrorKind::ReadOnlyFilesystem => {
                return Ok(self.segment(number, self.files.open_read(&path)?));
            }
            opened => opened?,
        };
        let mut open = self.open.lock();
        // A cached descriptor would keep a deleted file's space allocated.
        if !self.is_retired(number) {
            open.insert(number, &file);
        }
        Ok(self.segment(number, file))
    }

    /// Does not block.
    pub(crate) fn get_if_open(&self, number: SegmentNumber) -> Option<Segment> {
        let file = self.open.lock().files.get(&number).cloned()?;
        Some(self.segment(number, file))
    }

    pub(crate) fn is_retired(&self, number: SegmentNumber) -> bool {
        self.retired.lock().contains(number)
    }

    /// Returns the next segment number. Numbers of retired segments are never reused.
    pub(crate) fn next_number(&self, last: Option<SegmentNumber>) -> SegmentNumber {
        self.retired.lock().last().max(last).map_or(SegmentNumber::FIRST, SegmentNumber::next)
    }

    /// Durably records a segment as retired.
    pub(crate) fn retire(&self, number: SegmentNumber) -> Result<(), FileError> {
        let _exclusive = self.retiring.lock();
        let mut retired = self.retired.lock().clone();
        retired.insert(number);
        self.files.write_atomic(&self.volume_dir.join(RETIRED_FILE), &retired.to_bytes(self.volume), FILE_MODE)?;
        *self.retired.lock() = retired;
        self.open.lock().remove(number);
        Ok(())
    }

    /// Creates a segment and syncs its header and directory entry.
    pub(crate) fn create(&self, header: SegmentHeader) -> Result<Segment, FileError> {
        let path = self.path(header.id.number);
        let file = self.files.create(&path)?;
        let written = file.write_all_at(0, &header.to_bytes()).and_then(|()| file.sync_data());
        if let Err(error) = written.and_then(|()| self.files.sync_dir(&self.dir)) {
            // Best effort: recovery also deletes incomplete segments.
            let _ = self.files.remove(&path);
            return Err(error);
        }
        self.open.lock().insert(header.id.number, &file);
        Ok(self.segment(header.id.number, file))
    }

    /// Syncs the segment directory.
    pub(crate) fn sync(&self) -> Result<(), FileError> {
        self.files.sync_dir(&self.dir)
    }

    /// Drops all cached descriptors. A sync error is reported only once per open file, so they cannot be trusted after
    /// one.
    pub(crate) fn close_all(&self) {
        *self.open.lock() = OpenFiles::default();
    }

    /// Deletes a segment that has no live records.
    pub(crate) fn remove(&self, number: SegmentNumber) -> Result<(), FileError> {
        self.open.lock().remove(number);
        self.files.remove(&self.path(number))?;
        self.files.sync_dir(&self.dir)
    }

    /// Punches out a dead record's payload. A failure is only logged, since compaction reclaims the space later.
    pub(crate) fn punch_hole(&self, row: &Row) {
        if self.punch_unsupported.load(Ordering::Relaxed) || self.is_retired(row.segment) {
            return;
        }
        match self.get(row.segment).and_then(|segment| segment.punch_payload(row)) {
            Err(error) if error.io_kind() == ErrorKind::Unsupported => {
                self.punch_unsupported.store(true, Ordering::Relaxed);
                tracing::warn!(volume = %self.volume, %error, "no hole punching; relying on compaction");
            }
            Err(error) => tracing::warn!(volume = %self.volume, %error, "cannot punch out a dead record"),
            Ok(()) => {}
        }
    }

    /// Deletes a retired segment, after flushing the index so that it cannot refer to the segment after a crash.
    pub(crate) fn remove_retired(&self, index: &Index, number: SegmentNumber) -> Result<()> {
        index.flush()?;
        Ok(self.remove(number)?)
    }

    /// Returns the blocks among the next [`STEP_RECORDS`] records of a segment, and the offset to resume at.
    pub(crate) fn block_ids(&self, number: SegmentNumber, from: u64) -> Result<(Vec<BlockId>, Option<u64>)> {
        let segment = self.get(number)?;
        let length = segment.file.len()?;
        let mut ids = Vec::new();
        let mut end = from;
        for found in segment.scan(from)?.take(STEP_RECORDS) {
            let found = found?;
            end = found.end();
            if let ScanItem::Record { header, .. } = found
                && header.kind == RecordKind::Block
            {
                ids.push(header.id);
            }
        }
        Ok((ids, Some(end).filter(|end| *end < length && *end > from)))
    }

    pub(crate) const fn id(&self, number: SegmentNumber) -> SegmentId {
        SegmentId { volume: self.volume, number }
    }

    const fn segment(&self, number: SegmentNumber, file: File) -> Segment {
        Segment { id: self.id(number), file }
    }

    fn path(&self, number: SegmentNumber) -> PathBuf {
        self.dir.join(number.file_name())
    }
}

impl OpenFiles {
    fn remove(&mut self, number: SegmentNumber) {
        if self.files.remove(&number).is_some() {
            self.oldest_first.retain(|other| *other != number);
        }
    }

    fn insert(&mut self, number: SegmentNumber, file: &File) {
        if self.files.insert(number, file.clone()).is_none() {
            self.oldest_first.push_back(number);
        }
        while self.files.len() > OPEN_MAX {
            let Some(oldest) = self.oldest_first.pop_front() else { break };
            self.files.remove(&oldest);
        }
    }
}
