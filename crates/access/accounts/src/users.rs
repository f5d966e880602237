//! The `Users` service: creates and updates the users of the API, and signs and revokes their certificates.
//!
//! A user's record, with the fingerprint of its public key, is committed before the certificate is signed, so every
//! valid certificate can be revoked (docs/protocols/storage-cluster.md#registered-keys).
//!
//! An admin who obtains a certificate or sets a password for another user may have kept a copy. The record lists such
//! admins as the user's *certifiers*, so that revoking an admin can *cascade* to those users.

use std::time::Duration;

use auth::{Authority, Caller, KeyFingerprint, Roots};
use cluster::ClusterError;
use cluster::accounts::{blocklist, changed};
use cluster::membership::close_sessions_without_owner;
use control::secrets::FormerCluster;
use namespace::View;
use runtime::blocking;
use serde::{Deserialize, Serialize};
use service::admission::{current_user, denied};
use service::{check_name, existing, principal};
use tonic::{Request, Response, Status};
use types::problem::{Remedy, Span};
use types::{
    Action, Condition, Credentials, ErrorKind, Export, LocalUser, Record, RecordUpdate, Stored, Timestamp, User,
    UserRole, text,
};
use wire::v1::create_user_request::End;
use wire::v1::users_server::Users;
use wire::{ErrorCode, Failure, Numbered as _, Page, RequestId, RpcResult, invalid_setting, v1};

use crate::account::{Account, check_spelling};
use crate::{AccountContext, AccountsService, Editor, Result};

/// The most admins in [`User::certified_by`], which bounds the size of the record.
pub(super) const CERTIFIERS_MAX: usize = 256;
/// The most rounds of a cascading revocation. It ends even if the affected users keep creating others; the response
/// lists those that remain.
const CASCADE_ROUNDS_MAX: usize = 8;

/// Records with whose invitation a node has joined, so that the revocation of an admin can name the nodes that the
/// admin has let in. The record is named after the node's ID, and is kept after the node is removed.
#[derive(Serialize, Deserialize)]
pub struct Invitation {
    /// The [`auth::token_fingerprint`] of the join token that the node has used.
    pub token: String,
    /// The fingerprint of the node's public key.
    pub key: String,
    /// The admin who created the token, and those who had certified that admin.
    pub invited_by: Vec<String>,
}

impl Record for Invitation {
    const KIND: &'static str = "invitation";
}

#[tonic::async_trait]
impl Users for AccountsService {
    async fn create(&self, request: Request<v1::CreateUserRequest>) -> RpcResult<v1::UserCertificate> {
        let context = self.0.context()?;
        let principal = principal(&request)?;
        let caller = caller(&request);
        let request = request.into_inner();
        let now = context.now();
        let mut user = new_user(&request, now)?;
        let signer = Signer::new(context, request.certificate_request_pem).await?;
        user.certify(signer.key.as_str(), now);
        let name = user.name.clone();
        let Creation { update, .. } = Creation::prepare(context, caller.clone(), user, now).await?;
        context.state.propose_for(principal, update.into()).await?;
        signer.sign(context, caller, name).await
    }

    async fn update(&self, request: Request<v1::UpdateUserRequest>) -> RpcResult<v1::User> {
        let context = self.0.context()?;
        let principal = principal(&request)?;
        let caller = caller(&request);
        let v1::UpdateUserRequest { user, update_mask } = request.into_inner();
        let update = user.unwrap_or_default();
        let name = update.name.clone();
        let stored = context.state.read(move |view| existing::<User>(&view, &name)).await?;
        let modified = wire::etag_revision(&update.etag, stored.modified)?;
        let v1::User { exports, run_as, lifetime, end_time, .. } =
            wire::apply_mask(&with_etag(stored.clone()), update, update_mask)?;
        let User { name, role, .. } = stored.value.clone();
        let settings =
            v1::CreateUserRequest { name, role: role.number(), exports, run_as, lifetime, ..Default::default() };
        let User { name, exports, run_as, lifetime_seconds, .. } = new_user(&settings, context.now())?;
        let ends = end_time.map(|time| wire::time("end_time", Some(time))).transpose()?;
        let user = User { exports, run_as, lifetime_seconds, ends, ..stored.value };
        let update = RecordUpdate::default().put(&name, &user, Condition::Unchanged(modified));
        let update = update.audited(Action::UpdateUser, summary(&user));
        let now = context.now();
        let check = move |view: View| {
            acting_admins(&view, &caller, now)?;
            if ends != stored.value.ends {
                check_end(&view, &caller, &user)?;
            }
            check_exports(&view, &user)
        };
        context.state.read(check).await?;
        context.state.propose_for(principal, update.into()).await?;
        context.revocations.catch_up().await?;
        Ok(Response::new(with_etag(context.state.read(move |view| existing::<User>(&view, &name)).await?)))
    }

