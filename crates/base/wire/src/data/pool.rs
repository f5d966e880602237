//! The client's data connections to one peer.
//!
//! A connection returns to the pool only after a complete response, so a call that is cancelled or fails closes it. A call is
//! never repeated here: its caller knows whether that is safe.
//!
//! Long calls have a limit of their own, so a stream leaves connections and the gRPC channel to the short ones.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use runtime::Clock;
use runtime::host::fault_point;
use runtime::net;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tonic::{Request, Status};

use super::turns::{Turn, Turns};
use super::{ALPN, Body, Frame, Method, TLS_BUFFER_BYTES};
use crate::request_id::attach_metadata;
use crate::{ClientTls, Endpoint, MESSAGE_LENGTH_MAX};

/// Short calls beyond this many share the gRPC channel.
const SHORT_CALLS_MAX: usize = 16;
/// So do long calls beyond this many, which is more than a full upload window has. They never wait for a connection, because
/// nodes that forward to each other could deadlock.
const LONG_CALLS_MAX: usize = 64;
/// A handshake pays off only if more calls follow, so this many use gRPC before each new connection.
const MISSES_MAX: u32 = 3;
/// A call with a message of this many bytes gets a connection at once. On a slow link it would hold up the pings and calls of the
/// gRPC channel.
const LONG_MESSAGE: usize = 256 << 10;
/// Short, because the call can use gRPC instead.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A peer that does not accept data connections delays one call in this time.
const RECONNECT_DELAY: Duration = Duration::from_secs(10);
/// An older idle connection may lead to a peer that has lost power, which takes a while to notice.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// As long as the pings of the gRPC channel take to find a dead peer. A caller's timeout may allow minutes for a slow link.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The most bytes that wait in the kernel for the link. They keep it busy while the next put takes its turn.
const UNSENT_MAX: u32 = 256 << 10;

/// The size of a call, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct CallSize {
    /// The request or the expected response, whichever is longer.
    pub longer_message: usize,
    /// The blocks in the request.
    pub sent_blocks: usize,
}

trait Duplex: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Duplex for T {}

type Stream = Box<dyn Duplex>;

#[derive(derive_more::Debug)]
#[debug("Pool {{ peer: {:?}, .. }}", peer.name())]
pub(crate) struct Pool {
    peer: Endpoint,
    /// Created on first use; `None` without a client certificate.
    connector: OnceLock<Option<TlsConnector>>,
    short_calls: Semaphore,
    long_calls: Semaphore,
    turns: Turns,
    state: Mutex<State>,
    clock: Clock,
}

#[derive(Default)]
struct State {
    /// The most recently used is last.
    idle: Vec<Idle>,
    misses: u32,
    connect_after: Option<Instant>,
}

struct Idle {
    stream: Stream,
    since: Instant,
}

/// A connection that is reserved for one call.
pub(crate) struct Reserved<'a> {
    pool: &'a Pool,
    stream: Stream,
    /// Set for a long put, until it has been sent.
    turn: Option<Turn<'a>>,
    _permit: SemaphorePermit<'a>,
}

impl Pool {
    pub fn new(peer: Endpoint) -> Self {
        Self {
            peer,
            connector: OnceLock::new(),
            short_calls: Semaphore::new(SHORT_CALLS_MAX),
            long_calls: Semaphore::new(LONG_CALLS_MAX),
            turns: Turns::new(Clock::real()),
            state: Mutex::default(),
            clock: Clock::real(),
        }
    }

