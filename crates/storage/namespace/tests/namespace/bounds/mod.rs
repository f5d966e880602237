//! Limits, and the cost of operations.

pub mod budget;
mod costs;
mod depths;
mod histories;
mod limits;
mod scale;
