//! The gRPC listeners and services.
//!
//! Handlers only translate between the protocol and the layers below. The `auth` crate decides who may call a method,
//! and the state machine decides what an operation does.

mod admin;
mod candidate;
mod data;
mod former_clusters;
mod limits;
mod middleware;
mod peer;
mod server;
mod standard;
mod unconverted;

use auth::Caller;
use cluster::ClusterError;
use service::{NAME_LENGTH_MAX, check_name, is_from_node, principal, too_many};
use tonic::Request;
use types::{ErrorKind, OperationError};
use wire::{ErrorCode, Failure, InvalidMessage, RequestId, invalid_setting};

use self::admin::AdminService;
pub use self::data::in_process;
pub use self::server::{delegated, serve_local, serve_network};
pub use self::unconverted::{Unconverted, serve_unconverted};

/// A DNS name and a port.
const ADDRESS_LENGTH_MAX: usize = 300;

/// Returns the ID of the calling node. Repeats the authorizer's check for peer-only methods.
fn calling_node<T>(request: &Request<T>) -> Result<types::NodeId, Failure> {
    match request.extensions().get::<Caller>() {
        Some(Caller::Node { node }) => Ok(*node),
        _ => Err(Failure::new(ErrorKind::Denied, ErrorCode::NotANode, "only nodes may call this method")),
    }
}

/// Returns the ID under which a create is deduplicated: its `request_id` field (AIP-155) or, if that is empty, the ID
/// of the RPC.
fn idempotency_key(request_id: &str) -> Result<RequestId, InvalidMessage> {
    let id = if request_id.is_empty() { RequestId::current() } else { RequestId::parse(request_id) };
    id.ok_or_else(|| InvalidMessage::Uuid { field: "request_id", text: request_id.chars().take(64).collect() })
}

fn check_address(address: &str) -> Result<(), InvalidMessage> {
    match address.len() {
        1..=ADDRESS_LENGTH_MAX => Ok(()),
        length => Err(too_many("address", length)),
    }
}

/// Returns the error for a resource that the state machine does not have.
fn no_record(what: types::RecordKind, name: &str) -> Failure {
    ClusterError::from(OperationError::NoRecord { what, name: name.chars().take(NAME_LENGTH_MAX).collect() }).into()
}

fn parse_class(name: Option<String>) -> Result<Option<types::DiskClass>, Failure> {
    name.map(|name| name.parse::<types::DiskClass>()).transpose().map_err(invalid_setting)
}
