//! Real nodes, each on a machine of its own.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use client::{Client, ClientError};
use node::Exit;
use runtime::{Clock, Shutdown, Tasks};
use testkit::cluster::interface::{self, CONSOLE_OFF};
use wire::{Endpoint, v1};

use crate::{Failure, Machine, Process, World};

/// The virtual time that forming a cluster or stopping a node may take.
const DEADLINE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The nodes of a cluster, by index from 0. Clones share them. Node 0 and its machine are named `n1`.
///
/// Each keeps `holdfastd.toml`, `data`, `volume` and `admin.sock` in its machine's directory. A node that exits in order to
/// repair itself is started again. Any other exit is final, and [`Nodes::failure`] reports it if it was an error.
#[derive(Clone)]
pub struct Nodes {
    world: World,
    nodes: Rc<[Node]>,
}

struct Node {
    machine: Machine,
    variables: RefCell<Vec<(String, String)>>,
    running: RefCell<Option<Running>>,
    started: Cell<Duration>,
    failure: RefCell<Option<Failure>>,
}

impl Node {
    fn new(machine: Machine) -> Self {
        Self {
            machine,
            variables: RefCell::default(),
            running: RefCell::default(),
            started: Cell::default(),
            failure: RefCell::default(),
        }
    }
}

struct Running {
    process: Process<Exit>,
    stop: Shutdown,
}

impl Nodes {
    /// The port for peers and clients.
    pub const PORT: u16 = 7400;

    /// Adds machines and writes their configuration, with the TOML in `tables` appended. Starts nothing.
    ///
    /// `tables` must not contain `[network]`, `[admin]` or `[confinement]`. The console is off unless it has `[console]`.
    pub fn prepare(world: &World, count: usize, tables: &str) -> Self {
        world.record(format_args!("{count} nodes with {tables:?}"));
        Self::prepare_in(world, "", count, tables)
    }

    /// Like [`Nodes::prepare`]. `prefix` is empty or `DIRECTORY/`, and precedes the names of the machines, but not those of the nodes.
    pub(crate) fn prepare_in(world: &World, prefix: &str, count: usize, tables: &str) -> Self {
        let node = |number: usize| Node::new(world.add_machine(&format!("{prefix}n{number}")));
        let nodes = Self { world: world.clone(), nodes: (1..=count).map(node).collect() };
        for index in 0..count {
            let text = configuration(nodes.machine(index), tables);
            std::fs::write(nodes.configuration(index), text).expect("the machine's directory is writable");
        }
        nodes
    }

    /// Adds the machine `name` with the configuration and the variables of a node, and returns it as the only node.
    pub(crate) fn prepare_copy(&self, index: usize, name: &str) -> Self {
        let node = Node { variables: self.node(index).variables.clone(), ..Node::new(self.world.add_machine(name)) };
        let copy = Self { world: self.world.clone(), nodes: Rc::from([node]) };
        std::fs::copy(self.configuration(index), copy.configuration(0)).expect("the machine's directory is writable");
        copy
    }

    /// Replaces text in a node's configuration, which must contain it.
    pub(crate) fn reconfigure(&self, index: usize, old: &str, new: &str) {
        let text = std::fs::read_to_string(self.configuration(index)).expect("the node has a configuration");
        assert!(text.contains(old), "the configuration lacks {old}");
        std::fs::write(self.configuration(index), text.replace(old, new)).expect("the machine's directory is writable");
    }

    /// Returns the number of nodes.
    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns a node's machine.
    pub fn machine(&self, index: usize) -> &Machine {
        &self.node(index).machine
    }

    /// Returns the path of a node's admin socket, which only processes on its machine can reach.
    pub fn socket(&self, index: usize) -> PathBuf {
        self.machine(index).dir().join("admin.sock")
    }

    /// Returns the path of a node's configuration file.
    pub fn configuration(&self, index: usize) -> PathBuf {
        self.machine(index).dir().join("holdfastd.toml")
    }

