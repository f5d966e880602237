//! Limits, and the cost of operations.

pub mod budget;
mod costs;
mod depths;
mod limits;
mod scale;
