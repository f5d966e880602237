//! Commits changes of accounts and groups, and waits until this node and the SMB servers have applied them.

use auth::Caller;
use cluster::leases::Updated;
use cluster::membership::close_sessions_without_owner;
use control::{By, State, StateError};
use namespace::{StoreError, View};
use service::principal;
use tonic::Request;
use types::problem::{Problem, Remedy, Span, Text};
use types::{
    Action, AuditRecord, Condition, ErrorKind, Export, Lin, LocalUser, Principal, RecordUpdate, Stored, User, UserRole,
    text,
};
use wire::{Failure, Numbered as _, RequestId, v1};
use zeroize::Zeroizing;

use super::access::item;
use super::account::Account;
use super::blocking::is_admin_mount;
use super::catalog::{Catalog, Who};
use super::plan::refused;
use crate::users::{Creation, acting_admins, caller, new_user, password_owner, user_name};
use crate::{AccountContext, Result, passwords, roles};

/// The most attempts that `State::transact` makes to commit one change. Each has a request ID of its own, so a search
/// for a request's audit record must try that many.
const ATTEMPTS_MAX: u32 = 64;

/// Changes accounts and groups for the caller of one request.
pub struct Editor<'a> {
    context: &'a AccountContext,
    principal: Principal,
    caller: Caller,
    /// The admin whose actions each [`Catalog`] recalls from the audit log.
    revoked: Option<String>,
}

/// The new password of an account, or its removal. Its hashes have been distributed, but nothing refers to them yet.
#[derive(Default)]
struct NewPassword {
    /// The new [`LocalUser::secret`].
    smb_secret: Option<u64>,
    /// The role with its new console password, or `None` if that is to be removed. The change is rejected if the role has
    /// been modified since.
    owner: Option<Stored<User>>,
}

impl<'a> Editor<'a> {
    /// Creates an editor that acts for the sender of `request`. Fails with `Denied` if that is anonymous.
    pub fn new<T>(context: &'a AccountContext, request: &Request<T>) -> Result<Self, Failure> {
        Ok(Self { context, principal: principal(request)?, caller: caller(request), revoked: None })
    }

    /// Creates an account with an identity, and with a role if the request names one. If a role of that name already
    /// exists, it keeps its own password, because it may belong to another person.
    pub async fn create(&self, request: v1::CreateAccountRequest) -> Result<()> {
        let name = request.name.clone();
        let may_reuse_uid = request.uid.is_some() || request.id_choice() == v1::IdChoice::Reuse;
        let result = Box::pin(self.try_create(request)).await;
        self.unless_repeated(result, &name, Action::CreateAccount).await?;
        // Mounts refuse the UID of a deleted account.
        if may_reuse_uid { self.spread_blocklist().await } else { self.settle().await }
    }

    /// Creates several accounts and the groups that they lack, unless the response lists a problem.
    pub async fn import(&self, request: v1::ImportAccountsRequest) -> Result<v1::ImportAccountsResponse> {
        let v1::ImportAccountsRequest { accounts, validate_only } = request;
        let catalog = self.read().await?;
        let check = move || catalog.check_import(&accounts).map(|response| (response, accounts));
        let (response, accounts) = runtime::blocking(check).await?;
        if validate_only || !response.problems.is_empty() {
            return Ok(response);
        }
        for name in &response.new_groups {
            let request = v1::CreateGroupRequest { name: name.clone(), ..Default::default() };
            self.new_request().scope(Box::pin(self.commit(|catalog| catalog.group_creation(&request)))).await?;
        }
        for account in accounts {
            let name = account.name.clone();
            self.new_request().scope(Box::pin(self.try_create(account))).await.map_err(|error| {
                Failure::from(error)
                    .context(text!("the import stopped at {}, and the users before it exist", Span::user(&name)))
            })?;
        }
        self.spread_blocklist().await?;
        Ok(response)
    }

    /// Returns an ID for a further change of one request, which the state machine would otherwise take for a retry.
    fn new_request(&self) -> RequestId {
        RequestId::new(self.context.seed.u64(), 1)
    }

