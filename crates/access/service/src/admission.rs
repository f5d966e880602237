//! Admits the caller of a file request to an export, which is the first of two steps of authorization
//! (docs/protocols/storage-cluster.md#authorization). The result has a [`Subject`]: the export's root and the caller's
//! UID and groups. In the second step, the `namespace` crate checks the files' permissions for that subject.
//!
//! A user with the client role is *confined*: it may use only its exports, its own sessions and the blocks of files
//! that it may read. An admin or a node is confined to an export only if its request names one, and may then still use
//! any session and read any block. Only nodes are trusted to send correct blocks
//! (docs/protocols/storage-data.md#untrusted-blocks).
//!
//! A mount that holds an exclusive lease on a directory buffers its changes in a *change log*, and commits them later.
//! It does so within an *allowance*: reserved room in the quotas, together with the *terms* (the settings of its export
//! and user) at the time of the reservation.

use std::net::IpAddr;
use std::time::Duration;

use auth::Caller;
use cluster::ClusterError;
use cluster::accounts::blocklist;
use namespace::{Accessor, Need, View};
use runtime::net::PeerCredentials;
use tonic::Request;
use types::problem::{Problem, Remedy};
use types::{
    Blocklist, Credentials, Errno, ErrorKind, Export, ExportTerms, Lin, OperationError, Principal, SessionId, Subject,
    Timestamp, User, UserRole,
};
use wire::{CREDENTIALS_HEADER, EXPORT_HEADER, ErrorCode, Failure};

use super::attribution::Attribution;
use crate::{FileContext, Result, existing, is_from_node, principal};

/// How long after a user has been blocked a mount that serves several users may still commit the changes that it has
/// buffered for that user. The mount learns of the block within seconds, and has reported those changes as successful
/// until then.
const BLOCK_GRACE: Duration = Duration::from_secs(30);

/// What a request may access. The default is unrestricted.
#[derive(Clone, Default)]
pub struct Admission {
    /// The export that confines the request.
    pub export: Option<Export>,
    /// The root directory and the credentials for which permissions are checked. It is set whenever `export` is, and
    /// also without `export` if `has_former_terms` is true.
    pub subject: Option<Subject>,
    /// The caller's record, if it has the client role.
    pub client: Option<User>,
    /// The caller's session, if the request names it. A read recalls the conflicting leases of other sessions, but not
    /// those of this one.
    pub reading_session: Option<SessionId>,
    /// Whether the blocks that the caller uploads, and what it says about their digests and replicas, must be verified.
    /// Only nodes are exempt.
    pub is_untrusted: bool,
    /// Whether the settings of the export or user have changed since the caller's allowance was granted, and the caller
    /// was admitted under the earlier ones. That lets a mount commit the changes that it has already accepted.
    pub has_former_terms: bool,
    /// The source address of a caller with a user's certificate. A client that has been slow to return its leases is
    /// recognized by it, and refused new ones for a while.
    pub address: Option<IpAddr>,
    /// The user, protocol and address that the file audit records for the request.
    pub attribution: Attribution,
    /// The subject's UID, if its account has been deleted or disabled. [`Self::check_user`] then fails.
    pub retired_uid: Option<u32>,
}

/// The caller of a request, with the export and credentials that its headers ask for. They have not been checked yet.
#[derive(Clone)]
struct Claim {
    caller: Caller,
    principal: Principal,
    export: Option<String>,
    credentials: Credentials,
    attribution: Attribution,
}

/// Admits a request to the export that its gRPC metadata names, or else to the only export of its client.
///
/// # Errors
/// `Denied` if the caller may not use the export, or its certificate, user or address is blocked; `NotFound` if there
/// is no such export.
pub fn admit<'a, T>(
    context: &'a FileContext,
    request: &Request<T>,
) -> impl Future<Output = Result<Admission>> + use<'a, T> {
    admit_with(context, request, None, Admission::check_user)
}

/// Like [`admit`], for a request that may commit the change log of the session `holder`. While that session has an
/// allowance, it is admitted under the allowance's terms even if its export or user has been changed since, so that no
/// accepted change is lost. A revoked certificate is refused regardless.
///
/// A blocked user of a session that others share is admitted, so that the session can release what that user held. The caller
/// must refuse that user's changes with [`Admission::check_user`].
pub fn admit_holder<'a, T>(
    context: &'a FileContext,
    request: &Request<T>,
    holder: Option<SessionId>,
) -> impl Future<Output = Result<Admission>> + use<'a, T> {
    admit_with(context, request, holder, |admission, blocked| {
        if admission.attribution.is_shared() { Ok(()) } else { admission.check_user(blocked) }
    })
}

