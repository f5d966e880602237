//! The seeds of randomised tests, and how long these go on.

use runtime::Seed;

const VARIABLE: &str = "HOLDFAST_SEED";
const ROUNDS: &str = "HOLDFAST_ROUNDS";
const HISTORIES: &str = "HOLDFAST_HISTORIES";
/// How many times as long as usual a history is that is asked for.
const LONGER: u64 = 10;

/// A seed for this test: from `HOLDFAST_SEED` if that is set, else a new one. Prints it either way, so that a failing
/// test, whose output is shown, can be replayed.
///
/// # Panics
///
/// When the variable is set and is not a number.
#[must_use]
pub fn seed() -> Seed {
    announced(asked_for(VARIABLE).unwrap_or_else(|| Seed::from_os().u64()))
}

/// Seeds for a test that goes through one history after the other: so many that are always the same, and a new one; or as
/// many new ones as `HOLDFAST_HISTORIES` says; or that of `HOLDFAST_SEED` alone. Each is printed when its turn comes, so the
/// last one is that of the history that failed.
///
/// # Panics
///
/// When the variable is set and is not a number.
pub fn seeds(lasting: u64) -> impl ExactSizeIterator<Item = Seed> {
    let new = || Seed::from_os().u64();
    let numbers: Vec<u64> = match (asked_for(VARIABLE), asked_for(HISTORIES)) {
        (Some(number), _) => vec![number],
        (None, Some(histories)) => (0..histories).map(|_| new()).collect(),
        (None, None) => (0..lasting).chain([new()]).collect(),
    };
    numbers.into_iter().map(announced)
}

/// How many steps a random history has: the usual number, or ten times as many if `HOLDFAST_HISTORIES` asks for histories. A
/// long one that failed is replayed with both variables.
///
/// # Panics
///
/// When the variable is set and is not a number.
#[must_use]
pub fn steps(usual: u64) -> u64 {
    if asked_for(HISTORIES).is_some() { LONGER * usual } else { usual }
}

/// How many rounds a randomised test goes: as many as `HOLDFAST_ROUNDS` says, for a long run, else the usual number.
///
/// # Panics
///
/// When the variable is set and is not a number.
#[must_use]
pub fn rounds(usual: u64) -> u64 {
    number(ROUNDS, usual)
}

/// How much a test does of something: as much as a variable says, else the usual number.
///
/// # Panics
///
/// When the variable is set and is not a number.
#[must_use]
pub fn number(variable: &str, usual: u64) -> u64 {
    asked_for(variable).unwrap_or(usual)
}

fn asked_for(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| unusable(variable, &text)))
}

#[expect(clippy::panic, reason = "a test that was asked to replay a seed must not run with another one")]
fn unusable(variable: &str, text: &str) -> u64 {
    panic!("{variable}={text}: not a number of 64 bits")
}

#[expect(clippy::print_stdout, reason = "the test runner shows it when the test fails")]
fn announced(number: u64) -> Seed {
    println!("replay with {VARIABLE}={number}");
    Seed::fixed(number)
}
