//! [`LocalMember`] as a trait object, which keeps openraft's types out of other crates' futures.
//!
//! The compiler proves `Send` by walking every type that a future holds, and repeats that for each RPC handler. Walking
//! openraft's types this way takes minutes in the `node` crate, whereas a trait object needs no proof.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use types::{NodeId, Request};

use crate::log::LogScrubber;
use crate::member::LocalMember;
use crate::raft::{Change, RequestResult};
use crate::read::ReadBatcher;
use crate::state::StateStore;
use crate::{ConsensusError, Status};

type Pending<'a, T> = BoxFuture<'a, Result<T, ConsensusError>>;

/// The operations behind [`crate::Handle`], which documents them.
pub(crate) trait DynMember: Send + Sync {
    fn store(&self) -> &StateStore;
    fn log_scrubber(&self) -> &LogScrubber;
    fn status(&self) -> Status;
    fn is_leader(&self) -> bool;
    fn rollback(&self) -> Option<crate::Rollback>;
    fn propose(&self, requests: Vec<Request>) -> Pending<'_, Vec<RequestResult>>;
    fn try_read_leased(&self) -> bool;
    /// Waits until this node has applied the read index of the next round of `reads`.
    fn wait_readable<'a>(&'a self, reads: &'a ReadBatcher) -> Pending<'a, ()>;
    fn wait_applied(&self, index: u64) -> Pending<'_, ()>;
    fn wait_status<'a>(&'a self, condition: &'a mut (dyn FnMut(&Status) -> bool + Send)) -> Pending<'a, Status>;
    fn initialize(&self) -> Pending<'_, ()>;
    fn change(&self, change: Change) -> Pending<'_, ()>;
    fn transfer_leadership(&self, deadline: Duration) -> Pending<'_, ()>;
    fn serve(&self, message: Bytes) -> Pending<'_, Bytes>;
    fn sync_commit_hint(&self) -> BoxFuture<'_, ()>;
    fn take_diverged(&self) -> BoxFuture<'_, Vec<NodeId>>;
    fn expel(&self, node: NodeId) -> BoxFuture<'_, ()>;
    fn stop(&self, deadline: Duration) -> Pending<'_, ()>;
}

impl DynMember for LocalMember {
    fn store(&self) -> &StateStore {
        &self.store
    }

    fn log_scrubber(&self) -> &LogScrubber {
        &self.log_scrubber
    }

    fn status(&self) -> Status {
        self.status()
    }

    fn rollback(&self) -> Option<crate::Rollback> {
        *self.rollback.lock()
    }

    fn is_leader(&self) -> bool {
        self.is_leader()
    }

    fn propose(&self, requests: Vec<Request>) -> Pending<'_, Vec<RequestResult>> {
        self.propose(requests).boxed()
    }

    fn try_read_leased(&self) -> bool {
        self.try_read_leased()
    }

    fn wait_readable<'a>(&'a self, reads: &'a ReadBatcher) -> Pending<'a, ()> {
        let waited = self.options.timing.request_deadline;
        let applied = async move {
            let index = reads.join().await;
            self.check_running()?;
            self.wait_applied(index.map_err(|rejection| self.failure(rejection, waited))?).await
        };
        async move { self.clock.timeout(waited, applied).await.unwrap_or_else(|_| Err(self.timeout_error())) }.boxed()
    }

    fn wait_applied(&self, index: u64) -> Pending<'_, ()> {
        self.wait_applied(index).boxed()
    }

    fn wait_status<'a>(&'a self, condition: &'a mut (dyn FnMut(&Status) -> bool + Send)) -> Pending<'a, Status> {
        self.wait_status(condition).boxed()
    }

    fn initialize(&self) -> Pending<'_, ()> {
        self.initialize().boxed()
    }

    fn change(&self, change: Change) -> Pending<'_, ()> {
        self.change(change).boxed()
    }

    fn transfer_leadership(&self, deadline: Duration) -> Pending<'_, ()> {
        self.transfer_leadership(deadline).boxed()
    }

    fn serve(&self, message: Bytes) -> Pending<'_, Bytes> {
        self.serve(message).boxed()
    }

    fn sync_commit_hint(&self) -> BoxFuture<'_, ()> {
        self.sync_commit_hint().boxed()
    }

    fn take_diverged(&self) -> BoxFuture<'_, Vec<NodeId>> {
        self.take_diverged().boxed()
    }

    fn expel(&self, node: NodeId) -> BoxFuture<'_, ()> {
        self.expel(node).boxed()
    }

    fn stop(&self, deadline: Duration) -> Pending<'_, ()> {
        self.stop(deadline).boxed()
    }
}
