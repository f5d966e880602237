//! The passwords of accounts, and sign-in to the console (docs/protocols/management.md#console-passwords).
//!
//! A password is stored as an Argon2 hash if the account has a *role*, with which it signs in to the console. It is
//! stored as an NT hash, which SMB requires, if the account has an *identity* (a UID) in the file system. A role and an
//! identity of the same name may belong to different people, so knowing the password of one never gives control of the
//! other.

mod code;
mod hash;
mod sign_in;
mod stored;
mod throttle;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster::accounts::changed;
use cluster::{ClusterError, format_level};
use control::secrets::{Distributor, SharedSecret, SiteSecrets};
use namespace::View;
use parking_lot::Mutex;
use runtime::{Clock, blocking};
use tokio::sync::Semaphore;
use types::{Action, Condition, ErrorKind, LocalUser, Login, Principal, RecordUpdate, Stored, User, UserRole};
use wire::{ErrorCode, Failure};
use zeroize::Zeroizing;

use self::code::UsedSteps;
use self::hash::{Algorithm, PasswordHash};
pub use self::sign_in::{PendingCode, SignInOutcome, SmbPassword};
use self::stored::{Account, LoginSecret, NewLogin, login_of, read_secret};
pub use self::stored::{removal, status};
use self::throttle::{Subject, Throttle};
use crate::AccountContext;

/// The shortest password, in characters.
const LENGTH_MIN: usize = 12;
const LENGTH_MAX: usize = 256;
/// A password must not contain the user's name if that has at least this many bytes. Most passwords would contain a
/// shorter name by chance.
const FORBIDDEN_NAME_LENGTH_MIN: usize = 3;
/// The name in a sign-in is cut to this many characters. It is longer than any user's name, so a name that was cut
/// matches nobody.
const NAME_LENGTH_MAX: usize = 65;
/// The most passwords that are hashed at once. Each takes a core and 19 MiB, so a flood of sign-ins leaves the rest to
/// the file system.
const CONCURRENT_HASHES: usize = 2;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// A new password whose hashes have been distributed to the nodes. It takes effect when the caller commits the records
/// that refer to them, given by the two fields.
pub struct PasswordChange {
    /// The new [`LocalUser::secret`], if the account has an identity.
    pub smb_secret: Option<u64>,
    /// The writes for the console password, if the account has a role.
    pub update: RecordUpdate,
}

/// The parts of an account whose password was given correctly: its console role, its identity in the file system, or
/// both.
struct Verified {
    account: Option<Account>,
    identity: Option<Stored<LocalUser>>,
}

/// An identity in the file system that has a password.
struct Identity {
    stored: Stored<LocalUser>,
    nt_hash: Vec<u8>,
}

impl Identity {
    /// Looks up an identity and its NT hash, ignoring the case of `name` as SMB does. Performs blocking I/O.
    fn find(view: &View, secrets: &dyn SiteSecrets, name: &str) -> Result<Option<Self>, ClusterError> {
        let Some(stored) = view.record::<LocalUser>(&name.to_ascii_lowercase())? else { return Ok(None) };
        let Some(id) = stored.value.secret else { return Ok(None) };
        Ok(Some(Self { stored, nt_hash: read_secret(secrets, SharedSecret::Smb(id))? }))
    }
}

/// Hashes and checks passwords. It limits how many are hashed at once on this node, and how many wrong ones a name or
/// address may try.
pub struct Passwords {
    throttle: Mutex<Throttle>,
    used_steps: Mutex<UsedSteps>,
    hashing: Arc<Semaphore>,
}

impl Default for Passwords {
    fn default() -> Self {
        let hashing = Arc::new(Semaphore::new(CONCURRENT_HASHES));
        Self { throttle: Mutex::default(), used_steps: Mutex::default(), hashing }
    }
}

impl Passwords {
    /// Hashes and distributes a password that an admin sets, without committing it. It becomes the SMB password if
    /// `has_identity` is set, and the console password if `user` is a role that can sign in. That user's key for
    /// one-time codes is kept.
    ///
    /// # Errors
    /// `InvalidRequest` if the password breaks a rule or would have no use; `Unavailable` if the node is busy with others.
    pub(crate) async fn prepare(
        &self,
        context: &AccountContext,
        name: &str,
        has_identity: bool,
        user: Option<&User>,
        password: Zeroizing<String>,
    ) -> Result<PasswordChange, Failure> {
        check_rules(name, &password)?;
        let user = user.filter(|user| user.role != UserRole::Client && user.is_active(context.now()));
        if user.is_none() && !has_identity {
            return Err(invalid(format!("user {name:?} can use neither the console nor SMB, so it has no password")));
        }
        let mut change = PasswordChange { smb_secret: None, update: RecordUpdate::default() };
        if let Some(user) = user {
            let owner = user.clone();
            let previous = context.state.read(move |view| login_of(&view, &owner)).await?;
            change.update = Box::pin(self.console_update(context, user, previous, password.clone())).await?;
        }
        if has_identity {
            change.smb_secret = Some(distribute_nt_hash(context, &password).await?);
        }
        Ok(change)
    }

