//! A scripted holder of directory leases.

use std::cell::Cell;
use std::rc::Rc;

use client::{Client, FilePath, LastLink, Options, Session};
use sim::cluster::{Cluster, Runtime};
use types::{Change, LeaseMode, Lin, Lock, LockKind, LockMode, LockRange, LogPosition, Outcome, Timestamp};

/// A session of node 1's admin socket.
pub struct Holder {
    session: Rc<Session>,
    position: LogPosition,
    runtime: Runtime,
}

impl Holder {
    pub fn new(cluster: &mut Cluster) -> Self {
        let runtime = Runtime::on(cluster.node(1).machine());
        let endpoints = vec![wire::Endpoint::Unix(cluster.node(1).socket())];
        let options = runtime.block_on(async { Options::new(endpoints, runtime::Tasks::new("test")) });
        let client = runtime.block_on(Client::connect(options)).unwrap();
        let session = runtime.block_on(client.open_session("scripted holder")).unwrap();
        client.read_as(session.id());
        Self { session: Rc::new(session), position: LogPosition::default(), runtime }
    }

    pub fn lin(&self, path: &'static str) -> Lin {
        let path = FilePath::new(path).unwrap();
        self.runtime.block_on(self.session.client().resolve(&path, LastLink::Keep, None)).unwrap().lin
    }

    /// Acquires an exclusive lease.
    pub fn lease(&mut self, directory: Lin) {
        let granted = self.log(Change::AcquireLeases { directories: vec![directory], mode: LeaseMode::Exclusive });
        assert_eq!(granted, Outcome::Leases(vec![directory]));
    }

    /// Gets an allowance, as a mount does before it logs a change.
    pub fn get_allowance(&self) {
        let response = self.runtime.block_on(self.session.request_allowance(1, None)).unwrap();
        assert!(response.grant.unwrap().open);
    }

    /// Takes an exclusive `flock`.
    pub fn lock(&self, lin: Lin) {
        let lock = Lock { kind: LockKind::Whole, owner: 1, range: LockRange::ALL, mode: LockMode::Exclusive };
        self.runtime.block_on(self.session.execute(vec![Change::Lock { lin, lock }])).unwrap().remove(0).unwrap();
    }

    /// Runs `action`, which must cause a recall or a flush request. Only then is `buffered` sent.
    pub fn while_buffering<T>(&mut self, buffered: Change, action: impl FnOnce() -> T) -> T {
        let session = Rc::clone(&self.session);
        let mut position = self.position;
        let is_finished = Rc::new(Cell::new(false));
        let must_stop = Rc::clone(&is_finished);
        let answering = self.runtime.spawn(async move {
            let mut buffered = Some(buffered);
            while !must_stop.get() {
                let recalls = session.poll_recalls().await.unwrap().recalls;
                if !recalls.is_empty() {
                    for change in buffered.take().into_iter().chain([Change::ReleaseLeases { recalls }]) {
                        let results = session.apply_logged(position, vec![(Timestamp::default(), change)]).await;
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

    pub fn log(&mut self, change: Change) -> Outcome {
        let results = self.session.apply_logged(self.position, vec![(Timestamp::default(), change)]);
        self.position.index += 1;
        self.runtime.block_on(results).unwrap().remove(0).unwrap()
    }
}
