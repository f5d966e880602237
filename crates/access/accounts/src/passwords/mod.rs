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

use cluster::accounts::{blocklist, changed};
use control::secrets::{Distributor, SharedSecret, SiteSecrets};
use namespace::View;
use parking_lot::Mutex;
use runtime::{Clock, blocking};
use tokio::sync::Semaphore;
use types::problem::Text;
use types::{Action, Condition, ErrorKind, LocalUser, Login, Principal, RecordUpdate, Stored, User, text};
use wire::{ErrorCode, Failure, refused_setting};
use zeroize::Zeroizing;

use self::code::UsedSteps;
use self::hash::PasswordHash;
pub use self::sign_in::{PendingCode, SignInOutcome, SmbPassword};
pub use self::stored::removal;
use self::stored::{ConsoleLogin, LoginSecret, read_secret, replacement};
use self::throttle::{Subject, Throttle};
use crate::{AccountContext, Result};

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

/// The parts of an account whose password was given correctly: its console role, its identity in the file system, or
/// both.
struct Verified {
    console: Option<ConsoleLogin>,
    identity: Option<Stored<LocalUser>>,
}

/// An identity in the file system that has a password.
struct Identity {
    stored: Stored<LocalUser>,
    nt_hash: Vec<u8>,
}

impl Identity {
    /// Looks up an identity and its NT hash. Performs blocking I/O.
    fn find(view: &View, secrets: &dyn SiteSecrets, name: &str) -> Result<Option<Self>> {
        let Some(stored) = view.record::<LocalUser>(name)? else { return Ok(None) };
        let Some(id) = stored.value.secret else { return Ok(None) };
        Ok(Some(Self { stored, nt_hash: read_secret(secrets, SharedSecret::Smb(id))? }))
    }
}

/// Limits how many passwords are hashed at once on this node, and how many wrong ones a name or address may try.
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

impl AccountContext {
    /// Returns the writes that remove a user's key for one-time codes. There are none if the user has no key.
    ///
    /// # Errors
    /// `Unavailable` if this node has not received the user's secret.
    pub(crate) async fn reset_code(&self, name: &str) -> Result<RecordUpdate, Failure> {
        let (secrets, name) = (Arc::clone(&self.secrets), name.to_owned());
        let console = self.state.read(move |view| ConsoleLogin::find(&view, &*secrets, &name)).await?;
        let Some(ConsoleLogin { user, secret, .. }) = console.filter(|found| found.login.has_code) else {
            return Ok(RecordUpdate::default());
        };
        let secret = LoginSecret { code_key: None, ..secret };
        Ok(replacement(&user, Some(secret.distribute(self, 0).await?)))
    }

    /// Returns the login with which the next generation of a user keeps the password of `login`. The secret gets a new ID,
    /// which ends the sessions that have the former role.
    pub(crate) async fn carry_over(&self, login: Login) -> Result<Login, Failure> {
        let secrets = Arc::clone(&self.secrets);
        let secret = blocking(move || LoginSecret::read(&*secrets, &login)).await?;
        secret.distribute(self, login.last_step).await
    }

    /// Lets a user with a role replace their console password, and their SMB password if that is the same.
    ///
    /// # Errors
    /// `Denied` if `current` is wrong; `InvalidRequest` if `new` breaks a rule.
    pub(crate) async fn change_password(
        &self,
        name: &str,
        current: Zeroizing<String>,
        new: Zeroizing<String>,
        address: Option<IpAddr>,
    ) -> Result<(), Failure> {
        check_rules(name, &new)?;
        let Verified { console, identity } = Box::pin(self.verify(name, current, address)).await?;
        let ConsoleLogin { user, login, .. } = console.ok_or_else(wrong_password)?;
        let login = Box::pin(self.new_login(Some(login), new.clone())).await?;
        let update = replacement(&user, Some(login)).audited(Action::SetConsolePassword, name);
        let principal = user.value.role.principal(user.name);
        if let Some(identity) = identity {
            Box::pin(self.commit_with_nt_hash(principal, update, identity, &new)).await?;
        } else {
            // The new version of the accounts fails a concurrent change of the role, which would carry the old password over.
            self.state.propose_for(principal, changed(update).into()).await?;
        }
        // Wait until this node has applied the change, because the user's next sign-in reads its copy of the state.
        Ok(self.revocations.catch_up().await?)
    }

