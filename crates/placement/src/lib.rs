//! Placement policy: decides which volumes store which data. Pure and deterministic; performs no I/O.

mod reassign;

pub use reassign::{Candidate, Reassignment, reassign};
