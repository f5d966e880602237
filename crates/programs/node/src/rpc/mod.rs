//! The gRPC listeners and services.
//!
//! Handlers only translate between the protocol and the layers below. The `auth` crate decides who may call a method,
//! and the state machine decides what an operation does.

mod admin;
mod budget;
mod data;
mod former_clusters;
mod fs;
mod limits;
mod middleware;
mod peer;
mod server;
mod standard;

use auth::Caller;
use cluster::ClusterError;
use namespace::View;
use tonic::Request;
use types::{ConditionFault, ErrorKind, OperationError, Principal, Record, Stored};
use wire::{ErrorCode, Failure, InvalidMessage, RequestId};

use self::admin::AdminService;
pub use self::data::in_process;
pub use self::fs::SessionCharges;
pub use self::server::{delegated, serve_local, serve_network, serve_probes};

/// A DNS name and a port.
const ADDRESS_LENGTH_MAX: usize = 300;
/// The limit of a certificate's common name (RFC 5280, appendix A.1).
const NAME_LENGTH_MAX: usize = 64;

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
        _ => Err(Failure::new(ErrorKind::Denied, ErrorCode::NotANode, "only nodes may call this method")),
    }
}

/// Returns the authenticated client, for the audit log.
fn principal<T>(request: &Request<T>) -> Result<Principal, Failure> {
    match request.extensions().get::<Caller>() {
        Some(Caller::Anonymous) | None => {
            Err(Failure::new(ErrorKind::Denied, ErrorCode::Unauthenticated, "this method requires authentication"))
        }
        Some(caller) => Ok(caller.principal()),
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

/// Returns a record, or the error that an update of a missing one would get.
fn existing<R: Record + Clone + Send + 'static>(view: &View, name: &str) -> Result<Stored<R>, ClusterError> {
    let found = if name.contains('\0') { None } else { view.cached_record(name)? };
    found.ok_or_else(|| {
        let kind = R::KIND.to_owned();
        let name = name.chars().take(NAME_LENGTH_MAX).collect();
        OperationError::ConditionFailed { kind, name, fault: ConditionFault::Missing }.into()
    })
}

/// Returns the error for a resource that the state machine does not have.
fn no_record(what: types::RecordKind, name: &str) -> Failure {
    ClusterError::from(OperationError::NoRecord { what, name: name.chars().take(NAME_LENGTH_MAX).collect() }).into()
}

/// Checks the name of an export or user, which must suit gRPC metadata, certificates and directory names.
fn check_name(what: &str, name: &str) -> Result<(), Failure> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._-@".contains(letter);
    if name.len() <= NAME_LENGTH_MAX && name.starts_with(char::is_alphanumeric) && name.chars().all(is_allowed) {
        return Ok(());
    }
    let rule = "letters, digits or `._-@`, starting with a letter or digit";
    Err(invalid_setting(format!("invalid {what} name: use 1 to {NAME_LENGTH_MAX} {rule}")))
}

/// Returns the `host:port` of every node that is not fenced, starting with this one.
fn node_addresses(member: &crate::daemon::Member) -> Vec<String> {
    let others = member.peers.others().into_iter().filter(|node| !member.peers.registry.is_fenced(node.id));
    std::iter::once(member.config.network.advertise.clone()).chain(others.map(|node| node.address)).collect()
}

/// Rejects an invalid setting of a policy, schedule, export or user.
pub fn invalid_setting(reason: impl ToString) -> Failure {
    Failure::new(ErrorKind::InvalidRequest, ErrorCode::InvalidSetting, reason.to_string())
}

/// Returns the error for a count that is out of range.
fn too_many(field: &'static str, value: usize) -> InvalidMessage {
    InvalidMessage::Range { field, value: value as u64 }
}
