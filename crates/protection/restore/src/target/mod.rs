//! The restore target. All system calls that write the restored tree are in this module.

mod attributes;
mod error;
mod file;
mod local;
mod partial;
#[cfg(test)]
mod tests;

use error::Result;
pub use error::TargetError;
pub use file::{LocalFile, NewFile};
pub use local::{Existing, Found, LocalTarget};
pub(crate) use partial::Partial;
