//! The links that a stream crosses.

use std::time::Duration;

use client::{Client, Options};
use runtime::{Clock, Tasks};
use sim::{Machine, Process, Run, World};
use testkit::noise;
use types::{Create, Credentials, FileKind, FileOwner, LeaseMode, Lin, Name, NewInode};
use vfs::{FrontEnd, NewFile, Node, OpenMode, Vfs, WriteMode};
use wire::{Endpoint, Requester};

const MIB: usize = 1 << 20;
/// In bytes per second.
const RATE: u64 = 20 << 20;
const LIMIT: Duration = Duration::from_secs(120);
/// Logs each request.
const VERBOSE: &str = "info,openraft=error,node=debug";

/// A cluster, and a machine for its client.
struct Network {
    run: Run,
    client: Machine,
}

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

async fn connect(endpoints: Vec<Endpoint>) -> Client {
    Box::pin(Client::connect(Options::new(endpoints, Tasks::new("client")))).await.unwrap()
}

async fn write(client: &Client, file: &str, length: usize) -> Lin {
    let session = client.open_session("test").await.unwrap();
    let mut writer = session.write_file(Create::new(Lin::ROOT, name(file), NewInode::new(FileKind::File, 0o644)));
    for (index, part) in noise(1, length).chunks(MIB).enumerate() {
        Box::pin(writer.write((index * MIB) as u64, part)).await.unwrap();
    }
    Box::pin(writer.finish()).await.unwrap().lin
}

async fn verify(client: &Client, lin: Lin, length: usize) {
    let mut reader = client.read_file(lin, None).await.unwrap();
    let mut content = Vec::new();
    while let Some(piece) = reader.next().await.unwrap() {
        content.extend_from_slice(&piece.bytes);
    }
    assert!(content == noise(1, length));
}

/// Returns bytes as a share of `length`, rounded to tenths.
fn tenths(bytes: u64, length: usize) -> u64 {
    (bytes * 10 + length as u64 / 2) / length as u64
}

impl Network {
    fn form(world: &World, nodes: usize) -> Self {
        let run = Run::form(world, nodes, "").unwrap();
        // The nodes measure their distances by their first heartbeats.
        world.advance(Duration::from_secs(5));
        Self { client: run.add_client_machine("client"), run }
    }

    fn node(&self, index: usize) -> &Machine {
        self.run.nodes.machine(index)
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        self.run.endpoints(0..self.run.nodes.count())
    }

    fn start_write(&self, machine: &Machine, endpoints: Vec<Endpoint>, length: usize) -> Process<Lin> {
        self.run.world.spawn(
            machine,
            &[],
            async move { Box::pin(write(&connect(endpoints).await, "file", length)).await },
        )
    }

    fn sent(&self, from: usize, to: usize) -> u64 {
        self.run.world.sent_bytes(self.node(from), self.node(to))
    }

    /// Returns what each of three nodes has sent to the next, and then to the previous one, in tenths of `length`.
    fn peer_tenths(&self, length: usize) -> [[u64; 3]; 2] {
        [1, 2].map(|step| [0, 1, 2].map(|node| tenths(self.sent(node, (node + step) % 3), length)))
    }

    /// Advances the world until one node has sent another this many bytes, and returns the time.
    fn await_sent(&self, from: usize, to: usize, bytes: usize) -> Duration {
        self.run.world.advance_until("the stream", LIMIT, || self.sent(from, to) >= bytes as u64).unwrap();
        self.run.world.now()
    }

    fn missing_replicas(&self) -> u64 {
        let status = self.run.nodes.call(0, |client| async move { client.status().await }).unwrap();
        status.nodes.iter().map(|node| node.missing_replicas).sum()
    }

    fn requests(&self, method: &str) -> usize {
        let is_counted = |line: &&str| line.contains(method) && line.contains("request completed");
        (0..self.run.nodes.count()).map(|node| self.run.nodes.log(node).lines().filter(is_counted).count()).sum()
    }

    /// Reads a file twice, and returns what each node has sent for the second read, in tenths of its length.
    fn read_tenths(&self, lin: Lin, length: usize) -> [u64; 3] {
        self.read_tenths_after(1, lin, length)
    }

