//! Where a console password is kept: in a record at format level 1, and in a shared secret from level 2.

use std::sync::Arc;
use std::time::Duration;

use cluster::{ClusterError, format_level};
use control::Task;
use control::secrets::{Distributor, SharedSecret, SiteSecrets};
use namespace::{StoreError, View};
use runtime::Clock;
use serde::{Deserialize, Serialize};
use types::{Condition, ErrorKind, Login, Record, RecordUpdate, Revision, Stored, User, UserRole};
use wire::{ErrorCode, Failure};

use super::code::CodeKey;
use super::hash::PasswordHash;
use crate::daemon::Member;

/// The format level that adds [`Login`].
pub const LOGIN_LEVEL: u32 = 2;
const CONVERSION_INTERVAL: Duration = Duration::from_secs(5);

/// The password of a user at format level 1, stored under the user's name. No RPC returns it, and no backup contains it.
#[derive(Clone, Serialize, Deserialize)]
pub struct ConsolePassword {
    /// The password is void for a later user of the same name.
    pub generation: u64,
    /// A recovery may bring back another user of the same name and generation.
    pub role: UserRole,
    pub hash: PasswordHash,
}

impl Record for ConsolePassword {
    const KIND: &'static str = "console password";
}

/// The content of a [`SharedSecret::Login`], as JSON.
#[derive(Clone, Serialize, Deserialize)]
pub struct LoginSecret {
    pub hash: PasswordHash,
    pub code_key: Option<CodeKey>,
}

/// The record of a user's password.
#[derive(Clone)]
pub enum Credential {
    Password(Stored<ConsolePassword>),
    Login(Stored<Login>),
}

/// Changes with the password and with the key for codes, but not with the use of a code.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Version {
    Password(Revision),
    Login(u64),
}

impl Credential {
    /// Every new [`Login`] deletes the [`ConsolePassword`], so that is the later one if both exist.
    pub fn of(view: &View, user: &User) -> Result<Option<Self>, StoreError> {
        let is_own = |generation: u64, role: UserRole| generation == user.generation && role == user.role;
        let password = view.record::<ConsolePassword>(&user.name)?;
        if let Some(password) = password.filter(|stored| is_own(stored.value.generation, stored.value.role)) {
            return Ok(Some(Self::Password(password)));
        }
        let login = view.record::<Login>(&user.name)?;
        Ok(login.filter(|stored| is_own(stored.value.generation, stored.value.role)).map(Self::Login))
    }

    pub const fn version(&self) -> Version {
        match self {
            Self::Password(stored) => Version::Password(stored.modified),
            Self::Login(stored) => Version::Login(stored.value.secret),
        }
    }

    pub const fn has_code(&self) -> bool {
        matches!(self, Self::Login(stored) if stored.value.has_code)
    }

    pub const fn last_step(&self) -> u64 {
        match self {
            Self::Password(_) => 0,
            Self::Login(stored) => stored.value.last_step,
        }
    }

    /// Returns the hash and the key. Blocks.
    pub fn secret(&self, secrets: &dyn SiteSecrets) -> Result<LoginSecret, Failure> {
        match self {
            Self::Password(stored) => Ok(LoginSecret { hash: stored.value.hash.clone(), code_key: None }),
            Self::Login(stored) => {
                let name = SharedSecret::Login(stored.value.secret);
                serde_json::from_slice(&read_secret(secrets, name)?).map_err(|_| name.mismatch())
            }
        }
    }
}

/// Reads a secret that a record refers to. Blocks.
pub fn read_secret(secrets: &dyn SiteSecrets, name: SharedSecret) -> Result<Vec<u8>, Failure> {
    secrets.export(name)?.ok_or_else(|| {
        let message = "this node has not received the password yet: try again, or use another node";
        Failure::new(ErrorKind::Unavailable, ErrorCode::NoSecret, message)
    })
}

