//! Where a console password is kept: a [`Login`] record names the shared secret that holds its hash.

use control::secrets::{Distributor, SharedSecret, SiteSecrets};
use namespace::View;
use serde::{Deserialize, Serialize};
use types::{Condition, ErrorKind, Login, RecordUpdate, Stored, User};
use wire::{ErrorCode, Failure};

use super::code::CodeKey;
use super::hash::PasswordHash;
use crate::account::Account;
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
    pub user: User,
    pub login: Stored<Login>,
    pub secret: LoginSecret,
}

impl ConsoleLogin {
    /// Looks up a user with a console password, even one who has been revoked or whose account has ended. Performs
    /// blocking I/O.
    pub fn find(view: &View, secrets: &dyn SiteSecrets, name: &str) -> Result<Option<Self>> {
        let Account { role: Some(role), login: Some(login), .. } = Account::read(view, name)? else { return Ok(None) };
        Ok(Some(Self { secret: LoginSecret::read(secrets, &login.value)?, user: role.value, login }))
    }
}

/// A new [`Login`] record that has not been committed yet, although its secret has been distributed to the nodes.
pub struct NewLogin {
    /// The ID of the secret. It changes with the password and with the key for codes, but not with the use of a code.
    pub secret: u64,
    pub update: RecordUpdate,
}

impl NewLogin {
    /// Sends `secret` to the nodes, and returns the write of the [`Login`] that refers to it. That write is rejected if
    /// `previous`, the user's current record, has changed by then.
    pub async fn distribute(
        context: &AccountContext,
        user: &User,
        previous: Option<&Stored<Login>>,
        secret: &LoginSecret,
        last_step: u64,
    ) -> Result<Self, Failure> {
        let id = context.seed.u64();
        let json = serde_json::to_vec(secret)
            .map_err(|error| Failure::new(ErrorKind::Internal, ErrorCode::Node, error.to_string()))?;
        Distributor::distribute(&context.keyring, SharedSecret::Login(id), json).await?;
        let has_code = secret.code_key.is_some();
        let login = Login { secret: id, generation: user.generation, role: user.role, has_code, last_step };
        let condition = previous.map_or(Condition::Any, |previous| Condition::Unchanged(previous.modified));
        Ok(Self { secret: id, update: RecordUpdate::default().put(&user.name, &login, condition) })
    }
}

/// Adds the write that removes a user's console password, and the key for one-time codes with it.
pub fn removal(update: RecordUpdate, name: &str) -> RecordUpdate {
    update.delete::<Login>(name, Condition::Any)
}
