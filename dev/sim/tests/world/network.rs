//! Streams under partitions, kills and power losses.

use std::future::pending;
use std::io::{self, ErrorKind};
use std::net::IpAddr;

use runtime::Clock;
use runtime::net::{self, TcpStream};
use sim::{Machine, Process, World};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::{MINUTE, SECOND};

/// A client's machine, and a server that echoes one connection.
struct Echo {
    world: World,
    client: Machine,
    server: Machine,
    process: Process<io::Result<()>>,
}

impl Echo {
    fn start(world: &World) -> Self {
        let server = world.add_machine("server");
        let process = world.spawn(&server, &[], async {
            let listener = net::listen(([0, 0, 0, 0], 7).into()).await.unwrap();
            let (mut reader, mut writer) = listener.accept().await.unwrap().0.into_split();
            tokio::io::copy(&mut reader, &mut writer).await?;
            writer.shutdown().await
        });
        world.advance(SECOND);
        Self { world: world.clone(), client: world.add_machine("client"), server, process }
    }

    /// Connects, and starts `work` two seconds later. Returns in between.
    fn connect<T: 'static>(&self, work: impl AsyncFnOnce(TcpStream) -> T + 'static) -> Process<T> {
        let process = self.world.spawn(&self.client, &[], async move {
            let stream = net::connect("server:7").await.unwrap();
            Clock::real().sleep(2 * SECOND).await;
            work(stream).await
        });
        self.world.advance(SECOND);
        process
    }

    fn try_connect(&self, address: &'static str) -> Result<(), ErrorKind> {
        let main = async move { net::connect(address).await.map(drop).map_err(|error| error.source.kind()) };
        self.world.wait(self.world.spawn(&self.client, &[], main), 3 * MINUTE).unwrap()
    }
}

async fn ping(mut stream: TcpStream) -> Result<u8, ErrorKind> {
    stream.write_u8(7).await.map_err(|error| error.kind())?;
    stream.read_u8().await.map_err(|error| error.kind())
}

#[test]
fn bytes_arrive_in_order_across_a_half_close() {
    World::run(20, |world| {
        let process = Echo::start(world).connect(async |stream: TcpStream| {
            let sent = testkit::noise(1, 2 << 20);
            let mut received = Vec::new();
            let (mut reader, mut writer) = stream.into_split();
            let writing = async { writer.write_all(&sent).await.and(writer.shutdown().await) };
            tokio::try_join!(writing, reader.read_to_end(&mut received)).unwrap();
            received == sent
        });
        assert_eq!(world.wait(process, MINUTE), Ok(true));
    });
}

#[test]
fn writer_waits_for_a_paused_reader() {
    World::run(21, |world| {
        let echo = Echo::start(world);
        let process = echo.connect(async |mut stream: TcpStream| stream.write_all(&vec![0; 300 << 10]).await.is_ok());
        echo.process.pause();
        world.advance(MINUTE);
        assert!(process.is_running());
        echo.process.resume();
        assert_eq!(world.wait(process, SECOND), Ok(true));
    });
}

#[test]
fn partition_holds_bytes_until_it_heals() {
    World::run(22, |world| {
        let echo = Echo::start(world);
        let process = echo.connect(ping);
        world.hold(&echo.server, &echo.client);
        world.advance(MINUTE);
        assert!(process.is_running());
        world.release(&echo.server, &echo.client);
        assert_eq!(world.wait(process, SECOND), Ok(Ok(7)));
    });
}

#[test]
fn limit_on_silence_expires_only_under_a_partition() {
    World::run(23, |world| {
        let echo = Echo::start(world);
        let process = echo.connect(async |mut stream: TcpStream| {
            net::limit_silence(&stream, 30 * SECOND).unwrap();
            stream.read_u8().await.map_err(|error| error.kind())
        });
        world.advance(MINUTE);
        world.hold(&echo.client, &echo.server);
        world.advance(29 * SECOND);
        assert!(process.is_running());
        assert_eq!(world.wait(process, 2 * SECOND), Ok(Err(ErrorKind::TimedOut)));
    });
}

#[test]
fn killed_process_closes_its_sockets() {
    World::run(24, |world| {
        let echo = Echo::start(world);
        let process = echo.connect(ping);
        echo.process.kill(|| ());
        assert_eq!(world.wait(process, 2 * SECOND), Ok(Err(ErrorKind::UnexpectedEof)));
        assert_eq!(echo.try_connect("server:7"), Err(ErrorKind::ConnectionRefused));
    });
}

#[test]
fn machine_without_power_is_silent_until_it_returns() {
    World::run(25, |world| {
        let echo = Echo::start(world);
        let process = echo.connect(ping);
        echo.server.set_powered(false);
        echo.process.kill(|| ());
        assert_eq!(echo.try_connect("server:7"), Err(ErrorKind::TimedOut));
        assert!(process.is_running());
        echo.server.set_powered(true);
        assert_eq!(world.wait(process, SECOND), Ok(Err(ErrorKind::ConnectionReset)));
    });
}

#[test]
fn added_address_leads_to_the_machine_that_announced_it_last() {
    World::run(26, |world| {
        let echo = Echo::start(world);
        let ip = IpAddr::from([10, 1, 0, 1]);
        echo.server.add_address(ip);
        world.add_machine("other").add_address(ip);
        assert_eq!(echo.try_connect("10.1.0.1:7"), Err(ErrorKind::ConnectionRefused));
        echo.server.add_address(ip);
        assert_eq!(echo.try_connect("10.1.0.1:7"), Ok(()));
    });
}

#[test]
fn loopback_and_unix_sockets_belong_to_a_machine() {
    World::run(27, |world| {
        let echo = Echo::start(world);
        assert_eq!(echo.try_connect("127.0.0.1:7"), Err(ErrorKind::ConnectionRefused));
        let socket = echo.server.dir().join("socket");
        let path = socket.clone();
        world.spawn(&echo.server, &[], async move {
            let _listener = net::listen_unix(&path, 0o600).unwrap();
            pending::<()>().await;
        });
        world.advance(SECOND);
        let is_reachable = [&echo.server, &echo.client].map(|machine| {
            let path = socket.clone();
            world.wait(world.spawn(machine, &[], async move { net::is_listening(&path) }), SECOND).unwrap()
        });
        assert_eq!(is_reachable, [true, false]);
    });
}
