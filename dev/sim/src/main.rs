//! `simulate`: runs one seed, compares two runs of it, or explores many. See `scripts/simulate`.

#![allow(clippy::disallowed_methods, reason = "this program runs outside the simulation")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is a command-line program")]

use std::collections::BTreeMap;
use std::process::{Command, ExitCode, Output};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use parking_lot::Mutex;
use sim::{Bug, FAULT_NAMES, Failure, Length, Life, Options, World, scenarios};

/// Begins each line of a run's coverage report.
const COVERAGE: &str = "fired ";
const UNASKED: &str = "the fault point was never asked: ";
/// The events that are shown before a failure or a difference.
const CONTEXT_LINES: usize = 40;
const CAUSE_LINES: usize = 3;
/// As for the errors that clap finds.
const EXIT_USAGE: u8 = 2;
/// The real time after which a run fails. The world's own watchdog sees neither a checker that hangs nor an endless run.
const RUN_LIMIT: Duration = Duration::from_mins(30);
/// The same for the scenario `years`.
const YEARS_LIMIT: Duration = Duration::from_hours(6);

/// Run whole clusters on virtual time. The same program and seed give the same trace
#[derive(Debug, Parser)]
#[command(name = "simulate")]
struct Arguments {
    /// What to run
    #[arg(long, value_enum, default_value_t = Scenario::Random)]
    scenario: Scenario,
    /// Plant a bug, which random runs must then find. Some need dev/sim/planted/bugs.patch
    #[arg(long, value_enum)]
    plant: Option<Bug>,
    /// The seed, or the first of several; by default a random one
    #[arg(long)]
    seed: Option<u64>,
    /// Print the trace, with the lengths of socket writes and random draws
    #[arg(long, conflicts_with_all = ["minutes", "seeds", "twice"])]
    trace: bool,
    /// Run each seed twice, and print the first line in which the traces differ
    #[arg(long)]
    twice: bool,
    /// Start new seeds for this long
    #[arg(long)]
    minutes: Option<u64>,
    /// Run this many consecutive seeds
    #[arg(long)]
    seeds: Option<u64>,
    /// How many seeds run at once; by default one for each core
    #[arg(long)]
    jobs: Option<usize>,
    #[command(flatten)]
    life: Life,
    /// Which log lines enter the trace, in the syntax of RUST_LOG
    #[arg(long, default_value = Options::LOG)]
    log: String,
    /// Leave the machines' files in /dev/shm/holdfast-sim/SEED
    #[arg(long, conflicts_with_all = ["minutes", "seeds", "twice"])]
    keep: bool,
    /// Make scripts/simulate build and run an optimized program. A seed repeats only in the same program
    #[arg(long)]
    optimized: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Scenario {
    /// Apply random faults to random workloads, heal them and check the results
    Random,
    /// Like random, with 15 s of faults rather than two minutes
    Brief,
    /// Only those random runs that revert and clone nodes, and swap their disks
    Images,
    /// Random runs on timed disks of mixed kinds, which become slow, fail and are rebuilt
    Disks,
    /// Edit trees beside backups, journals, prunes, holds, tiering and archiving, and restore every retained backup
    Backups,
    /// Interrupt programs that hold locks, on mounts, NFSv4 and SMB servers, and look for late and lost writes
    Locks,
    /// Change permissions at random, and compare what users can read and write with a model
    Access,
    /// Promote, test, demote and recover clusters that share their sites, with a fault in the middle of each command
    Roles,
    /// Lose, damage and revert the data directories of one to five nodes, and import or repair from the copies on the volumes
    Metadata,
    /// Flip a bit in each kind of file of a lone node's data directory, and delete each, in turn
    DataFiles,
    /// Write large files over limited links while forwarders die or stall, a client lies, and the export becomes read-only
    Streams,
    /// Leave a cluster with a mount, backups, Object Lock and tiering alone for years, and measure what grows
    Years,
    /// Store and read 200 small files
    Store,
    /// Leave a cluster idle for a minute
    Idle,
    /// Kill and restart each node in turn
    Restart,
}

impl Scenario {
    fn run(self, world: &World, bug: Option<Bug>, life: Life) -> Result<(), Failure> {
        match self {
            Self::Random => sim::random(world, Length::Full, bug),
            Self::Brief => sim::random(world, Length::Brief, bug),
            Self::Disks => sim::disks(world),
            Self::Images => sim::images(world, bug),
            Self::Locks => sim::locks(world, bug),
            Self::Backups => sim::backups(world, bug),
            Self::Access => sim::access(world),
            Self::Roles => sim::roles(world, bug),
            Self::Metadata => sim::metadata(world, bug),
            Self::DataFiles => sim::data_files(world),
            Self::Streams => sim::streams(world),
            Self::Years => sim::years(world, life),
            Self::Store => scenarios::store(world),
            Self::Idle => scenarios::idle(world),
            Self::Restart => scenarios::restart(world),
        }
    }
}

impl Arguments {
    /// Returns the options that select the run of `seed`.
    fn selection(&self, seed: u64) -> String {
        let plant = self.plant.map(|bug| format!(" --plant {}", name_of(&bug))).unwrap_or_default();
        let optimized = if self.optimized { "--optimized " } else { "" };
        let life = if matches!(self.scenario, Scenario::Years) { format!(" {}", self.life) } else { String::new() };
        format!("{optimized}--scenario {} --seed {seed}{plant}{life}", name_of(&self.scenario))
    }

