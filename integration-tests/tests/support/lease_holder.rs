//! Connects a [`Holder`] to a real cluster, and answers recalls while a command runs.

use std::sync::Arc;

use client::{Client, Options};
use testkit::cluster::Cluster;
use tokio::runtime::Runtime;
use types::{Change, LogPosition};

use super::Holder;

impl Holder {
    pub fn new(cluster: &mut Cluster) -> Self {
        let runtime = Runtime::new().unwrap();
        let options = Options::new(vec![wire::Endpoint::Unix(cluster.node(1).socket())], runtime::Tasks::new("test"));
        let client = runtime.block_on(Client::connect(options)).unwrap();
        let session = runtime.block_on(client.open_session("scripted holder")).unwrap();
        client.read_as(session.id());
        Self { session: Arc::new(session), position: LogPosition::default(), runtime }
    }

    /// Runs `action`, which must cause a recall or a flush request. Only then is `buffered` sent.
    pub fn while_buffering<T: Send>(&mut self, buffered: Change, action: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let action = scope.spawn(action);
            let mut buffered = Some(buffered);
            while !action.is_finished() {
                let recalls = self.runtime.block_on(self.session.poll_recalls()).unwrap().recalls;
                if !recalls.is_empty() {
                    for change in buffered.take().into_iter().chain([Change::ReleaseLeases { recalls }]) {
                        self.log(change);
                    }
                }
            }
            let result = action.join().unwrap();
            assert_eq!(buffered, None, "the holder was not asked for its changes");
            result
        })
    }
}
