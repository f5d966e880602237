//! The promises that a run must keep, one in each module.

pub mod consistent;
pub(crate) mod durable;
pub(crate) mod exclusive;
pub(crate) mod linearizable;
pub(crate) mod ownership;
pub mod replicas;
pub(crate) mod restorable;
pub(crate) mod shared;
pub(crate) mod survival;
pub(crate) mod updates;