    async fn try_create(&self, mut request: v1::CreateAccountRequest) -> Result<()> {
        let password = request.password.take().map(Zeroizing::new);
        let catalog = self.read().await?;
        catalog.creation(&request, None)?;
        let mut smb_secret = None;
        if let Some(password) = &password {
            passwords::check_rules(&request.name, password)?;
            smb_secret = Some(self.context.distribute_nt_hash(password).await?);
        }
        let role = Box::pin(self.new_role(&request, password)).await?;
        self.commit(|catalog| {
            let mut update = catalog.creation(&request, smb_secret)?;
            update.writes.extend(role.iter().flat_map(|role| &role.update.writes).cloned());
            Ok(update)
        })
        .await?;
        let former = catalog.directory.uid(&request.name).and_then(|uid| catalog.directory.user_name(uid));
        warn_if_shadowed("user", &request.name, former.as_deref());
        let namesake = catalog.active_role(&request.name).filter(|user| user.role != UserRole::Client);
        if let Some(User { name, role, .. }) = namesake {
            let text = text!(
                "user {} already had the role {}, and keeps its console password: if that is another \
             person, delete both, and create them again under different names",
                Span::user(name),
                Span::value(role)
            );
            wire::warning::add(text.remedy(Remedy::set_user_password(name)).remedy(Remedy::delete_user(name)));
        }
        Ok(())
    }

    /// Plans the role of a new account, which signs in to the console with a password and has no certificate.
    async fn new_role(
        &self,
        request: &v1::CreateAccountRequest,
        password: Option<Zeroizing<String>>,
    ) -> Result<Option<Creation>> {
        if request.role == 0 {
            return Ok(None);
        }
        if request.role == UserRole::Client.number() {
            return Err(refused(Text::from("a client needs a certificate").remedy(Remedy::create_client())));
        }
        let now = self.context.now();
        let request = v1::CreateUserRequest { name: request.name.clone(), role: request.role, ..Default::default() };
        let mut user = new_user(&request, now)?;
        if let Some(password) = password {
            user.login = Some(Box::pin(self.context.new_login(None, password)).await?);
        }
        Ok(Some(Creation::prepare(self.context, self.caller.clone(), user, now).await?))
    }

    /// Changes the full name, the groups, the admin flag or the role of an account, or resets its key for one-time codes.
    pub async fn update(&self, request: &v1::UpdateAccountRequest) -> Result<()> {
        let catalog = self.read().await?;
        if let Who::Domain(uid) = catalog.find(&request.name)?
            && !request.reset_code
            && request.full_name.is_none()
            && request.role.is_none()
        {
            self.commit(|catalog| catalog.domain_change(uid, request)).await?;
            return self.spread_blocklist().await;
        }
        let name = catalog.local(&request.name)?.name.as_str();
        catalog.change(name, request)?;
        if let Some(number) = request.role {
            let role =
                (number != 0).then(|| UserRole::from_number("role", number)).transpose().map_err(Failure::from)?;
            self.new_request().scope(Box::pin(self.set_role(name, role))).await?;
        }
        let reset =
            if request.reset_code { Box::pin(self.context.reset_code(name)).await? } else { RecordUpdate::default() };
        self.commit(|catalog| {
            let mut update = catalog.change(name, request)?;
            update.writes.extend(reset.writes.iter().cloned());
            Ok(update)
        })
        .await?;
        self.spread_blocklist().await
    }

    /// Replaces or removes the role of an account. A console password and its key for one-time codes are kept.
    async fn set_role(&self, name: &str, role: Option<UserRole>) -> Result<()> {
        let (key, caller, now) = (name.to_owned(), self.caller.clone(), self.context.now());
        let read = move |view: View| -> Result<_> {
            let account = Account::read(&view, &key)?;
            let successor = role.map(|role| roles::successor(&view, &caller, &account, role, now)).transpose()?;
            Ok((account, successor))
        };
        let (account, mut successor) = self.context.state.read(read).await?;
        let current = account.active_role(now).map(|user| user.value.role);
        if current == role {
            return Ok(());
        }
        roles::check(&self.caller, &account, current, role)?;
        let carried = account.login().filter(|_| current.is_some() && role.is_some());
        if let Some((user, login)) = successor.as_mut().zip(carried) {
            user.login = Some(Box::pin(self.context.carry_over(login)).await?);
        }
        let update = roles::replacement(&account, successor.as_ref());
        // The write is unconditional, so it must not bring back a role or a password that has been replaced since.
        let version = |role: Option<&Stored<User>>| {
            role.map(|user| (user.value.generation, user.value.revoked, carried.and(user.value.login)))
        };
        self.commit(|catalog| match version(catalog.role(name)) == version(account.role.as_ref()) {
            true => Ok(update.clone()),
            false => Err(StateError::Contended.into()),
        })
        .await?;
        close_sessions_without_owner(&self.context.state, now).await
    }