fn admit_with<'a, T>(
    context: &'a FileContext,
    request: &Request<T>,
    holder: Option<SessionId>,
    check_user: fn(&Admission, &Blocklist) -> Result<()>,
) -> impl Future<Output = Result<Admission>> + use<'a, T> {
    let is_gateway = is_from_this_process(request);
    let attribution = Attribution::of(context, request, is_gateway);
    let claim = Claim::of(request, &attribution);
    let reading_session = wire::reading_session(request.metadata());
    let is_untrusted = !is_from_node(request) && !is_gateway;
    let address = match request.extensions().get::<Caller>() {
        Some(Caller::User { address, .. }) => *address,
        _ => None,
    };
    async move {
        let Some(claim) = claim? else {
            return Ok(Admission { reading_session, is_untrusted, address, attribution, ..Admission::default() });
        };
        let state = context.state.clone();
        let admit = move |view: &View| {
            let mut admission = claim.admit_holder(view, holder)?;
            let complete = |subject| state.complete_subject(view, subject, is_gateway);
            admission.subject = admission.subject.take().map(complete).transpose()?;
            let directory = state.directory(view)?;
            let uid = admission.subject.as_ref().map(|subject| subject.credentials.uid);
            admission.retired_uid = uid.filter(|uid| directory.retired_uids().contains(uid));
            let blocked = blocklist(view)?;
            admission.check_certificate(&blocked)?;
            check_user(&admission, &blocked)?;
            Ok(Admission { reading_session, is_untrusted, address, ..admission })
        };
        check_cached(context, admit).await
    }
}

/// Returns whether the request comes from this node's own gateway, which serves NFS and share links. The gateway's
/// requests carry the ID of this process, whether they arrive on the Unix socket or by a direct call.
fn is_from_this_process<T>(request: &Request<T>) -> bool {
    let peer = request.extensions().get::<Option<PeerCredentials>>().copied().flatten();
    peer.is_some_and(|peer| peer.pid == Some(std::process::id()))
}

/// Runs `test` on this node's copy of the state, on a blocking thread. A failure may only mean that this node lags, so
/// the test is then repeated on a linearizable read, whose result counts.
pub async fn check<T: Send + 'static>(
    context: &FileContext,
    test: impl Fn(&View) -> Result<T> + Clone + Send + 'static,
) -> Result<T> {
    let first = test.clone();
    if let Ok(passed) = context.state.read_local(move |view| first(&view)).await {
        return Ok(passed);
    }
    context.state.read(move |view| test(&view)).await
}

/// Like [`check`], but runs the first attempt on the current thread. That is faster for a test that looks up only a few
/// rows, which are usually cached.
pub async fn check_cached<T: Send + 'static>(
    context: &FileContext,
    test: impl Fn(&View) -> Result<T> + Send + 'static,
) -> Result<T> {
    if let Ok(passed) = context.state.peek(|view| test(&view)) {
        return Ok(passed);
    }
    // Boxed to keep the futures of all requests small.
    Box::pin(context.state.read(move |view| test(&view))).await
}

impl Claim {
    /// Reads the claim from a request. Returns `None` if the caller is an admin or node that names no export, and is
    /// therefore unrestricted.
    fn of<T>(request: &Request<T>, attribution: &Attribution) -> Result<Option<Self>, Failure> {
        let header = |key| request.metadata().get(key).map(|value| String::from_utf8_lossy(value.as_encoded_bytes()));
        let caller = request.extensions().get::<Caller>().unwrap_or(&Caller::Anonymous);
        let export = header(EXPORT_HEADER);
        if export.is_none() && auth::Access::Member.admits(caller) {
            return Ok(None);
        }
        let credentials = header(CREDENTIALS_HEADER).map_or(Ok(Credentials::NOBODY), |text| text.parse());
        let invalid = |error| Failure::new(ErrorKind::InvalidRequest, ErrorCode::InvalidMessage, format!("{error}"));
        Ok(Some(Self {
            caller: caller.clone(),
            principal: principal(request)?,
            export: export.map(Into::into),
            credentials: credentials.map_err(invalid)?,
            attribution: attribution.clone(),
        }))
    }

    fn admit_holder(&self, view: &View, holder: Option<SessionId>) -> Result<Admission> {
        let current = self.admit(view);
        let Some(session) = holder else { return current };
        let allowance = view.allowance(session)?.filter(|allowance| allowance.has_exclusive_leases);
        let Some(terms) = allowance.and_then(|allowance| allowance.terms) else { return current };
        let is_unchanged = current.as_ref().is_ok_and(|current| current.terms().as_ref() == Some(&terms));
        let is_same_export = self.export.as_ref().is_none_or(|name| *name == terms.export);
        let is_owner = view.session(session)?.is_some_and(|state| state.owner.as_ref() == Some(&self.principal));
        if is_unchanged || !is_same_export || !is_owner { current } else { self.admit_under(view, terms) }
    }

