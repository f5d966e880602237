//! Reads the user's local files. This uses system calls directly rather than `runtime::Files`, which has no notion of
//! holes, extended attributes or special files.

pub mod scan;
pub mod source;
