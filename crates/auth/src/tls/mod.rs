//! The TLS acceptor: performs handshakes and routes connections by whether the client authenticated.
//!
//! A client with a certificate from the cluster's CA may stay connected indefinitely. Handshakes and unauthenticated
//! connections (joining nodes, or attackers) are limited in number and duration, so that they cannot exhaust memory,
//! file descriptors or tasks. A connection over either limit is closed immediately, since queueing it would hold the
//! same resources.

mod peer_certificate;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use runtime::net::{self, BufferedStream};
use runtime::{Clock, OnError, Tasks};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

pub use self::peer_certificate::PeerCertificate;
use crate::{AuthorityCertificate, Credentials, PkiError};

/// The ALPN identifier of HTTP/2 (RFC 9113, section 3.2).
const ALPN_HTTP2: &[u8] = b"h2";
/// Delay after a failed `accept`, which usually means that file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Limits on unauthenticated connections.
#[derive(Clone, Copy, Debug)]
pub struct AcceptorLimits {
    /// Maximum concurrent handshakes.
    pub handshakes_max: usize,
    /// Maximum duration of a handshake.
    pub handshake_timeout: Duration,
    /// Maximum concurrent connections without a client certificate.
    pub unauthenticated_max: usize,
    /// Maximum lifetime of such a connection.
    pub unauthenticated_timeout: Duration,
}

/// Destinations for established connections.
#[derive(Clone)]
pub struct ConnectionQueues {
    /// Connections with a certificate from the cluster's CA.
    pub authenticated: mpsc::Sender<TlsConnection>,
    /// Connections without a client certificate.
    pub unauthenticated: mpsc::Sender<TlsConnection>,
}

/// Accepts TLS connections on one port.
pub struct Acceptor {
    tls: RwLock<TlsAcceptor>,
    other_protocol: Option<&'static [u8]>,
    limits: AcceptorLimits,
    clock: Clock,
    handshakes: Arc<Semaphore>,
    unauthenticated: Arc<Semaphore>,
}

impl Acceptor {
    /// Creates an acceptor that presents `credentials` and trusts client certificates issued by `authority`. Besides HTTP/2, it
    /// offers the protocol with the ALPN identifier `other_protocol`.
    pub fn new(
        credentials: &Credentials,
        authority: &AuthorityCertificate,
        other_protocol: Option<&'static [u8]>,
        limits: AcceptorLimits,
        clock: Clock,
    ) -> Result<Self, PkiError> {
        let tls = RwLock::new(TlsAcceptor::from(Arc::new(server_config(credentials, authority, other_protocol)?)));
        let semaphore = |count| Arc::new(Semaphore::new(count));
        let handshakes = semaphore(limits.handshakes_max);
        let unauthenticated = semaphore(limits.unauthenticated_max);
        Ok(Self { tls, other_protocol, limits, clock, handshakes, unauthenticated })
    }

    /// Presents `credentials` in all later handshakes.
    pub fn set_credentials(&self, credentials: &Credentials, authority: &AuthorityCertificate) -> Result<(), PkiError> {
        *self.tls.write() = TlsAcceptor::from(Arc::new(server_config(credentials, authority, self.other_protocol)?));
        Ok(())
    }

