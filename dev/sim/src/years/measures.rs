//! Everything that could grow: rows, records, files, objects, tasks and metrics. The measures are found rather than listed, so a
//! new table or kind of file is covered at once.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use namespace::{ClosedStore, TableSize};

use crate::cluster::{Cluster, Daemon};
use crate::disk::{DATA, VOLUME, files_below};
use crate::services::Store;

/// The first year fills the history of backups, so the second is the first that can be compared with the next.
const COMPARED_FROM_YEARS: usize = 3;
/// What a small measure may gain beyond a tenth, because samples catch work in progress.
const SLACK: Size = Size { count: 2, bytes: 512 };
const MIB: u64 = 1 << 20;
/// The measures that take years to reach an enforced limit, or whose cycle is as long. They are checked against that limit.
const LIMITS: [(&str, Size); 9] = [
    ("table audit", Size { count: 6 * 100_000, bytes: 6 * 32 * MIB }),
    // It includes the file audit, whose limit is in bytes.
    ("table audit_class", Size { count: u64::MAX, bytes: 1152 * MIB }),
    ("checkpoints", Size { count: 3, bytes: 0 }),
    ("file data/raft/state/store-#/LOG", Size { count: 1, bytes: 3 * MIB }),
    ("file data/raft/state/store-#/LOG.old.#", Size { count: 3, bytes: 7 * MIB }),
    ("file data/raft/state/store-#/MANIFEST-#", Size { count: 2, bytes: 2 * MIB }),
    ("file volume/index/LOG", Size { count: 1, bytes: 2 * MIB }),
    ("file volume/index/LOG.old.#", Size { count: 1, bytes: 2 * MIB }),
    ("file volume/index/MANIFEST-#", Size { count: 2, bytes: 2 * MIB }),
];
/// RocksDB may delete a table while the store is being opened, because its compactions run on real threads.
const OPEN_ATTEMPTS: u32 = 20;

/// The number of some things, and their total length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display("{count} with {bytes} bytes")]
struct Size {
    count: u64,
    bytes: u64,
}

impl Size {
    fn max(self, other: Self) -> Self {
        Self { count: self.count.max(other.count), bytes: self.bytes.max(other.bytes) }
    }

    /// Returns the most that is still the same size.
    const fn with_tolerance(self) -> Self {
        Self { count: self.count + self.count / 10 + SLACK.count, bytes: self.bytes + self.bytes / 10 + SLACK.bytes }
    }
}

/// Sizes by the name of their measure.
#[derive(Default)]
struct Sample(BTreeMap<String, Size>);

impl Sample {
    fn add(&mut self, name: String, count: u64, bytes: u64) {
        let size = self.0.entry(name).or_default();
        *size = Size { count: size.count + count, bytes: size.bytes + bytes };
    }

    fn of_node(node: &Daemon) -> Result<Self> {
        let mut sample = Self::default();
        for (table, TableSize { rows, bytes }) in table_sizes(&node.dir().join("data/raft/state/store-00000001"))? {
            sample.add(format!("table {table}"), rows, bytes);
        }
        for path in [DATA, VOLUME].into_iter().flat_map(|dir| files_below(&node.dir().join(dir))) {
            let kind = without_numbers(&path.strip_prefix(node.dir())?.to_string_lossy());
            match kind.strip_prefix("data/raft/state/checkpoint-#/") {
                // Most files of a checkpoint are links to those of the store.
                Some(file) => sample.add("checkpoints".to_owned(), u64::from(file == "CURRENT"), 0),
                None => sample.add(format!("file {kind}"), 1, path.metadata().map_or(0, |metadata| metadata.len())),
            }
        }
        sample.add("tasks".to_owned(), node.task_count() as u64, 0);
        sample.add("metrics".to_owned(), node.metrics()?.lines().count() as u64, 0);
        Ok(sample)
    }

    fn of_bucket(bucket: &Store) -> Self {
        let mut sample = Self::default();
        for (name, content) in bucket.contents() {
            let dir = name.rsplit_once('/').map_or(name.as_str(), |(dir, _)| dir);
            sample.add(format!("bucket {}", without_numbers(dir)), 1, content.len() as u64);
        }
        sample
    }
}