    /// Says if the planted bug has never taken effect, in which case a pass means nothing.
    fn report_unused_bug(&self, has_fired: impl Fn(&str) -> bool) {
        if let Some(point) = self.plant.and_then(Bug::fault_point).filter(|point| !has_fired(point)) {
            println!("{UNASKED}{point}. Either dev/sim/planted/bugs.patch is not applied, or that code has not run");
        }
    }
}

fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is hidden").get_name().to_owned()
}

/// The sum of many runs.
#[derive(Default)]
struct Totals {
    passed: u64,
    failed: u64,
    faults: BTreeMap<String, u64>,
}

fn main() -> ExitCode {
    sim::end_on_closed_pipe();
    let arguments = Arguments::parse();
    if arguments.plant.is_some()
        && !matches!(
            arguments.scenario,
            Scenario::Random
                | Scenario::Brief
                | Scenario::Images
                | Scenario::Backups
                | Scenario::Locks
                | Scenario::Metadata
                | Scenario::Roles
        )
    {
        eprintln!("error: --plant needs the scenario random, brief, images, backups, locks, metadata or roles");
        return ExitCode::from(EXIT_USAGE);
    }
    let seed = arguments.seed.unwrap_or_else(|| runtime::Seed::from_os().below(1_000_000_000_000));
    let has_passed = if arguments.minutes.is_some() || arguments.seeds.is_some() {
        explore(&arguments, seed)
    } else if arguments.twice {
        run_twice(&arguments, seed)
    } else {
        run_once(&arguments, seed)
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Standard output is repeatable. Real times go to standard error.
fn run_once(arguments: &Arguments, seed: u64) -> bool {
    let limit = if matches!(arguments.scenario, Scenario::Years) { YEARS_LIMIT } else { RUN_LIMIT };
    std::thread::spawn(move || {
        std::thread::sleep(limit);
        eprintln!("seed {seed} has not ended within {limit:?} of real time");
        std::process::abort();
    });
    let options =
        Options { seed, print_trace: arguments.trace, log: arguments.log.clone(), keep_files: arguments.keep };
    let (result, trace) = World::run_with(&options, |world| {
        let result = arguments.scenario.run(world, arguments.plant, arguments.life);
        if result.is_err() && !arguments.trace {
            print!("{}", world.trace().tail(CONTEXT_LINES));
        }
        (world.check().and(result), world.trace().clone())
    });
    for (fault, count) in trace.counts() {
        println!("{COVERAGE}{count} {fault}");
    }
    arguments.report_unused_bug(|point| trace.counts().contains_key(point));
    match &result {
        Ok(()) => println!("seed {seed} passed with trace {:016x}", trace.digest()),
        Err(failure) => println!("seed {seed} failed: {}", failure.to_string().replace('\n', " ")),
    }
    let simulated = trace.now().as_secs_f64();
    let cpu = sim::cpu_time().as_secs_f64();
    eprintln!("{simulated:.1} s of virtual time in {cpu:.1} s of CPU time: {:.1} times real time", simulated / cpu);
    result.is_ok()
}

fn run_twice(arguments: &Arguments, seed: u64) -> bool {
    let runs = [(); 2].map(|()| run_child(arguments, seed, &["--trace"]));
    let [first, second] = runs.each_ref().map(|run| String::from_utf8_lossy(&run.stdout));
    runs.iter().for_each(|run| eprint!("{}", String::from_utf8_lossy(&run.stderr)));
    if let Some(crashed) = runs.iter().find(|run| !matches!(run.status.code(), Some(0 | 1))) {
        println!("seed {seed} failed: {}", crashed.status);
        return false;
    }
    if first != second {
        let line = print_difference(&first, &second);
        println!("seed {seed} failed: the traces differ in line {line}");
        return false;
    }
    first
        .lines()
        .filter(|line| line.starts_with(COVERAGE) || line.starts_with(UNASKED))
        .for_each(|line| println!("{line}"));
    println!("{}; both traces are equal", first.lines().last().unwrap_or_default());
    runs.iter().all(|run| run.status.success())
}

/// Prints the first line that differs and those before it, and returns its number.
fn print_difference(first: &str, second: &str) -> usize {
    let equal = first.lines().zip(second.lines()).take_while(|(left, right)| left == right).count();
    first.lines().take(equal).skip(equal.saturating_sub(CONTEXT_LINES)).for_each(|line| println!("  {line}"));
    println!("- {}", first.lines().nth(equal).unwrap_or("(end)"));
    println!("+ {}", second.lines().nth(equal).unwrap_or("(end)"));
    equal + 1
}

/// Runs a seed in a process of its own, because libraries keep random state in statics.
fn run_child(arguments: &Arguments, seed: u64, more: &[&str]) -> Output {
    // Unlike the program's path, this stays valid when the program is rebuilt during a long search.
    let mut command = Command::new("/proc/self/exe");
    command.args(arguments.selection(seed).split(' ')).args(["--log", &arguments.log]);
    command.args(more).output().expect("this program can start itself")
}

fn explore(arguments: &Arguments, first: u64) -> bool {
    let start = Instant::now();
    let time = arguments.minutes.map_or(Duration::MAX, |minutes| Duration::from_secs(minutes.saturating_mul(60)));
    let started = AtomicU64::new(0);
    let next_seed = || {
        let index = started.fetch_add(1, Ordering::Relaxed);
        (start.elapsed() < time && index < arguments.seeds.unwrap_or(u64::MAX)).then_some(first.wrapping_add(index))
    };
    let totals = Mutex::new(Totals::default());
    let jobs = arguments.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| std::iter::from_fn(next_seed).for_each(|seed| try_seed(arguments, seed, &totals)));
        }
    });
    let Totals { passed, failed, faults } = totals.into_inner();
    faults.iter().for_each(|(fault, count)| println!("{COVERAGE}{count} {fault}"));
    if matches!(arguments.scenario, Scenario::Random) {
        let missing = FAULT_NAMES.iter().filter(|fault| !faults.contains_key(**fault));
        missing.for_each(|fault| println!("never fired: {fault}"));
    }
    arguments.report_unused_bug(|point| faults.contains_key(point));
    println!("{passed} seeds passed and {failed} failed, from seed {first}, in {} s", start.elapsed().as_secs());
    failed == 0 && passed > 0
}

