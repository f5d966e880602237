//! What the generated clients and servers call in order to send and serve an RPC.
//!
//! tonic's own generator instantiates its framing, buffering and error handling for each of two hundred methods, in every
//! crate that calls or serves them. Here tonic sees only boxed messages on their way out and bytes on their way in, so it is
//! compiled once, and a method adds little more than the code that encodes and decodes its messages. `build.rs` has the generator.

mod client;
mod codec;
mod server;

pub(crate) use self::client::Client;
pub use self::server::{ServedMethod, routes};
