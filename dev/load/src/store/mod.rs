//! Benchmarks a state store with very many files.
//!
//! Files are created by client requests applied through `BareState::apply`, so the rate is that of one node's state
//! store without log or network. Raft snapshots take their normal path, except for the network.
//!
//! The run fails if a snapshot diff reads more rows than its changes justify, or if memory grows with the file count.

mod feed;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use consensus::BareState;
use namespace::View;
use runtime::{Clock, Files, Seed};
use types::{Lin, Name};

use feed::{ENTRY_REQUESTS, Feed, file_name};

/// Files in every directory but the first.
const DIRECTORY_FILES: u64 = 1000;
/// Files changed between two snapshots.
const CHANGED: u64 = 100;
/// Limit on the rows read by their diff, regardless of the file count.
const ROWS_READ_BOUND: u64 = 20 * CHANGED;
/// File counts at which a diff is measured, in addition to the end.
const MILESTONES: [u64; 2] = [100_000, 1_000_000];
/// Duration of the lookup benchmark.
const LOOKUP_DURATION: Duration = Duration::from_secs(5);
/// Entries per listing page.
const PAGE: usize = 4096;
/// Number of progress lines.
const LINES: u64 = 20;
/// Peak memory limit in MiB: about twice that of two stores of ten million files.
const MEMORY_BOUND: u64 = 1024;

/// Parameters of the benchmark.
#[derive(Args)]
pub struct Plan {
    /// Scratch directory; must not exist, and is removed afterwards
    #[arg(long)]
    dir: PathBuf,
    /// Number of files
    #[arg(long, default_value_t = 1_000_000)]
    files: u64,
    /// Number of files in the largest directory
    #[arg(long, default_value_t = 1_000_000)]
    largest: u64,
    /// Seed for file contents
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// The store under test and its directories.
struct Benchmark<'a> {
    plan: &'a Plan,
    clock: &'a Clock,
    feed: Feed,
    files: u64,
    directories: Vec<Lin>,
}

/// Builds, benchmarks and removes the store, printing the results.
pub fn measure(plan: &Plan, clock: &Clock) -> Result<()> {
    let files = Files::real();
    ensure!(!files.exists(&plan.dir)?, "{} already exists: choose a new directory", plan.dir.display());
    files.create_dirs(&plan.dir)?;
    let measured = measure_in(plan, clock, &files);
    files.remove_dir_all(&plan.dir)?;
    measured
}

fn measure_in(plan: &Plan, clock: &Clock, files: &Files) -> Result<()> {
    let feed = Feed::new(BareState::open(&plan.dir.join("member"))?, Seed::fixed(plan.seed))?;
    let mut benchmark = Benchmark { plan, clock, feed, files: 0, directories: Vec::new() };
    benchmark.fill(files)?;
    let (flush, flushed) = timed(clock, || benchmark.feed.state.store().flush());
    flushed?;
    println!("flush: {:.2} s", flush.as_secs_f64());
    let bytes = dir_bytes(files, &plan.dir)?;
    println!("store: {} MiB, {:.0} bytes per file", bytes >> 20, bytes as f64 / benchmark.files as f64);
    benchmark.difference()?;
    benchmark.lookups()?;
    benchmark.listing()?;
    benchmark.raft_snapshot()?;
    let memory = Memory::read(files)?;
    println!("memory at the end: {memory}");
    ensure!(memory.peak < MEMORY_BOUND, "memory exceeds the limit of {MEMORY_BOUND} MiB: {memory}");
    Ok(())
}

