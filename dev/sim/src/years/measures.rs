//! Everything that could grow: rows, records, files, objects, tasks, metrics, descriptors and memory. The measures are found rather
//! than listed, so a new table or kind of file is covered at once.
//!
//! A measure *grows* if both its peak and its median are more than a tenth larger in the last year than in the one before. Steady
//! growth raises both. Work in progress raises only the peak, and the phase of a slow sawtooth only the median.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use namespace::{ClosedStore, TableSize};

use crate::cluster::{Cluster, Daemon};
use crate::disk::{DATA, VOLUME, files_below};
use crate::services::Store;
use crate::{Trace, interpose};

/// What a measure may gain if a tenth of it is less: one item, or the bytes of a large row.
const SLACK: Size = Size { count: 1, bytes: 512 };
/// RocksDB may delete a table while the store is being opened, because its compactions run on real threads.
const OPEN_ATTEMPTS: u32 = 20;

/// The number of some things, and their total length.
#[derive(Clone, Copy, Debug, Default)]
struct Size {
    count: u64,
    bytes: u64,
}

/// One year's samples of a count, or of a length.
#[derive(Clone, Copy, derive_more::Display)]
#[display("a median of {median} and a peak of {peak}")]
struct Level {
    median: u64,
    peak: u64,
}

impl Level {
    fn of(samples: &[Sample], name: &str, part: fn(Size) -> u64) -> Self {
        let mut values: Vec<_> = samples.iter().map(|sample| sample.0.get(name).copied().map_or(0, part)).collect();
        values.sort_unstable();
        let at = |index: usize| values.get(index).copied().unwrap_or_default();
        Self { median: at(values.len() / 2), peak: at(values.len().saturating_sub(1)) }
    }

    fn exceeds(self, earlier: Self, slack: u64) -> bool {
        let allowed = |value: u64| value + (value / 10).max(slack);
        self.median > allowed(earlier.median) && self.peak > allowed(earlier.peak)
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

    /// Keeps the larger of each count and length.
    fn widen(&mut self, other: Self) {
        for (name, Size { count, bytes }) in other.0 {
            let size = self.0.entry(name).or_default();
            *size = Size { count: size.count.max(count), bytes: size.bytes.max(bytes) };
        }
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

/// The samples of each year. Those of the nodes are the largest on any of them.
#[derive(Default)]
pub(super) struct Measures {
    years: Vec<Vec<Sample>>,
}

impl Measures {
    /// Measures the nodes, the bucket and the real process. Rows are as of each node's last flush. `year` starts at 0.
    pub(super) fn sample(&mut self, year: usize, cluster: &Cluster, bucket: &Store, trace: &Trace) -> Result<()> {
        let mut sample = Sample::of_bucket(bucket);
        // The nodes and the mount share one heap with the bucket and the trace.
        let foreign = sample.0.values().map(|size| size.bytes).sum::<u64>() + trace.heap_bytes() as u64;
        sample.add("memory".to_owned(), 0, (interpose::heap_bytes() as u64).saturating_sub(foreign));
        sample.add("descriptors".to_owned(), fs::read_dir("/proc/self/fd")?.count() as u64, 0);
        for node in cluster.nodes() {
            sample.widen(Sample::of_node(node)?);
        }
        self.record(year, sample);
        Ok(())
    }

    fn record(&mut self, year: usize, sample: Sample) {
        match self.years.get_mut(year) {
            Some(samples) => samples.push(sample),
            None => self.years.push(vec![sample]),
        }
    }

    fn names(&self) -> BTreeSet<&String> {
        self.years.iter().flatten().flat_map(|sample| sample.0.keys()).collect()
    }

    /// Returns a line for each measure, with the median and the peak of its count and of its bytes in each year.
    pub(super) fn table(&self) -> String {
        let head = |year| format!("{:>12}{:>22}", format!("year {year}"), "bytes");
        let heads: String = (1..=self.years.len()).map(head).collect();
        let line = |name: &String| {
            let cell = |Level { median, peak }| format!("{median}/{peak}");
            let year = |samples: &Vec<Sample>| {
                let count = Level::of(samples, name, |size| size.count);
                let bytes = Level::of(samples, name, |size| size.bytes);
                format!("{:>12}{:>22}", cell(count), cell(bytes))
            };
            format!("{name:<50}{}\n", self.years.iter().map(year).collect::<String>())
        };
        format!("{:<50}{heads}\n{}", "measure (median/peak)", self.names().into_iter().map(line).collect::<String>())
    }

    /// Describes each measure that has grown.
    pub(super) fn excesses(&self) -> Vec<String> {
        // The first year fills the history of backups, so the second is the first that can be compared with the next.
        let [_, .., before, last] = self.years.as_slice() else { return Vec::new() };
        let excess = |name: &str, unit: &str, part: fn(Size) -> u64| {
            let [before, last] = [before, last].map(|samples| Level::of(samples, name, part));
            last.exceeds(before, part(SLACK)).then(|| format!("the {unit} of {name} grew from {before} to {last}"))
        };
        let either = |name: &String| {
            excess(name, "count", |size| size.count).or_else(|| excess(name, "bytes", |size| size.bytes))
        };
        self.names().into_iter().filter_map(either).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples a function of the month for three years.
    fn grows(size_in: impl Fn(u64) -> Size) -> bool {
        let mut measures = Measures::default();
        for month in 0..36 {
            measures.record(month as usize / 12, Sample([("table job".to_owned(), size_in(month))].into()));
        }
        !measures.excesses().is_empty()
    }

    const fn rows(count: u64) -> Size {
        Size { count, bytes: 0 }
    }

    #[test]
    fn steady_growth_is_found() {
        assert!(grows(|month| rows(month / 6)));
        assert!(grows(|month| rows(month * 10 + month % 5 * 20)));
        assert!(grows(|month| Size { count: 1, bytes: 50_000 + month * 1000 }));
    }

    #[test]
    fn plateau_sawtooth_and_work_in_progress_are_no_growth() {
        assert!(!grows(|month| rows(month.min(14) * 10)));
        assert!(!grows(|month| rows(month % 9 * 100)));
        assert!(!grows(|month| rows(if month == 30 { 100 } else { 0 })));
    }

    #[test]
    fn numbered_files_share_a_measure() {
        assert_eq!(without_numbers("data/raft/state/000012.sst"), "data/raft/state/#.sst");
        assert_eq!(without_numbers("objects/ab/MANIFEST-0c"), "objects/#/MANIFEST-#");
    }
}
