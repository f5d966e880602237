//! Connects a [`Holder`] to a simulated cluster, and answers recalls while a command runs.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use client::{Client, Options};
use sim::cluster::{Cluster, Runtime};
use types::{Change, LogPosition, Timestamp};

use super::Holder;

impl Holder {
    pub fn new(cluster: &mut Cluster) -> Self {
        let runtime = Runtime::on(cluster.node(1).machine());
        let endpoints = vec![wire::Endpoint::Unix(cluster.node(1).socket())];
        let options = runtime.block_on(async { Options::new(endpoints, runtime::Tasks::new("test")) });
        let client = runtime.block_on(Client::connect(options)).unwrap();
        let session = runtime.block_on(client.open_session("scripted holder")).unwrap();
        client.read_as(session.id());
        Self { session: Arc::new(session), position: LogPosition::default(), runtime }
    }

    /// Runs `action`, which must cause a recall or a flush request. Only then is `buffered` sent.
    pub fn while_buffering<T>(&mut self, buffered: Change, action: impl FnOnce() -> T) -> T {
        let session = Arc::clone(&self.session);
        let mut position = self.position;
        let is_finished = Rc::new(Cell::new(false));
        let must_stop = Rc::clone(&is_finished);
        let answering = self.runtime.spawn(async move {
            let mut buffered = Some(buffered);
            while !must_stop.get() {
                let recalls = session.poll_recalls().await.unwrap().recalls;
                if !recalls.is_empty() {
                    for change in buffered.take().into_iter().chain([Change::ReleaseLeases { recalls }]) {
                        let results =
                            session.apply_logged(Vec::new(), position, vec![(Timestamp::default(), change)]).await;
                        results.unwrap().remove(0).unwrap();
                        position.index += 1;
                    }
                }
            }
            assert_eq!(buffered, None, "the holder was not asked for its changes");
            position
        });
        let result = action();
        is_finished.set(true);
        self.position = self.runtime.block_on(answering).unwrap();
        result
    }
}
