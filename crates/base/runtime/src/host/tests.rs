//! Tests each hook against a fake host.

use std::ops::ControlFlow;
use std::pin::Pin;
use std::rc::Rc;

use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadBuf};
use tokio::sync::{mpsc, oneshot};

use super::*;
use crate::{
    Clock, FileOperation, Files, OnError, Space, Tasks, Worker, blocking, blocking_future, net, producer_channel,
    send_blocking,
};

const SUSPENDED: Duration = Duration::from_secs(1 << 30);
const SPACE: Space = Space { free: 1, total: 2 };
const CREDENTIALS: PeerCredentials = PeerCredentials { uid: 7, pid: Some(8) };
const SERVER: &str = "192.0.2.1:1";
const CLIENT: &str = "192.0.2.2:2";

/// Has one queue of connections, which all listeners share.
#[derive(Clone, Debug, Default)]
struct Fake {
    delays: Arc<Mutex<Vec<DelayPoint>>>,
    backlog: Arc<Mutex<Vec<Box<dyn Socket>>>>,
    silence_limit: Arc<Mutex<Option<Duration>>>,
}

impl Fake {
    fn enter() -> (Self, Entered) {
        let host = Self::default();
        (host.clone(), enter(Arc::new(host)))
    }

    fn open_connection(&self) -> Box<dyn Socket> {
        let (client, server) = tokio::io::duplex(64);
        let end = |pipe| Box::new(End { pipe, silence_limit: Arc::clone(&self.silence_limit) });
        self.backlog.lock().push(end(server));
        end(client)
    }
}

impl Host for Fake {
    fn delay(&self, point: DelayPoint) -> BoxFuture<'static, ()> {
        self.delays.lock().push(point);
        tokio::task::yield_now().boxed()
    }

    fn spawn_local(&self, make: Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>) {
        tokio::task::spawn_local(make());
    }

    fn suspended(&self) -> Duration {
        SUSPENDED
    }

    fn file_hook(&self) -> Option<Arc<dyn FileHook>> {
        Some(Arc::new(self.clone()))
    }

    fn listen(&self, _: SocketAddr) -> io::Result<Box<dyn Listener>> {
        Ok(Box::new(self.clone()))
    }

    fn connect(&self, _: &str) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        std::future::ready(Ok(self.open_connection())).boxed()
    }

    fn listen_unix(&self, path: &Path) -> io::Result<Box<dyn Listener>> {
        Files::real().create(path).unwrap();
        Ok(Box::new(self.clone()))
    }

    fn connect_unix(&self, path: &Path) -> io::Result<Box<dyn Socket>> {
        path.metadata().map(|_| self.open_connection())
    }

    fn fault_point(&self, name: &'static str) -> bool {
        name == "enabled"
    }

    fn service(&self, id: TypeId) -> Option<Box<dyn Any>> {
        let service: Arc<dyn ToString> = Arc::new(42);
        if id == TypeId::of::<Arc<dyn ToString>>() { Some(Box::new(service)) } else { None }
    }
}

impl FileHook for Fake {
    fn before(&self, _: FileOperation, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn space(&self, _: &Path) -> Option<Space> {
        Some(SPACE)
    }
}

impl Listener for Fake {
    fn poll_accept(&self, _: &mut Context<'_>) -> Poll<io::Result<Box<dyn Socket>>> {
        Poll::Ready(Ok(self.backlog.lock().pop().unwrap()))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(SERVER.parse().unwrap())
    }
}

#[derive(Debug)]
struct End {
    pipe: DuplexStream,
    silence_limit: Arc<Mutex<Option<Duration>>>,
}

impl Socket for End {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(SERVER.parse().unwrap())
    }

    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(CLIENT.parse().unwrap())
    }

    fn peer_credentials(&self) -> io::Result<PeerCredentials> {
        Ok(CREDENTIALS)
    }

    fn try_read(&self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn limit_silence(&self, limit: Duration) {
        *self.silence_limit.lock() = Some(limit);
    }
}

impl AsyncRead for End {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_read(context, buffer)
    }
}

impl AsyncWrite for End {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.pipe).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_shutdown(context)
    }
}

#[test]
fn guard_restores_previous_host() {
    let outer: Arc<dyn Host> = Arc::new(Fake::default());
    let entered = enter(Arc::clone(&outer));
    let (_, inner) = Fake::enter();
    assert!(!Arc::ptr_eq(&current().unwrap(), &outer));
    drop(inner);
    assert!(Arc::ptr_eq(&current().unwrap(), &outer));
    drop(entered);
    assert!(current().is_none());
}

#[test]
fn services_and_fault_points_need_a_host() {
    assert!(service::<dyn ToString>().is_none() && !fault_point("enabled"));
    let (_, _entered) = Fake::enter();
    assert_eq!(service::<dyn ToString>().unwrap().to_string(), "42");
    assert!(service::<dyn Debug>().is_none());
    assert!(fault_point("enabled") && !fault_point("disabled"));
}

#[test]
fn clock_and_files_follow_the_host() {
    let (_, _entered) = Fake::enter();
    assert_eq!(Clock::real().suspended(), SUSPENDED);
    assert_eq!(Files::real().free_space(Path::new("/")).unwrap(), SPACE);
}

#[tokio::test]
async fn blocking_work_runs_on_this_thread_between_delays() {
    let (host, _entered) = Fake::enter();
    assert!(blocking(|| current().is_some()).await);
    assert_eq!(*host.delays.lock(), [DelayPoint::BeforeBlocking, DelayPoint::AfterBlocking]);
    let (sender, receiver) = oneshot::channel();
    Tasks::new("test").spawn_blocking("work", OnError::Log, move || sender.send(current().is_some()).unwrap());
    assert!(receiver.await.unwrap());
}