    async fn renew(&self, request: Request<v1::RenewUserRequest>) -> RpcResult<v1::UserCertificate> {
        let context = self.0.context()?;
        let principal = principal(&request)?;
        let caller = caller(&request);
        let v1::RenewUserRequest { name, certificate_request_pem } = request.into_inner();
        let now = context.now();
        let renewer = caller.clone();
        let stored = context.state.read(move |view| renewable(&view, &renewer, &name, now)).await?;
        let signer = Signer::new(context, certificate_request_pem).await?;
        let mut user = stored.value;
        user.certify(signer.key.as_str(), now);
        let update = RecordUpdate::default().put(&user.name, &user, Condition::Unchanged(stored.modified));
        context.state.propose_for(principal, update.audited(Action::RenewUser, &user.name).into()).await?;
        signer.sign(context, caller, user.name).await
    }

    async fn get(&self, request: Request<v1::GetUserRequest>) -> RpcResult<v1::User> {
        let name = request.into_inner().name;
        let stored = self.0.context()?.state.read(move |view| existing::<User>(&view, &name)).await?;
        Ok(Response::new(with_etag(stored)))
    }

    async fn list(&self, request: Request<v1::ListUsersRequest>) -> RpcResult<v1::ListUsersResponse> {
        let page = Page::new(request.get_ref().page_size, &request.get_ref().page_token)?;
        let mut users = self.0.context()?.state.read(|view| view.records::<User>()).await?;
        let next_page_token = page.select(&mut users, |user| user.name.clone());
        let users = users.into_iter().map(with_etag).collect();
        Ok(Response::new(v1::ListUsersResponse { users, next_page_token }))
    }

    async fn revoke(&self, request: Request<v1::RevokeUserRequest>) -> RpcResult<v1::RevokeUserResponse> {
        let context = self.0.context()?;
        let principal = principal(&request)?;
        let (caller, now) = (caller(&request), context.now());
        let own_name = user_name(&caller).map(str::to_owned);
        context.state.read(move |view| acting_admins(&view, &caller, now)).await?;
        let editor = Editor::new(context, &request)?;
        let v1::RevokeUserRequest { name, cascade } = request.into_inner();
        let admin = name.clone();
        let mut wanted = vec![context.state.read(move |view| existing::<User>(&view, &name)).await?];
        let mut response = v1::RevokeUserResponse::default();
        for _ in 0..CASCADE_ROUNDS_MAX {
            for stored in wanted {
                let (update, user) = revocation(stored);
                // Each revocation after the first needs a request ID of its own, or the state machine would take it for
                // a retry of the first.
                let first = RequestId::current().filter(|_| response.revoked.is_empty());
                let id = first.unwrap_or_else(|| RequestId::new(context.seed.u64(), 1));
                // The new version of the accounts fails a change of one that the user has planned but not yet committed.
                id.scope(context.state.propose_for(principal.clone(), changed(update).into())).await?;
                response.revoked.push(message(user));
            }
            let admin = admin.clone();
            let now = context.now();
            (wanted, response.invited_nodes) = context.state.read(move |view| admitted_by(&view, &admin, now)).await?;
            response.certified_users = wanted.iter().map(|user| user.name.clone()).collect();
            wanted.retain(|user| cascade && Some(&user.name) != own_name.as_ref());
            if wanted.is_empty() {
                break;
            }
        }
        context.revocations.refresh().await?;
        response.accounts = Box::pin(editor.after_revocation(&admin, cascade)).await?;
        Ok(Response::new(response))
    }

    async fn change_console_password(
        &self,
        request: Request<v1::ChangeConsolePasswordRequest>,
    ) -> RpcResult<v1::ChangeConsolePasswordResponse> {
        let context = self.0.context()?;
        let Caller::User { name, address, .. } = caller(&request) else {
            return Err(invalid_setting("the admin socket has no password").remedy(Remedy::set_password()).into());
        };
        let v1::ChangeConsolePasswordRequest { current_password, new_password } = request.into_inner();
        let (current, new) = (current_password.into(), new_password.into());
        Box::pin(context.change_password(&name, current, new, address)).await?;
        Ok(Response::new(v1::ChangeConsolePasswordResponse {}))
    }
}

