//! Conversions between protobuf messages and the `types` crate: `From` to send, a validating `TryFrom` to receive.

#[macro_use]
mod field;

mod audit;
mod backup;
mod change;
mod cluster;
mod credentials;
mod enumeration;
mod export;
pub(crate) mod file_audit;
mod fs;
mod labels;
mod outcome;
mod policy;
pub(crate) mod problem;
#[cfg(test)]
mod tests;
pub(crate) mod time;

pub use enumeration::Numbered;
pub(crate) use enumeration::serialize_rank;
