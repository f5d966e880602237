//! Read-ahead for a reader that visits many inodes.
//!
//! Files that were created together have nearby LINs, so their rows are adjacent in each family that is keyed by LIN. The first
//! read within such a *run* of LINs loads the family's rows for the whole run with one iterator. Later reads are answered from
//! memory. The rows come from an immutable snapshot, so read-ahead never changes a result.

use std::ops::RangeInclusive;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use types::Lin;

use crate::schema::family::Family;
use crate::schema::keys::{Key as _, KeyRange};
use crate::storage::database::{Pair, Pairs};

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
struct Loaded {
    rows: Vec<Pair>,
    end: Vec<u8>,
}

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

    /// Returns the loaded rows from the key `start` on, and the key below which they are complete. Loads them with `scan` if
    /// necessary. Returns `None` if `start` is in no run.
    pub fn rows_from<'a>(
        &self,
        family: Family,
        start: &[u8],
        scan: impl FnOnce(KeyRange) -> Pairs<'a>,
    ) -> Option<(&[Pair], &[u8])> {
        let lin = Lin(u64::from_be_bytes(*start.first_chunk()?));
        let position = self.runs.partition_point(|run| *run.lins.end() < lin);
        let run = self.runs.get(position).filter(|run| run.lins.contains(&lin))?;
        let slot = run.loaded.get(FAMILIES.iter().position(|known| *known == family)?)?;
        let Loaded { rows, end } = slot.get_or_init(|| self.load(run, scan));
        let first = rows.partition_point(|(key, _)| key.as_slice() < start);
        Some((rows.get(first..)?, end.as_slice()))
    }

    fn load<'a>(&self, run: &Run, scan: impl FnOnce(KeyRange) -> Pairs<'a>) -> Loaded {
        let end = Lin(run.lins.end().0.saturating_add(1)).encode();
        let mut rows = Vec::new();
        for row in scan(KeyRange { start: run.lins.start().encode(), end: Some(end.clone()) }) {
            // The error may concern another inode. If not, the direct read reports it.
            let Ok((key, value)) = row else { return Loaded { rows: Vec::new(), end: Vec::new() } };
            let bytes = self.bytes.fetch_add(size_of::<Pair>() + key.len() + value.len(), Relaxed);
            if bytes >= BYTES_MAX || rows.len() >= run.inodes * ROWS_PER_INODE_MAX {
                return Loaded { rows, end: key };
            }
            rows.push((key, value));
        }
        Loaded { rows, end }
    }
}
