//! Share links: read-only web pages for files and directories, with access figures and sponsor slots
//! (docs/protocols/management.md#share-link-checks).
//!
//! A link is a replicated record that names an inode and holds the hash of a random token. [`Links`] manages these records
//! for the API. A [`Listener`] serves them to visitors: it checks the token, the link and the path on one linearizable view,
//! for every request and again for every chunk of a download. It counts accesses in memory, and adds them to a second
//! record at a limited rate.

mod api;
mod config;
mod counter;
mod figures;
#[cfg(feature = "fuzzing")]
#[path = "../tests/internal/fuzzing.rs"]
pub mod fuzzing;
mod link;
mod reader;
mod server;
mod slot;
mod token;

pub use api::{Actor, Links};
pub use config::{Config, ListenerSetting};
pub use server::{CONNECTIONS_MAX, Context, Listener};
