//! An in-memory backend, request counting, and fault injection for tests.

mod faulty;
mod memory;
mod recording;

pub use faulty::{FaultPlan, Faulty};
pub use memory::Memory;
pub use recording::{Recording, Requests};
