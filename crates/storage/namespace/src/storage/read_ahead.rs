//! Read-ahead for a reader that visits many inodes.
//!
//! Files that were created together have nearby LINs, so their rows are adjacent in each family that is keyed by LIN. The first
//! read within such a *run* of LINs loads the family's rows for the whole run with one iterator. Later reads are answered from
//! memory. The rows come from an immutable snapshot, so read-ahead never changes a result.

use std::ops::{ControlFlow, Range, RangeInclusive};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use types::Lin;

use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, KeyRange};
use crate::storage::database::Pair;

/// The families that describe an inode, in keys that begin with its LIN.
const FAMILIES: [Family; 9] = [
    Family::Inode,
    Family::Link,
    Family::Extent,
    Family::Xattr,
    Family::Orphan,
    Family::InodeHistory,
    Family::LinkHistory,
    Family::ExtentHistory,
    Family::XattrHistory,
];
/// The largest step between the LINs of a run. Every operation takes a revision, so most of those in between are no LINs.
const GAP_MAX: u64 = 16;
/// Fewer inodes do not repay an iterator.
const RUN_INODES_MIN: usize = 8;
/// The rows loaded from a family for each inode of a run. Stepping over more would cost more than a lookup.
const ROWS_PER_INODE_MAX: usize = 8;
/// The bytes loaded for all runs.
const BYTES_MAX: usize = 16 << 20;

/// The runs that a reader has announced, and the rows loaded so far.
#[derive(Default)]
pub struct ReadAhead {
    /// In ascending order.
    runs: Vec<Run>,
    bytes: AtomicUsize,
}

struct Run {
    lins: RangeInclusive<Lin>,
    inodes: usize,
    /// In the order of [`FAMILIES`].
    loaded: [OnceLock<Loaded>; FAMILIES.len()],
}

/// All rows of a family from the start of a run up to, but excluding, `end`.
#[derive(Default)]
pub struct Loaded {
    /// In ascending order of keys.
    rows: Vec<Row>,
    /// Kept apart from the values, so that a search touches few cache lines.
    keys: Vec<u8>,
    values: Vec<u8>,
    end: Vec<u8>,
}

/// Where a row is in the buffers of [`Loaded`].
struct Row {
    key: Range<usize>,
    value: Range<usize>,
}

/// Receives the keys and values of a scan, and can end it.
type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

impl ReadAhead {
    pub fn new(mut lins: Vec<Lin>) -> Self {
        lins.sort_unstable();
        lins.dedup();
        let runs = lins.chunk_by(|one, next| next.0 - one.0 <= GAP_MAX).filter_map(|run| match run {
            [first, .., last] if run.len() >= RUN_INODES_MIN => {
                Some(Run { lins: *first..=*last, inodes: run.len(), loaded: Default::default() })
            }
            _ => None,
        });
        Self { runs: runs.collect(), bytes: AtomicUsize::new(0) }
    }

    /// Returns a family's rows for the run that contains `key`, if there is one. Loads them with `scan` if necessary.
    pub fn run_of(
        &self,
        family: Family,
        key: &[u8],
        scan: impl FnOnce(KeyRange, Visitor<'_>) -> Result<()>,
    ) -> Option<&Loaded> {
        let lin = Lin(u64::from_be_bytes(*key.first_chunk()?));
        let position = self.runs.partition_point(|run| *run.lins.end() < lin);
        let run = self.runs.get(position).filter(|run| run.lins.contains(&lin))?;
        let slot = run.loaded.get(FAMILIES.iter().position(|known| *known == family)?)?;
        Some(slot.get_or_init(|| self.load(run, scan)))
    }

    fn load(&self, run: &Run, scan: impl FnOnce(KeyRange, Visitor<'_>) -> Result<()>) -> Loaded {
        let end = Lin(run.lins.end().0.saturating_add(1)).encode();
        let mut loaded = Loaded { end: end.clone(), ..Loaded::default() };
        let scanned = scan(KeyRange { start: run.lins.start().encode(), end: Some(end) }, &mut |key, value| {
            let bytes = self.bytes.fetch_add(size_of::<Row>() + key.len() + value.len(), Relaxed);
            if bytes >= BYTES_MAX || loaded.rows.len() >= run.inodes * ROWS_PER_INODE_MAX {
                loaded.end = key.to_vec();
                return ControlFlow::Break(());
            }
            loaded.rows.push(Row { key: append(&mut loaded.keys, key), value: append(&mut loaded.values, value) });
            ControlFlow::Continue(())
        });
        // An error may concern another inode. If not, the direct read reports it.
        if scanned.is_ok() { loaded } else { Loaded::default() }
    }
}

impl Loaded {
    /// Returns the key below which the rows are complete.
    pub fn end(&self) -> &[u8] {
        &self.end
    }

    pub fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.rows.get(self.position(key)).filter(|row| self.key(row) == key).map(|row| self.value(row))
    }

    /// Returns the rows from `start` up to, but excluding, `end`.
    pub fn between(&self, start: &[u8], end: &[u8]) -> impl DoubleEndedIterator<Item = Pair> + use<'_> {
        let rows = self.rows.get(self.position(start)..).unwrap_or_default();
        // Most ranges cover one inode, so a binary search would take longer.
        let count = rows.iter().take_while(|row| self.key(row) < end).count();
        rows.iter().take(count).map(|row| (self.key(row).to_vec(), self.value(row).to_vec()))
    }

    /// Returns the index of the first row that is not below `key`.
    fn position(&self, key: &[u8]) -> usize {
        self.rows.partition_point(|row| self.key(row) < key)
    }

    fn key(&self, row: &Row) -> &[u8] {
        self.keys.get(row.key.clone()).expect("the key was appended")
    }

    fn value(&self, row: &Row) -> &[u8] {
        self.values.get(row.value.clone()).expect("the value was appended")
    }
}

/// Returns where the bytes are in the buffer.
fn append(buffer: &mut Vec<u8>, bytes: &[u8]) -> Range<usize> {
    let start = buffer.len();
    buffer.extend_from_slice(bytes);
    start..buffer.len()
}
