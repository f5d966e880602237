//! Limits the number of sessions that each user may open through this node (docs/protocols/base.md#fair-shares). Each
//! session holds a *charge*, which counts against its user's limit until it is dropped.
//!
//! A session may end on any node, so its charge is released once this node's copy of the state no longer has it. The
//! charges are only in memory, and a restart forgets them. Even then users cannot take all sessions, because the state
//! machine reserves some for admins and nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use auth::Allowance;
use cluster::ClusterError;
use parking_lot::Mutex;
use runtime::OnError;
use runtime::limits::Charge;
use tokio::time::Instant;
use types::{ErrorKind, Operation, Outcome, Principal, SessionId};
use wire::{ErrorCode, Failure};

use crate::{FileContext, Result};

/// The shortest time between two searches for ended sessions. It bounds the work that a user at the limit causes by
/// retrying.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// The charges of the sessions that may still exist.
#[derive(Default)]
pub struct SessionCharges {
    charges: Mutex<HashMap<SessionId, Charge>>,
    released: tokio::sync::Mutex<Option<Instant>>,
}

impl SessionCharges {
    /// Releases the charge of a session that has been closed through this node.
    pub fn release(&self, session: SessionId) {
        self.charges.lock().remove(&session);
    }

    async fn release_ended(&self, context: &FileContext) -> Result<()> {
        let mut released = self.released.lock().await;
        let now = context.clock.now();
        if released.is_some_and(|released| now < released + RELEASE_INTERVAL) {
            return Ok(());
        }
        *released = Some(now);
        let sessions: Vec<_> = self.charges.lock().keys().copied().collect();
        let find_ended = move |view: namespace::View| {
            // A session's ID is the revision that opened it, which this node may not have applied yet.
            let applied = sessions.into_iter().filter(|session| session.0 <= view.revision().0);
            applied.filter(|session| matches!(view.session(*session), Ok(None))).collect::<Vec<_>>()
        };
        let ended = context.state.read_local(move |view| Ok::<_, ClusterError>(find_ended(view))).await?;
        ended.into_iter().for_each(|session| self.release(session));
        Ok(())
    }

    async fn charge(&self, context: &FileContext, allowance: &Allowance) -> Result<Charge> {
        if let Ok(charge) = allowance.sessions.charge(1) {
            return Ok(charge);
        }
        self.release_ended(context).await?;
        allowance.sessions.charge(1).map_err(|exceeded| {
            let message = format!("too many sessions: {exceeded}; close some, or raise limits.sessions");
            Failure::new(ErrorKind::Conflict, ErrorCode::TooManySessions, message).into()
        })
    }
}

/// Opens a session for `owner`, and counts it against `allowance`, the owner's resource limits. Nodes and local admins
/// have none.
pub async fn open(
    context: &Arc<FileContext>,
    allowance: Option<Arc<Allowance>>,
    owner: Principal,
    label: String,
) -> Result<Outcome> {
    let state = context.state.clone();
    // The label appears in errors, warnings and lists.
    let label = label.replace(types::is_deceptive, "?");
    let opening = Box::pin(async move { state.propose_for(owner, Operation::OpenSession { label }).await });
    let Some(allowance) = allowance else { return opening.await };
    let charge = context.sessions.charge(context, &allowance).await?;
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let owned = Arc::clone(context);
    let shutdown = context.network.shutdown();
    // The proposal runs in its own task, because a caller that cancels its request would otherwise leave a session that
    // is not charged.
    context.network.spawn("open session", OnError::Log, async move {
        let Some(result) = shutdown.unless_cancelled(opening).await else { return };
        if let Ok(Outcome::Session(session)) = &result {
            owned.sessions.charges.lock().insert(*session, charge);
        }
        let _cancelled = sender.send(result);
    });
    receiver.await.map_err(|_| Failure::new(ErrorKind::Unavailable, ErrorCode::Stopping, "node is shutting down"))?
}
