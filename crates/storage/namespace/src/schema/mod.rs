//! The on-disk schema: column families, keys and rows. FORMAT.md has the byte layouts.

pub mod change_flags;
pub mod family;
pub mod keys;
pub mod rows;
pub mod tables;
pub mod time;
pub mod validate;
