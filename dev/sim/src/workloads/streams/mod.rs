//! Large writes and reads by a mount and by a node's own server, beside a client that lies about its puts.
//!
//! A node is killed or paused while it forwards. In some runs a node is distant, the mount reaches only one node, or its export
//! becomes read-only. Every write that was accepted must be readable afterwards, and on three nodes' disks. No lie may be published.

mod liar;
mod network;
mod writer;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use client::Client;
use runtime::{Clock, Seed};
use types::{ErrorKind, Lin, Name};

use self::liar::Liar;
use self::network::{ForwarderFault, Topology};
use self::writer::Writer;
use super::name;
use super::operator::Operator;
use crate::checkers::consistent;
use crate::checkers::replicas::{SAMPLE_BYTES, STRIDE, found};
use crate::{Failure, Process, Run, Workload};

const CHECKER: &str = "streams";
/// The export, and its directory in the root.
const EXPORT: &str = "streams";
const REPLICAS: usize = 3;
/// The disks are searched for a sample of each this many bytes of a file. That is the length of the shortest block.
const PROBE_DISTANCE: usize = 256 << 10;
/// The latest time at which the export becomes read-only, from the start of the writes.
const READ_ONLY_MS_MAX: u64 = 3000;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A mount that reaches only a distant follower takes about 6 s for each of up to 38 writes, since it must renew its allowance for each.
const LIMIT: Duration = Duration::from_secs(600);

/// What the clients have been promised. It outlives their processes.
#[derive(Default)]
struct Promises {
    /// The content that each file must have, by its path from the root.
    files: RefCell<BTreeMap<String, Rc<[u8]>>>,
    /// The paths of the files that were created with a false claim, and must not exist.
    lies: RefCell<Vec<String>>,
    /// Whether a command to make the export read-only has been started.
    may_be_read_only: Cell<bool>,
    is_mount_writing: Cell<bool>,
    should_stop: Cell<bool>,
}

/// Checks that streams are durable and verified, whichever way their blocks take.
pub(crate) struct Streams {
    seed: Seed,
    operator: Operator,
    promises: Rc<Promises>,
    clients: Vec<Process<anyhow::Result<()>>>,
    topology: Option<Topology>,
    forwarder: ForwarderFault,
    read_only_at: Option<Duration>,
}

impl Streams {
    pub(crate) fn new(run: &Run) -> Self {
        Self {
            seed: run.world.seed("stream workload"),
            operator: Operator::new(run, "streams", Duration::ZERO),
            promises: Rc::default(),
            clients: Vec::new(),
            topology: None,
            forwarder: ForwarderFault::default(),
            read_only_at: None,
        }
    }

    /// Looks for samples of all files in the segments of each node, which trusts no index and no acknowledgement.
    fn check_replicas(&self, run: &Run) -> Result<(), Failure> {
        let files = self.promises.files.borrow();
        let mut samples = BTreeMap::new();
        let mut probes = Vec::new();
        for (path, content) in files.iter() {
            for (index, part) in content.chunks_exact(PROBE_DISTANCE).enumerate() {
                // A block or a frame may end anywhere, and leaves at least one stride of these samples intact.
                let windows = part.windows(SAMPLE_BYTES).take(3 * STRIDE);
                samples.extend(windows.map(|sample| (sample.to_vec(), probes.len() as u64)));
                probes.push(format!("{path} at offset {}", index * PROBE_DISTANCE));
            }
        }
        let nodes: Vec<_> = (0..run.nodes.count()).map(|node| found(&run.segments(node), &samples)).collect();
        for (number, probe) in (0_u64..).zip(probes) {
            let count = nodes.iter().filter(|held| held.contains(&number)).count();
            if count < REPLICAS {
                return Err(Failure::new(CHECKER, format!("{probe} has {count} of {REPLICAS} replicas")));
            }
        }
        Ok(())
    }
}

