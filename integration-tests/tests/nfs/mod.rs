//! The NFS server, through a protocol-level client and libnfs. `scripts/conformance --nfs` uses the Linux client.

#[allow(dead_code, reason = "real and simulated tests each use a part of it")]
pub mod client;
#[allow(dead_code, reason = "real and simulated tests each use a part of it")]
pub mod client4;
mod groups;
mod protocol;
mod recovery;
mod version4;

use std::net::TcpStream;

pub use crate::support::nfs::Fixture;
