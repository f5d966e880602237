//! Runs openraft's storage conformance suite against the log and the state machine.

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use runtime::{Clock, Files, Tasks};
use tempfile::TempDir;
use types::NodeId;

use crate::apply::StateMachine;
use crate::log::{LogDir, LogOptions, LogStore};
use crate::metrics::{LogMetrics, Metrics};
use crate::raft::TypeConfig;
use crate::snapshot::SnapshotCache;
use crate::state::StateStore;

/// Creates a log and state machine in a temporary directory, with tiny segments so that most tests span several.
pub(crate) struct TestStores;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for TestStores {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::real();
        let clock = Clock::real();
        let registry = runtime::Metrics::new();
        let options = LogOptions {
            node: NodeId(1),
            segment_bytes: 200,
            files: files.clone(),
            clock: clock.clone(),
            tasks: Tasks::new("suite"),
            metrics: LogMetrics::new(&registry),
        };
        let parts = LogDir::new(dir.path());
        parts.create(&files, options.node, options.segment_bytes).unwrap();
        let log = LogStore::open(&parts, options).unwrap();
        let store = StateStore::open(&files, &dir.path().join("state")).unwrap();
        let cache = SnapshotCache::new(clock.clone());
        let metrics = Metrics::new(&registry);
        let machine = StateMachine::new(store, cache, clock, metrics).unwrap();
        Ok((dir, log, machine))
    }
}

#[tokio::test]
async fn passes_openraft_conformance_suite() {
    Suite::test_all(TestStores).await.unwrap();
}