/// Returns the lines of a crashed run's standard error that name the cause.
fn cause(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let lines: Vec<_> = text.lines().filter(|line| !line.is_empty()).collect();
    let first_panic = lines.iter().position(|line| line.contains("panicked at"));
    let start = first_panic.unwrap_or(lines.len().saturating_sub(CAUSE_LINES));
    lines.iter().skip(start).take(CAUSE_LINES).map(|line| format!("  | {line}")).collect::<Vec<_>>().join("\n")
}

fn try_seed(arguments: &Arguments, seed: u64, totals: &Mutex<Totals>) {
    let more: &[&str] = if arguments.twice { &["--twice"] } else { &[] };
    let run = run_child(arguments, seed, more);
    let report = String::from_utf8_lossy(&run.stdout);
    let mut totals = totals.lock();
    for (count, fault) in report.lines().filter_map(|line| line.strip_prefix(COVERAGE)?.split_once(' ')) {
        *totals.faults.entry(fault.to_owned()).or_default() += count.parse::<u64>().unwrap_or(0);
    }
    if run.status.success() {
        totals.passed += 1;
        return;
    }
    totals.failed += 1;
    let prefix = format!("seed {seed} failed: ");
    match report.lines().rfind(|line| line.starts_with(&prefix)) {
        Some(verdict) => println!("{verdict}"),
        None => println!("{prefix}{}\n{}", run.status, cause(&run.stderr)),
    }
    let option = if arguments.twice { "--twice" } else { "--trace" };
    println!("  scripts/simulate {} {option}", arguments.selection(seed));
}
