//! The `Users` service: creates and updates users, and signs and revokes their certificates.
//!
//! The record is committed before a certificate is signed, so every certificate can be revoked.

use std::sync::Arc;
use std::time::Duration;

use auth::{Authority, Caller};
use cluster::ClusterError;
use control::secrets::FormerCluster;
use namespace::View;
use runtime::blocking;
use tonic::{Request, Response, Status};
use types::{Action, Condition, Credentials, ErrorKind, Export, RecordUpdate, Stored, Timestamp, User, UserRole};
use wire::v1::users_server::Users;
use wire::{Failure, Numbered as _, Page, RpcResult, v1};

use crate::NodeError;
use crate::daemon::Member;
use crate::rpc::fs::admission::current_user;
use crate::rpc::{AdminService, check_name, existing, invalid_setting, node_addresses, principal};

#[tonic::async_trait]
impl Users for AdminService {
    async fn create(&self, request: Request<v1::CreateUserRequest>) -> RpcResult<v1::UserCertificate> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let request = request.into_inner();
        let user = new_user(&request, member.platform.wall())?;
        let signer = Signer::new(member, request.certificate_request_pem).await?;
        let name = user.name.clone();
        let update = member.state.read(move |view| creation(&view, user)).await?;
        member.state.propose_for(principal, update.into()).await?;
        // After a retry, the record is the one that the first attempt wrote.
        let stored = member.state.read(move |view| existing::<User>(&view, &name)).await?;
        signer.sign(member, stored.value)
    }

    async fn update(&self, request: Request<v1::UpdateUserRequest>) -> RpcResult<v1::User> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let v1::UpdateUserRequest { user, update_mask } = request.into_inner();
        let update = user.unwrap_or_default();
        let name = update.name.clone();
        let stored = member.state.read(move |view| existing::<User>(&view, &name)).await?;
        let modified = wire::etag_revision(&update.etag, stored.modified)?;
        let v1::User { exports, run_as, lifetime, .. } =
            wire::apply_mask(&with_etag(stored.clone()), update, update_mask)?;
        let User { name, role, .. } = stored.value.clone();
        let settings =
            v1::CreateUserRequest { name, role: role.number(), exports, run_as, lifetime, ..Default::default() };
        let User { name, exports, run_as, lifetime_seconds, .. } = new_user(&settings, member.platform.wall())?;
        let user = User { exports, run_as, lifetime_seconds, ..stored.value };
        let update = RecordUpdate::default().put(&name, &user, Condition::Unchanged(modified));
        let update = update.audited(Action::UpdateUser, summary(&user));
        member.state.read(move |view| check_exports(&view, &user)).await?;
        // Before, so that the new settings reject no buffered change; afterwards, so that none is buffered under the old ones.
        member.state.flush_holders().await?;
        member.state.propose_for(principal, update.into()).await?;
        member.state.flush_holders().await?;
        Ok(Response::new(with_etag(member.state.read(move |view| existing::<User>(&view, &name)).await?)))
    }

    async fn renew(&self, request: Request<v1::RenewUserRequest>) -> RpcResult<v1::UserCertificate> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let caller = request.extensions().get::<Caller>().cloned().unwrap_or(Caller::Anonymous);
        let v1::RenewUserRequest { name, certificate_request_pem } = request.into_inner();
        let stored = member.state.read(move |view| renewable(&view, &caller, &name)).await?;
        let signer = Signer::new(member, certificate_request_pem).await?;
        let expires = member.platform.wall().plus(Duration::from_secs(stored.value.lifetime_seconds));
        let user = User { expires, ..stored.value };
        let update = RecordUpdate::default().put(&user.name, &user, Condition::Unchanged(stored.modified));
        member.state.propose_for(principal, update.audited(Action::RenewUser, &user.name).into()).await?;
        signer.sign(member, user)
    }

    async fn get(&self, request: Request<v1::GetUserRequest>) -> RpcResult<v1::User> {
        let name = request.into_inner().name;
        let stored = self.daemon.member()?.state.read(move |view| existing::<User>(&view, &name)).await?;
        Ok(Response::new(with_etag(stored)))
    }

    async fn list(&self, request: Request<v1::ListUsersRequest>) -> RpcResult<v1::ListUsersResponse> {
        let page = Page::new(request.get_ref().page_size, &request.get_ref().page_token)?;
        let mut users = self.daemon.member()?.state.read(|view| view.records::<User>()).await?;
        let next_page_token = page.select(&mut users, |user| user.name.clone());
        let users = users.into_iter().map(with_etag).collect();
        Ok(Response::new(v1::ListUsersResponse { users, next_page_token }))
    }

    async fn revoke(&self, request: Request<v1::RevokeUserRequest>) -> RpcResult<v1::User> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let name = request.into_inner().name;
        let stored = member.state.read(move |view| existing::<User>(&view, &name)).await?;
        // A condition would let a valid user fend off its revocation by renewing continuously. A revoked one must not
        // overwrite its successor.
        let condition = if stored.value.revoked { Condition::Unchanged(stored.modified) } else { Condition::Any };
        let user = User { revoked: true, ..stored.value };
        let update = RecordUpdate::default().put(&user.name, &user, condition);
        member.state.propose_for(principal, update.audited(Action::RevokeUser, &user.name).into()).await?;
        member.revocations.list.extend([user.clone()]);
        Ok(Response::new(message(user)))
    }
}

