//! openraft's own suite over our log and our state store.

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use runtime::{Clock, Files, Tasks};
use tempfile::TempDir;
use types::NodeId;

use crate::log::{LogDir, LogOptions, LogStore};
use crate::metrics::{LogMetrics, Metrics};
use crate::progress::Progress;
use crate::raft_types::Group;
use crate::state::{Machine, Shelf, Stores};

/// Makes a log and a state store in a new directory; the segments are so short that most tests need several.
pub(crate) struct Builder;

impl StoreBuilder<Group, LogStore, Machine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, Machine), StorageError<Group>> {
        let dir = tempfile::tempdir().expect("a directory");
        let (files, clock, registry) = (Files::real(), Clock::real(), runtime::Metrics::new());
        let options = LogOptions {
            node: NodeId(1),
            segment_bytes: 200,
            files: files.clone(),
            clock: clock.clone(),
            tasks: Tasks::new("suite"),
            metrics: LogMetrics::new(&registry),
        };
        let parts = LogDir::new(dir.path());
        parts.create(&files, options.node, options.segment_bytes).expect("an empty log");
        let log = LogStore::open(&parts, options).expect("a log");
        let stores = Stores::open(&files, &dir.path().join("state")).expect("a state store");
        let (shelf, metrics) = (Shelf::new(clock.clone()), Metrics::new(&registry));
        let machine = Machine::new(stores, shelf, clock, metrics, Progress::default()).expect("it is new");
        Ok((dir, log, machine))
    }
}

#[tokio::test]
async fn log_and_state_store_pass_the_conformance_suite_of_openraft() {
    Suite::test_all(Builder).await.expect("the suite passes");
}
