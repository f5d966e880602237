//! Copies directory trees between the local file system and the cluster, for `fs put` and `fs get`.
//!
//! Both directions preserve modes, owners, times, extended attributes, hard links and holes.

mod download;
mod local;
mod upload;

pub use download::{Download, DownloadReport};
pub use local::source::read_stream;
pub use upload::{Report, Upload, write_all};