    /// Hashes and distributes a new console password, and returns its login. That keeps the key for one-time codes of
    /// `previous`.
    pub(crate) async fn new_login(
        &self,
        previous: Option<Login>,
        password: Zeroizing<String>,
    ) -> Result<Login, Failure> {
        let salt = self.seed.bytes();
        let hash = self.passwords.run(&self.clock, move || PasswordHash::new(salt, &password)).await?;
        let mut secret = LoginSecret { hash, code_key: None };
        if let Some(enrolled) = previous.filter(|login| login.has_code) {
            let secrets = Arc::clone(&self.secrets);
            secret.code_key = blocking(move || LoginSecret::read(&*secrets, &enrolled)).await?.code_key;
        }
        secret.distribute(self, previous.map_or(0, |login| login.last_step)).await
    }

    /// Checks a name and password against both the console role and the SMB identity of that name, and returns those
    /// that match. Reads this node's copy of the state, so that it works without a quorum.
    ///
    /// # Errors
    /// `Denied`, with the same message and after the same work whether the name or the password is wrong. The field
    /// `user` is set if the account exists, and is only for the audit log.
    async fn verify(
        &self,
        name: &str,
        password: Zeroizing<String>,
        address: Option<IpAddr>,
    ) -> Result<Verified, Failure> {
        // A lookup of a name with NUL would fail, so it is replaced by a blank. No name contains one, so the sign-in
        // fails like that of any unknown user.
        let name = name.chars().take(NAME_LENGTH_MAX).collect::<String>().replace('\0', " ");
        let subjects = self.passwords.charge(&self.clock, &name, address)?;
        let (secrets, key) = (Arc::clone(&self.secrets), name.clone());
        let find = move |view: View| -> Result<_> {
            // Both parts are looked up under one name, or another spelling would find the SMB password alone, and evade the
            // one-time code. Names ignore case as in SMB, unless a role has exactly this one.
            let key = if view.record::<User>(&key)?.is_some() { key } else { key.to_ascii_lowercase() };
            let blocked = blocklist(&view)?;
            let console = ConsoleLogin::find(&view, &*secrets, &key)?.filter(|_| !blocked.has_name(&key));
            let is_free = |found: &Identity| blocked.find(Some(found.stored.value.run_as.uid), Some(&key)).is_none();
            Ok((console, Identity::find(&view, &*secrets, &key)?.filter(is_free)))
        };
        let (console, identity) = self.state.read_local(find).await?;
        let console = console.filter(|console| console.user.value.is_active(self.now()));
        let exists = console.is_some() || identity.is_some();
        let nt_hash = Zeroizing::new(smb::password_hash(&password));
        let identity = identity.filter(|found| found.nt_hash == nt_hash.as_bytes()).map(|found| found.stored);
        let hash = console.as_ref().map_or(PasswordHash::DECOY, |console| console.secret.hash.clone());
        let is_match = self.passwords.run(&self.clock, move || hash.matches(&password)).await?;
        let console = console.filter(|_| is_match);
        if console.is_none() && identity.is_none() {
            return Err(if exists { wrong_password().with("user", name) } else { wrong_password() });
        }
        self.passwords.throttle.lock().refund(&subjects);
        Ok(Verified { console, identity })
    }

