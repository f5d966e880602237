//! HTTP listeners and response helpers for the console, share links and metrics.
//!
//! A [`Server`] bounds its connections and adds security headers to every response. Its content security policy allows
//! neither inline scripts nor inline styles, and nothing from another origin.

mod deadline;
mod document;
mod download;
pub mod format;
pub mod name;
mod server;
mod tls;

pub use deadline::Deadline;
pub use document::{STYLESHEET_PATH, asset, document, html, stylesheet};
pub use download::Download;
pub use server::{Admission, Peer, Server};
pub use tls::{Tls, TlsError};