    /// Returns the writes that remove a user's key for one-time codes. There are none if the user has no key.
    ///
    /// # Errors
    /// `Unavailable` if this node has not received the user's secret.
    pub(crate) async fn reset_code(&self, context: &AccountContext, name: &str) -> Result<RecordUpdate, Failure> {
        let (secrets, name) = (Arc::clone(&context.secrets), name.to_owned());
        let account = context.state.read(move |view| Account::find(&view, &*secrets, &name)).await?;
        let Some(Account { user, login, secret }) = account.filter(|found| found.login.value.has_code) else {
            return Ok(RecordUpdate::default());
        };
        let secret = LoginSecret { code_key: None, ..secret };
        Ok(NewLogin::distribute(context, &user, Some(&login), &secret, 0).await?.update)
    }

    /// Lets a user with a role replace their console password, and their SMB password if that is the same.
    ///
    /// # Errors
    /// `Denied` if `current` is wrong; `InvalidRequest` if `new` breaks a rule.
    pub(crate) async fn change(
        &self,
        context: &AccountContext,
        name: &str,
        current: Zeroizing<String>,
        new: Zeroizing<String>,
        address: Option<IpAddr>,
    ) -> Result<(), Failure> {
        check_rules(name, &new)?;
        let Verified { account, identity } = Box::pin(self.verify(context, name, current, address)).await?;
        let Account { user, login, .. } = account.ok_or_else(wrong_password)?;
        let update = Box::pin(self.console_update(context, &user, Some(login), new.clone())).await?;
        let update = update.audited(Action::SetConsolePassword, name);
        let principal = user.role.principal(user.name);
        if let Some(identity) = identity {
            Box::pin(commit_with_nt_hash(context, principal, update, identity, &new)).await?;
        } else {
            context.state.propose_for(principal, update.into()).await?;
        }
        // Wait until this node has applied the change, because the user's next sign-in reads its copy of the state.
        Ok(context.revocations.catch_up().await?)
    }

    /// Returns the writes that replace `previous` with a new console password.
    async fn console_update(
        &self,
        context: &AccountContext,
        user: &User,
        previous: Option<Stored<Login>>,
        password: Zeroizing<String>,
    ) -> Result<RecordUpdate, Failure> {
        let level = context.state.read(|view| format_level::current(&view)).await?;
        let (algorithm, salt) = (Algorithm::at(level), context.seed.bytes());
        let hash = self.run(&context.clock, move || PasswordHash::new(algorithm, salt, &password)).await?;
        let mut secret = LoginSecret { hash, code_key: None };
        if let Some(enrolled) = previous.clone().filter(|login| login.value.has_code) {
            let secrets = Arc::clone(&context.secrets);
            secret.code_key = blocking(move || LoginSecret::read(&*secrets, &enrolled.value)).await?.code_key;
        }
        let last_step = previous.as_ref().map_or(0, |login| login.value.last_step);
        Ok(NewLogin::distribute(context, user, previous.as_ref(), &secret, last_step).await?.update)
    }

    /// Checks a name and password against both the console role and the SMB identity of that name, and returns those
    /// that match. Reads this node's copy of the state, so that it works without a quorum.
    ///
    /// # Errors
    /// `Denied`, with the same message and after the same work whether the name or the password is wrong. The field
    /// `user` is set if the account exists, and is only for the audit log.
    async fn verify(
        &self,
        context: &AccountContext,
        name: &str,
        password: Zeroizing<String>,
        address: Option<IpAddr>,
    ) -> Result<Verified, Failure> {
        // A lookup of a name with NUL would fail, so it is replaced by a blank. No name contains one, so the sign-in
        // fails like that of any unknown user.
        let name = name.chars().take(NAME_LENGTH_MAX).collect::<String>().replace('\0', " ");
        let subjects = self.charge(&context.clock, &name, address)?;
        let (secrets, key) = (Arc::clone(&context.secrets), name.clone());
        let find = move |view: View| {
            Ok::<_, ClusterError>((Account::find(&view, &*secrets, &key)?, Identity::find(&view, &*secrets, &key)?))
        };
        let (account, identity) = context.state.read_local(find).await?;
        let account = account.filter(|account| account.user.is_active(context.now()));
        let exists = account.is_some() || identity.is_some();
        let nt_hash = Zeroizing::new(smb::password_hash(&password));
        let identity = identity.filter(|found| found.nt_hash == nt_hash.as_bytes()).map(|found| found.stored);
        let hash = account.as_ref().map_or(PasswordHash::DECOY, |account| account.secret.hash.clone());
        let is_match = self.run(&context.clock, move || hash.matches(&password)).await?;
        let account = account.filter(|_| is_match);
        if account.is_none() && identity.is_none() {
            return Err(if exists { wrong_password().with("user", name) } else { wrong_password() });
        }
        self.throttle.lock().refund(&subjects);
        Ok(Verified { account, identity })
    }

