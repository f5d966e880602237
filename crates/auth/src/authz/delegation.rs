//! A user's authority, lent to a part of the node that calls the API on that user's behalf
//! (docs/protocols.md#console-rights).

use runtime::Clock;
use tonic::Status;
use types::UserRole;

use super::{Access, Caller, Listener, network_caller};
use crate::PeerCertificate;

/// The only method whose handler receives a [`Delegation`] in the request extensions.
pub(super) const DELEGATING_METHOD: &str = "/holdfast.v1.Console/CreateLink";

/// The right to make requests as a user, for as long as the user's certificate is valid. Only the authorizer creates
/// one. A request presents it in its extensions, which cannot come from the network.
#[derive(Clone)]
pub struct Delegation {
    pub(super) caller: Caller,
    /// Where and how the user authenticated.
    pub(super) listener: Listener,
    pub(super) certificate: Option<PeerCertificate>,
}

impl Delegation {
    /// Returns the identity under which requests are made.
    pub const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the role in which requests are made.
    pub const fn role(&self) -> UserRole {
        match &self.caller {
            Caller::User { role, .. } => *role,
            Caller::Local { .. } => UserRole::Admin,
            // The role policy does not let these delegate.
            Caller::Node { .. } | Caller::Anonymous => UserRole::Client,
        }
    }

    /// Gives up all rights beyond those of `role`.
    ///
    /// # Errors
    /// The user's own role does not include `role`.
    pub fn restrict(self, role: UserRole) -> Result<Self, Status> {
        let is_included = match role {
            UserRole::Admin => Access::Admin.admits(&self.caller),
            UserRole::Operator => Access::Operator.admits(&self.caller),
            UserRole::Viewer => Access::Viewer.admits(&self.caller),
            UserRole::Client => false,
        };
        let caller = match self.caller {
            caller if !is_included => {
                return Err(Status::permission_denied(format!("{caller} may not sign in with the role {role}")));
            }
            Caller::User { name, generation, address, .. } => Caller::User { name, role, generation, address },
            // No user can have this name, because it contains a space.
            Caller::Local { uid } if role != UserRole::Admin => {
                Caller::User { name: format!("uid {uid}"), role, generation: 0, address: None }
            }
            caller => caller,
        };
        Ok(Self { caller, ..self })
    }

    /// Checks that the user's certificate has neither expired nor been revoked since.
    ///
    /// # Errors
    /// The error that a request with the certificate would get.
    pub fn check(&self, clock: &Clock) -> Result<(), Status> {
        network_caller(&self.listener, self.certificate.as_ref(), clock).map(drop)
    }
}
