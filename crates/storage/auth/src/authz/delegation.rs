//! A user's authority, lent to a part of the node that calls the API on that user's behalf
//! (docs/protocols/management.md#console-rights).

use std::sync::Arc;

use runtime::Clock;
use tonic::Status;
use types::UserRole;

use super::{Access, Caller, Listener, network_caller};
use crate::PeerCertificate;

/// The only method whose handler receives a [`Delegation`] in the request extensions.
pub(super) const DELEGATING_METHOD: &str = "/holdfast.v1.Console/CreateLink";

/// Fails once the credential behind a delegation is no longer valid.
type Validity = Arc<dyn Fn(&Clock) -> Result<(), Status> + Send + Sync>;

/// The right to make requests as a user, for as long as the user's certificate or password is valid. A request presents
/// it in its extensions, which cannot come from the network.
#[derive(Clone)]
pub struct Delegation {
    caller: Caller,
    validity: Validity,
}

impl Delegation {
    /// Creates the delegation of a caller whom the authorizer has identified on `listener`.
    pub(super) fn on_listener(caller: Caller, listener: Listener, certificate: Option<PeerCertificate>) -> Self {
        let validity = move |clock: &Clock| network_caller(&listener, certificate.as_ref(), clock).map(drop);
        Self { caller, validity: Arc::new(validity) }
    }

    /// Creates the delegation of a user whose password or setup link has just been verified. `validity` runs with every
    /// request, and must fail once the password has changed or the user has lost access.
    pub fn by_secret(caller: Caller, validity: impl Fn(&Clock) -> Result<(), Status> + Send + Sync + 'static) -> Self {
        Self { caller, validity: Arc::new(validity) }
    }

    /// Returns the identity under which requests are made.
    pub const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the role in which requests are made.
    pub fn role(&self) -> UserRole {
        // The role policy does not let a caller without a role delegate.
        self.caller.role().unwrap_or(UserRole::Client)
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

    /// Checks that the user's certificate or password is still valid.
    ///
    /// # Errors
    /// Why it is not.
    pub fn check(&self, clock: &Clock) -> Result<(), Status> {
        (self.validity)(clock)
    }
}
