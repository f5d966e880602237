//! The steps of a sign-in to the console: the password, and then a one-time code if the cluster requires one.

use std::net::IpAddr;
use std::time::Duration;

use auth::{Caller, Delegation};
use cluster::ReplicatedState;
use cluster::accounts::{blocklist, changed};
use control::wall_time;
use namespace::{StoreError, View};
use runtime::Clock;
use tonic::Status;
use types::{Action, ErrorKind, LocalUser, Login, Principal, SignInPolicy, Stored, Timestamp, User};
use wire::{ErrorCode, Failure};
use zeroize::Zeroizing;

use super::code::CodeKey;
use super::stored::{ConsoleLogin, LoginSecret, removal, replacement};
use super::{Verified, check_rules, wrong_password};
use crate::{AccountContext, Result};

/// How long a sign-in waits for the use of its code to be committed.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// What follows a correct password.
pub enum SignInOutcome {
    /// The user is signed in, with these rights.
    Done(Delegation),
    /// The user must also give a one-time code.
    Code(Box<PendingCode>),
    /// The password is only that for SMB, so the user may change it but gets no session.
    WithoutRole(SmbPassword),
}

impl AccountContext {
    /// Returns whether any account has a password, as far as this node's copy of the state knows.
    pub fn has_passwords(&self) -> bool {
        self.state.peek(|view| has_passwords(&view)).unwrap_or(false)
    }

    /// Checks the name and password that a browser at `address` has sent. Works without a quorum.
    ///
    /// # Errors
    /// `Denied` if either is wrong, with the field `user` for the audit log if the account exists; the code
    /// [`ErrorCode::OverLimit`] after too many failures.
    pub async fn sign_in(&self, name: String, password: String, address: IpAddr) -> Result<SignInOutcome, Failure> {
        let Verified { console, identity } = self.verify(&name, password.into(), Some(address)).await?;
        let Some(ConsoleLogin { user, login, secret }) = console else {
            let identity = identity.ok_or_else(wrong_password)?;
            return Ok(SignInOutcome::WithoutRole(SmbPassword { identity }));
        };
        let (user, version) = (user.value, login.secret);
        let policy = self.state.read_local(|view| view.record::<SignInPolicy>(SignInPolicy::NAME)).await?;
        if !policy.is_some_and(|policy| policy.value.requires_code) {
            return Ok(SignInOutcome::Done(delegation(self, user, version, address)));
        }
        let key = secret.code_key.unwrap_or_else(|| CodeKey(self.seed.bytes()));
        Ok(SignInOutcome::Code(Box::new(PendingCode { user, version, secret, key })))
    }
}

fn has_passwords(view: &View) -> Result<bool, StoreError> {
    Ok(view.records::<User>()?.iter().any(|user| user.value.login.is_some())
        || view.records::<LocalUser>()?.iter().any(|user| user.value.secret.is_some()))
}

fn delegation(context: &AccountContext, user: User, version: u64, address: IpAddr) -> Delegation {
    let User { name, role, generation, .. } = user;
    let caller = Caller::User { name: name.clone(), role, generation, address: Some(address) };
    let state = context.state.clone();
    Delegation::by_secret(caller, move |clock: &Clock| check_session(&state, &name, version, clock))
}

fn check_session(state: &ReplicatedState, name: &str, version: u64, clock: &Clock) -> Result<(), Status> {
    if state.peek(|view| unchanged(&view, name, version, wall_time(clock)))?.is_some() {
        return Ok(());
    }
    Err(Status::permission_denied(format!("the password of user {name:?} has changed, or the user has lost access")))
}

/// Returns a user's record if the user is still valid, and `version` is still the ID of its login's secret.
fn unchanged(view: &View, name: &str, version: u64, now: Timestamp) -> Result<Option<Stored<User>>> {
    let is_blocked = blocklist(view)?.has_name(name);
    let is_unchanged = |user: &User| user.is_active(now) && user.login.is_some_and(|login| login.secret == version);
    Ok(view.record::<User>(name)?.filter(|user| !is_blocked && is_unchanged(&user.value)))
}

fn outdated() -> Failure {
    Failure::new(ErrorKind::Denied, ErrorCode::WrongPassword, "the account has changed in the meantime: sign in again")
}

/// A sign-in whose password was correct, and which still needs a one-time code.
pub struct PendingCode {
    user: User,
    /// The ID of `secret`. It changes with the password, so comparing it detects a change during the sign-in.
    version: u64,
    secret: LoginSecret,
    /// The user's key for one-time codes. If `secret` has none, this is a new key, which is stored once the user gives
    /// a correct code for it.
    key: CodeKey,
}

impl PendingCode {
    /// Returns the name of the account.
    pub fn user(&self) -> &str {
        &self.user.name
    }

    /// Returns the key, in Base32, that the user must enter in an authenticator app, or `None` if the user has enrolled already.
    pub fn new_key(&self) -> Option<String> {
        self.secret.code_key.is_none().then(|| self.key.to_base32())
    }

