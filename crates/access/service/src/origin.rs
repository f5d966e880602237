//! Reports the results of RPCs to the audit log: denials, exceeded limits, and administrative actions that change no
//! replicated state. The state machine itself records the actions that do change it.

use auth::{Delegation, PeerCertificate};
use cluster::ReplicatedState;
use runtime::net::PeerCredentials;
use tonic::{Code, Status};
use types::{Action, AuditEvent, Auditor, ErrorKind, Lin, Observation, OperationError, Principal};
use wire::{ErrorCode, Failure};

/// The administrative methods whose calls are audited here, with their actions. They propose nothing, so the state
/// machine cannot record them.
const ACTIONS: [(&str, Action); 8] = [
    ("/holdfast.v1.Cluster/Fsck", Action::CheckMetadata),
    ("/holdfast.v1.Console/CreateLink", Action::CreateConsoleLink),
    ("/holdfast.v1.Diagnosis/DiagnoseMember", Action::DiagnoseNode),
    ("/holdfast.v1.Notifications/Test", Action::TestNotification),
    ("/holdfast.v1.Sites/ReadKeyObjects", Action::ReadSiteKeys),
    ("/holdfast.v1.Sites/Test", Action::TestSite),
    ("/holdfast.v1.Verification/RestoreBlock", Action::RestoreBlock),
    ("/holdfast.peer.v1.Enrolment/Diagnose", Action::DiagnoseNode),
];

/// What is needed to audit the result of a call.
#[derive(Clone, Copy)]
pub struct AuditContext<'a> {
    /// Receives the events for the audit log.
    pub auditor: &'a dyn Auditor,
    /// The replicated state, once the node is a member. It tells whether an inode that was "not found" exists in another export.
    pub state: Option<&'a ReplicatedState>,
}

/// Who has sent a request, whether or not it is authorized.
pub enum Origin {
    /// A peer on the TLS port, with the certificate that it has presented, if any.
    Network(PeerCertificate),
    /// A process on the admin socket, or a user of the console.
    Local(Principal),
}

impl Origin {
    /// Identifies the sender from the extensions that the listeners attach to a request.
    pub fn of(
        certificate: Option<&PeerCertificate>,
        socket: Option<&Option<PeerCredentials>>,
        user: Option<&Delegation>,
    ) -> Self {
        if let Some(certificate) = certificate {
            return Self::Network(certificate.clone());
        }
        let uid = socket.copied().flatten().map(|peer| Principal::User(peer.uid));
        Self::Local(uid.or_else(|| Some(user?.caller().principal())).unwrap_or(Principal::Anonymous))
    }

    /// Returns the sender of a request that has reached its handler.
    pub fn of_request<T>(request: &tonic::Request<T>) -> Self {
        let extensions = request.extensions();
        Self::of(extensions.get(), extensions.get(), extensions.get())
    }

    /// Audits a call to the method with the gRPC path `method`, if it was denied or is an administrative action.
    /// `error` is `None` if it succeeded.
    pub fn audit_call(&self, audit: AuditContext<'_>, method: &str, error: Option<&Status>) {
        match error {
            None => self.audit_action(audit, method, None),
            Some(status) if matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated) => {
                self.observe(audit, Action::DenyAccess, method, Some(status.message().to_owned()));
            }
            Some(status) => {
                // The action is recorded despite the error, because a call that fails may still have had its effect.
                self.audit_action(audit, method, Some(status.message()));
                self.audit_failure(audit, method, Failure::from(status.clone()));
            }
        }
    }

    fn audit_action(&self, audit: AuditContext<'_>, method: &str, failure: Option<&str>) {
        let action = ACTIONS.iter().find(|(path, _)| *path == method).map(|(_, action)| *action);
        // A call from another node is a forwarded one, which the node that first received it has recorded.
        if let Some(action) = action.filter(|_| !matches!(self.principal(), Principal::Node(_))) {
            self.observe(audit, action, method, failure.map(str::to_owned));
        }
    }

    /// Audits the denials among the results of a batch of file changes. [`Self::audit_call`] does not see them, because
    /// the call as a whole succeeds.
    pub fn audit_changes<T>(&self, audit: AuditContext<'_>, method: &str, results: &[Result<T, OperationError>]) {
        for error in results.iter().filter_map(|result| result.as_ref().err()) {
            if error.kind() == ErrorKind::Denied || matches!(error, OperationError::NoInode { .. }) {
                self.audit_failure(audit, method, error.into());
            }
        }
    }

    fn audit_failure(&self, audit: AuditContext<'_>, method: &str, failure: Failure) {
        let reason = match failure.code {
            _ if failure.kind == ErrorKind::Denied => Some(failure.message.to_string()),
            ErrorCode::OverLimit | ErrorCode::TooManySessions => Some(failure.message.to_string()),
            ErrorCode::BadBlock | ErrorCode::WrongDigest => Some(failure.message.to_string()),
            ErrorCode::NoInode if matches!(self.principal(), Principal::Client(_)) => outside_export(audit, &failure),
            _ => None,
        };
        if reason.is_some() {
            self.observe(audit, Action::DenyAccess, method, reason);
        }
    }

    fn principal(&self) -> Principal {
        match self {
            Self::Network(certificate) => certificate.subject(),
            Self::Local(principal) => principal.clone(),
        }
    }

    fn observe(&self, audit: AuditContext<'_>, action: Action, method: &str, denial: Option<String>) {
        let address = match self {
            Self::Network(certificate) => certificate.address,
            Self::Local(_) => None,
        };
        // Strips the package from the path, which leaves `Service/Method`.
        let resource = method.rsplit('.').next().unwrap_or(method).to_owned();
        let event = AuditEvent { action, resource };
        audit.auditor.observe(Observation { principal: self.principal(), address, event, denial });
    }
}

/// Returns the true reason for a `NoInode` error if the inode exists. A client is told that an inode outside its export
/// does not exist, but the audit log should show the attempt.
fn outside_export(audit: AuditContext<'_>, failure: &Failure) -> Option<String> {
    let lin = Lin(failure.fields.get("lin")?.parse().ok()?);
    let inode = audit.state?.peek(|view| view.attributes(lin)).ok()?;
    (inode.nlink > 0).then(|| format!("inode {lin} is outside the export"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audited_methods_exist() {
        for (method, _) in ACTIONS {
            assert!(auth::RolePolicy::rules().any(|rule| rule.method == method), "{method}");
        }
    }
}
