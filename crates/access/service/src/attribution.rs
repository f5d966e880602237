//! Decides which user the file audit names for a request, and reports the request's reads and denials to that audit
//! (docs/audit.md).
//!
//! The node derives the user from the connection, so a client cannot name someone else. The exception is a *relayed*
//! request: an NFS or SMB server on the node itself may name the client for which it acts.

use std::sync::Arc;

use auth::Caller;
use bytes::Bytes;
use cluster::ClusterError;
use namespace::View;
use types::{
    Actor, Author, Change, CloneRange, ErrorKind, FileAccess, FileAuditor, Lin, Name, OperationError, Origin,
    Principal, Protocol, Request,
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
    /// Records a read of a file of `view` in the file audit, if the file is in an export that audits reads. Relayed reads are
    /// left to their server, which also sees the reads that it answers from its cache.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn audit_read(&self, view: &View, lin: Lin) -> Result<()> {
        let Attribution { actor, is_relayed: false, auditor: Some(auditor) } = &self.attribution else { return Ok(()) };
        let is_audited = self.export.as_ref().is_some_and(|export| export.audit_reads);
        if let Some(access) = view.audited_read(actor, lin, is_audited)? {
            auditor.observe(access);
        }
        Ok(())
    }

    /// Records the source of a committed clone as read. If its snapshot is gone by now, the live file stands for it.
    fn audit_clone(&self, head: &View, clone: &CloneRange) -> Result<()> {
        let saved = clone.snapshot.and_then(|snapshot| head.at_covered(snapshot).ok());
        self.audit_read(saved.as_ref().unwrap_or(head), clone.from)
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
        if self.attribution.actor.origin.protocol == Protocol::Smb {
            return context.state.propose_all(requests).await;
        }
        let changes = || requests.iter().map(|request| request.operation.change());
        let entries: Vec<_> =
            changes().filter(|_| self.subject.is_some()).map(|change| change.and_then(entry_of)).collect();
        let clones: Vec<_> =
            changes().enumerate().filter_map(|(index, change)| Some((index, clone_of(change?)?))).collect();
        let results = context.state.propose_all(requests).await?;
        for (_, clone) in clones.iter().filter(|(index, _)| matches!(results.get(*index), Some(Ok(_)))) {
            context.state.peek(|head| self.audit_clone(&head, clone))?;
        }
        let Some(subject) = &self.subject else { return Ok(results) };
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

fn clone_of(change: &Change) -> Option<CloneRange> {
    if let Change::Clone(clone) = change { Some(clone.clone()) } else { None }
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