    fn admit_under(&self, view: &View, terms: ExportTerms) -> Result<Admission> {
        let client = match &self.caller {
            Caller::User { name, role: UserRole::Client, generation, .. } => {
                Some(current_user(view, name, *generation)?)
            }
            _ => None,
        };
        if let Some(export) = view.record::<Export>(&terms.export)? {
            self.check_address(&export.value)?;
        }
        let is_pinned = terms.run_as.is_some();
        let asserted = terms.run_as.unwrap_or_else(|| self.credentials.clone());
        let credentials = if terms.root_squash { asserted.squashed() } else { asserted };
        let subject = Subject {
            root: terms.root,
            read_only: false,
            credentials,
            principal: self.handle_owner(),
            skips_ancestors: false,
            hides_snapshots: false,
            unconfirmed_groups: Vec::new(),
        };
        let attribution = self.attribution.admitted_as(subject.credentials.uid, is_pinned);
        Ok(Admission { subject: Some(subject), client, has_former_terms: true, attribution, ..Admission::default() })
    }

    fn check_address(&self, export: &Export) -> Result<()> {
        let refused = self.attribution.actor.origin.address.filter(|address| export.blocks(*address));
        let Some(address) = refused else { return Ok(()) };
        Err(blocked(
            Problem::opaque(format!("export {:?} blocks {address}", export.name))
                .remedy(Remedy::unblock_host(&export.name)),
        ))
    }

    /// Returns the principal whose open files stay accessible after their permissions have changed. It is `None` for a
    /// node, because a node's sessions hold the open files of the clients of all exports.
    fn handle_owner(&self) -> Option<Principal> {
        Some(self.principal.clone()).filter(|principal| !matches!(principal, Principal::Node(_)))
    }

    fn admit(&self, view: &View) -> Result<Admission> {
        let (export, client) = match &self.caller {
            Caller::User { name, role: UserRole::Client, generation, address } => {
                let user = current_user(view, name, *generation)?;
                (self.export_of(view, &user, *address)?, Some(user))
            }
            _ => (find_export(view, self.export.as_deref().unwrap_or_default())?, None),
        };
        self.check_address(&export)?;
        let pinned = client.as_ref().and_then(|user| user.run_as.clone());
        let is_pinned = pinned.is_some();
        let mut subject = export.subject(pinned.unwrap_or_else(|| self.credentials.clone()));
        subject.principal = self.handle_owner();
        let attribution = self.attribution.admitted_as(subject.credentials.uid, is_pinned);
        Ok(Admission { export: Some(export), subject: Some(subject), client, attribution, ..Admission::default() })
    }

    fn export_of(&self, view: &View, user: &User, address: Option<IpAddr>) -> Result<Export> {
        let name = match (&self.export, &user.exports[..]) {
            (Some(name), granted) if granted.contains(name) => name,
            (None, [only]) => only,
            _ => {
                let granted = user.exports.join(", ");
                return Err(denied(format!("client {:?} may access only these exports: {granted}", user.name)));
            }
        };
        let export = find_export(view, name)?;
        if export.clients.is_empty() || address.is_some_and(|address| export.admits(address)) {
            return Ok(export);
        }
        let address = address.map_or_else(|| "this address".to_owned(), |address| address.to_string());
        Err(denied(
            Problem::opaque(format!("export {name:?} does not admit {address}")).remedy(Remedy::admit_host(name)),
        ))
    }
}

impl Admission {
    /// Returns the directory that is the root for the caller.
    pub fn root(&self) -> Lin {
        self.export.as_ref().map_or(Lin::ROOT, |export| export.root)
    }

    fn check_certificate(&self, list: &Blocklist) -> Result<()> {
        list.find(None, self.attribution.actor.client()).map_or(Ok(()), |user| Err(blocked_user(&user.name)))
    }

    /// Fails with `Denied` if the request is confined to an export and runs as a UID that is blocked or retired.
    pub fn check_user(&self, list: &Blocklist) -> Result<()> {
        self.check_user_unless(list, |_| false)
    }

    /// Like [`Self::check_user`], but ignores a block that is only seconds old. It is for buffered changes, which a
    /// mount has already reported as successful, and must save to its rescue directory if they are refused.
    pub fn check_logged_user(&self, list: &Blocklist, now: Timestamp) -> Result<()> {
        self.check_user_unless(list, |since| now < since.plus(BLOCK_GRACE))
    }