impl Benchmark<'_> {
    fn fill(&mut self, files: &Files) -> Result<()> {
        let started = self.clock.now();
        let line = (self.plan.files / LINES).max(ENTRY_REQUESTS);
        let mut next_line = line;
        let mut line_began = started;
        let mut line_files = 0;
        let mut directory_end = 0;
        while self.files < self.plan.files {
            if self.files == directory_end {
                let number = self.directories.len();
                self.directories.push(self.feed.create_directory(&format!("directory-{number:06}"))?);
                directory_end += if number == 0 { self.plan.largest.max(1) } else { DIRECTORY_FILES };
            }
            let directory = *self.directories.last().context("no directory was created")?;
            let milestone = MILESTONES.into_iter().find(|milestone| *milestone > self.files).unwrap_or(u64::MAX);
            let end = (self.files + ENTRY_REQUESTS).min(directory_end).min(self.plan.files).min(milestone);
            self.feed.create_files(directory, self.files..end)?;
            self.files = end;
            if end == milestone && end < self.plan.files {
                self.difference()?;
            }
            if end >= next_line {
                let rate = (end - line_files) as f64 / self.clock.now().duration_since(line_began).as_secs_f64();
                let bytes = dir_bytes(files, &self.plan.dir)?;
                println!("{end} files, {rate:.0}/s, {} MiB on disk, {}", bytes >> 20, Memory::read(files)?);
                (next_line, line_began, line_files) = (next_line + line, self.clock.now(), end);
            }
        }
        let took = self.clock.now().duration_since(started).as_secs_f64();
        println!("fill: {} files in {took:.1} s, {:.0}/s", self.files, self.files as f64 / took);
        Ok(())
    }

    /// Measures the diff of two snapshots with a few changes between them.
    fn difference(&mut self) -> Result<()> {
        let view = self.feed.state.store().view()?;
        let step = (self.files / CHANGED).max(1);
        let changed: Result<Vec<Lin>> = (0..self.files)
            .step_by(usize::try_from(step)?)
            .take(CHANGED as usize)
            .map(|n| self.lin(&view, n))
            .collect();
        let changed = changed?;
        let (taken, base) = timed(self.clock, || self.feed.snapshot("base"));
        let base = base?;
        self.feed.change_modes(&changed, 0o600)?;
        let to = self.feed.snapshot("to")?;
        let view = self.feed.state.store().view()?;
        let (compared, page) = timed(self.clock, || view.changed_since(Some(base.id), to.id, None, usize::MAX));
        let page = page?;
        ensure!(page.changes.len() == changed.len(), "{} changes of {}", page.changes.len(), changed.len());
        println!(
            "diff: {} changed of {} files, {} rows read, {:.2} ms; snapshot creation: {:.2} ms",
            changed.len(),
            self.files,
            page.rows_read,
            compared.as_secs_f64() * 1e3,
            taken.as_secs_f64() * 1e3,
        );
        ensure!(page.rows_read < ROWS_READ_BOUND, "the diff of {CHANGED} files read {} rows", page.rows_read);
        drop(view);
        self.feed.drop_snapshot(base.id)?;
        self.feed.drop_snapshot(to.id)
    }

    /// Measures random lookups followed by `stat`.
    fn lookups(&self) -> Result<()> {
        let view = self.feed.state.store().view()?;
        let seed = Seed::fixed(self.plan.seed).child("look-ups");
        let started = self.clock.now();
        let mut count = 0_u64;
        while self.clock.now().duration_since(started) < LOOKUP_DURATION {
            for _ in 0..100 {
                let lin = self.lin(&view, seed.below(self.files))?;
                view.attributes(lin)?;
            }
            count += 100;
        }
        let took = self.clock.now().duration_since(started).as_secs_f64();
        println!("random lookup and stat: {:.0}/s", count as f64 / took);
        Ok(())
    }

    /// Measures listing the largest directory.
    fn listing(&self) -> Result<()> {
        let view = self.feed.state.store().view()?;
        let directory = *self.directories.first().context("no directory was created")?;
        let (took, entries) = timed(self.clock, || list(&view, directory));
        let entries = entries?;
        let created = self.plan.largest.max(1).min(self.files);
        println!("listing of a directory with {entries} entries: {:.2} s", took.as_secs_f64());
        ensure!(entries == created, "expected {created} entries");
        Ok(())
    }

    /// Measures creating, transferring and installing a Raft snapshot.
    fn raft_snapshot(&self) -> Result<()> {
        let (took, copy) = timed(self.clock, || self.feed.state.snapshot());
        let copy = copy?;
        println!("checkpoint: {:.2} s", took.as_secs_f64());
        let (took, bytes) = timed(self.clock, || copy.describe());
        println!("digests of its {} MiB: {:.1} s", bytes? >> 20, took.as_secs_f64());
        let member = BareState::open(&self.plan.dir.join("other"))?;
        let (took, received) = timed(self.clock, || member.receive(&copy));
        let received = received?.context("the received snapshot is corrupt")?;
        println!("received, verified and synced: {:.1} s", took.as_secs_f64());
        let (took, installed) = timed(self.clock, || member.install(received));
        installed?;
        println!("installed: {:.2} s", took.as_secs_f64());
        let copied = member.store().view()?;
        let own = self.feed.state.store().view()?;
        ensure!(copied.dump_digest()? == own.dump_digest()?, "the installed snapshot differs from the source");
        Ok(())
    }

    fn lin(&self, view: &View, number: u64) -> Result<Lin> {
        let beyond = number.checked_sub(self.plan.largest.max(1));
        let index = beyond.map_or(0, |beyond| 1 + beyond / DIRECTORY_FILES);
        let directory = self.directories.get(usize::try_from(index)?).context("file number out of range")?;
        Ok(view.lookup(*directory, &Name::new(file_name(number))?)?.lin)
    }
}

fn list(view: &View, directory: Lin) -> Result<u64> {
    let mut after = None;
    let mut entries = 0;
    loop {
        let mut page = view.read_directory(directory, after.as_ref(), PAGE)?;
        entries += page.len() as u64;
        match page.pop() {
            Some(last) => after = Some(last.name),
            None => return Ok(entries),
        }
    }
}

/// Returns the total size of the files below a directory, ignoring any deleted meanwhile.
fn dir_bytes(files: &Files, dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in files.list(dir)? {
        bytes += if entry.kind.is_dir() {
            dir_bytes(files, &entry.path)?
        } else {
            files.open_read(&entry.path).and_then(|file| file.len()).unwrap_or_default()
        };
    }
    Ok(bytes)
}

/// Resident memory in MiB.
struct Memory {
    now: u64,
    peak: u64,
}

impl Memory {
    fn read(files: &Files) -> Result<Self> {
        let status = String::from_utf8(files.read(Path::new("/proc/self/status"))?)?;
        let mib = |key: &str| {
            let value = status.lines().find_map(|line| line.strip_prefix(key))?;
            Some(value.trim().strip_suffix(" kB")?.parse::<u64>().ok()? >> 10)
        };
        let now = mib("VmRSS:");
        let peak = mib("VmHWM:");
        Ok(Self { now: now.context("find VmRSS")?, peak: peak.context("find VmHWM")? })
    }
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} MiB resident, {} MiB peak", self.now, self.peak)
    }
}

fn timed<T>(clock: &Clock, work: impl FnOnce() -> T) -> (Duration, T) {
    let started = clock.now();
    let done = work();
    (clock.now().duration_since(started), done)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first directory spans several pages, and is not the only one.
    #[test]
    fn small_store_passes() {
        let parent = tempfile::tempdir().unwrap();
        let plan = Plan { dir: parent.path().join("store"), files: 7500, largest: 5000, seed: 1 };
        measure(&plan, &Clock::real()).unwrap();
        assert!(!Files::real().exists(&plan.dir).unwrap());
    }
}
