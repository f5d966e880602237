//! The passwords with which users sign in to the console (docs/protocols/management.md#console-passwords).

mod hash;
mod throttle;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use auth::{Caller, Delegation};
use cluster::{ClusterError, ReplicatedState};
use control::wall_time;
use namespace::View;
use parking_lot::Mutex;
use runtime::{Clock, blocking};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tonic::Status;
use types::{ErrorKind, Record, Revision, Stored, Timestamp, User, UserRole};
use wire::{ErrorCode, Failure};
use zeroize::Zeroizing;

use self::hash::{Algorithm, PasswordHash};
use self::throttle::{Subject, Throttle};
use crate::daemon::{Daemon, Member};

/// In characters.
const LENGTH_MIN: usize = 12;
const LENGTH_MAX: usize = 256;
/// In characters; more than any user's name has.
const NAME_LENGTH_MAX: usize = 65;
/// Leaves the other cores, and all but 38 MiB, to the file system.
const CONCURRENT_HASHES: usize = 2;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// The password of a user, stored under the user's name. No RPC returns it, and no backup contains it.
#[derive(Serialize, Deserialize)]
pub struct ConsolePassword {
    /// The password is void for a later user of the same name.
    generation: u64,
    /// A recovery may bring back another user of the same name and generation.
    role: UserRole,
    hash: PasswordHash,
}

impl Record for ConsolePassword {
    const KIND: &'static str = "console password";
}

/// A user who may sign in, and the password.
pub struct Account {
    pub user: User,
    pub password: Stored<ConsolePassword>,
}

impl Account {
    fn find(view: &View, name: &str, now: Timestamp) -> Result<Option<Self>, ClusterError> {
        if name.contains('\0') {
            return Ok(None);
        }
        let user = view.record::<User>(name)?.map(|stored| stored.value);
        let Some((user, password)) = user.zip(view.record::<ConsolePassword>(name)?) else { return Ok(None) };
        let is_own = password.value.generation == user.generation && password.value.role == user.role;
        Ok((is_own && user.is_active(now)).then_some(Self { user, password }))
    }
}

/// Hashes and checks passwords, within this node's limits.
pub struct Passwords {
    throttle: Mutex<Throttle>,
    hashing: Arc<Semaphore>,
}

impl Default for Passwords {
    fn default() -> Self {
        Self { throttle: Mutex::default(), hashing: Arc::new(Semaphore::new(CONCURRENT_HASHES)) }
    }
}

impl Passwords {
    /// Returns the record for a new password of `user`.
    ///
    /// # Errors
    /// `InvalidRequest` if the password is too short or too long; `Unavailable` if the node is busy with others.
    pub async fn create(
        &self,
        member: &Member,
        user: &User,
        password: Zeroizing<String>,
    ) -> Result<ConsolePassword, Failure> {
        if !(LENGTH_MIN..=LENGTH_MAX).contains(&password.chars().count()) {
            let message = format!("a password must have {LENGTH_MIN} to {LENGTH_MAX} characters");
            return Err(Failure::new(ErrorKind::InvalidRequest, ErrorCode::InvalidSetting, message));
        }
        let algorithm = Algorithm::at(member.state.read(|view| cluster::format_level::current(&view)).await?);
        let salt = member.platform.seed.bytes();
        let hash = self.run(&member.platform.clock, move || PasswordHash::new(algorithm, salt, &password)).await?;
        Ok(ConsolePassword { generation: user.generation, role: user.role, hash })
    }

    /// Returns the account that has this name and password. Reads the local state, so that it works without a quorum.
    ///
    /// # Errors
    /// `Denied`, with the same message and after the same work whether the name or the password is wrong. The field
    /// `user` is set if the account exists, and is only for the audit log.
    pub async fn verify(
        &self,
        member: &Member,
        name: &str,
        password: Zeroizing<String>,
        address: Option<IpAddr>,
    ) -> Result<Account, Failure> {
        let clock = &member.platform.clock;
        let name: String = name.chars().take(NAME_LENGTH_MAX).collect();
        let mut subjects = vec![Subject::Name(name.clone())];
        subjects.extend(address.map(|address| Subject::Address(address.into())));
        if !self.throttle.lock().charge(&subjects, clock.now()) {
            let minutes = throttle::WINDOW.as_secs() / 60;
            let message = format!("too many wrong passwords: try again in {minutes} minutes");
            return Err(Failure::new(ErrorKind::Denied, ErrorCode::OverLimit, message));
        }
        let now = wall_time(clock);
        let account = member.state.read_local(move |view| Account::find(&view, &name, now)).await?;
        let hash = account.as_ref().map_or(PasswordHash::DECOY, |account| account.password.value.hash.clone());
        let is_match = self.run(clock, move || hash.matches(&password)).await?;
        let wrong = Failure::new(ErrorKind::Denied, ErrorCode::WrongPassword, "wrong user name or password");
        match account {
            Some(account) if is_match => {
                self.throttle.lock().refund(&subjects);
                Ok(account)
            }
            Some(account) => Err(wrong.with("user", account.user.name)),
            None => Err(wrong),
        }
    }

    /// Runs a hash function when it is its turn.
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
        // The thread keeps the permit, because it continues if the request is abandoned.
        let hashing = blocking(move || {
            let _permit = permit;
            hash()
        });
        let failed =
            |error| Failure::new(ErrorKind::Internal, ErrorCode::Node, format!("cannot hash the password: {error}"));
        hashing.await.map_err(failed)
    }
}

/// The console's access to the passwords.
pub struct SignIn(pub Arc<Daemon>);

#[tonic::async_trait]
impl console::PasswordSignIn for SignIn {
    fn is_enabled(&self) -> bool {
        let has_any = |view: View| Ok::<_, ClusterError>(view.raw_records(ConsolePassword::KIND, "").next().is_some());
        self.0.member().is_ok_and(|member| member.state.peek(has_any).unwrap_or(false))
    }

    async fn sign_in(&self, name: String, password: String, address: IpAddr) -> Result<Delegation, Failure> {
        let member = self.0.member()?;
        let address = Some(address);
        let Account { user, password } = self.0.passwords.verify(member, &name, password.into(), address).await?;
        let caller = Caller::User { name: user.name, role: user.role, generation: user.generation, address };
        let state = member.state.clone();
        let revision = password.modified;
        Ok(Delegation::by_password(caller, move |clock: &Clock| check_session(&state, &name, revision, clock)))
    }
}

/// Fails unless the user is still valid, and still has the password that was stored at `revision`.
fn check_session(state: &ReplicatedState, name: &str, revision: Revision, clock: &Clock) -> Result<(), Status> {
    let account = state.peek(|view| Account::find(&view, name, wall_time(clock)))?;
    if account.is_some_and(|account| account.password.modified == revision) {
        return Ok(());
    }
    Err(Status::permission_denied(format!("the password of user {name:?} has changed, or the user has lost access")))
}
