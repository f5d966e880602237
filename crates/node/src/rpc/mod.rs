//! The gRPC listeners and services.
//!
//! Handlers only translate between the protocol and the layers below. The `auth` crate decides who may call a method,
//! and the state machine decides what an operation does.

mod admin;
mod fs;
mod limits;
mod middleware;
mod peer;
mod server;
mod standard;

use auth::Caller;
use tonic::Request;
use types::{ErrorKind, Principal};
use wire::{Failure, InvalidMessage, RequestId};

pub use self::server::{serve_local, serve_network};

/// A DNS name and a port.
const ADDRESS_LENGTH_MAX: usize = 300;

/// Declares a service struct that holds the daemon.
macro_rules! service {
    ($name:ident) => {
        pub struct $name {
            daemon: std::sync::Arc<crate::daemon::Daemon>,
        }

        impl $name {
            pub const fn new(daemon: std::sync::Arc<crate::daemon::Daemon>) -> Self {
                Self { daemon }
            }
        }
    };
}
use service;

/// Returns the ID of the calling node. Repeats the authorizer's check for peer-only methods.
fn calling_node<T>(request: &Request<T>) -> Result<types::NodeId, Failure> {
    match request.extensions().get::<Caller>() {
        Some(Caller::Node { node }) => Ok(*node),
        _ => Err(Failure::new(ErrorKind::Denied, "not_a_node", "only nodes may call this method")),
    }
}

/// Returns the authenticated client, for the audit log.
fn principal<T>(request: &Request<T>) -> Result<Principal, Failure> {
    match request.extensions().get::<Caller>() {
        Some(Caller::Local { uid }) => Ok(Principal::User(*uid)),
        Some(Caller::Admin { name }) => Ok(Principal::Admin(name.clone())),
        Some(Caller::Node { node }) => Ok(Principal::Node(*node)),
        Some(Caller::Anonymous) | None => {
            Err(Failure::new(ErrorKind::Denied, "unauthenticated", "this method requires authentication"))
        }
    }
}

/// Returns the ID under which a create is deduplicated: its `request_id` field (AIP-155) or, if that is empty, the ID
/// of the RPC.
fn idempotency_key(request_id: &str) -> Result<RequestId, InvalidMessage> {
    let id = if request_id.is_empty() { RequestId::current() } else { RequestId::parse(request_id) };
    id.ok_or_else(|| InvalidMessage::Uuid { field: "request_id", text: request_id.chars().take(64).collect() })
}

/// Returns whether the client is a node, in which case a cluster-wide query must not fan out again.
fn is_from_node<T>(request: &Request<T>) -> bool {
    matches!(request.extensions().get::<Caller>(), Some(Caller::Node { .. }))
}

fn check_address(address: &str) -> Result<(), InvalidMessage> {
    match address.len() {
        1..=ADDRESS_LENGTH_MAX => Ok(()),
        length => Err(too_many("address", length)),
    }
}

/// Rejects an invalid setting of a policy or schedule.
fn invalid_setting(reason: impl ToString) -> Failure {
    Failure::new(ErrorKind::InvalidRequest, "invalid_setting", reason.to_string())
}

/// Returns the error for a count that is out of range.
fn too_many(field: &'static str, value: usize) -> InvalidMessage {
    InvalidMessage::Range { field, value: value as u64 }
}