    /// Returns the `host:port` at which peers and clients reach a node.
    pub fn address(&self, index: usize) -> String {
        format!("{}:{}", self.machine(index).ip(), Self::PORT)
    }

    /// Sets an environment variable for a node's subsequent starts.
    pub fn set_variable(&self, index: usize, name: &str, value: &str) {
        self.node(index).variables.borrow_mut().push((name.to_owned(), value.to_owned()));
    }

    /// Starts all nodes, forms a cluster of them, and waits until each reports that files can be written.
    ///
    /// # Errors
    /// A node has failed or refused, or the cluster was not ready in time.
    pub fn form(&self) -> Result<v1::InitializeResponse, Failure> {
        (0..self.count()).for_each(|index| self.start(index));
        // A cluster starts with an odd number of nodes.
        let founders = self.count() - usize::from(self.count().is_multiple_of(2));
        let bootstrap_expect = u32::try_from(founders).expect("a cluster has few nodes");
        let request = v1::InitializeRequest { bootstrap_expect, admin: "test".to_owned(), labels: None };
        let made = self.call(0, move |client| async move { client.initialize(request).await })?;
        for (index, token) in (1..).zip(made.tokens.clone()) {
            self.call(index, move |client| async move { client.join(token, None).await })?;
        }
        (0..founders).try_for_each(|index| self.wait_until_ready(index))?;
        for index in founders..self.count() {
            let token = self.call(0, |client| async move { client.create_tokens(1).await })?.concat();
            self.call(index, move |client| async move { client.join(token, None).await })?;
            self.wait_until_ready(index)?;
        }
        Ok(made)
    }

    /// Advances the world until a node reports that files can be written.
    ///
    /// # Errors
    /// It has not done so within two minutes.
    pub fn wait_until_ready(&self, index: usize) -> Result<(), Failure> {
        self.call(index, |client| async move {
            while !client.status().await.is_ok_and(|status| status.ready) {
                Clock::real().sleep(POLL_INTERVAL).await;
            }
            Ok(())
        })
    }

    /// Runs `work` with a client of a node's admin socket, as a process on its machine, and waits for it.
    ///
    /// # Errors
    /// `work` has failed or taken more than two minutes. If the node has failed, that is the error.
    pub fn call<T: 'static, F: Future<Output = Result<T, ClientError>> + 'static>(
        &self,
        index: usize,
        work: impl FnOnce(Client) -> F + 'static,
    ) -> Result<T, Failure> {
        let nodes = self.clone();
        let process = self.world.spawn(self.machine(index), &[], async move {
            let result = Box::pin(work(Box::pin(nodes.client(index)).await)).await;
            result.map_err(|error| Failure::new("client", runtime::error_chain(&error)))
        });
        self.world.wait(process, DEADLINE).flatten().map_err(|failure| self.failure(index).unwrap_or(failure))
    }

