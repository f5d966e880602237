//! Seeds and iteration counts for randomized tests.
//!
//! The seeds are constant by default, so that every run of the tests does the same work and has the same result.
//! `HOLDFAST_HISTORIES`, which `scripts/test --long` sets, makes them random.

use std::sync::LazyLock;
use std::time::Instant;

use runtime::Seed;

const VARIABLE: &str = "HOLDFAST_SEED";
const ROUNDS: &str = "HOLDFAST_ROUNDS";
const HISTORIES: &str = "HOLDFAST_HISTORIES";
const HISTORY_SECONDS: &str = "HOLDFAST_HISTORY_SECONDS";
const DEFAULT_SEED: u64 = 1;
/// Length multiplier for histories when `HOLDFAST_HISTORIES` is set.
const LONG_HISTORY_FACTOR: u64 = 10;

/// Returns the seed in `HOLDFAST_SEED`, a random one if `HOLDFAST_HISTORIES` is set, and otherwise a constant one.
/// Prints it, so that a failure can be replayed. Every call in a process returns the same seed, as it does in a replay.
///
/// # Panics
/// The variable is not a number.
pub fn seed() -> Seed {
    static RANDOM: LazyLock<u64> = LazyLock::new(|| Seed::from_os().u64());
    let random = || from_env(HISTORIES).map(|_| *RANDOM);
    print_seed(from_env(VARIABLE).or_else(random).unwrap_or(DEFAULT_SEED))
}

/// Returns seeds for a test that runs several histories: the constant seeds from 0 to `last`.
///
/// `HOLDFAST_HISTORIES` requests that many random seeds instead, and `HOLDFAST_SEED` a single given one. Each seed is
/// printed as it is used, so the last one printed is the failing one. No further seed is returned once
/// `HOLDFAST_HISTORY_SECONDS` have passed, because the cost of a history differs a thousandfold between tests.
///
/// # Panics
/// A variable is not a number.
pub fn seeds(last: u64) -> impl Iterator<Item = Seed> {
    let numbers: Vec<u64> = match (from_env(VARIABLE), from_env(HISTORIES)) {
        (Some(number), _) => vec![number],
        (None, Some(histories)) => (0..histories).map(|_| Seed::from_os().u64()).collect(),
        (None, None) => (0..=last).collect(),
    };
    let start = Instant::now();
    let seconds = number(HISTORY_SECONDS, u64::MAX);
    numbers.into_iter().take_while(move |_| start.elapsed().as_secs() <= seconds).map(print_seed)
}

/// Returns incompressible bytes, which are the same for the same `seed`.
pub fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    Seed::fixed(seed).fill(&mut bytes);
    bytes
}

/// Returns whether [`seeds`] includes the constant seeds. Only then can a test expect to reach particular states.
pub fn uses_fixed_seeds() -> bool {
    [VARIABLE, HISTORIES, HISTORY_SECONDS].into_iter().all(|variable| from_env(variable).is_none())
}

/// Returns the length of a random history: `default`, or ten times that if `HOLDFAST_HISTORIES` is set. To replay a
/// long history, set both variables.
///
/// # Panics
/// The variable is not a number.
pub fn steps(default: u64) -> u64 {
    if from_env(HISTORIES).is_some() { LONG_HISTORY_FACTOR * default } else { default }
}

/// Returns the number of rounds from `HOLDFAST_ROUNDS`, or `default`.
///
/// # Panics
/// The variable is not a number.
pub fn rounds(default: u64) -> u64 {
    number(ROUNDS, default)
}

/// Returns a number from an environment variable, or `default`.
///
/// # Panics
/// The variable is not a number.
pub fn number(variable: &str, default: u64) -> u64 {
    from_env(variable).unwrap_or(default)
}

fn from_env(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| invalid(variable, &text)))
}

#[expect(clippy::panic, reason = "a replay must not silently use another seed")]
fn invalid(variable: &str, text: &str) -> u64 {
    panic!("{variable}={text}: not a 64-bit number")
}

#[expect(clippy::print_stdout, reason = "the test runner shows it when the test fails")]
fn print_seed(number: u64) -> Seed {
    println!("replay with {VARIABLE}={number}");
    Seed::fixed(number)
}
