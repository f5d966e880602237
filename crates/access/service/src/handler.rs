//! What the gRPC handlers of all crates share: access to their context, the caller's identity, and common checks and errors.

use std::sync::Arc;

use auth::Caller;
use cluster::net::Peers;
use namespace::View;
use tonic::Request;
use types::{ConditionFault, ErrorKind, OperationError, Principal, Record, Stored};
use wire::{ErrorCode, Failure, InvalidMessage, invalid_setting};

use crate::Result;

/// The longest name of a user or export, in bytes. It is the limit of a certificate's common name (RFC 5280, appendix
/// A.1).
pub const NAME_LENGTH_MAX: usize = 64;

/// Gives a gRPC service the handles `C` that its handlers use.
///
/// A node listens before it has joined a cluster, so its services are created before those handles exist.
pub trait Provider<C>: Send + Sync {
    /// Returns the handles.
    ///
    /// # Errors
    /// The node is starting, does not belong to a cluster yet, or has been removed from it.
    fn context(&self) -> Result<&Arc<C>, Failure>;
}

/// Returns the authenticated sender of a request, as the audit log names it. Fails with `Denied` if the sender is
/// anonymous.
pub fn principal<T>(request: &Request<T>) -> Result<Principal, Failure> {
    match request.extensions().get::<Caller>() {
        Some(Caller::Anonymous) | None => {
            Err(Failure::new(ErrorKind::Denied, ErrorCode::Unauthenticated, "this method requires authentication"))
        }
        Some(caller) => Ok(caller.principal()),
    }
}

/// Returns whether another node has sent the request. A cluster-wide query must then be answered locally, and not be
/// passed on again.
pub fn is_from_node<T>(request: &Request<T>) -> bool {
    matches!(request.extensions().get::<Caller>(), Some(Caller::Node { .. }))
}

/// Returns the record of type `R` with this name. If there is none, fails with the same `NotFound` error as an update
/// of it would.
pub fn existing<R: Record + Clone + Send + 'static>(view: &View, name: &str) -> Result<Stored<R>> {
    let found = if name.contains('\0') { None } else { view.cached_record(name)? };
    found.ok_or_else(|| {
        let kind = R::KIND.to_owned();
        let name = name.chars().take(NAME_LENGTH_MAX).collect();
        OperationError::ConditionFailed { kind, name, fault: ConditionFault::Missing }.into()
    })
}

/// Checks that `name` can be used in gRPC metadata, certificates and directory names. `what` is the kind of resource,
/// for the error message.
pub fn check_name(what: &str, name: &str) -> Result<(), Failure> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._-@".contains(letter);
    if name.len() <= NAME_LENGTH_MAX && name.starts_with(char::is_alphanumeric) && name.chars().all(is_allowed) {
        return Ok(());
    }
    let rule = "letters, digits or `._-@`, starting with a letter or digit";
    Err(invalid_setting(format!("invalid {what} name: use 1 to {NAME_LENGTH_MAX} {rule}")).with("setting", "name"))
}

/// Returns the error for a request whose list `field` has `value` items, which is outside the permitted range.
pub fn too_many(field: &'static str, value: usize) -> InvalidMessage {
    InvalidMessage::Range { field, value: value as u64 }
}

/// Returns the `host:port` of every node that is not fenced, starting with `own`, the address that this node advertises.
pub fn node_addresses(peers: &Peers, own: &str) -> Vec<String> {
    let others = peers.others().into_iter().filter(|node| !peers.registry.is_fenced(node.id));
    std::iter::once(own.to_owned()).chain(others.map(|node| node.address)).collect()
}