    /// Like [`Self::read_tenths`], after this many reads in which the client finds the near nodes and compares their speeds.
    fn read_tenths_after(&self, earlier_reads: usize, lin: Lin, length: usize) -> [u64; 3] {
        let (world, endpoints, client) = (self.run.world.clone(), self.endpoints(), self.client.clone());
        let nodes = [0, 1, 2].map(|node| self.node(node).clone());
        let reader = self.run.world.spawn(&self.client, &[], async move {
            let sent = || nodes.each_ref().map(|node| world.sent_bytes(node, &client));
            let reader = connect(endpoints).await;
            for _ in 0..earlier_reads {
                Box::pin(verify(&reader, lin, length)).await;
            }
            let before = sent();
            Box::pin(verify(&reader, lin, length)).await;
            let after = sent();
            [0, 1, 2].map(|node| tenths(after[node] - before[node], length))
        });
        self.run.world.wait(reader, LIMIT).unwrap()
    }
}

#[test]
fn write_crosses_each_link_once_and_keeps_it_busy() {
    const LENGTH: usize = 48 * MIB;
    const STEP: usize = 4 * MIB;
    World::run(231, |world| {
        let network = Network::form(world, 3);
        world.set_link_rate(Some(RATE));
        let writer = network.start_write(&network.client, network.endpoints(), LENGTH);
        let times: Vec<_> = (3..=11).map(|steps| network.await_sent(1, 2, steps * STEP)).collect();
        world.wait(writer, LIMIT).unwrap();

        // The chain drains for a moment when a writer's batches end together. The seed decides how often that is measured.
        let share = |steps: usize, time: Duration| (steps * STEP) as f64 / time.as_secs_f64() / RATE as f64;
        let shares: Vec<_> = times.windows(2).map(|pair| share(1, pair[1] - pair[0])).collect();
        let busy_steps = shares.iter().filter(|share| **share >= 0.85).count();
        assert!(
            busy_steps >= 4 && share(8, times[8] - times[0]) >= 0.7,
            "the last link carried {shares:.2?} of its rate"
        );
        assert_eq!(
            [0, 1, 2].map(|node| tenths(world.sent_bytes(&network.client, network.node(node)), LENGTH)),
            [10, 0, 0]
        );
        assert_eq!(network.peer_tenths(LENGTH), [[10, 10, 0], [0; 3]]);
        assert_eq!(network.missing_replicas(), 0);
    });
}

#[test]
fn server_on_a_node_sends_each_byte_once_and_reads_locally() {
    const LENGTH: usize = 16 * MIB;
    World::run(232, |world| {
        let network = Network::form(world, 3);
        world.set_link_rate(Some(RATE));
        let work = |client: Client| async move {
            let lin = Box::pin(write(&client, "file", LENGTH)).await;
            Box::pin(verify(&client, lin, LENGTH)).await;
            Ok(())
        };
        network.run.nodes.call(1, work).unwrap();
        assert_eq!(network.peer_tenths(LENGTH), [[0, 10, 10], [0; 3]]);
        assert_eq!(network.missing_replicas(), 0);
    });
}

#[test]
fn origin_writes_directly_to_a_member_that_the_forwarder_cannot_reach() {
    const LENGTH: usize = 16 * MIB;
    World::run(233, |world| {
        let network = Network::form(world, 3);
        world.set_link_rate(Some(RATE));
        let writer = network.start_write(&network.client, network.endpoints(), LENGTH);
        network.await_sent(1, 2, MIB);
        world.hold(network.node(1), network.node(2));
        world.wait(writer, LIMIT).unwrap();
        assert_eq!(tenths(world.sent_bytes(&network.client, network.node(0)), LENGTH), 10, "no put was repeated");
        assert!(tenths(network.sent(0, 2), LENGTH) >= 7);
    });
}