    /// Deletes an account and revokes its certificates. Warns of the users that it has certified, which stay valid.
    pub async fn delete(&self, name: &str) -> Result<()> {
        let catalog = self.read().await?;
        let account = catalog.local(name).ok();
        let name = account.map_or(name, |account| account.name.as_str());
        let result = self.commit(|catalog| catalog.deletion(name)).await;
        self.unless_repeated(result, name, Action::DeleteAccount).await?;
        let roles = catalog.active_roles().filter(|user| user.name != name);
        let certified = roles.filter(|user| user.value.certified_by.iter().any(|admin| admin == name));
        let others = Vec::from_iter(certified.map(|user| user.name.as_str()));
        if !others.is_empty() {
            let text = text!(
                "these users were certified by {}, and stay valid: {}",
                Span::user(name),
                Text::join(others.iter().map(Span::user), ", ")
            );
            wire::warning::add(text.remedy(Remedy::revoke_certificates()));
        }
        self.enforce_blocks().await
    }

    /// Blocks a user from all files and from its role, and ends the user's connections. Returns warnings about the access that the
    /// block does not prevent.
    pub async fn block(&self, name: &str) -> Result<Vec<Problem>> {
        self.commit(|catalog| catalog.blocking(name)).await?;
        self.enforce_blocks().await?;
        let catalog = self.read().await?;
        let exports = self.context.state.read(|view| view.records::<Export>()).await?;
        let has_nfs = exports.iter().any(|export| export.value.nfs);
        let mounts = self.context.state.read(|view| view.find_sessions(is_admin_mount)).await?;
        Ok(catalog.limits_of_block(&catalog.blocked_user(name)?, has_nfs, &mounts))
    }

    /// Lists the accounts that the revoked `admin` has created or changed. With `cascade`, first ends the access that it
    /// may have through them, except through the caller's.
    pub(crate) async fn after_revocation(self, admin: &str, cascade: bool) -> Result<Vec<v1::AccessItem>> {
        let spared = user_name(&self.caller).map(str::to_owned);
        // The caller was checked before the revocation, which may have been its own.
        let editor = Self { caller: Caller::Anonymous, revoked: Some(admin.to_owned()), ..self };
        if cascade {
            let commit = Box::pin(editor.commit(|catalog| Ok(catalog.cascade(admin, spared.as_deref()))));
            editor.new_request().scope(commit).await?;
            editor.enforce_blocks().await?;
        }
        let catalog = editor.read().await?;
        if catalog.accounts.get(admin).and_then(Account::uid).is_some() {
            wire::warning::add(match catalog.blocklist.has_name(admin) {
                true => text!("the account {} is blocked", Span::user(admin)).remedy(Remedy::unblock_user(admin)),
                false => text!("user {} can still log in over SMB and use NFS", Span::user(admin))
                    .remedy(Remedy::block_user(admin)),
            });
        }
        let was_admin = catalog.role(admin).is_some_and(|role| role.value.role == UserRole::Admin);
        let detail = "its creator is no longer known; unless it is genuine, block it";
        let unknown = catalog.without_history().filter(|user| cascade && was_admin && user.name != admin);
        let unknown = unknown.map(|user| item("unknown", &user.name, detail, !catalog.blocklist.has_name(&user.name)));
        Ok(catalog.changed_by(admin).into_iter().chain(unknown).collect())
    }

    /// Ends a block. Returns a warning if there was none.
    pub async fn unblock(&self, name: &str) -> Result<Vec<Problem>> {
        let before = self.read().await?;
        let was_blocked = before.without_block(name)? != before.blocklist;
        self.commit(|catalog| catalog.unblocking(name)).await?;
        self.spread_blocklist().await?;
        Ok(Vec::from_iter((!was_blocked).then(|| text!("user {} was not blocked", Span::user(name)).into())))
    }

