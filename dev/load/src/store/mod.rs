//! A state store with very many files, made as a member of a cluster makes it, and what it costs.
//!
//! Every file is made by a client's request in an entry of a log, which goes through `BareState::apply`; nothing is written
//! behind the store's back. So the rate is what one member's state store takes, without log and network. A copy of the state
//! goes the way that it goes between two members, but for the network.
//!
//! A run that shows what must not be ends with an error: a difference that reads more than follows from the changes, or memory
//! that grows with the files.

mod feed;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use consensus::BareState;
use namespace::View;
use runtime::{Clock, EntryKind, Files, Seed};
use types::{Lin, Name};

use feed::{ENTRY_REQUESTS, Feed, file_name};

/// Files of each directory but the first.
const DIRECTORY_FILES: u64 = 1000;
/// Files that change between two snapshots.
const CHANGED: u64 = 100;
/// Rows of which the difference of these has to read fewer, however many files there are.
const ROWS_READ_BOUND: u64 = 20 * CHANGED;
/// After so many files a difference of snapshots is measured, besides the end.
const MILESTONES: [u64; 2] = [100_000, 1_000_000];
/// How long look-ups are counted.
const LOOK_UPS: Duration = Duration::from_secs(5);
/// Entries of one page of a listing.
const PAGE: usize = 4096;
/// Lines of progress.
const LINES: u64 = 20;
/// Memory that the process may have had at most, in MiB: about twice what two stores of ten million files took.
const MEMORY_BOUND: u64 = 1024;

/// Which store is made.
#[derive(Args)]
pub struct Plan {
    /// A directory that is not there yet: it gets the state and a copy of it, and is removed at the end
    #[arg(long)]
    dir: PathBuf,
    /// How many files
    #[arg(long, default_value_t = 1_000_000)]
    files: u64,
    /// How many of them lie in one directory
    #[arg(long, default_value_t = 1_000_000)]
    largest: u64,
    /// What the contents are drawn from
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// A store that grows, and where its files are.
struct Filled<'a> {
    plan: &'a Plan,
    clock: &'a Clock,
    feed: Feed,
    files: u64,
    directories: Vec<Lin>,
}

/// Makes the store, measures it, prints, and removes it.
pub fn measure(plan: &Plan, clock: &Clock) -> Result<()> {
    let files = Files::real();
    ensure!(!files.exists(&plan.dir)?, "{} is there: name a new directory", plan.dir.display());
    files.create_dirs(&plan.dir)?;
    let measured = measure_in(plan, clock, &files);
    files.remove_dir_all(&plan.dir)?;
    measured
}

fn measure_in(plan: &Plan, clock: &Clock, files: &Files) -> Result<()> {
    let feed = Feed::new(BareState::open(&plan.dir.join("member"))?, Seed::fixed(plan.seed))?;
    let mut filled = Filled { plan, clock, feed, files: 0, directories: Vec::new() };
    filled.fill(files)?;
    let (flush, flushed) = timed(clock, || filled.feed.state.store().flush());
    flushed?;
    println!("flush: {:.2} s", flush.as_secs_f64());
    let bytes = dir_bytes(files, &plan.dir)?;
    println!("store: {} MiB, {:.0} bytes a file", bytes >> 20, bytes as f64 / filled.files as f64);
    filled.difference()?;
    filled.look_ups()?;
    filled.listing()?;
    filled.copies()?;
    let memory = Memory::read(files)?;
    println!("memory at the end: {memory}");
    ensure!(memory.most < MEMORY_BOUND, "the process had {memory}, and should have less than {MEMORY_BOUND} MiB");
    Ok(())
}

