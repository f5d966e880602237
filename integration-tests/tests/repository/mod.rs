//! Repositories made by the CLI survive damage and clutter, and restore faithfully on an ordinary machine.

mod browse;
mod retention;
mod transfer;
mod upgrades;
mod verification;

use crate::support::repository::{Fixture, assert_contains, edit, text};