fn table_sizes(dir: &Path) -> Result<BTreeMap<String, TableSize>> {
    let read = || ClosedStore::open(dir)?.sizes();
    for _ in 1..OPEN_ATTEMPTS {
        if let Ok(sizes) = read() {
            return Ok(sizes);
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(read()?)
}

/// Replaces each word of a path that has a digit or is hexadecimal by `#`.
fn without_numbers(path: &str) -> String {
    let replace = |piece: &str| {
        let word = piece.trim_end_matches(|last: char| !last.is_ascii_alphanumeric());
        let is_hexadecimal = !word.is_empty() && word.chars().all(|letter| letter.is_ascii_hexdigit());
        let is_number = is_hexadecimal || word.contains(|letter: char| letter.is_ascii_digit());
        if is_number { piece.replacen(word, "#", 1) } else { piece.to_owned() }
    };
    path.split_inclusive(|letter: char| !letter.is_ascii_alphanumeric()).map(replace).collect()
}

/// The largest sample of each measure in each year, on any node.
#[derive(Default)]
pub(super) struct Measures {
    peaks: BTreeMap<String, BTreeMap<usize, Size>>,
    years: usize,
}

impl Measures {
    /// Measures the nodes and the bucket. Rows are as of each node's last flush. `year` starts at 0.
    pub(super) fn sample(&mut self, year: usize, cluster: &Cluster, bucket: &Store) -> Result<()> {
        for node in cluster.nodes() {
            self.record(year, Sample::of_node(node)?);
        }
        self.record(year, Sample::of_bucket(bucket));
        Ok(())
    }

    fn record(&mut self, year: usize, sample: Sample) {
        self.years = year + 1;
        for (name, size) in sample.0 {
            let peak = self.peaks.entry(name).or_default().entry(year).or_default();
            *peak = size.max(*peak);
        }
    }

    /// Returns a line for each measure, with the count and the bytes of each year.
    pub(super) fn table(&self) -> String {
        let heads: String =
            (1..=self.years).map(|year| format!("{:>9}{:>11}", format!("year {year}"), "bytes")).collect();
        let line = |(name, peaks): (&String, &BTreeMap<usize, Size>)| {
            let sizes = (0..self.years).map(|year| peaks.get(&year).copied().unwrap_or_default());
            let cells: String = sizes.map(|Size { count, bytes }| format!("{count:>9}{bytes:>11}")).collect();
            format!("{name:<50}{cells}\n")
        };
        format!("{:<50}{heads}\n{}", "measure", self.peaks.iter().map(line).collect::<String>())
    }

    /// Describes each measure that is above its limit, or larger in the last year than in the one before.
    pub(super) fn excesses(&self) -> Vec<String> {
        let excess = |(name, peaks): (&String, &BTreeMap<usize, Size>)| {
            let peak = |years_ago: usize| peaks.get(&(self.years - 1 - years_ago)).copied().unwrap_or_default();
            let allowed = match LIMITS.iter().find(|(limited, _)| limited == name) {
                Some((_, limit)) => *limit,
                None if self.years >= COMPARED_FROM_YEARS => peak(1).with_tolerance(),
                None => return None,
            };
            (peak(0).max(allowed) != allowed).then(|| format!("{name} has grown to {}, beyond {allowed}", peak(0)))
        };
        self.peaks.iter().filter_map(excess).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn excesses(name: &str, counts: &[u64]) -> usize {
        let mut measures = Measures::default();
        for (year, &count) in counts.iter().enumerate() {
            measures.record(year, Sample([(name.to_owned(), Size { count, bytes: 0 })].into()));
        }
        measures.excesses().len()
    }

    #[test]
    fn monthly_growth_is_found_and_a_plateau_is_not() {
        assert_eq!(excesses("table job", &[12, 24, 36]), 1);
        assert_eq!(excesses("table job", &[12, 100, 110]), 0);
        assert_eq!(excesses("file data/raft/state/store-#/LOG", &[2]), 1);
    }

    #[test]
    fn numbered_files_share_a_measure() {
        assert_eq!(without_numbers("data/raft/state/000012.sst"), "data/raft/state/#.sst");
        assert_eq!(without_numbers("objects/ab/MANIFEST-0c"), "objects/#/MANIFEST-#");
    }
}
