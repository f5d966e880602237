//! Generates and modifies directory trees from a seed.

mod changer;
mod content;
mod generator;
mod names;

pub use changer::{Change, change};
pub use generator::{TreeOptions, TreeSummary, make};