    /// Counts an attempt to give a password or a one-time code as a failure in advance, or refuses it if there were too
    /// many. Returns the name and address that were counted, for the caller to refund if the attempt succeeds.
    fn charge(&self, clock: &Clock, name: &str, address: Option<IpAddr>) -> Result<Vec<Subject>, Failure> {
        let mut subjects = vec![Subject::Name(name.to_ascii_lowercase())];
        subjects.extend(address.map(|address| Subject::Address(address.into())));
        if self.throttle.lock().charge(&subjects, clock.now()) {
            return Ok(subjects);
        }
        let minutes = throttle::WINDOW.as_secs() / 60;
        let message = format!("too many wrong passwords or codes: try again in {minutes} minutes");
        Err(Failure::new(ErrorKind::Denied, ErrorCode::OverLimit, message))
    }

    /// Runs `hash` on a blocking thread once fewer than [`CONCURRENT_HASHES`] others are running. Fails with
    /// `Unavailable` if the wait is too long.
    async fn run<T: Send + 'static>(
        &self,
        clock: &Clock,
        hash: impl FnOnce() -> Result<T, argon2::Error> + Send + 'static,
    ) -> Result<T, Failure> {
        let Ok(Ok(permit)) = clock.timeout(QUEUE_TIMEOUT, Arc::clone(&self.hashing).acquire_owned()).await else {
            return Err(Failure::new(
                ErrorKind::Unavailable,
                ErrorCode::Node,
                "the node is busy with passwords: try again",
            ));
        };
        // The blocking thread owns the semaphore's permit, because it goes on hashing even if the request is abandoned.
        let hashing = blocking(move || {
            let _permit = permit;
            hash()
        });
        let failed =
            |error| Failure::new(ErrorKind::Internal, ErrorCode::Node, format!("cannot hash the password: {error}"));
        hashing.await.map_err(failed)
    }
}

/// Checks the length and content of a new password. A sign-in does not apply these rules, so older passwords keep
/// working.
fn check_rules(name: &str, password: &str) -> Result<(), Failure> {
    if !(LENGTH_MIN..=LENGTH_MAX).contains(&password.chars().count()) {
        return Err(invalid(format!("a password must have {LENGTH_MIN} to {LENGTH_MAX} characters")));
    }
    if password.contains('\0') {
        return Err(invalid("a password must not contain NUL"));
    }
    let folded = Zeroizing::new(password.to_lowercase());
    if name.len() >= FORBIDDEN_NAME_LENGTH_MIN && folded.contains(&name.to_lowercase()) {
        return Err(invalid("a password must not contain the user's name"));
    }
    Ok(())
}

async fn distribute_nt_hash(context: &AccountContext, password: &str) -> Result<u64, Failure> {
    let id = context.seed.u64();
    Distributor::distribute(&context.keyring, SharedSecret::Smb(id), smb::password_hash(password).into_bytes()).await?;
    Ok(id)
}

/// Commits `update` together with a new SMB password for `identity`, and waits until the SMB servers use it.
async fn commit_with_nt_hash(
    context: &AccountContext,
    principal: Principal,
    update: RecordUpdate,
    identity: Stored<LocalUser>,
    password: &str,
) -> Result<(), Failure> {
    let user = LocalUser { secret: Some(distribute_nt_hash(context, password).await?), ..identity.value };
    let update = changed(update.put(&identity.name, &user, Condition::Unchanged(identity.modified)));
    context.state.propose_for(principal, update.into()).await?;
    Ok(context.smb.settle().await?)
}

fn wrong_password() -> Failure {
    Failure::new(ErrorKind::Denied, ErrorCode::WrongPassword, "wrong user name or password")
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(ErrorKind::InvalidRequest, ErrorCode::InvalidSetting, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_password_is_long_and_lacks_the_name() {
        for password in ["a", "eleven long", "I am ANN, let me in", "with a \0 inside it", &"x".repeat(257)] {
            assert!(check_rules("ann", password).is_err(), "{password:?}");
        }
        for password in ["twelve chars", &"é".repeat(256)] {
            assert!(check_rules("ann", password).is_ok(), "{password:?}");
        }
        assert!(check_rules("al", "a walk in the park").is_ok());
    }
}
