//! Random choices about which unsynced changes survive a power loss.

use std::collections::VecDeque;

use runtime::Seed;

/// Survival probabilities in percent. Includes the extremes, because most bugs appear when all changes of one kind
/// survive and none of another.
const ODDS: [u64; 5] = [0, 10, 50, 90, 100];
/// Probability of a torn page, in percent.
const TORN: u64 = 40;

/// The random choices of one power loss.
#[derive(Debug)]
pub struct Survival<'a> {
    seed: &'a Seed,
    odds: u64,
}

impl<'a> Survival<'a> {
    /// Picks a survival probability.
    pub fn draw(seed: &'a Seed) -> Self {
        let drawn = usize::try_from(seed.below(ODDS.len() as u64)).unwrap_or_default();
        Self { seed, odds: ODDS.get(drawn).copied().unwrap_or_default() }
    }

    /// Returns whether a change survives.
    pub fn survives(&self) -> bool {
        self.seed.below(100) < self.odds
    }

    /// Returns whether a page is torn. Never true at the extreme probabilities.
    pub fn tears(&self) -> bool {
        !matches!(self.odds, 0 | 100) && self.seed.below(100) < TORN
    }

    /// Returns how many of `most` ordered changes survive.
    pub fn up_to(&self, most: u64) -> u64 {
        match self.odds {
            0 => 0,
            100 => most,
            _ => self.seed.below(most + 1),
        }
    }

    /// Picks the surviving version: `now`, or one of `earlier`, whose first element is the synced one.
    pub fn state<'t, T>(&self, earlier: &'t VecDeque<T>, now: &'t T) -> &'t T {
        if self.survives() {
            return now;
        }
        let chosen = if self.odds == 0 { 0 } else { self.seed.below(earlier.len() as u64) };
        usize::try_from(chosen).ok().and_then(|chosen| earlier.get(chosen)).unwrap_or(now)
    }
}
