//! Test support: an in-memory backend, fault injection, request counting and the conformance suite.

pub mod conformance;
mod faulty;
mod memory;
mod recording;

pub use faulty::{FaultPlan, Faulty};
pub use memory::Memory;
pub use recording::{Recording, Requests};
