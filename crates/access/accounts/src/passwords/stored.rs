//! Where a console password is kept: the [`Login`] in the record of its user names the shared secret that holds its hash.

use control::secrets::{Distributor, SharedSecret, SiteSecrets};
use namespace::View;
use serde::{Deserialize, Serialize};
use types::{Condition, ErrorKind, Login, RecordUpdate, Stored, User};
use wire::{ErrorCode, Failure};

use super::code::CodeKey;
use super::hash::PasswordHash;
use crate::{AccountContext, Result};

/// The content of a [`SharedSecret::Login`], as JSON.
#[derive(Clone, Serialize, Deserialize)]
pub struct LoginSecret {
    pub hash: PasswordHash,
    pub code_key: Option<CodeKey>,
}

impl LoginSecret {
    /// Reads the secret of a login from this node's keystore. Performs blocking I/O.
    pub fn read(secrets: &dyn SiteSecrets, login: &Login) -> Result<Self, Failure> {
        let name = SharedSecret::Login(login.secret);
        serde_json::from_slice(&read_secret(secrets, name)?).map_err(|_| name.mismatch())
    }

    /// Sends the secret to the nodes under a new ID, and returns the login that refers to it. That has yet to be committed.
    pub async fn distribute(&self, context: &AccountContext, last_step: u64) -> Result<Login, Failure> {
        let id = context.seed.u64();
        let json = serde_json::to_vec(self)
            .map_err(|error| Failure::new(ErrorKind::Internal, ErrorCode::Node, error.to_string()))?;
        Distributor::distribute(&context.keyring, SharedSecret::Login(id), json).await?;
        Ok(Login { secret: id, has_code: self.code_key.is_some(), last_step })
    }
}

/// Reads a secret that a record refers to. Performs blocking I/O.
pub fn read_secret(secrets: &dyn SiteSecrets, name: SharedSecret) -> Result<Vec<u8>, Failure> {
    secrets.export(name)?.ok_or_else(|| {
        let message = "this node has not received the password yet: try again, or use another node";
        Failure::new(ErrorKind::Unavailable, ErrorCode::NoSecret, message)
    })
}

/// A role with its console password.
pub struct ConsoleLogin {
    pub user: Stored<User>,
    pub login: Login,
    pub secret: LoginSecret,
}

impl ConsoleLogin {
    /// Looks up a user with a console password, even one who has been revoked or whose account has ended. Performs
    /// blocking I/O.
    pub fn find(view: &View, secrets: &dyn SiteSecrets, name: &str) -> Result<Option<Self>> {
        let Some(user) = view.record::<User>(name)? else { return Ok(None) };
        let Some(login) = user.value.login else { return Ok(None) };
        Ok(Some(Self { secret: LoginSecret::read(secrets, &login)?, user, login }))
    }
}

/// Returns the write that gives a user another login, or none. It is rejected if the user has changed since it was read.
pub fn replacement(user: &Stored<User>, login: Option<Login>) -> RecordUpdate {
    RecordUpdate::default().put(&user.name, &User { login, ..user.value.clone() }, Condition::Unchanged(user.modified))
}

/// Returns the write that removes the console password of a role, and the key for one-time codes with it. The update is empty
/// if there is no password.
pub fn removal(role: Option<&Stored<User>>) -> RecordUpdate {
    role.filter(|user| user.value.login.is_some()).map(|user| replacement(user, None)).unwrap_or_default()
}
