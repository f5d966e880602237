//! Copies directory trees between the local file system and the cluster, for `fs put`, `fs sync` and `fs get`.
//!
//! Both directions preserve modes, owners, times, extended attributes, hard links and holes.

mod download;
mod local;
mod remove;
mod settings;
mod upload;

pub use download::{Download, DownloadReport, Endpoints};
pub use local::source::read_stream;
pub use remove::Remover;
pub use settings::Settings;
pub use upload::{Report, SyncOptions, SyncReport, TreeSync, Upload, write_stream};
