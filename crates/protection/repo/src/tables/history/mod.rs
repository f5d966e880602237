//! Reads a table once for all backups, as the check and prune do.

mod timeline;
mod versions;

pub(crate) use timeline::{InodeKey, Span, Timeline};
pub(crate) use versions::{Versions, Visible};
