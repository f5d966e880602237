//! A value for each rank.

use serde::{Deserialize, Serialize};
use types::Rank;

/// The ranks, best first.
pub const RANKS: [Rank; 3] = [Rank::A, Rank::B, Rank::C];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ByRank<T> {
    pub a: T,
    pub b: T,
    pub c: T,
}

impl<T: Copy> ByRank<T> {
    pub fn from_fn(mut value: impl FnMut(Rank) -> T) -> Self {
        Self { a: value(Rank::A), b: value(Rank::B), c: value(Rank::C) }
    }

    pub const fn of(&self, rank: Rank) -> T {
        match rank {
            Rank::A => self.a,
            Rank::B => self.b,
            Rank::C => self.c,
        }
    }

    pub const fn of_mut(&mut self, rank: Rank) -> &mut T {
        match rank {
            Rank::A => &mut self.a,
            Rank::B => &mut self.b,
            Rank::C => &mut self.c,
        }
    }
}

impl ByRank<u64> {
    pub fn plus(self, other: Self) -> Self {
        Self::from_fn(|rank| self.of(rank).saturating_add(other.of(rank)))
    }

    pub const fn total(self) -> u64 {
        self.a.saturating_add(self.b).saturating_add(self.c)
    }
}
