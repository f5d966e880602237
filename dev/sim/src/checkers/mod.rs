//! The promises that a run must keep, one in each module.

pub mod consistent;
pub(crate) mod durable;
pub(crate) mod linearizable;
