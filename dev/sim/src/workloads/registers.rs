//! Concurrent reads and writes of registers, which are extended attributes of directories.
//!
//! Each node has a client that never fails over, so that a partitioned node is asked too. Further clients fail over, so that writes
//! are retried on other nodes. All move on to the next register from time to time, which keeps each history short enough to check.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::bail;
use client::{Client, ClientError, Options, Parts, Session};
use futures::future::join_all;
use runtime::{Clock, Seed, Tasks};
use types::{Change, Create, ErrorKind, FileKind, Lin, NewInode, Outcome, XattrMode};
use wire::{Endpoint, ErrorCode};

use super::name;
use crate::checkers::linearizable::{self, Operation};
use crate::{Failure, Process, Run, Workload};

const CHECKER: &str = "linearizable";
const ATTRIBUTE: &[u8] = b"user.value";
const FAILOVER_CLIENTS: usize = 2;
const REGISTERS: usize = 16;
const OPERATIONS_PER_REGISTER: usize = 200;
const PAUSE_MS_MAX: u64 = 800;
/// Outlasts an election.
const TIMEOUT: Duration = Duration::from_secs(5);
const CALL_LIMIT: Duration = Duration::from_secs(120);
/// Stands for a missing register or a garbled value, so that the check fails.
const NEVER_WRITTEN: u64 = u64::MAX;

/// Checks that changes of the namespace are linearizable.
#[derive(Default)]
pub struct Registers {
    started: Option<Started>,
}

struct Started {
    shared: Rc<Shared>,
    clients: Process<()>,
}

struct Shared {
    run: Run,
    seed: Seed,
    registers: Vec<Register>,
    last_value: Cell<u64>,
    /// How many writes have succeeded.
    acknowledged: Cell<u64>,
}

struct Register {
    lin: Lin,
    history: RefCell<Vec<Operation>>,
}

impl Workload for Registers {
    fn start(&mut self, run: &Run) -> Result<(), Failure> {
        let registers = run.ask(CHECKER, 0, CALL_LIMIT, create_registers)?;
        let seed = run.world.seed("registers");
        let shared =
            Rc::new(Shared { run: run.clone(), seed, registers, last_value: Cell::new(0), acknowledged: Cell::new(0) });
        let count = run.nodes.count();
        let pinned = (0..count).map(|node| run.endpoints([node]));
        let endpoints: Vec<_> = pinned.chain((0..FAILOVER_CLIENTS).map(|_| run.endpoints(0..count))).collect();
        let state = Rc::clone(&shared);
        let clients = run.world.spawn(&run.add_client_machine("registers"), &[], async move {
            join_all(endpoints.iter().enumerate().map(|(number, endpoints)| state.client(number, endpoints))).await;
        });
        self.started = Some(Started { shared, clients });
        Ok(())
    }

    fn check(&mut self, run: &Run) -> Result<(), Failure> {
        let Started { shared, clients } = self.started.take().expect("the workload has started");
        // Otherwise a run in which every operation has failed would pass.
        let acknowledged = shared.acknowledged.get();
        let has_written = || shared.acknowledged.get() > acknowledged || !clients.is_running();
        run.world.advance_until("a write to a register", CALL_LIMIT, has_written)?;
        clients.kill(|| ());
        let state = Rc::clone(&shared);
        // Finds the loss of a register's last write.
        run.ask(CHECKER, run.any_node(), CALL_LIMIT, move |client| async move {
            for register in &state.registers {
                Box::pin(state.read(usize::MAX, &client, register)).await?;
            }
            Ok(())
        })?;
        let mut registers = shared.registers.iter().enumerate();
        registers.try_for_each(|(number, register)| linearizable::check(&run.world, number, &register.history.borrow()))
    }

    /// Directories have no blocks.
    fn remove_data(&mut self, _run: &Run) -> Result<bool, Failure> {
        Ok(true)
    }
}