/// A verified signing request, and the CA that will sign it.
struct Signer {
    authority: Authority,
    request: String,
    former_clusters: Vec<String>,
}

impl Signer {
    async fn new(member: &Arc<Member>, request: String) -> Result<Self, Status> {
        Authority::verify_request(&request).map_err(invalid_setting)?;
        let keystore = member.keystore.clone();
        let cluster = member.identity.cluster;
        let node = member.node();
        let authority = blocking(move || keystore.authority(cluster)).await.map_err(NodeError::from)?;
        // Reported as transient, so that the client tries the next node.
        let missing = || Failure { kind: ErrorKind::Unavailable, ..NodeError::NotAuthority { node }.into() };
        let authority = authority.ok_or_else(missing)?;
        let former = member.state.read_local(|view| view.records::<FormerCluster>()).await?;
        Ok(Self { authority, request, former_clusters: former.into_iter().map(|record| record.name).collect() })
    }

    fn sign(self, member: &Member, user: User) -> RpcResult<v1::UserCertificate> {
        let serial = member.platform.seed.bytes();
        let now = member.platform.wall();
        let certificate = self.authority.sign_user(&self.request, &user, serial, now).map_err(NodeError::from)?;
        Ok(Response::new(v1::UserCertificate {
            user: Some(message(user)),
            certificate_pem: certificate + &member.authority_pem,
            authority_pem: member.authority_pem.clone(),
            cluster: member.identity.cluster.to_string(),
            addresses: node_addresses(member),
            former_clusters: self.former_clusters,
        }))
    }
}

fn new_user(request: &v1::CreateUserRequest, now: Timestamp) -> Result<User, Failure> {
    check_name("user", &request.name)?;
    let role = UserRole::from_number("role", request.role)?;
    let run_as = request.run_as.as_deref().map(str::parse::<Credentials>).transpose().map_err(invalid_setting)?;
    if role == UserRole::Client && request.exports.is_empty() {
        return Err(invalid_setting("a client needs at least one export: use --export"));
    }
    if role != UserRole::Client && (!request.exports.is_empty() || run_as.is_some()) {
        return Err(invalid_setting("only a client can be limited to exports or to a user ID: use --role client"));
    }
    let lifetime = wire::duration("lifetime", request.lifetime)?.filter(|lifetime| lifetime.as_secs() > 0);
    let lifetime = lifetime.unwrap_or(auth::USER_CERTIFICATE_LIFETIME);
    if lifetime > auth::CERTIFICATE_LIFETIME_MAX {
        return Err(invalid_setting("a certificate can be valid for at most 3650 days"));
    }
    let mut exports = request.exports.clone();
    exports.sort();
    exports.dedup();
    let name = request.name.clone();
    let lifetime_seconds = lifetime.as_secs();
    let expires = now.plus(lifetime);
    Ok(User {
        name,
        role,
        generation: 1,
        exports,
        run_as,
        lifetime_seconds,
        expires,
        revoked: false,
        inherited: Vec::new(),
    })
}

/// Returns the update that creates a user, in place of a revoked one if there is one.
fn creation(view: &View, mut user: User) -> Result<RecordUpdate, ClusterError> {
    check_exports(view, &user)?;
    let revoked = view.record::<User>(&user.name)?.filter(|old| old.value.revoked);
    user.generation = revoked.as_ref().map_or(user.generation, |old| old.value.first_valid_generation());
    let update = RecordUpdate::default().put(&user.name, &user, Condition::as_read(revoked.as_ref()));
    Ok(update.audited(Action::CreateUser, summary(&user)))
}

fn check_exports(view: &View, user: &User) -> Result<(), ClusterError> {
    user.exports.iter().try_for_each(|name| existing::<Export>(view, name).map(drop))
}

/// Describes a user for the audit log.
fn summary(user: &User) -> String {
    format!("{}: {} {}", user.name, user.role, user.exports.join(",")).trim_end().to_owned()
}

/// Returns the user whose certificate `caller` asks to renew, if it may.
fn renewable(view: &View, caller: &Caller, name: &str) -> Result<Stored<User>, ClusterError> {
    if let Caller::User { name: own, generation, .. } = caller
        && (name.is_empty() || name == own)
    {
        current_user(view, own, *generation)?;
        return existing(view, own);
    }
    if !auth::Access::Admin.admits(caller) {
        return Err(
            Failure::new(ErrorKind::Denied, "denied", format!("{caller} may renew only its own certificate")).into()
        );
    }
    if name.is_empty() {
        return Err(invalid_setting("the admin socket has no certificate: name the user to renew").into());
    }
    let stored = existing::<User>(view, name)?;
    if stored.value.revoked {
        let text = format!("user {name:?} has been revoked: create it again to issue a new certificate");
        return Err(Failure::new(ErrorKind::Conflict, "revoked", text).into());
    }
    Ok(stored)
}

fn with_etag(stored: Stored<User>) -> v1::User {
    v1::User { etag: stored.modified.to_string(), ..message(stored.value) }
}

fn message(User { name, role, exports, run_as, lifetime_seconds, expires, revoked, .. }: User) -> v1::User {
    let run_as = run_as.map(|credentials| credentials.to_string());
    let lifetime = Some(wire::seconds_message(lifetime_seconds));
    let expires = Some(expires.into());
    v1::User { name, role: role.number(), exports, run_as, expires, revoked, lifetime, etag: String::new() }
}