#[tokio::test]
async fn blocking_work_survives_its_caller() {
    let (_, _entered) = Fake::enter();
    let (sender, receiver) = oneshot::channel();
    assert!(blocking(move || sender.send(())).now_or_never().is_none());
    receiver.await.unwrap();
}

#[tokio::test]
async fn blocking_future_need_not_be_send() {
    async fn is_simulated() -> bool {
        let value = Rc::new(current().is_some());
        std::future::ready(()).await;
        *value
    }
    assert!(!blocking_future(is_simulated).boxed().await);
    let (_, _entered) = Fake::enter();
    assert!(tokio::task::LocalSet::new().run_until(blocking_future(is_simulated)).await);
}

#[tokio::test]
#[should_panic(expected = "lost")]
async fn blocking_future_propagates_panic() {
    async fn broken() {
        panic!("lost");
    }
    let (_, _entered) = Fake::enter();
    tokio::task::LocalSet::new().run_until(blocking_future(broken)).await;
}

#[tokio::test]
async fn producer_runs_to_completion() {
    assert_eq!(producer_channel::<u8>(1).0.max_capacity(), 1);
    let (_, _entered) = Fake::enter();
    let (sender, mut receiver) = producer_channel(1);
    (0..3).try_for_each(|value| send_blocking(&sender, value)).unwrap();
    assert_eq!((receiver.recv().await, receiver.len()), (Some(0), 2));
    drop(receiver);
    assert_eq!(send_blocking(&sender, 3).unwrap_err().0, 3);
}

#[test]
#[should_panic(expected = "producer_channel")]
fn full_channel_is_a_bug() {
    let (_, _entered) = Fake::enter();
    let (sender, _receiver) = mpsc::channel(1);
    let _sent = (0..2).try_for_each(|value| send_blocking(&sender, value));
}

/// Batches equal numbers, and stops at 0.
struct Runs {
    lengths: Vec<usize>,
    done: oneshot::Sender<Vec<usize>>,
}

impl Worker for Runs {
    type Command = u8;
    type Output = ();

    fn batch(&mut self, first: u8, queue: &mut mpsc::Receiver<u8>) -> ControlFlow<(), Option<u8>> {
        if first == 0 {
            return ControlFlow::Break(());
        }
        let mut length = 1;
        let left = loop {
            match queue.try_recv().ok() {
                Some(next) if next == first => length += 1,
                other => break other,
            }
        };
        self.lengths.push(length);
        ControlFlow::Continue(left)
    }

    fn finish(self) {
        self.done.send(self.lengths).unwrap();
    }
}

async fn run_lengths(commands: &[u8]) -> Vec<usize> {
    let (sender, queue) = mpsc::channel(8);
    commands.iter().for_each(|command| sender.try_send(*command).unwrap());
    drop(sender);
    let (done, lengths) = oneshot::channel();
    Tasks::new("test").spawn_worker("worker", OnError::Exit, Runs { lengths: Vec::new(), done }, queue).unwrap();
    lengths.await.unwrap()
}

#[tokio::test]
async fn worker_runs_the_same_batches_as_a_thread_and_as_a_task() {
    let check = || async {
        assert_eq!(run_lengths(&[1, 1, 2]).await, [2, 1]);
        assert_eq!(run_lengths(&[1, 0, 2]).await, [1]);
    };
    check().await;
    let (host, _entered) = Fake::enter();
    check().await;
    assert_eq!(*host.delays.lock(), [DelayPoint::BeforeBatch; 4]);
}

#[tokio::test]
async fn tcp_uses_the_host() {
    let (host, _entered) = Fake::enter();
    let listener = net::listen(SERVER.parse().unwrap()).await.unwrap();
    let mut client = net::connect(SERVER).await.unwrap();
    let (server, peer) = listener.accept().await.unwrap();
    assert_eq!([listener.local_addr().unwrap(), peer].map(|address| address.to_string()), [SERVER, CLIENT]);
    net::limit_silence(&client, Duration::from_secs(3)).unwrap();
    assert_eq!(*host.silence_limit.lock(), Some(Duration::from_secs(3)));
    let (mut reader, mut writer) = server.into_split();
    client.write_u8(1).await.unwrap();
    writer.write_u8(2).await.unwrap();
    assert_eq!((reader.read_u8().await.unwrap(), client.read_u8().await.unwrap()), (1, 2));
}

#[tokio::test]
async fn unix_sockets_use_the_host() {
    let (_, _entered) = Fake::enter();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("admin.sock");
    let (listener, name) = net::listen_unix(&path, 0o600).unwrap();
    let _client = net::connect_unix(&path).await.unwrap();
    assert_eq!(listener.accept().await.unwrap().peer_credentials().unwrap(), CREDENTIALS);
    assert!(net::is_listening(&path));
    name.remove().unwrap();
    assert!(!net::is_listening(&path));
}

#[tokio::test]
async fn other_sockets_are_unsupported() {
    let (_, _entered) = Fake::enter();
    assert_eq!(net::connect_udp(SERVER).await.unwrap_err().source.kind(), io::ErrorKind::Unsupported);
    let datagram = net::connect_unix_datagram(Path::new("/dev/log"));
    assert_eq!(datagram.unwrap_err().source.kind(), io::ErrorKind::Unsupported);
    assert_eq!(net::resolve("localhost").await.unwrap_err().kind(), io::ErrorKind::Unsupported);
}