    /// Returns an idle or a new connection, or `None` if the call should use gRPC. That also reports an unreachable peer. A long
    /// put first waits for its turn.
    pub async fn take(&self, size: CallSize) -> Option<Reserved<'_>> {
        let takes_turns = size.sent_blocks >= LONG_MESSAGE && matches!(self.peer, Endpoint::Tcp { .. });
        let turn = if takes_turns { self.turns.wait(size.sent_blocks).await } else { None };
        let is_long = size.longer_message >= LONG_MESSAGE;
        let calls = if is_long { &self.long_calls } else { &self.short_calls };
        let permit = calls.try_acquire().ok()?;
        let stream = match self.take_idle() {
            Some(stream) => stream,
            None if self.should_connect(is_long) => self.connect().await?,
            None => return None,
        };
        Some(Reserved { pool: self, stream, turn, _permit: permit })
    }

    fn take_idle(&self) -> Option<Stream> {
        let now = self.clock.now();
        let mut state = self.state.lock();
        state.idle.retain(|idle| now < idle.since + IDLE_MAX && !fault_point("dropped-idle-connection"));
        let mut streams = std::iter::from_fn(|| state.idle.pop()).map(|idle| idle.stream);
        // Nothing arrives between calls, unless the peer has closed the connection.
        streams.find_map(|mut stream| stream.read_u8().now_or_never().is_none().then_some(stream))
    }

    fn should_connect(&self, is_long: bool) -> bool {
        let mut state = self.state.lock();
        state.misses = (state.misses + 1) % (MISSES_MAX + 1);
        (state.misses == 0 || is_long) && state.connect_after.is_none_or(|time| time <= self.clock.now())
    }

    #[runtime::boxed]
    async fn connect(&self) -> Option<Stream> {
        let handshake = async {
            match &self.peer {
                Endpoint::Tcp { address, tls } => self.connect_tls(address, tls).await,
                Endpoint::Unix(path) => connect_unix(path).await,
                Endpoint::InProcess(_) => Err(io::ErrorKind::Unsupported.into()),
            }
        };
        let stream = self.clock.timeout(CONNECT_TIMEOUT, handshake).await.map_err(io::Error::other).flatten();
        if let Err(error) = &stream {
            tracing::debug!(peer = self.peer.name(), %error, "cannot open a data connection");
            self.state.lock().connect_after = Some(self.clock.now() + RECONNECT_DELAY);
        }
        stream.ok()
    }

    async fn connect_tls(&self, address: &str, tls: &ClientTls) -> io::Result<Stream> {
        let connector = self.connector.get_or_init(|| Some(Arc::new(tls.to_rustls(ALPN)?).into()));
        let connector = connector.as_ref().ok_or(io::ErrorKind::PermissionDenied)?;
        let name = ServerName::try_from(tls.server_name.clone()).map_err(io::Error::other)?;
        let started = self.clock.now();
        let socket = net::connect(address).await.map_err(|error| error.source)?;
        self.turns.record_round_trip(self.clock.now() - started);
        net::limit_unsent(&socket, UNSENT_MAX)?;
        net::limit_silence(&socket, SILENCE_MAX)?;
        let mut stream = connector.connect(name, net::buffered(socket)).await?;
        stream.get_mut().1.set_buffer_limit(Some(TLS_BUFFER_BYTES));
        let is_accepted = stream.get_ref().1.alpn_protocol() == Some(ALPN);
        if is_accepted { Ok(Box::new(stream)) } else { Err(io::ErrorKind::Unsupported.into()) }
    }
}

/// Opens a data connection on a Unix socket. The peer accepts it by repeating the name of the protocol.
async fn connect_unix(path: &Path) -> io::Result<Stream> {
    let mut stream = BufReader::new(net::connect_unix(path).await.map_err(|error| error.source)?);
    stream.write_all(ALPN).await?;
    let mut answer = [0; ALPN.len()];
    stream.read_exact(&mut answer).await?;
    if answer == ALPN { Ok(Box::new(stream)) } else { Err(io::ErrorKind::Unsupported.into()) }
}

impl Reserved<'_> {
    pub async fn call<M: Method>(self, request: M) -> Result<M::Response, Status> {
        self.exchange(M::PATH, Body::encode(request)).await?.decode()
    }

    async fn exchange(mut self, path: &str, body: Body) -> Result<Body, Status> {
        let (metadata, ..) = attach_metadata(Request::new(()))?.into_parts();
        let request = Frame { path: path.to_owned(), metadata: metadata.into_headers(), body };
        let sending = request.write(&mut self.stream);
        let sent = match self.turn.take() {
            // Boxed to keep the futures of short calls small.
            Some(turn) => Box::pin(turn.send(sending)).await,
            None => sending.await,
        };
        let response = match sent {
            Ok(()) => Frame::read(&mut self.stream, MESSAGE_LENGTH_MAX).await,
            Err(error) => Err(error),
        };
        let mut state = self.pool.state.lock();
        match response {
            Ok(response) => {
                state.idle.push(Idle { stream: self.stream, since: self.pool.clock.now() });
                Status::from_header_map(&response.metadata).map_or(Ok(response.body), Err)
            }
            Err(error) => {
                // The others have probably broken too.
                state.idle.clear();
                Err(Status::unavailable(format!("the connection to {} broke: {error}", self.pool.peer.name())))
            }
        }
    }
}
