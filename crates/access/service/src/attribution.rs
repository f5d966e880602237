//! Decides which user the file audit names for a request, and reports the request's reads and denials to that audit
//! (docs/audit.md).
//!
//! The node derives the user from the connection, so a client cannot name someone else. The exception is a *relayed*
//! request: an NFS or SMB server on the node itself may name the client for which it acts.

use std::sync::Arc;

use auth::Caller;
use bytes::Bytes;
use cluster::ClusterError;
use types::{
    Actor, Author, Change, ErrorKind, FileAccess, FileAuditor, Lin, Name, OperationError, Origin, Principal, Protocol,
    Request,
};
use wire::{Relay, RequestId};

use super::admission::Admission;
use crate::results::Outcomes;
use crate::{FileContext, Result};

/// Who has made a request. The default is the cluster itself.
#[derive(Clone)]
pub struct Attribution {
    pub actor: Actor,
    /// Whether a server on this node makes the request for the actor.
    is_relayed: bool,
    auditor: Option<Arc<dyn FileAuditor>>,
}

impl Default for Attribution {
    fn default() -> Self {
        Self { actor: Actor::of(None), is_relayed: false, auditor: None }
    }
}

impl Attribution {
    /// Attributes a request that has not been admitted to an export yet. `is_internal` says that this process has sent it.
    pub fn of<T>(context: &FileContext, request: &tonic::Request<T>, is_internal: bool) -> Self {
        let caller = request.extensions().get::<Caller>().unwrap_or(&Caller::Anonymous);
        let relayed = matches!(caller, Caller::Local { .. }).then(|| Relay::actor_in(request.metadata())).flatten();
        let is_relayed = relayed.is_some();
        // A mount without an export names the UID of the calling process in the origin header. Admission to an export
        // replaces that UID.
        let uid = Relay::origin_in(request.metadata()).and_then(|origin| origin.uid);
        let native = |address| Actor {
            principal: Some(caller.principal()),
            origin: Origin { protocol: Protocol::Native, uid, address, is_verified: false },
        };
        let actor = match (relayed, caller) {
            (Some(Actor { principal: None, origin }), _)
                if matches!(origin.protocol, Protocol::Native | Protocol::Undo) =>
            {
                Actor { principal: Some(caller.principal()), origin }
            }
            (Some(actor), _) => actor,
            (None, Caller::User { address, .. }) => native(address.map(|address| address.to_canonical())),
            (None, Caller::Local { .. }) if !is_internal => native(None),
            (None, _) => return Self::default(),
        };
        Self { actor, is_relayed, auditor: Some(Arc::clone(context.gateway.auditor())) }
    }

    /// Returns a copy with the UID as which the caller acts in its export. `is_pinned` says that the caller's
    /// certificate fixes that UID, so that it counts as verified. A relayed request keeps the UID that its server has
    /// named.
    pub fn admitted_as(&self, uid: u32, is_pinned: bool) -> Self {
        let mut admitted = self.clone();
        if !self.is_relayed && self.actor.origin.protocol == Protocol::Native {
            admitted.actor.origin = Origin { uid: Some(uid), is_verified: is_pinned, ..self.actor.origin };
        }
        admitted
    }

    /// Returns whether the request's session may also serve other users, as that of an NFS or SMB server does, or that
    /// of a mount which asserts UIDs itself.
    pub const fn is_shared(&self) -> bool {
        self.is_relayed || !self.actor.origin.is_verified
    }

    fn observe(&self, is_denied: bool, lin: Lin, name: Option<Name>) {
        if let Some(auditor) = &self.auditor {
            let below = name.map_or_else(Bytes::new, |name| name.to_bytes());
            auditor.observe(FileAccess { actor: self.actor.clone(), is_denied, lin, below });
        }
    }
}

impl Admission {
    /// Records a read of a file in the file audit, if the export audits reads. Relayed reads are left to their server,
    /// which also sees the reads that it answers from its cache.
    pub fn audit_read(&self, lin: Lin) {
        if !self.attribution.is_relayed && self.export.as_ref().is_some_and(|export| export.audit_reads) {
            self.attribution.observe(false, lin, None);
        }
    }

    /// Returns `result`, the outcome of authorizing a read of `lin`, after recording it in the file audit if it is a
    /// denial.
    pub fn audit_refusal(&self, lin: Lin, result: Result<()>) -> Result<()> {
        let is_denied = matches!(&result, Err(ClusterError::Operation(error)) if error.kind() == ErrorKind::Denied);
        if is_denied && !self.attribution.is_relayed {
            self.attribution.observe(true, lin, None);
        }
        result
    }

    /// Proposes changes to Raft, and records in the file audit those that are denied, and the sources of clones as read.
    /// Both are left out over SMB, because its server reports them itself.
    pub async fn propose_all(&self, context: &FileContext, requests: Vec<Request>) -> Result<Outcomes> {
        let audited = self.subject.as_ref().filter(|_| self.attribution.actor.origin.protocol != Protocol::Smb);
        let Some(subject) = audited else { return context.state.propose_all(requests).await };
        let entries: Vec<_> = requests.iter().map(|request| request.operation.change().and_then(entry_of)).collect();
        let sources: Vec<_> = requests.iter().map(|request| request.operation.change().and_then(source_of)).collect();
        let results = context.state.propose_all(requests).await?;
        for source in results.iter().zip(sources).filter_map(|(result, source)| source.filter(|_| result.is_ok())) {
            self.audit_read(source);
        }
        for (result, entry) in results.iter().zip(entries) {
            let lin = match result {
                Err(OperationError::AccessDenied { lin } | OperationError::NotPermitted { lin }) => *lin,
                Err(OperationError::ReadOnlyExport) => subject.root,
                _ => continue,
            };
            match entry {
                Some((parent, name)) => self.attribution.observe(true, parent, Some(name)),
                None => self.attribution.observe(true, lin, None),
            }
        }
        Ok(results)
    }
}

/// Returns the file whose data a change copies.
fn source_of(change: &Change) -> Option<Lin> {
    if let Change::Clone(clone) = change { Some(clone.from) } else { None }
}

/// Returns the directory and the name that a change creates, removes or renames, so that a denial can be recorded under its
/// path.
fn entry_of(change: &Change) -> Option<(Lin, Name)> {
    let (parent, name) = match change {
        Change::Create(create) => (create.parent, &create.name),
        Change::Link { parent, name, .. } | Change::Remove { parent, name, .. } => (*parent, name),
        Change::Rename(rename) => (rename.from_parent, &rename.from_name),
        _ => return None,
    };
    Some((parent, name.clone()))
}

/// Sets the author of each request that modifies or opens a file. The state machine copies it into the file audit.
pub fn set_authors(context: &FileContext, attribution: &Attribution, requests: &mut [Request]) {
    let Actor { principal, origin } = &attribution.actor;
    let node = context.state.node;
    let principal = principal.clone().unwrap_or(Principal::Node(node));
    // By this ID, the state machine recognizes a call that the client repeats.
    let request_id = RequestId::current().filter(|_| origin.protocol == Protocol::Nfs).map(|id| id.to_string());
    let author = Author { principal, node, request_id, origin: Some(*origin) };
    let needs_author = |change: &Change| change.modifies_files() || matches!(change, Change::OpenHandle { .. });
    for request in requests.iter_mut().filter(|request| request.operation.change().is_some_and(needs_author)) {
        request.author = Some(author.clone());
    }
}