    /// Accepts connections until `tasks` shuts down.
    pub async fn run(self: Arc<Self>, listener: TcpListener, tasks: Tasks, queues: ConnectionQueues) {
        let shutdown = tasks.shutdown();
        while let Some(accepted) = shutdown.unless_cancelled(listener.accept()).await {
            match (accepted, Arc::clone(&self.handshakes).try_acquire_owned()) {
                (Ok((stream, _)), Ok(permit)) => {
                    let this = Arc::clone(&self);
                    let queues = queues.clone();
                    let shutdown = shutdown.clone();
                    tasks.spawn("handshake", OnError::Log, async move {
                        shutdown.unless_cancelled(this.establish(stream, permit, &queues)).await;
                    });
                }
                (Ok((_, peer)), Err(_)) => tracing::debug!(%peer, "connection closed: too many concurrent handshakes"),
                (Err(error), _) => {
                    tracing::warn!(%error, "cannot accept connection");
                    self.clock.sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    async fn establish(&self, stream: TcpStream, _permit: OwnedSemaphorePermit, queues: &ConnectionQueues) {
        let peer = stream.peer_addr().ok();
        match self.handshake(stream).await {
            Ok(stream) if is_authenticated(&stream) => {
                // Sending fails only during shutdown.
                let _stopping = queues.authenticated.send(TlsConnection { stream, lease: None }).await;
            }
            Ok(stream) => match self.lease() {
                Some(lease) => {
                    let _stopping = queues.unauthenticated.send(TlsConnection { stream, lease: Some(lease) }).await;
                }
                None => tracing::debug!(?peer, "connection closed: too many unauthenticated peers"),
            },
            Err(error) => tracing::debug!(?peer, %error, "TLS handshake failed"),
        }
    }

    async fn handshake(&self, stream: TcpStream) -> io::Result<TlsStream<BufferedStream>> {
        stream.set_nodelay(true)?;
        let timed_out = |_| io::Error::from(io::ErrorKind::TimedOut);
        let accepting = self.tls.read().accept(net::buffered(stream));
        self.clock.timeout(self.limits.handshake_timeout, accepting).await.map_err(timed_out)?
    }

    /// Reserves an unauthenticated connection slot, if one is free.
    fn lease(&self) -> Option<Lease> {
        let permit = Arc::clone(&self.unauthenticated).try_acquire_owned().ok()?;
        let clock = self.clock.clone();
        let unauthenticated_timeout = self.limits.unauthenticated_timeout;
        Some(Lease { expiry: Some(async move { clock.sleep(unauthenticated_timeout).await }.boxed()), _permit: permit })
    }
}

fn is_authenticated(stream: &TlsStream<BufferedStream>) -> bool {
    stream.get_ref().1.peer_certificates().is_some_and(|chain| !chain.is_empty())
}

fn server_config(
    credentials: &Credentials,
    authority: &AuthorityCertificate,
    other_protocol: Option<&[u8]>,
) -> Result<ServerConfig, PkiError> {
    let unusable = |reason: String| PkiError::Malformed { what: "the node's TLS identity", reason };
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add(authority.der().clone()).map_err(|error| unusable(error.to_string()))?;
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
        .allow_unauthenticated()
        .build()
        .map_err(|error| unusable(error.to_string()))?;
    let chain = CertificateDer::pem_slice_iter(credentials.chain_pem.as_bytes()).collect::<Result<_, _>>();
    let chain = chain.map_err(|error| unusable(error.to_string()))?;
    let key = PrivateKeyDer::from_pem_slice(credentials.key_pem.expose().as_bytes());
    let key = key.map_err(|error| unusable(error.to_string()))?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map(|builder| builder.with_client_cert_verifier(verifier))
        .and_then(|builder| builder.with_single_cert(chain, key))
        .map_err(|error| unusable(error.to_string()))?;
    config.alpn_protocols.push(ALPN_HTTP2.to_vec());
    config.alpn_protocols.extend(other_protocol.map(<[u8]>::to_vec));
    Ok(config)
}

/// An established TLS connection.
pub struct TlsConnection {
    stream: TlsStream<BufferedStream>,
    /// Set for unauthenticated connections.
    lease: Option<Lease>,
}

/// A time-limited slot for an unauthenticated connection.
struct Lease {
    /// `None` once expired.
    expiry: Option<BoxFuture<'static, ()>>,
    _permit: OwnedSemaphorePermit,
}

impl TlsConnection {
    /// Returns whether the client has presented a certificate from the cluster's CA.
    pub const fn is_authenticated(&self) -> bool {
        self.lease.is_none()
    }

    /// Returns the ALPN identifier that the handshake selected, if any.
    pub fn protocol(&self) -> Option<&[u8]> {
        self.stream.get_ref().1.alpn_protocol()
    }

    /// Fails if the lease has expired; otherwise registers the task to be woken at expiry.
    fn check_lease(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let Some(lease) = &mut self.lease else { return Ok(()) };
        let is_expired = lease.expiry.as_mut().is_none_or(|expiry| expiry.poll_unpin(context).is_ready());
        if !is_expired {
            return Ok(());
        }
        lease.expiry = None;
        Err(io::Error::new(io::ErrorKind::TimedOut, "unauthenticated connection timed out"))
    }
}

impl AsyncRead for TlsConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_lease(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for TlsConnection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check_lease(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_lease(context)?;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_lease(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_lease(context)?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl Connected for TlsConnection {
    type ConnectInfo = PeerCertificate;

    fn connect_info(&self) -> PeerCertificate {
        let (socket, tls) = self.stream.get_ref();
        let mut peer = PeerCertificate::new(tls.peer_certificates());
        peer.address = socket.get_ref().peer_addr().ok().map(|address| address.ip());
        peer
    }
}

#[cfg(test)]
mod tests;