async fn create_registers(client: Client) -> anyhow::Result<Vec<Register>> {
    let session = client.open_session("registers").await?;
    let parent = Box::pin(create_directory(&session, Lin::ROOT, "registers")).await?;
    let mut registers = Vec::new();
    for number in 0..REGISTERS {
        let lin = Box::pin(create_directory(&session, parent, &number.to_string())).await?;
        registers.push(Register { lin, history: RefCell::default() });
    }
    session.close().await?;
    Ok(registers)
}

async fn create_directory(session: &Session, parent: Lin, text: &str) -> anyhow::Result<Lin> {
    let create = Create::new(parent, name(text), NewInode::new(FileKind::Directory, 0o755));
    match session.execute_one("create a directory", Change::Create(create)).await? {
        Outcome::Inode(attributes) => Ok(attributes.lin),
        other => bail!("expected an inode, got {other:?}"),
    }
}

impl Shared {
    async fn client(&self, number: usize, endpoints: &[Endpoint]) {
        let clock = Clock::real();
        let mut session = None;
        let has_room = |register: &&Register| register.history.borrow().len() < OPERATIONS_PER_REGISTER;
        while let Some(register) = self.registers.iter().find(has_room) {
            // Failures are expected, and those that matter are in the history.
            let outcome = clock.timeout(TIMEOUT, Box::pin(self.step(number, endpoints, &mut session, register))).await;
            if matches!(outcome, Ok(Err(error)) if error.code() == ErrorCode::NoSession) {
                session = None;
            }
            self.run.think(Duration::from_millis(1 + self.seed.below(PAUSE_MS_MAX))).await;
        }
    }

    async fn step(
        &self,
        client: usize,
        endpoints: &[Endpoint],
        session: &mut Option<Session>,
        register: &Register,
    ) -> Result<(), ClientError> {
        let session = match session {
            Some(session) => session,
            None => {
                let options = Options::new(endpoints.to_vec(), Tasks::new("registers"));
                session.insert(Box::pin(Client::connect(options)).await?.open_session("registers").await?)
            }
        };
        if self.seed.below(3) == 0 {
            Box::pin(self.write(client, session, register)).await
        } else {
            Box::pin(self.read(client, session.client(), register)).await
        }
    }

    async fn write(&self, client: usize, session: &Session, register: &Register) -> Result<(), ClientError> {
        let value = self.last_value.get() + 1;
        self.last_value.set(value);
        // Recorded first, because the write may be cancelled.
        let index = register.history.borrow().len();
        let write = Operation { client, is_write: true, value, called_us: self.now_us(), returned_us: None };
        register.history.borrow_mut().push(write);
        let text = value.to_string().into();
        let change = Change::SetXattr { lin: register.lin, name: ATTRIBUTE.into(), value: text, mode: XattrMode::Any };
        session.execute_one("write a register", change).await?;
        register.history.borrow_mut().get_mut(index).expect("histories only grow").returned_us = Some(self.now_us());
        self.acknowledged.set(self.acknowledged.get() + 1);
        Ok(())
    }

    async fn read(&self, client: usize, connection: &Client, register: &Register) -> Result<(), ClientError> {
        let called_us = self.now_us();
        let parse = |value: &[u8]| String::from_utf8_lossy(value).parse::<u64>().unwrap_or(NEVER_WRITTEN);
        let value = match connection.describe(register.lin, Parts { xattrs: true, content: false }, None).await {
            Ok(inode) => inode.xattrs.first().map_or(0, |(_, value)| parse(value)),
            Err(error) if error.kind() == ErrorKind::NotFound => NEVER_WRITTEN,
            Err(error) => return Err(error),
        };
        let read = Operation { client, is_write: false, value, called_us, returned_us: Some(self.now_us()) };
        register.history.borrow_mut().push(read);
        Ok(())
    }

    /// Events of one step have the same time, so the checker takes them to be concurrent.
    fn now_us(&self) -> u64 {
        u64::try_from(self.run.world.now().as_micros()).unwrap_or(u64::MAX)
    }
}