    /// Checks a one-time code, and returns the rights of the new session. The first correct code enrols the user.
    ///
    /// # Errors
    /// `Denied` if the code is wrong or has been used, after too many failures, or if the account has changed.
    pub async fn answer(&self, context: &AccountContext, code: String, address: IpAddr) -> Result<Delegation, Failure> {
        let passwords = &context.passwords;
        let subjects = passwords.charge(&context.clock, &self.user.name, Some(address))?;
        let (name, version, now) = (self.user.name.clone(), self.version, context.now());
        let user = context.state.read_local(move |view| unchanged(&view, &name, version, now)).await?;
        let user = user.ok_or_else(outdated)?;
        let login = user.value.login.ok_or_else(outdated)?;
        let step = self.key.step_of(&code, now, login.last_step).ok_or_else(wrong_code)?;
        let version = if login.has_code {
            Self::use_step(context, &user, Login { last_step: step, ..login }).await?;
            version
        } else {
            self.enrol(context, &user, step).await?
        };
        passwords.throttle.lock().refund(&subjects);
        Ok(delegation(context, self.user.clone(), version, address))
    }

    /// Records that the code of the time step `used.last_step` has been used, so that it is not accepted again: on any node
    /// if there is a quorum, and otherwise on this one.
    async fn use_step(context: &AccountContext, user: &Stored<User>, used: Login) -> Result<(), Failure> {
        if !context.passwords.used_steps.lock().claim(used.secret, used.last_step) {
            return Err(wrong_code());
        }
        let proposal = context.state.propose(replacement(user, Some(used)));
        let Ok(Err(error)) = context.clock.timeout(COMMIT_TIMEOUT, proposal).await else { return Ok(()) };
        // Only a rejection means that another sign-in may have used the code. Other errors are ignored, because an admin
        // needs the console most when the cluster cannot commit.
        let is_rejected = matches!(Failure::from(error).kind, ErrorKind::Conflict | ErrorKind::NotFound);
        if is_rejected { Err(wrong_code()) } else { Ok(()) }
    }

    async fn enrol(&self, context: &AccountContext, user: &Stored<User>, step: u64) -> Result<u64, Failure> {
        let User { name, role, .. } = &self.user;
        let secret = LoginSecret { hash: self.secret.hash.clone(), code_key: Some(self.key) };
        let login = secret.distribute(context, step).await?;
        // The new version of the accounts fails a concurrent change of the role, which would drop the key.
        let update = changed(replacement(user, Some(login)));
        let update = update.audited(Action::UpdateAccount, format!("{name}: enrolled for one-time codes"));
        context.state.propose_for(role.principal(name.clone()), update.into()).await?;
        // Wait until this node has applied the change, because the new session is checked against its copy of the
        // state.
        context.revocations.catch_up().await?;
        Ok(login.secret)
    }
}

fn wrong_code() -> Failure {
    let message = "the code is wrong or has been used: enter the next one, and check the time on your device";
    Failure::new(ErrorKind::Denied, ErrorCode::CodeRequired, message)
}

/// A sign-in with a correct SMB password, by an account without a console role. It permits nothing but changing that
/// password.
pub struct SmbPassword {
    identity: Stored<LocalUser>,
}

impl SmbPassword {
    /// Returns the name of the account.
    pub fn user(&self) -> &str {
        &self.identity.name
    }

    /// Returns how the audit log names the user.
    pub fn principal(&self) -> Principal {
        Principal::User(self.identity.value.run_as.uid)
    }

    /// Replaces the SMB password, and waits until the SMB servers use the new one.
    ///
    /// # Errors
    /// `InvalidRequest` if `new` breaks a rule; `Denied` if the password has changed since the sign-in.
    pub async fn change(&self, context: &AccountContext, new: String) -> Result<(), Failure> {
        let new = Zeroizing::new(new);
        let name = self.identity.name.clone();
        check_rules(&name, &new)?;
        let current = context.state.read(move |view| view.record::<LocalUser>(&name)).await?;
        let current = current.filter(|found| found.value.secret == self.identity.value.secret).ok_or_else(outdated)?;
        let blocked = context.state.read(|view| blocklist(&view)).await?;
        if blocked.find(Some(current.value.run_as.uid), Some(&current.name)).is_some() {
            return Err(outdated());
        }
        // A role that has ended can be extended, which must not bring back the former password. A role that is still valid has
        // another password, or this sign-in would have got it.
        let (name, now) = (current.name.clone(), context.now());
        let role = context.state.read(move |view| view.record::<User>(&name)).await?;
        let ended = role.as_ref().filter(|user| !user.value.is_active(now));
        let update = removal(ended).audited(Action::SetSmbPassword, &current.name);
        context.commit_with_nt_hash(self.principal(), update, current, &new).await
    }
}