    /// Ends the connections of the users who have just been blocked or deleted.
    async fn enforce_blocks(&self) -> Result<()> {
        // Their sessions are closed first. They can no longer answer, so the next step would wait for them in vain.
        close_sessions_without_owner(&self.context.state, self.context.now()).await?;
        self.spread_blocklist().await
    }

    /// Waits until the new blocklist and memberships are enforced by the SMB servers, and by the mounts that answer their users from
    /// cached data.
    async fn spread_blocklist(&self) -> Result<()> {
        Box::pin(self.context.state.refresh_holders(Updated::Export(Lin::ROOT))).await?;
        self.settle().await
    }

    /// Sets the password of an account, or with `None` removes it.
    pub async fn set_password(&self, name: &str, password: Option<String>) -> Result<()> {
        let catalog = self.read().await?;
        // A revoked role is found too, so that the error can say that it has been revoked.
        let account = catalog.accounts.get(name).map_or_else(|| catalog.local(name), Ok)?;
        let (name, has_identity) = (account.name.as_str(), account.identity.is_some());
        let action = match (has_identity, password.is_some()) {
            (false, true) => Action::SetConsolePassword,
            (false, false) => Action::RemoveConsolePassword,
            (true, _) => Action::SetAccountPassword,
        };
        let event = if has_identity && password.is_none() { format!("{name}: removed") } else { name.to_owned() };
        let new = match password {
            Some(password) => Box::pin(self.replacement(account, password.into())).await?,
            None => NewPassword::default(),
        };
        self.commit(|catalog| Ok(new.writes(catalog, name, has_identity)?.audited(action, &event))).await?;
        if has_identity { self.settle().await } else { Ok(()) }
    }

    /// Hashes and distributes a password for each part of `account` that can use one. A key for one-time codes is kept.
    async fn replacement(&self, account: &Account, password: Zeroizing<String>) -> Result<NewPassword> {
        let (context, caller, now) = (self.context, self.caller.clone(), self.context.now());
        let signs_in = account.active_role(now).is_some_and(|user| user.value.role != UserRole::Client);
        // Without an identity, the role must take the password. If it cannot, `password_owner` says why.
        let role = account.role.clone().filter(|_| signs_in || account.identity.is_none());
        let read = move |view: View| role.map(|role| password_owner(&view, &caller, role, now)).transpose();
        let mut new = NewPassword { owner: context.state.read(read).await?, ..NewPassword::default() };
        passwords::check_rules(&account.name, &password)?;
        if let Some(Stored { value: user, .. }) = &mut new.owner {
            user.login = Some(Box::pin(context.new_login(user.login, password.clone())).await?);
        }
        if account.identity.is_some() {
            new.smb_secret = Some(context.distribute_nt_hash(&password).await?);
        }
        Ok(new)
    }

    /// Creates a local group.
    pub async fn create_group(&self, request: &v1::CreateGroupRequest) -> Result<()> {
        let directory = self.read().await?.directory;
        let result = self.commit(|catalog| catalog.group_creation(request)).await;
        self.unless_repeated(result, &request.name, Action::CreateGroup).await?;
        let former = directory.gid(&request.name).and_then(|gid| directory.group_name(gid));
        warn_if_shadowed("group", &request.name, former.as_deref());
        self.settle().await
    }

    /// Deletes a local group, which must have no members.
    pub async fn delete_group(&self, name: &str) -> Result<()> {
        let result = self.commit(|catalog| catalog.group_deletion(name)).await;
        self.unless_repeated(result, name, Action::DeleteGroup).await?;
        self.settle().await
    }

    async fn read(&self) -> Result<Catalog> {
        let (state, revoked, now) = (self.context.state.clone(), self.revoked.clone(), self.context.now());
        self.context.state.read(move |view| Catalog::read(&state, &view, now)?.recall(&view, revoked.as_deref())).await
    }

    /// Commits the writes that `plan` derives from the current accounts. If an account changes in between, `plan` runs
    /// again. Fails with `Denied` if the caller has lost its access.
    async fn commit(&self, plan: impl Fn(&Catalog) -> Result<RecordUpdate> + Send + Sync) -> Result<()> {
        let (replicated, caller, now) = (self.context.state.clone(), self.caller.clone(), self.context.now());
        let revoked = self.revoked.clone();
        let read = move |view: &View| -> Result<Catalog> {
            let mut catalog = Catalog::read(&replicated, view, now)?.recall(view, revoked.as_deref())?;
            catalog.acting_admins = acting_admins(view, &caller, now)?;
            Ok(catalog)
        };
        let guarded = |catalog: Catalog| plan(&catalog).map(|update| (catalog.guard(update), ()));
        let state: &dyn State = &self.context.state;
        Box::pin(state.transact(By::principal(self.principal.clone()), read, guarded)).await?;
        // Wait until this node has applied the change, because it checks sign-ins and certificates against its own copy
        // of the state.
        self.context.revocations.catch_up().await
    }