    fn check_user_unless(&self, list: &Blocklist, is_recent: impl Fn(Timestamp) -> bool) -> Result<()> {
        let Some(subject) = &self.subject else { return Ok(()) };
        if let Some(uid) = self.retired_uid {
            let message = format!("UID {uid} is blocked, because its account is deleted or disabled in the domain");
            let message = format!("{message}: enable it there if the user should have access");
            return Err(blocked(Problem::opaque(message).remedy(Remedy::refresh_domain())));
        }
        // Both UIDs are checked, because Samba sometimes acts as root on behalf of a user.
        let uids = [self.attribution.actor.origin.uid, Some(subject.credentials.uid)];
        let user = uids.into_iter().filter_map(|uid| list.find(uid, None)).find(|user| !is_recent(user.since));
        user.map_or(Ok(()), |user| Err(blocked_user(&user.name)))
    }

    /// Returns the settings of the export and user that decide whether the caller's changes are permitted. An allowance
    /// stores them. Returns `None` unless the caller is confined to a writable export.
    pub fn terms(&self) -> Option<ExportTerms> {
        let export = self.export.as_ref().filter(|export| !export.read_only)?;
        let run_as = self.client.as_ref().and_then(|user| user.run_as.clone());
        Some(ExportTerms { export: export.name.clone(), root: export.root, root_squash: export.root_squash, run_as })
    }

    /// Checks that the inode `lin` is inside the export, and that its permissions grant `need`. An unrestricted request
    /// always passes.
    pub fn authorize(&self, view: &View, lin: Lin, need: Need) -> Result<()> {
        Ok(self.subject.as_ref().map_or(Ok(()), |subject| view.authorize(subject, lin, need))?)
    }

    /// Fails with [`OperationError::Leased`] if another session may have buffered changes to these inodes.
    pub fn check_leases(&self, view: &View, lins: impl IntoIterator<Item = Lin>) -> Result<()> {
        let root = self.subject.as_ref().map(|subject| subject.root);
        Ok(view.check_leases(Accessor { session: self.reading_session, root }, lins)?)
    }

    /// Checks that an inode may be read, and audits a denial. The leases are checked first, because another session's
    /// buffered changes may grant or deny the access.
    pub fn authorize_read(&self, view: &View, lin: Lin, need: Need) -> Result<()> {
        self.check_leases(view, [lin])?;
        self.audit_refusal(lin, self.authorize(view, lin, need))
    }

    /// Checks that a caller with the client role is the owner of `session`. Admins and nodes may use any session.
    pub async fn check_session(&self, context: &FileContext, session: SessionId) -> Result<()> {
        if self.client.is_none() {
            return Ok(());
        }
        let this = self.clone();
        check_cached(context, move |view| this.check_session_in(view, session)).await
    }

    /// Like [`Self::check_session`], on a given view.
    pub fn check_session_in(&self, view: &View, session: SessionId) -> Result<()> {
        let Some(user) = &self.client else { return Ok(()) };
        match view.session(session)?.ok_or(OperationError::NoSession { session })?.owner {
            Some(Principal::Client(owner)) if owner == user.name => Ok(()),
            _ => Err(denied(format!("session {session} does not belong to client {:?}", user.name))),
        }
    }
}

/// Returns the record of the user that holds a certificate, unless the certificate is revoked.
pub fn current_user(view: &View, name: &str, generation: u64) -> Result<User> {
    let user = view.cached_record::<User>(name)?.map(|user| user.value);
    let revoked =
        || denied(format!("the certificate of user {name:?} has been revoked: ask an administrator for a new one"));
    user.filter(|user| user.generation == generation && !user.revoked).ok_or_else(revoked)
}

fn find_export(view: &View, name: &str) -> Result<Export> {
    match existing::<Export>(view, name) {
        // Programs on a mount of a deleted export have lost their access, which is not an I/O error.
        Err(ClusterError::Operation(missing)) => Err(Failure { errno: Some(Errno::EACCES), ..missing.into() }.into()),
        found => Ok(found?.value),
    }
}

fn blocked_user(name: &str) -> ClusterError {
    blocked(Problem::opaque(format!("user {name:?} is blocked")).remedy(Remedy::unblock_user(name)))
}

fn blocked(message: Problem) -> ClusterError {
    Failure { errno: Some(Errno::EACCES), ..Failure::explained(ErrorKind::Denied, ErrorCode::Blocked, message) }.into()
}

/// Returns a `Denied` error with this message.
pub fn denied(message: impl Into<Problem>) -> ClusterError {
    Failure::explained(ErrorKind::Denied, ErrorCode::Denied, message).into()
}