    /// Connects to a node's admin socket, waiting until it is up. The caller must be a process on that node's machine.
    pub async fn client(&self, index: usize) -> Client {
        let options = client::Options::new(vec![Endpoint::Unix(self.socket(index))], Tasks::new("client"));
        loop {
            if let Ok(client) = Box::pin(Client::connect(options.clone())).await {
                return client;
            }
            Clock::real().sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts a node unless it is running, without waiting for it.
    pub fn start(&self, index: usize) {
        self.start_with(index, &[]);
    }

    /// Like [`Nodes::start`], with further arguments for `holdfastd`.
    pub fn start_with(&self, index: usize, more: &[&str]) {
        if !self.is_running(index) {
            let mut arguments = vec![OsString::from("holdfastd"), "--config".into(), self.configuration(index).into()];
            arguments.extend(more.iter().map(OsString::from));
            self.node(index).started.set(self.world.now());
            self.launch(index, arguments, None);
        }
    }

    /// Shuts a node down, as SIGTERM does, and waits for it.
    ///
    /// # Errors
    /// It has failed, or has not exited within two minutes.
    pub fn stop(&self, index: usize) -> Result<(), Failure> {
        self.with_running(index, |running| running.stop.cancel());
        let what = format!("{} to stop", self.machine(index).name());
        self.world.advance_until(&what, DEADLINE, || !self.is_running(index))?;
        self.failure(index).map_or(Ok(()), Err)
    }

    /// Kills a node; see [`Process::kill`]. `between` also runs if the node is not running.
    pub fn kill(&self, index: usize, between: impl FnOnce()) {
        match self.node(index).running.take() {
            Some(running) => running.process.kill(between),
            None => between(),
        }
    }

    /// Pauses a node, if it is running.
    pub fn pause(&self, index: usize) {
        self.with_running(index, |running| running.process.pause());
    }

    /// Resumes a node, if it is running.
    pub fn resume(&self, index: usize) {
        self.with_running(index, |running| running.process.resume());
    }

    /// Returns whether a node was started, and has neither exited nor been killed.
    pub fn is_running(&self, index: usize) -> bool {
        self.node(index).running.borrow().is_some()
    }

    /// Returns the number of a node's tasks.
    pub(crate) fn task_count(&self, index: usize) -> usize {
        self.node(index).running.borrow().as_ref().map_or(0, |running| running.process.task_count())
    }

    /// Returns the virtual time of a node's last start. A restart in order to repair itself does not count.
    pub(crate) fn started(&self, index: usize) -> Duration {
        self.node(index).started.get()
    }

    /// Returns the error with which a node has exited since its last start.
    pub fn failure(&self, index: usize) -> Option<Failure> {
        self.node(index).failure.borrow().clone()
    }

    /// Returns the log of a node's machine, across all starts.
    pub fn log(&self, index: usize) -> String {
        self.world.trace().log_of(self.machine(index).name())
    }

    fn node(&self, index: usize) -> &Node {
        self.nodes.get(index).expect("the index is that of a node")
    }

    fn with_running(&self, index: usize, action: impl FnOnce(&Running)) {
        if let Some(running) = self.node(index).running.borrow().as_ref() {
            action(running);
        }
    }

    /// `flag` names a variable that is set for this start only.
    fn launch(&self, index: usize, arguments: Vec<OsString>, flag: Option<&str>) {
        let node = self.node(index);
        let configured = node.variables.borrow();
        let mut variables: Vec<_> = configured.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
        variables.extend(flag.map(|name| (name, "1".to_owned())));
        let stop = Shutdown::new();
        let process = self.world.spawn(&node.machine, &variables, node::serve(arguments.clone(), stop.clone()));
        let nodes = self.clone();
        process.on_exit(move || nodes.exited(index, arguments));
        node.failure.replace(None);
        node.running.replace(Some(Running { process, stop }));
    }

    fn exited(&self, index: usize, arguments: Vec<OsString>) {
        let node = self.node(index);
        let reason = match node.running.take().and_then(|running| running.process.try_result()) {
            Some(Exit::Stopped) => return,
            Some(Exit::Restart) => return self.launch(index, arguments, Some(node::RESTART_VARIABLE)),
            Some(Exit::Outdated) => return self.launch(index, arguments, None),
            Some(Exit::Failed { code, message }) => format!("exited with code {code}: {message}"),
            None => "panicked".to_owned(),
        };
        let failure = Failure::new("node", format!("{} {reason}", node.machine.name()));
        self.world.record(format_args!("{}", failure.message));
        node.failure.replace(Some(failure));
    }
}

fn configuration(machine: &Machine, tables: &str) -> String {
    let console = if tables.contains("[console]") { "" } else { CONSOLE_OFF };
    let name = machine.name().rsplit('/').next().unwrap_or_default();
    let (ip, port) = (machine.ip(), Nodes::PORT);
    interface::configuration(name, &format!("0.0.0.0:{port}"), &format!("{ip}:{port}")) + console + tables
}