pub(super) fn caller<T>(request: &Request<T>) -> Caller {
    request.extensions().get::<Caller>().cloned().unwrap_or(Caller::Anonymous)
}

pub(super) fn user_name(caller: &Caller) -> Option<&str> {
    match caller {
        Caller::User { name, .. } => Some(name),
        _ => None,
    }
}

pub(super) fn revocation(stored: Stored<User>) -> (RecordUpdate, User) {
    // The write is unconditional for a valid user, who could otherwise defeat it by renewing continuously. It is
    // conditional for a user that is already revoked, so that it cannot overwrite a new user of the same name.
    let condition = if stored.value.revoked { Condition::Unchanged(stored.modified) } else { Condition::Any };
    let user = User { revoked: true, login: None, ..stored.value };
    let update = RecordUpdate::default().put(&user.name, &user, condition);
    (update.audited(Action::RevokeUser, &user.name), user)
}

/// Adds `caller`, who asks to set the console password of `stored` and so will know it, to that user's certifiers.
/// Fails if the user cannot sign in to the console.
pub(super) fn password_owner(
    view: &View,
    caller: &Caller,
    mut stored: Stored<User>,
    now: Timestamp,
) -> Result<Stored<User>> {
    let name = stored.name.as_str();
    if stored.value.role == UserRole::Client {
        return Err(invalid_setting(format!("user {name:?} is a client, which cannot sign in to the console")).into());
    }
    if !stored.value.is_active(now) {
        let text = format!("user {name:?} has been revoked, or the account has ended");
        return Err(Failure::new(ErrorKind::Conflict, ErrorCode::Revoked, text).remedy(Remedy::show_user(name)).into());
    }
    if user_name(caller) != Some(name) {
        add_certifier(view, caller, &mut stored.value, now)?;
    }
    Ok(stored)
}

/// Returns the valid users that have `admin` among their certifiers, and the names of the nodes that `admin` has
/// invited.
pub(super) fn admitted_by(view: &View, admin: &String, now: Timestamp) -> Result<(Vec<Stored<User>>, Vec<String>)> {
    let mut users = view.records::<User>()?;
    users.retain(|user| user.value.is_active(now) && user.value.certified_by.contains(admin));
    let mut nodes = Vec::new();
    for node in view.nodes()? {
        if view.record::<Invitation>(&node.id.to_string())?.is_some_and(|found| found.value.invited_by.contains(admin))
        {
            nodes.push(node.name);
        }
    }
    Ok((users, nodes))
}

/// Returns the name of an admin together with those of its certifiers: everyone who may be acting with that admin's
/// certificate.
///
/// # Errors
/// `Denied` if the admin has lost its access.
pub fn certifiers(view: &View, name: &str, generation: u64, now: Timestamp) -> Result<Vec<String>> {
    let mut admin = current_user(view, name, generation)?;
    if admin.has_ended(now) {
        return Err(denied(format!("the account of user {name:?} has ended")));
    }
    if blocklist(view)?.has_name(name) {
        return Err(denied(format!("user {name:?} is blocked: another admin can unblock the user")));
    }
    admin.certified_by.push(admin.name);
    Ok(admin.certified_by)
}

/// Returns the [`certifiers`] of a caller, who has none on the admin socket.
///
/// A node checks certificates against a copy of the records that may lag. So every change of an account calls this on a
/// current view, or an admin could undo a block in the moment after it.
pub(super) fn acting_admins(view: &View, caller: &Caller, now: Timestamp) -> Result<Vec<String>> {
    let Caller::User { name, generation, .. } = caller else { return Ok(Vec::new()) };
    certifiers(view, name, *generation, now)
}

/// Adds `caller` and its own certifiers to the certifiers of `user`, for whom it obtains a certificate or sets a
/// password.
pub(super) fn add_certifier(view: &View, caller: &Caller, user: &mut User, now: Timestamp) -> Result<()> {
    let Caller::User { name, generation, .. } = caller else { return Ok(()) };
    check_end(view, caller, user)?;
    user.certified_by.extend(certifiers(view, name, *generation, now)?);
    user.certified_by.sort();
    user.certified_by.dedup();
    if user.certified_by.len() > CERTIFIERS_MAX {
        return Err(denied(format!(
            "over {CERTIFIERS_MAX} admins have certified this user: use the admin socket of a node"
        )));
    }
    Ok(())
}

