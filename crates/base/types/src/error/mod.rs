//! Errors of the state machine, and the categories shared by the errors of all crates.

pub(crate) mod detail;
pub(crate) mod errno;
pub(crate) mod kind;
pub(crate) mod operation;
