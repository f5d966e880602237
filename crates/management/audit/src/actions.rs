//! Runs administrative actions that take effect outside Raft, such as on a backup site. They run in a background task,
//! so that a caller cannot keep one out of the audit log by disconnecting halfway.
//!
//! [`Context::recorded`] commits the audit record before the action starts. A crash can leave the record of an action
//! that did not happen, but never an action without a record.

use std::sync::Arc;

use runtime::OnError;
use tokio::sync::oneshot;
use types::{AuditEvent, Auditor as _, ErrorKind, Observation, Operation, Principal};
use wire::{ErrorCode, Failure, RequestId};

use crate::Context;

impl Context {
    /// Runs `work` in a background task called `name`, which goes on even if the caller disconnects, and returns its
    /// result. The task inherits the ID of the current request, by which retries are deduplicated.
    ///
    /// # Errors
    /// `Unavailable` if the node shuts down first.
    pub async fn detached<T: Send + 'static>(
        &self,
        name: &str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Failure> {
        let background = &self.background;
        let shutdown = background.shutdown();
        let request = RequestId::current();
        let work = Box::pin(work);
        let scoped = async move {
            match request {
                Some(request) => request.scope(work).await,
                None => work.await,
            }
        };
        let (reply, result) = oneshot::channel();
        background.spawn(name, OnError::Log, async move {
            tokio::select! {
                output = scoped => drop(reply.send(output)),
                () = shutdown.cancelled() => {}
            }
        });
        result.await.map_err(|_| Failure::new(ErrorKind::Unavailable, ErrorCode::Stopping, "node is shutting down"))
    }

    /// Commits `event` to the audit log, and then runs `work` like [`Self::detached`]. If `work` fails, a second record
    /// gives the error.
    ///
    /// `work` must not propose an operation with the same audit action. That would have the same request ID too, and be
    /// taken for a retry of the first record.
    pub async fn recorded<T: Send + 'static>(
        &self,
        principal: Principal,
        event: AuditEvent,
        work: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Result<T, Failure> {
        let state = self.state.clone();
        let observations = Arc::clone(&self.observations);
        let name = event.action.name();
        let work = Box::pin(work);
        let action = async move {
            state.propose_for(principal.clone(), Operation::Audit(event.clone())).await?;
            let result = work.await;
            if let Err(failure) = &result {
                let denial = Some(failure.message.to_string());
                observations.observe(Observation { principal, address: None, event, denial });
            }
            result
        };
        self.detached(name, Box::pin(action)).await?
    }
}