#[test]
fn stalled_forwarder_delays_a_write_only_briefly() {
    const LENGTH: usize = 16 * MIB;
    World::run(234, |world| {
        let network = Network::form(world, 3);
        world.set_link_rate(Some(RATE));
        let writer = network.start_write(&network.client, network.endpoints(), LENGTH);
        network.await_sent(1, 2, MIB);
        network.run.nodes.pause(1);
        // A put to a silent node times out only after 30 s.
        let lin = world.wait(writer, Duration::from_secs(10)).unwrap();
        assert_eq!(tenths(world.sent_bytes(&network.client, network.node(0)), LENGTH), 10, "no put was repeated");
        let read = move |client: Client| async move {
            Box::pin(verify(&client, lin, LENGTH)).await;
            Ok(())
        };
        network.run.nodes.call(2, read).unwrap();
    });
}

#[test]
fn slow_link_of_one_replica_does_not_limit_a_write() {
    const LENGTH: usize = 160 * MIB;
    for (slow, fast) in [(1, 2), (2, 1)] {
        World::run(239, |world| {
            let network = Network::form(world, 3);
            world.set_link_rate(Some(RATE));
            world.set_link_rate_of(network.node(slow), RATE / 10);
            let writer = network.start_write(&network.client, network.endpoints(), LENGTH);
            world.wait(writer, LIMIT).unwrap();
            let received = |node| tenths(network.sent(0, node) + network.sent(slow + fast - node, node), LENGTH);
            assert!(received(fast) >= 10);
            assert!(received(slow) <= 4, "the write has waited for {} tenths to reach node {slow}", received(slow));
        });
    }
}

#[test]
fn reader_leaves_a_near_node_whose_link_is_slow() {
    const LENGTH: usize = 48 * MIB;
    World::run(240, |world| {
        let network = Network::form(world, 3);
        let lin = world.wait(network.start_write(&network.client, network.endpoints(), LENGTH), LIMIT).unwrap();
        world.set_link_rate(Some(RATE));
        let shares = network.read_tenths(lin, LENGTH);
        assert!(shares.iter().all(|share| (2..=5).contains(share)), "{shares:?}");

        world.set_link_rate_of(network.node(1), RATE / 10);
        let shares = network.read_tenths_after(3, lin, LENGTH);
        assert!(shares[1] == 0 && shares[2] >= 2, "{shares:?}");
    });
}

#[test]
fn reader_uses_all_near_nodes_in_turn() {
    const LENGTH: usize = 32 * MIB;
    World::run(235, |world| {
        let network = Network::form(world, 3);
        let lin = world.wait(network.start_write(&network.client, network.endpoints(), LENGTH), LIMIT).unwrap();
        let shares = network.read_tenths(lin, LENGTH);
        assert!(shares.iter().all(|share| (2..=5).contains(share)), "{shares:?}");

        world.set_latency(network.node(2), &network.client, Duration::from_millis(600));
        let shares = network.read_tenths(lin, LENGTH);
        assert!(shares[0] >= 2 && shares[1] >= 2 && shares[2] == 0, "{shares:?}");

        world.hold(&network.client, network.node(1));
        let started = world.now();
        assert_eq!(network.read_tenths(lin, LENGTH), [10, 0, 0]);
        assert!(world.now() - started < Duration::from_secs(1), "a read has waited for a handshake");
    });
}

#[test]
fn read_ahead_does_not_grow_on_a_slow_link() {
    const LENGTH: usize = 60 * MIB;
    const READ: usize = LENGTH / 2;
    World::run(238, |world| {
        let network = Network::form(world, 1);
        let lin = world.wait(network.start_write(&network.client, network.endpoints(), LENGTH), LIMIT).unwrap();
        world.set_link_rate(Some(MIB as u64));
        let endpoints = network.endpoints();
        let mount = world.spawn(&network.client, &[], async move {
            let (client, tasks) = (connect(endpoints).await, Tasks::new("mount"));
            let front_end = FrontEnd::Mount(LeaseMode::Exclusive);
            let vfs = Box::pin(Vfs::new(client, "test".to_owned(), front_end, Clock::real(), tasks)).await.unwrap();
            let (_, file) = Box::pin(vfs.open(Node::head(lin), OpenMode::Read)).await.unwrap();
            for offset in (0..READ).step_by(MIB) {
                vfs.read(&file, offset as u64, MIB as u32).await.unwrap();
            }
            // The link can carry the rest of the file in this time.
            Clock::real().sleep(Duration::from_secs(40)).await;
        });
        world.wait(mount, LIMIT).unwrap();
        // The read-ahead of 16 MiB may end within a block of 4 MiB, and a few short blocks may have arrived quickly.
        let ahead = (world.sent_bytes(network.node(0), &network.client) as usize - READ) / MIB;
        assert!(ahead < 24, "the mount has read {ahead} MiB ahead");
    });
}

