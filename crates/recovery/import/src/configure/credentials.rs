//! Withdraws the keys, console passwords and join tokens that a cluster has from an earlier role
//! (docs/protocols/protection-standby.md#credentials).
//!
//! The users' records stay, so that revocations do. Each user is changed in a transaction of its own, and an interrupted
//! withdrawal can be repeated.

use std::collections::BTreeSet;

use backup::Configuration;
use control::secrets::FormerCluster;
use control::{By, StateError};
use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use types::{Action, AuditEvent, ClusterRole, Condition, Record, RecordUpdate, Stored, User};

use super::records::saved_records;
use crate::{ImportContext, Result};

/// Audit records per read.
const AUDIT_PAGE: usize = 1024;

/// Withdraws the join tokens that are older than this record, whose name is [`ClusterRole::NAME`]. They cannot simply be deleted,
/// because only the node that has issued a token stores it, and that node may be down.
#[derive(Serialize, Deserialize)]
pub struct WithdrawnTokens;

impl Record for WithdrawnTokens {
    const KIND: &'static str = "withdrawn tokens";
}

impl WithdrawnTokens {
    /// Returns whether the token with this fingerprint is withdrawn. Performs blocking I/O.
    pub fn contains(view: &View, token: &str) -> Result<bool, StoreError> {
        let Some(Stored { modified: mut position, .. }) = view.record::<Self>(ClusterRole::NAME)? else {
            return Ok(false);
        };
        let creates = |event: &AuditEvent| event.action == Action::CreateTokens && event.resource.contains(token);
        loop {
            let page = view.audit_log_after(position, AUDIT_PAGE)?;
            if page.iter().any(|(_, record)| creates(&record.event)) {
                return Ok(false);
            }
            let Some((last, _)) = page.last() else { return Ok(true) };
            position = *last;
        }
    }
}

/// A selection of the users' certified keys and console passwords.
pub enum UserCredentials {
    /// All that this cluster has.
    All,
    /// Those with these key fingerprints and [`types::Login::secret`] IDs.
    Listed { keys: BTreeSet<String>, logins: BTreeSet<u64> },
}

impl UserCredentials {
    /// Selects those that were valid in the cluster that saved a configuration.
    pub fn of(saved: &Configuration) -> Self {
        let keys = saved_records::<User>(saved).flat_map(|(_, user)| user.keys).map(|key| key.fingerprint).collect();
        let logins = saved_records::<User>(saved).filter_map(|(_, user)| Some(user.login?.secret)).collect();
        Self::Listed { keys, logins }
    }

    /// Makes the cluster reject the selected credentials, and every certificate that another cluster has issued.
    pub async fn withdraw(&self, context: &ImportContext) -> Result<()> {
        let state = &context.state;
        for Stored { name, .. } in state.read(|view| view.records::<FormerCluster>()).await? {
            state.propose(RecordUpdate::default().delete::<FormerCluster>(&name, Condition::Any)).await?;
        }
        for Stored { name, .. } in state.read(|view| view.records::<User>()).await? {
            let read = move |view: &View| view.record::<User>(&name);
            let plan = |user: Option<Stored<User>>| {
                Ok::<_, StateError>((user.and_then(|user| self.withdrawal(user)).unwrap_or_default(), ()))
            };
            state.transact(By::NODE, read, plan).await?;
        }
        Ok(())
    }

    /// Returns the update that takes the selected credentials from one user, or `None` if the user is not affected.
    fn withdrawal(&self, stored: Stored<User>) -> Option<RecordUpdate> {
        let Stored { name, value: mut user, modified, .. } = stored;
        match self {
            Self::All => (user.keys, user.login) = (Vec::new(), None),
            Self::Listed { keys, logins } => {
                let count = user.keys.len();
                user.keys.retain(|key| !keys.contains(&key.fingerprint));
                let login = user.login.take_if(|login| logins.contains(&login.secret));
                if user.keys.len() == count && login.is_none() {
                    return None;
                }
            }
        }
        // A promotion takes a user with inherited certificates for one that it has restored already.
        user.inherited.clear();
        Some(RecordUpdate::default().put(&name, &user, Condition::Unchanged(modified)))
    }
}