    /// Makes creations and deletions safe to retry. Turns an "already exists" or "not found" error about `name` into
    /// success if the audit log shows that an earlier attempt of the same request has performed `action`.
    async fn unless_repeated(&self, result: Result<()>, name: &str, action: Action) -> Result<()> {
        let Err(error) = result else { return Ok(()) };
        let is_possible = matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound);
        let Some(request) = RequestId::current().filter(|_| is_possible) else { return Err(error) };
        let records = self.context.state.read(move |view| attempts(&view, &request)).await?;
        let is_done = |record: &AuditRecord| {
            record.error.is_none()
                && record.author.as_ref().is_some_and(|author| author.principal == self.principal)
                && record.event.action == action
                && record.event.resource.split(' ').next() == Some(name)
        };
        if records.iter().any(is_done) { Ok(()) } else { Err(error) }
    }

    async fn settle(&self) -> Result<()> {
        Box::pin(self.context.smb.settle()).await
    }
}

impl NewPassword {
    fn writes(&self, catalog: &Catalog, name: &str, has_identity: bool) -> Result<RecordUpdate> {
        let role = catalog.role(name);
        let mut update = match &self.owner {
            Some(owner) if role.map(|current| current.modified) != Some(owner.modified) => {
                return Err(StateError::Contended.into());
            }
            Some(owner) => RecordUpdate::default().put(name, &owner.value, Condition::Unchanged(owner.modified)),
            // A role that has ended can be extended, which must not bring back the former password.
            None => passwords::removal(role),
        };
        if has_identity {
            let stored = catalog.identity(name)?;
            let user = LocalUser { secret: self.smb_secret, ..stored.value.clone() };
            update = update.put(name, &user, Condition::Unchanged(stored.modified));
            update = catalog.note_password(update, user.run_as.uid);
        }
        Ok(update)
    }
}

/// Returns the audit records of all attempts of a request.
fn attempts(view: &View, request: &RequestId) -> Result<Vec<AuditRecord>, StoreError> {
    let ids = std::iter::once(request.clone()).chain((1..ATTEMPTS_MAX).map(|attempt| request.retry(attempt)));
    ids.filter_map(|id| view.audit_record_of_request(id.as_str()).transpose()).collect()
}

/// Warns the caller if `name`, which a new local user or group has taken, used to resolve to one of the domain.
/// `former` is the full name that it resolved to, such as `OFFICE\carol`.
fn warn_if_shadowed(kind: &str, name: &str, former: Option<&str>) {
    if let Some(former) = former.filter(|former| former.contains('\\')) {
        let text = text!(
            "the name {} now means the new local {}, and no longer {}: if you meant the domain's \
             {}, delete the new one",
            Span::value(name),
            Span::value(kind),
            Span::value(former),
            Span::value(kind)
        );
        wire::warning::add(text.remedy(if kind == "group" {
            Remedy::delete_group(name)
        } else {
            Remedy::delete_user(name)
        }));
    }
}

#[cfg(test)]
mod tests {
    use tonic::codegen::http::Response;

    use super::*;

    #[tokio::test]
    async fn only_a_namesake_in_the_domain_causes_a_warning() {
        let handler = async {
            warn_if_shadowed("user", "carol", Some("OFFICE\\carol"));
            warn_if_shadowed("user", "ann", Some("ann"));
            warn_if_shadowed("user", "bob", None);
            Ok::<_, ()>(Response::new(()))
        };
        let response = wire::warning::collect(handler).await.unwrap();
        let warnings = wire::warning::received(&tonic::metadata::MetadataMap::from_headers(response.headers().clone()));
        assert!(
            matches!(&warnings[..], [warning] if warning.to_string().contains("no longer OFFICE\\carol")),
            "{warnings:?}"
        );
    }
}
