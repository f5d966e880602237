//! Communication between members: the [`Transport`] interface, the wire messages and openraft's network client.
//!
//! Incoming messages are handled by [`crate::Handle::serve`].

mod client;
pub(crate) mod history;
pub(crate) mod message;
mod pipeline;
mod transport;

pub(crate) use client::Network;
pub use transport::{MessageKind, Transport, TransportError};