/// Checks that an admin whose account has an end date does not give itself or another admin a later one, by which it
/// could keep its access.
fn check_end(view: &View, caller: &Caller, user: &User) -> Result<()> {
    let Some(name) = user_name(caller).filter(|_| user.role == UserRole::Admin) else { return Ok(()) };
    match existing::<User>(view, name)?.value.ends {
        Some(limit) if user.ends.is_none_or(|ends| ends > limit) => Err(denied(format!(
            "your account ends at {}, so you cannot grant the admin role beyond that: ask another admin",
            policy::schedule::utc(limit)
        ))),
        _ => Ok(()),
    }
}

/// A verified signing request, and the CA that will sign it.
struct Signer {
    authority: Authority,
    roots: Roots,
    request: String,
    key: KeyFingerprint,
}

impl Signer {
    async fn new(context: &AccountContext, request: String) -> Result<Self, Status> {
        let key = Authority::verify_request(&request).map_err(invalid_setting)?;
        let keystore = context.keystore.clone();
        let cluster = context.cluster;
        let node = context.state.node;
        let authority = blocking(move || keystore.authority(cluster)).await.map_err(ClusterError::from)?;
        // Only voters have the CA's key. The error is a retryable one, so that the client tries the next node.
        let missing = || {
            let message =
                format!("node {node} does not have the certificate authority's key: send the request to a voter");
            Failure::new(ErrorKind::Unavailable, ErrorCode::NotAuthority, message)
        };
        let (authority, roots) = authority.ok_or_else(missing)?;
        Ok(Self { authority, roots, request, key })
    }

    /// Signs the certificate of the user `name` from its committed record. The record is read again, because after a
    /// retry it is the one that the first attempt wrote.
    async fn sign(self, context: &AccountContext, caller: Caller, name: String) -> RpcResult<v1::UserCertificate> {
        let now = context.now();
        let read = move |view: View| -> Result<_> {
            // Check the caller again. If it was revoked just before this user was committed, the cascade has missed
            // this user, which must then get no certificate.
            if let Caller::User { name, generation, .. } = &caller {
                current_user(&view, name, *generation)?;
            }
            Ok((existing::<User>(&view, &name)?, view.records::<FormerCluster>()?))
        };
        let (stored, former_clusters) = context.state.read(read).await?;
        context.revocations.list.extend([stored.clone()]);
        let user = stored.value;
        let serial = context.seed.bytes();
        let signed = self.authority.sign_user(&self.request, &user, serial, now);
        let certificate = signed.map_err(|error| Failure::new(error.kind(), ErrorCode::Node, error.to_string()))?;
        Ok(Response::new(v1::UserCertificate {
            user: Some(message(user)),
            certificate_pem: certificate + &self.roots.chain_pem(),
            authority_pem: self.roots.trusted_pem(),
            cluster: context.cluster.to_string(),
            addresses: service::node_addresses(&context.peers, &context.address),
            former_clusters: former_clusters.into_iter().map(|record| record.name).collect(),
        }))
    }
}

pub(super) fn new_user(request: &v1::CreateUserRequest, now: Timestamp) -> Result<User, Failure> {
    check_name("user", &request.name)?;
    let role = UserRole::from_number("role", request.role)?;
    let run_as = request.run_as.as_deref().map(str::parse::<Credentials>).transpose().map_err(invalid_setting)?;
    if role == UserRole::Client && request.exports.is_empty() {
        return Err(wire::refused_setting(text!("a client needs at least one {}", Span::setting("export"))));
    }
    if role != UserRole::Client && (!request.exports.is_empty() || run_as.is_some()) {
        return Err(wire::refused_setting(text!(
            "only a user with the {} client can be limited to exports or to a user ID",
            Span::setting("role")
        )));
    }
    let lifetime = wire::duration("lifetime", request.lifetime)?.filter(|lifetime| lifetime.as_secs() > 0);
    let ends = match request.end {
        Some(End::EndTime(time)) => Some(wire::time("end_time", Some(time))?),
        Some(End::ValidFor(period)) => wire::duration("valid_for", Some(period))?.map(|period| now.plus(period)),
        None => None,
    };
    if ends.is_some_and(|ends| ends <= now) {
        return Err(invalid_setting("the account would have ended already: choose a later end"));
    }
    let until_end =
        |ends: Timestamp| Duration::from_secs(ends.seconds_after(now).max(1)).min(auth::CERTIFICATE_LIFETIME_MAX);
    let lifetime = lifetime.or(ends.map(until_end)).unwrap_or(auth::USER_CERTIFICATE_LIFETIME);
    if lifetime > auth::CERTIFICATE_LIFETIME_MAX {
        return Err(invalid_setting("a certificate can be valid for at most 3650 days"));
    }
    let mut exports = request.exports.clone();
    exports.sort();
    exports.dedup();
    Ok(User { exports, run_as, ends, ..User::new(request.name.clone(), role, lifetime) })
}