#[test]
fn publisher_asks_the_node_that_took_the_puts_instead_of_the_replicas() {
    World::run_with(&sim::Options { log: VERBOSE.to_owned(), ..sim::Options::new(236) }, |world| {
        let network = Network::form(world, 5);
        let endpoints = network.endpoints();
        let writer = world.spawn(&network.client, &[], async move {
            let client = connect(endpoints).await;
            for number in 0..16 {
                Box::pin(write(&client, &number.to_string(), MIB)).await;
            }
        });
        world.wait(writer, LIMIT).unwrap();
        let direct: u64 = (1..5).map(|node| world.sent_bytes(&network.client, network.node(node))).sum();
        let direct_files = direct as usize / MIB;
        assert!(direct_files > 0);
        assert_eq!(network.requests("Replicas/TakeAcknowledgements"), direct_files);
        assert_eq!(network.requests("Replicas/Get"), 0);
    });
}

#[test]
fn direct_puts_are_admitted_after_the_export_has_become_read_only() {
    const FILES: usize = 12;
    World::run(237, |world| {
        let network = Network::form(world, 5);
        let (run, endpoints) = (network.run.clone(), network.endpoints());
        let command = |line: &str| {
            let cli = sim::cluster::Cli::new(world, network.node(0), run.nodes.socket(0));
            assert_eq!(cli.start(line).wait(LIMIT).unwrap().code, Some(0), "{line}");
        };
        command("export create home /home --no-root-squash");
        let (accepted, mut has_accepted) = tokio::sync::oneshot::channel();
        let mount = world.spawn(&network.client, &[], async move {
            let tasks = Tasks::new("mount");
            let client = connect(endpoints).await;
            let requester =
                Requester { export: "home".to_owned(), credentials: Credentials::ROOT, relay: None, caller: None };
            Box::pin(client.attach(requester)).await.unwrap();
            let front_end = FrontEnd::Mount(LeaseMode::Exclusive);
            let vfs = Box::pin(Vfs::new(client, "test".to_owned(), front_end, Clock::real(), tasks)).await.unwrap();
            let new = |kind| NewFile::new(kind, 0o755, FileOwner { uid: 0, gid: 0 });
            let root = Node::head(vfs.root());
            let directory = Box::pin(vfs.create(root, name("directory"), new(FileKind::Directory))).await.unwrap().node;
            let mut handles = Vec::new();
            // The first round widens the upload window, and lets the client find the near nodes.
            for number in 0..2 * FILES {
                let creating = vfs.create_and_open(directory, name(&number.to_string()), new(FileKind::File));
                let (_, handle) = Box::pin(creating).await.unwrap();
                Box::pin(vfs.write(&handle, WriteMode::At(0), &noise(1, MIB + 1))).await.unwrap();
                if number < FILES {
                    Box::pin(vfs.sync(&handle)).await.unwrap();
                }
                handles.push(handle);
            }
            accepted.send(()).unwrap();
            Clock::real().sleep(Duration::from_millis(10)).await;
            for handle in &handles {
                Box::pin(vfs.sync(handle)).await.unwrap();
            }
        });
        world.advance_until("the writes", LIMIT, || has_accepted.try_recv().is_ok()).unwrap();
        mount.pause();
        let direct = || (1..5).map(|node| world.sent_bytes(&network.client, network.node(node))).sum::<u64>();
        command("export update home --read-only");
        let before = direct();
        mount.resume();
        world.wait(mount, LIMIT).unwrap();
        assert!(direct() - before >= MIB as u64, "no put went to another node");
    });
}