/// A user who has a console password.
pub struct Account {
    pub user: User,
    pub credential: Credential,
    pub secret: LoginSecret,
}

impl Account {
    /// Finds the account whether or not the user is active. Blocks.
    pub fn find(view: &View, secrets: &dyn SiteSecrets, name: &str) -> Result<Option<Self>, ClusterError> {
        let Some(user) = view.record::<User>(name)?.map(|stored| stored.value) else { return Ok(None) };
        let Some(credential) = Credential::of(view, &user)? else { return Ok(None) };
        Ok(Some(Self { secret: credential.secret(secrets)?, user, credential }))
    }
}

/// A [`Login`] whose secret the nodes have, and which is not yet committed.
pub struct NewLogin {
    pub version: Version,
    pub update: RecordUpdate,
}

impl NewLogin {
    /// Distributes a secret. The update is rejected if `previous` has changed.
    pub async fn distribute(
        member: &Member,
        user: &User,
        previous: Option<&Credential>,
        secret: &LoginSecret,
        last_step: u64,
    ) -> Result<Self, Failure> {
        let id = member.platform.seed.u64();
        let json = serde_json::to_vec(secret)
            .map_err(|error| Failure::new(ErrorKind::Internal, ErrorCode::Node, error.to_string()))?;
        Distributor::distribute(&member.keyring, SharedSecret::Login(id), json).await?;
        let has_code = secret.code_key.is_some();
        let login = Login { secret: id, generation: user.generation, role: user.role, has_code, last_step };
        let (of_login, of_password) = match previous {
            Some(Credential::Login(stored)) => (Condition::Unchanged(stored.modified), Condition::Any),
            Some(Credential::Password(stored)) => (Condition::Any, Condition::Unchanged(stored.modified)),
            None => (Condition::Any, Condition::Any),
        };
        let update = RecordUpdate::default().put(&user.name, &login, of_login);
        Ok(Self { version: Version::Login(id), update: update.delete::<ConsolePassword>(&user.name, of_password) })
    }
}

/// What a user can sign in to the console with.
pub struct LoginStatus {
    pub has_password: bool,
    /// Whether the user has enrolled for one-time codes.
    pub has_code: bool,
}

/// Returns what a user can sign in to the console with.
pub fn status(view: &View, user: &User) -> Result<LoginStatus, StoreError> {
    let credential = Credential::of(view, user)?;
    Ok(LoginStatus { has_password: credential.is_some(), has_code: credential.is_some_and(|found| found.has_code()) })
}

/// Adds the writes that remove a user's console password, and the key for one-time codes with it.
pub fn removal(update: RecordUpdate, name: &str) -> RecordUpdate {
    update.delete::<ConsolePassword>(name, Condition::Any).delete::<Login>(name, Condition::Any)
}

/// The leader's task that turns each [`ConsolePassword`] into a [`Login`], so that backups contain it.
pub struct PasswordConverter(pub Arc<Member>);

impl Task for PasswordConverter {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        let member = &self.0;
        if !member.state.consensus.is_leader() {
            return Ok(CONVERSION_INTERVAL);
        }
        let secrets = Arc::clone(&member.secrets);
        let accounts = member.state.read_local(move |view| unconverted(&view, &*secrets)).await?;
        for Account { user, credential, secret } in accounts {
            let login = NewLogin::distribute(member, &user, Some(&credential), &secret, 0).await?;
            member.state.propose(login.update).await?;
        }
        Ok(CONVERSION_INTERVAL)
    }
}

fn unconverted(view: &View, secrets: &dyn SiteSecrets) -> Result<Vec<Account>, ClusterError> {
    let mut accounts = Vec::new();
    if format_level::current(view)? >= LOGIN_LEVEL {
        for stored in view.records::<ConsolePassword>()? {
            let account = Account::find(view, secrets, &stored.name)?;
            accounts.extend(account.filter(|account| matches!(account.credential, Credential::Password(_))));
        }
    }
    Ok(accounts)
}