impl Workload for Streams {
    fn start(&mut self, run: &Run) -> Result<(), Failure> {
        self.operator.require(&format!("export create {EXPORT} /{EXPORT} --no-root-squash"))?;
        let machine = run.add_client_machine("mount");
        let liar_machine = run.add_client_machine("liar");
        let topology = Topology::draw(run, &self.seed, &machine);
        let writer = |label| Writer::new(run, &self.promises, label);
        self.clients.push(run.world.spawn(&machine, &[], writer("mount").mount(topology.first_node())));
        if self.seed.below(2) == 0 {
            let node = run.any_node();
            self.clients.push(run.world.spawn(run.nodes.machine(node), &[], writer("server").serve(node)));
        }
        self.clients.push(run.world.spawn(&liar_machine, &[], Liar::new(run, &self.promises).run()));
        self.topology = Some(topology);
        if self.seed.below(3) == 0 {
            self.read_only_at = Some(run.world.now() + Duration::from_millis(self.seed.below(READ_ONLY_MS_MAX)));
        }
        Ok(())
    }

    fn tick(&mut self, run: &Run) -> Result<(), Failure> {
        self.forwarder.tick(run, &self.seed);
        // The mount must have begun to write, or it could not even create its directory.
        let is_writing = self.promises.is_mount_writing.get();
        if self.read_only_at.take_if(|due| is_writing && *due <= run.world.now()).is_some() {
            self.promises.may_be_read_only.set(true);
            self.operator.begin(&format!("export update {EXPORT} --read-only"), &[]);
        }
        if let Some(Ok(_)) = self.operator.poll() {
            run.world.count("read-only-export");
        }
        Ok(())
    }

    fn heal(&mut self, run: &Run) {
        self.promises.should_stop.set(true);
        self.forwarder.heal(run);
        self.operator.interrupt();
    }

    fn check(&mut self, run: &Run) -> Result<(), Failure> {
        // The streams must end even though a node is still distant, or out of the mount's reach.
        run.world.advance_until("the streams to end", LIMIT, || !self.clients.iter().any(Process::is_running))?;
        for client in &self.clients {
            let result = client.try_result().context("it has no result").flatten();
            result.map_err(|error| Failure::new(CHECKER, format!("{}: {error:#}", client.name())))?;
        }
        if let Some(topology) = self.topology.take() {
            topology.heal(run);
        }
        consistent::converge(run)?;
        run.ask(CHECKER, run.any_node(), LIMIT, await_repair)?;
        let promises = Rc::clone(&self.promises);
        run.ask(CHECKER, run.any_node(), LIMIT, move |client| check_files(client, promises))?;
        self.check_replicas(run)
    }
}

/// Waits until no replica is recorded as missing. A cluster counts as healthy while the repair is only a little behind.
async fn await_repair(client: Client) -> anyhow::Result<()> {
    while client.status().await?.nodes.iter().any(|node| node.missing_replicas > 0) {
        Clock::real().sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn check_files(client: Client, promises: Rc<Promises>) -> anyhow::Result<()> {
    let files = promises.files.borrow().clone();
    for (path, promised) in files {
        let content = Box::pin(read(&client, &path)).await?.with_context(|| format!("{path} is missing"))?;
        ensure!(
            *content == *promised,
            "{path} has {} bytes that differ from the {} accepted",
            content.len(),
            promised.len()
        );
    }
    for path in promises.lies.take() {
        ensure!(Box::pin(find(&client, &path)).await?.is_none(), "{path} was published with a false claim");
    }
    Ok(())
}

/// Looks up a path that starts at the client's root directory.
async fn find(client: &Client, path: &str) -> anyhow::Result<Option<Lin>> {
    let names: Vec<Name> = path.split('/').map(name).collect();
    match client.lookup(client.root_directory(), &names, None).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        steps => Ok(steps?.last().map(|file| file.lin)),
    }
}

/// Returns the content of a file, past any cache, or `None` if it does not exist.
async fn read(client: &Client, path: &str) -> anyhow::Result<Option<Vec<u8>>> {
    let Some(lin) = find(client, path).await? else { return Ok(None) };
    let mut reader = client.read_file(lin, None).await?;
    let mut content = Vec::new();
    while let Some(piece) = reader.next().await? {
        ensure!(piece.offset == content.len() as u64, "{path} has a hole at offset {}", content.len());
        content.extend_from_slice(&piece.bytes);
    }
    Ok(Some(content))
}
