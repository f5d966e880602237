//! What a site stores apart from tables: names, keys, upload objects, and the metadata objects with their mirror.

pub(crate) mod json;
pub(crate) mod keys;
pub(crate) mod metadata;
pub mod mirror;
pub mod names;
pub(crate) mod object;
