//! The replicated state of a cluster, without Raft, for tests.

#![expect(clippy::unwrap_used, reason = "a failure of the fixture fails the test")]

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use namespace::{Entry, Store, View};
use parking_lot::Mutex;
use types::{Author, Batch, NodeId, Operation, OperationError, Outcome, Principal, Request, Timestamp};
use wire::RequestId;

use crate::{State, StateError};

/// A state store in a temporary directory, which applies each proposal at once. Node 1 is the leader.
#[derive(Clone)]
pub struct LocalCluster(Arc<Shared>);

struct Shared {
    store: Store,
    index: Mutex<u64>,
    /// The nodes that can neither read nor propose.
    isolated: Mutex<BTreeSet<NodeId>>,
    _dir: tempfile::TempDir,
}

struct Node {
    id: NodeId,
    cluster: LocalCluster,
}

impl Default for LocalCluster {
    fn default() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().join("state")).unwrap();
        Self(Arc::new(Shared { store, index: Mutex::default(), isolated: Mutex::default(), _dir: dir }))
    }
}

impl LocalCluster {
    /// Returns a node's access to the state.
    pub fn state(&self, node: u64) -> Arc<dyn State> {
        Arc::new(Node { id: NodeId(node), cluster: self.clone() })
    }

    /// Returns the current state.
    pub fn view(&self) -> View {
        self.0.store.view().unwrap()
    }

    /// Applies an operation.
    pub fn apply(&self, author: Option<Author>, operation: Operation) -> Result<Outcome, OperationError> {
        let mut index = self.0.index.lock();
        *index += 1;
        let requests = vec![Request { key: None, author, operation }];
        let batch = Some(Batch { proposed_at: Timestamp { seconds: 1_700_000_000, nanoseconds: 0 }, requests });
        let entry = Entry { index: *index, position: Vec::new().into(), membership: None, batch };
        self.0.store.apply(&[entry]).unwrap().remove(0).remove(0)
    }

    /// Returns the actions in the audit log that were not rejected, with their resources, oldest first.
    pub fn audited(&self) -> Vec<String> {
        let records = self.view().audit_log(None, usize::MAX).unwrap().into_iter().rev().map(|(_, record)| record);
        let events = records.filter(|record| record.error.is_none()).map(|record| record.event);
        events.map(|event| format!("{} {}", event.action.name(), event.resource)).collect()
    }

    /// Makes the reads and proposals of a node fail.
    pub fn isolate(&self, node: u64) {
        self.0.isolated.lock().insert(NodeId(node));
    }

    /// Ends the isolation of a node.
    pub fn reconnect(&self, node: u64) {
        self.0.isolated.lock().remove(&NodeId(node));
    }

    /// Returns whether a node is not isolated.
    pub fn is_online(&self, node: NodeId) -> bool {
        !self.0.isolated.lock().contains(&node)
    }
}

impl State for Node {
    fn submit(&self, principal: Option<Principal>, operation: Operation) -> BoxFuture<'_, Result<Outcome, StateError>> {
        Box::pin(async move {
            self.view()?;
            let request_id = RequestId::current().map(|request| request.to_string());
            let author = Author {
                principal: principal.unwrap_or(Principal::Node(self.id)),
                node: self.id,
                request_id,
                origin: None,
            };
            Ok(self.cluster.apply(Some(author), operation)?)
        })
    }

    fn latest(&self) -> BoxFuture<'_, Result<View, StateError>> {
        Box::pin(async move { self.view() })
    }

    fn view(&self) -> Result<View, StateError> {
        if !self.cluster.is_online(self.id) {
            return Err(StateError::Unavailable { source: "isolated".into() });
        }
        Ok(self.cluster.view())
    }

    fn is_leader(&self) -> bool {
        self.id == NodeId(1)
    }
}