    /// Distributes the hash of a new SMB password, and returns the ID of that secret.
    pub(crate) async fn distribute_nt_hash(&self, password: &str) -> Result<u64, Failure> {
        let id = self.seed.u64();
        Distributor::distribute(&self.keyring, SharedSecret::Smb(id), smb::password_hash(password).into_bytes())
            .await?;
        Ok(id)
    }

    /// Commits `update` together with a new SMB password for `identity`, and waits until the SMB servers use it.
    async fn commit_with_nt_hash(
        &self,
        principal: Principal,
        update: RecordUpdate,
        identity: Stored<LocalUser>,
        password: &str,
    ) -> Result<(), Failure> {
        let user = LocalUser { secret: Some(self.distribute_nt_hash(password).await?), ..identity.value };
        let update = changed(update.put(&identity.name, &user, Condition::Unchanged(identity.modified)));
        self.state.propose_for(principal, update.into()).await?;
        Ok(self.smb.settle().await?)
    }
}

impl Passwords {
    /// Counts an attempt to give a password or a one-time code as a failure in advance, or refuses it if there were too
    /// many. Returns the name and address that were counted, for the caller to refund if the attempt succeeds.
    fn charge(&self, clock: &Clock, name: &str, address: Option<IpAddr>) -> Result<Vec<Subject>, Failure> {
        let mut subjects = vec![Subject::Name(name.to_ascii_lowercase())];
        subjects.extend(address.map(|address| Subject::Address(address.into())));
        if self.throttle.lock().charge(&subjects, clock.now()) {
            return Ok(subjects);
        }
        let minutes = throttle::WINDOW.as_secs() / 60;
        let message = text!("too many wrong passwords or codes: try again in {} minutes", minutes);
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
            let message = "the node is busy with passwords: try again";
            return Err(Failure::new(ErrorKind::Unavailable, ErrorCode::Node, message));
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
pub fn check_rules(name: &str, password: &str) -> Result<(), Failure> {
    let refuse = |rule: Text| Err(refused_setting(text!("a password must {}", rule)).with("setting", "password"));
    if !(LENGTH_MIN..=LENGTH_MAX).contains(&password.chars().count()) {
        return refuse(text!("have {} to {} characters", LENGTH_MIN, LENGTH_MAX));
    }
    if password.contains('\0') {
        return refuse("not contain NUL".into());
    }
    let folded = Zeroizing::new(password.to_lowercase());
    if name.len() >= FORBIDDEN_NAME_LENGTH_MIN && has_word(&folded, &name.to_lowercase()) {
        return refuse("not contain the user's name as a word".into());
    }
    Ok(())
}

/// Returns whether `word` occurs with no letter next to it, other than those of a repetition.
fn has_word(text: &str, word: &str) -> bool {
    let mut neighbours = text.split(word).zip(text.split(word).skip(1));
    neighbours.any(|(before, after)| !before.ends_with(char::is_alphabetic) && !after.starts_with(char::is_alphabetic))
}

fn wrong_password() -> Failure {
    Failure::new(ErrorKind::Denied, ErrorCode::WrongPassword, "wrong user name or password")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn viewer_learns_which_rule_a_new_password_breaks() {
        for password in ["short", "with a \0 inside it", "I am ANN, let me in"] {
            let refusal = check_rules("ann", password).unwrap_err();
            assert_eq!(refusal.for_viewer().message, refusal.message);
        }
    }

    #[test]
    fn new_password_is_long_and_lacks_the_name() {
        for password in [
            "a",
            "eleven long",
            "I am ANN, let me in",
            "ann123456789",
            "annannannann",
            "with a \0 inside it",
            &"x".repeat(257),
        ] {
            assert!(check_rules("ann", password).is_err(), "{password:?}");
        }
        for password in ["twelve chars", "Planning-Board-2027", "Annual report 27", "Hoffmann & Sons", &"é".repeat(256)]
        {
            assert!(check_rules("ann", password).is_ok(), "{password:?}");
        }
        assert!(check_rules("al", "a walk in the park").is_ok());
    }
}
