//! A scripted holder of directory leases. Each backend adds `new` and `while_buffering`.

use std::sync::Arc;

use client::{FilePath, LastLink, Session};
use types::{Change, LeaseMode, Lin, Lock, LockKind, LockMode, LockRange, LogPosition, Outcome, Timestamp};

use super::Runtime;

/// A session of node 1's admin socket.
pub struct Holder {
    pub session: Arc<Session>,
    pub position: LogPosition,
    pub runtime: Runtime,
}

impl Holder {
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

    pub fn log(&mut self, change: Change) -> Outcome {
        let results = self.session.apply_logged(Vec::new(), self.position, vec![(Timestamp::default(), change)]);
        self.position.index += 1;
        self.runtime.block_on(results).unwrap().remove(0).unwrap()
    }
}