/// A user that is about to be created.
pub(super) struct Creation {
    pub user: User,
    pub update: RecordUpdate,
}

impl Creation {
    /// Plans the creation. If the user replaces one that has been revoked or has ended, closes the sessions of that one.
    /// A session records only its owner's name, so the new user would inherit them.
    pub async fn prepare(context: &AccountContext, caller: Caller, user: User, now: Timestamp) -> Result<Self> {
        let new = context.state.read(move |view| creation(&view, &caller, user, now)).await?;
        if new.user.generation > 1 {
            close_sessions_without_owner(&context.state, now).await?;
        }
        Ok(new)
    }
}

/// Plans the creation of a user. A client with the same name as a file system account runs as that account's UID,
/// unless it is given other IDs.
fn creation(view: &View, caller: &Caller, mut user: User, now: Timestamp) -> Result<Creation> {
    check_spelling(Account::read_all(view)?.values(), &user.name)?;
    check_exports(view, &user)?;
    if user.role == UserRole::Client && user.run_as.is_none() {
        let identity = view.record::<LocalUser>(&user.name)?.map(|stored| stored.value.run_as);
        user.run_as = identity.map(|ids| Credentials::new(ids.uid, ids.gid));
    }
    add_certifier(view, caller, &mut user, now)?;
    let former = view.record::<User>(&user.name)?.filter(|old| !old.value.is_active(now));
    user.generation = former.as_ref().map_or(user.generation, |old| old.value.generation.saturating_add(1));
    let update = RecordUpdate::default().put(&user.name, &user, Condition::as_read(former.as_ref()));
    Ok(Creation { update: update.audited(Action::CreateUser, summary(&user)), user })
}

fn check_exports(view: &View, user: &User) -> Result<()> {
    user.exports.iter().try_for_each(|name| existing::<Export>(view, name).map(drop))
}

/// Describes a user for the audit log.
fn summary(user: &User) -> String {
    let ends = user.ends.map(|ends| format!(" until {}", policy::schedule::utc(ends))).unwrap_or_default();
    format!("{}: {} {}", user.name, user.role, user.exports.join(",")).trim_end().to_owned() + &ends
}

/// Returns the user whose certificate `caller` asks to renew. Anyone may renew their own, and an admin that of any
/// valid user.
fn renewable(view: &View, caller: &Caller, name: &str, now: Timestamp) -> Result<Stored<User>> {
    if let Caller::User { name: own, generation, .. } = caller
        && (name.is_empty() || name == own)
    {
        certifiers(view, own, *generation, now)?;
        return existing(view, own);
    }
    if !auth::Access::Admin.admits(caller) {
        return Err(denied(format!("{caller} may renew only its own certificate")));
    }
    if name.is_empty() {
        return Err(invalid_setting("the admin socket has no certificate: name the user to renew").into());
    }
    let mut stored = existing::<User>(view, name)?;
    if stored.value.revoked {
        let text = format!("user {name:?} has been revoked: create it again to issue a new certificate");
        return Err(Failure::new(ErrorKind::Conflict, ErrorCode::Revoked, text).into());
    }
    if stored.value.has_ended(now) {
        let text = format!("the account of user {name:?} has ended");
        return Err(Failure::new(ErrorKind::Conflict, ErrorCode::AccountEnded, text)
            .remedy(Remedy::extend_account(name))
            .into());
    }
    add_certifier(view, caller, &mut stored.value, now)?;
    Ok(stored)
}

fn with_etag(stored: Stored<User>) -> v1::User {
    v1::User { etag: stored.modified.to_string(), ..message(stored.value) }
}

fn message(user: User) -> v1::User {
    let User { name, role, exports, run_as, lifetime_seconds, expires, revoked, ends, certified_by, .. } = user;
    let run_as = run_as.map(|credentials| credentials.to_string());
    let lifetime = Some(wire::seconds_message(lifetime_seconds));
    let expires = (expires != User::NEVER_CERTIFIED).then(|| ends.map_or(expires, |ends| ends.min(expires)).into());
    let (role, end_time) = (role.number(), ends.map(Into::into));
    v1::User { name, role, exports, run_as, expires, revoked, lifetime, etag: String::new(), end_time, certified_by }
}
