//! Concurrent reads and writes of registers, for a linearizability check while the cluster suffers faults.
//!
//! A register is an extended attribute of a directory. Each node has a client that never fails over, so that a
//! partitioned node is asked too. Further clients fail over, so that writes are retried on other nodes. All move on to
//! a new register from time to time, which keeps each history short enough to check.

mod history;

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, Parts, Session};
use futures::future::{join, join_all};
use runtime::{Clock, Seed, Tasks};
use serde::Serialize;
use tokio::time::Instant;
use types::{Change, Lin, XattrMode};

use self::history::{Operation, is_linearizable};
use crate::holdfast::{connect, create_directory};

const ATTRIBUTE: &[u8] = b"user.value";
const FAILOVER_CLIENTS: usize = 2;
const OPERATIONS_PER_REGISTER: usize = 300;
/// The longest pause between two operations of a client, in milliseconds.
const PAUSE_MS_MAX: u64 = 800;
/// Outlasts an election.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The result of a run.
#[derive(Serialize)]
pub struct Verdict {
    reads: usize,
    writes: usize,
    /// Writes with an unknown outcome.
    failed_writes: usize,
    registers: usize,
    /// The histories that are not linearizable.
    violations: Vec<Vec<Operation>>,
}

struct Register {
    lin: Lin,
    history: Vec<Operation>,
}

struct Run<'a> {
    clock: &'a Clock,
    seed: &'a Seed,
    tasks: &'a Tasks,
    started: Instant,
    registers: RefCell<Vec<Register>>,
    last_value: Cell<u64>,
    is_over: Cell<bool>,
}

/// Runs the clients until standard input ends, when the cluster must be available, and checks the histories.
pub async fn run(sockets: &[PathBuf], clock: &Clock, seed: &Seed, tasks: &Tasks) -> Result<Verdict> {
    let (registers, last_value, is_over) = Default::default();
    let run = Run { clock, seed, tasks, started: clock.now(), registers, last_value, is_over };
    let session = connect(sockets.iter(), tasks).await?.open_session("registers").await?;
    let parent = create_directory(&session, Lin::ROOT, &format!("registers-{}", seed.uuid())).await?;
    run.add_register(&session, parent).await?;
    let nodes = sockets.chunks(1).chain(std::iter::repeat_n(sockets, FAILOVER_CLIENTS));
    let clients = join_all(nodes.enumerate().map(|(number, sockets)| run.client(number, sockets, parent)));
    let input = async {
        let _read = runtime::blocking(|| std::io::read_to_string(std::io::stdin())).await;
        run.is_over.set(true);
    };
    let (clients, ()) = join(clients, input).await;
    // Finds the loss of a register's last write.
    let count = run.registers.borrow().len();
    for register in 0..count {
        run.read(clients.len(), session.client(), register).await.context("final read")?;
    }
    Ok(verdict(run.registers.into_inner()))
}

fn verdict(registers: Vec<Register>) -> Verdict {
    let all = || registers.iter().flat_map(|register| &register.history);
    let failed_writes = all().filter(|operation| operation.returned_us.is_none()).count();
    let reads = all().filter(|operation| !operation.is_write).count();
    let writes = all().count() - reads - failed_writes;
    let count = registers.len();
    let histories = registers.into_iter().map(|register| register.history);
    let violations = histories.filter(|history| !is_linearizable(history)).collect();
    Verdict { reads, writes, failed_writes, registers: count, violations }
}

impl Run<'_> {
    async fn client(&self, number: usize, sockets: &[PathBuf], parent: Lin) {
        let mut session = None;
        while !self.is_over.get() {
            self.clock.sleep(Duration::from_millis(self.seed.below(PAUSE_MS_MAX))).await;
            // Failures are expected, and those that matter are in the history.
            let _outcome =
                self.clock.timeout(TIMEOUT, Box::pin(self.step(number, sockets, &mut session, parent))).await;
        }
    }

    async fn step(&self, client: usize, sockets: &[PathBuf], session: &mut Option<Session>, parent: Lin) -> Result<()> {
        let session = match session {
            Some(session) => session,
            None => session.insert(connect(sockets.iter(), self.tasks).await?.open_session("registers").await?),
        };
        let current = self.registers.borrow().len() - 1;
        if self.with(current, |register| register.history.len()) >= OPERATIONS_PER_REGISTER {
            self.add_register(session, parent).await
        } else if self.seed.below(3) == 0 {
            self.write(client, session, current).await
        } else {
            self.read(client, session.client(), current).await
        }
    }

    async fn add_register(&self, session: &Session, parent: Lin) -> Result<()> {
        let lin = create_directory(session, parent, &self.seed.uuid().to_string()).await?;
        self.registers.borrow_mut().push(Register { lin, history: Vec::new() });
        Ok(())
    }

    async fn write(&self, client: usize, session: &Session, register: usize) -> Result<()> {
        let value = self.last_value.get() + 1;
        self.last_value.set(value);
        // Recorded first, because the write may be cancelled.
        let (lin, index) = self.with(register, |register| {
            let called_us = self.now_us();
            register.history.push(Operation { client, is_write: true, value, called_us, returned_us: None });
            (register.lin, register.history.len() - 1)
        });
        let change =
            Change::SetXattr { lin, name: ATTRIBUTE.into(), value: value.to_string().into(), mode: XattrMode::Any };
        session.execute_one("write a register", change).await?;
        self.with(register, |register| {
            register.history.get_mut(index).expect("histories only grow").returned_us = Some(self.now_us());
        });
        Ok(())
    }

    async fn read(&self, client: usize, connection: &Client, register: usize) -> Result<()> {
        let lin = self.with(register, |register| register.lin);
        let called_us = self.now_us();
        let value = match connection.describe(lin, Parts { xattrs: true, content: false }, None).await {
            Ok(inode) => inode.xattrs.first().map_or(0, |(_, value)| parse(value)),
            Err(error) if error.kind() == types::ErrorKind::NotFound => NEVER_WRITTEN,
            Err(error) => return Err(error.into()),
        };
        let read = Operation { client, is_write: false, value, called_us, returned_us: Some(self.now_us()) };
        self.with(register, |register| register.history.push(read));
        Ok(())
    }

    fn with<T>(&self, register: usize, access: impl FnOnce(&mut Register) -> T) -> T {
        access(self.registers.borrow_mut().get_mut(register).expect("registers are never removed"))
    }

    fn now_us(&self) -> u64 {
        u64::try_from((self.clock.now() - self.started).as_micros()).unwrap_or(u64::MAX)
    }
}

/// Stands for a missing register or a garbled value, so that the check fails.
const NEVER_WRITTEN: u64 = u64::MAX;

fn parse(value: &[u8]) -> u64 {
    String::from_utf8_lossy(value).parse().unwrap_or(NEVER_WRITTEN)
}