impl Filled<'_> {
    fn fill(&mut self, files: &Files) -> Result<()> {
        let began = self.clock.now();
        let line = (self.plan.files / LINES).max(ENTRY_REQUESTS);
        let (mut next_line, mut line_began, mut line_files, mut directory_end) = (line, began, 0, 0);
        while self.files < self.plan.files {
            if self.files == directory_end {
                let number = self.directories.len();
                self.directories.push(self.feed.make_directory(&format!("directory-{number:06}"))?);
                directory_end += if number == 0 { self.plan.largest.max(1) } else { DIRECTORY_FILES };
            }
            let directory = *self.directories.last().context("there is a directory")?;
            let milestone = MILESTONES.into_iter().find(|milestone| *milestone > self.files).unwrap_or(u64::MAX);
            let end = (self.files + ENTRY_REQUESTS).min(directory_end).min(self.plan.files).min(milestone);
            self.feed.make_files(directory, self.files..end)?;
            self.files = end;
            if end == milestone && end < self.plan.files {
                self.difference()?;
            }
            if end >= next_line {
                let rate = (end - line_files) as f64 / self.clock.now().duration_since(line_began).as_secs_f64();
                let bytes = dir_bytes(files, &self.plan.dir)?;
                println!("{end} files, {rate:.0} a second now, {} MiB on disk, {}", bytes >> 20, Memory::read(files)?);
                (next_line, line_began, line_files) = (next_line + line, self.clock.now(), end);
            }
        }
        let took = self.clock.now().duration_since(began).as_secs_f64();
        println!("fill: {} files in {took:.1} s, {:.0} a second", self.files, self.files as f64 / took);
        Ok(())
    }

    /// Two snapshots with some changes between them, and their difference.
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
            "difference: {} changed of {} files, {} rows read, {:.2} ms; a snapshot takes {:.2} ms",
            changed.len(),
            self.files,
            page.rows_read,
            compared.as_secs_f64() * 1e3,
            taken.as_secs_f64() * 1e3,
        );
        ensure!(page.rows_read < ROWS_READ_BOUND, "the difference of {CHANGED} files read {} rows", page.rows_read);
        drop(view);
        self.feed.drop_snapshot(base.id)?;
        self.feed.drop_snapshot(to.id)
    }

    /// Names that are drawn are looked up, with what `stat` tells of them.
    fn look_ups(&self) -> Result<()> {
        let (view, seed) = (self.feed.state.store().view()?, Seed::fixed(self.plan.seed).child("look-ups"));
        let (began, mut count) = (self.clock.now(), 0_u64);
        while self.clock.now().duration_since(began) < LOOK_UPS {
            for _ in 0..100 {
                let lin = self.lin(&view, seed.below(self.files))?;
                view.attributes(lin)?;
            }
            count += 100;
        }
        let took = self.clock.now().duration_since(began).as_secs_f64();
        println!("look-ups of a drawn name and its attributes: {:.0} a second", count as f64 / took);
        Ok(())
    }

    /// The largest directory is listed.
    fn listing(&self) -> Result<()> {
        let view = self.feed.state.store().view()?;
        let directory = *self.directories.first().context("there is a directory")?;
        let (took, entries) = timed(self.clock, || list(&view, directory));
        let (entries, made) = (entries?, self.plan.largest.max(1).min(self.files));
        println!("listing of a directory with {entries} entries: {:.2} s", took.as_secs_f64());
        ensure!(entries == made, "{made} files were made in it");
        Ok(())
    }

    /// A copy of the state, as it is sent to a member that is too far behind, and what that one does with it.
    fn copies(&self) -> Result<()> {
        let (took, copy) = timed(self.clock, || self.feed.state.copy());
        let copy = copy?;
        println!("checkpoint: {:.2} s", took.as_secs_f64());
        let (took, bytes) = timed(self.clock, || copy.describe());
        println!("digests of its {} MiB: {:.1} s", bytes? >> 20, took.as_secs_f64());
        let member = BareState::open(&self.plan.dir.join("other"))?;
        let (took, received) = timed(self.clock, || member.receive(&copy));
        let received = received?.context("the disk did not keep the copy as it was")?;
        println!("received in pieces, checked and synced: {:.1} s", took.as_secs_f64());
        let (took, installed) = timed(self.clock, || member.install(received));
        installed?;
        println!("installed: {:.2} s", took.as_secs_f64());
        let (copied, own) = (member.store().view()?, self.feed.state.store().view()?);
        ensure!(copied.dump_digest()? == own.dump_digest()?, "the copy holds other rows");
        Ok(())
    }

    fn lin(&self, view: &View, number: u64) -> Result<Lin> {
        let beyond = number.checked_sub(self.plan.largest.max(1));
        let place = beyond.map_or(0, |beyond| 1 + beyond / DIRECTORY_FILES);
        let directory = self.directories.get(usize::try_from(place)?).context("every file has a directory")?;
        Ok(view.lookup(*directory, &Name::new(file_name(number))?)?.lin)
    }
}

fn list(view: &View, directory: Lin) -> Result<u64> {
    let (mut after, mut entries) = (None, 0);
    loop {
        let mut page = view.read_directory(directory, after.as_ref(), PAGE)?;
        entries += page.len() as u64;
        match page.pop() {
            Some(last) => after = Some(last.name),
            None => return Ok(entries),
        }
    }
}

/// The bytes of all files of a directory. One that goes meanwhile does not count.
fn dir_bytes(files: &Files, dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in files.list(dir)? {
        bytes += match entry.kind {
            EntryKind::Directory => dir_bytes(files, &entry.path)?,
            _ => files.open_read(&entry.path).and_then(|file| file.len()).unwrap_or_default(),
        };
    }
    Ok(bytes)
}

/// The memory of the process, in MiB.
struct Memory {
    now: u64,
    most: u64,
}

impl Memory {
    fn read(files: &Files) -> Result<Self> {
        let status = String::from_utf8(files.read(Path::new("/proc/self/status"))?)?;
        let mib = |key: &str| {
            let value = status.lines().find_map(|line| line.strip_prefix(key))?;
            Some(value.trim().strip_suffix(" kB")?.parse::<u64>().ok()? >> 10)
        };
        let (now, most) = (mib("VmRSS:"), mib("VmHWM:"));
        Ok(Self { now: now.context("find VmRSS")?, most: most.context("find VmHWM")? })
    }
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} MiB resident, {} MiB at most", self.now, self.most)
    }
}

fn timed<T>(clock: &Clock, work: impl FnOnce() -> T) -> (Duration, T) {
    let began = clock.now();
    let done = work();
    (clock.now().duration_since(began), done)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first directory is longer than a page, and there are others.
    #[test]
    fn a_small_store_passes_all_that_a_large_one_has_to() {
        let parent = tempfile::tempdir().unwrap();
        let plan = Plan { dir: parent.path().join("store"), files: 7500, largest: 5000, seed: 1 };
        measure(&plan, &Clock::real()).unwrap();
        assert!(!Files::real().exists(&plan.dir).unwrap());
    }
}
