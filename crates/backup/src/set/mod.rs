//! Which inodes and names a backup set contains.

mod membership;
mod roots;

pub use membership::Membership;
pub(crate) use membership::if_there;
pub(crate) use roots::{path_of, resolve_roots};
