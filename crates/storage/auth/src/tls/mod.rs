//! The TLS acceptor: performs handshakes and routes connections by whether the client authenticated.
//!
//! A client with a certificate from the cluster's CA may stay connected indefinitely. Handshakes and unauthenticated
//! connections (joining nodes, or attackers) are limited in number and duration, so that they cannot exhaust memory,
//! file descriptors or tasks. At either limit the oldest one gives way, so silent connections lock nobody out
//! (docs/protocols/base.md#fair-shares).
//!
//! The server name that a client asks for selects the one authority that its certificate is verified against: this
//! cluster's, or that of a former cluster (docs/protocols/storage-cluster.md#former-clusters).

mod peer_certificate;
mod users;

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, MaybeDone};
use parking_lot::RwLock;
use runtime::limits::{Connections, Slot};
use runtime::net::{self, BufferedStream, TcpListener, TcpStream};
use runtime::{Clock, OnError, Tasks};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;
use types::{Auditor, ClusterId, Observation};

pub use self::peer_certificate::PeerCertificate;
use self::users::UserSlots;
pub use self::users::{Allowance, UserLimits, UserShares};
use crate::pki::cluster_of_name;
use crate::{AuthorityCertificate, Credentials, PkiError, Role};

/// The ALPN identifier of HTTP/2 (RFC 9113, section 3.2).
const ALPN_HTTP2: &[u8] = b"h2";
/// Delay after a failed `accept`, which usually means that file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Limits on unauthenticated connections.
#[derive(Clone, Debug)]
pub struct AcceptorLimits {
    /// The handshakes in progress.
    pub handshakes: Connections,
    /// Maximum duration of a handshake.
    pub handshake_timeout: Duration,
    /// The connections without a client certificate.
    pub unauthenticated: Connections,
    /// Maximum lifetime of such a connection.
    pub unauthenticated_timeout: Duration,
}

impl AcceptorLimits {
    /// Reserves a slot for an unauthenticated connection.
    fn lease(&self, peer: IpAddr, clock: &Clock) -> Option<Lease> {
        let slot = self.unauthenticated.admit(peer.into())?;
        let clock = clock.clone();
        let timeout = self.unauthenticated_timeout;
        Some(Lease { expiry: Some(async move { clock.sleep(timeout).await }.boxed()), slot })
    }
}

/// Destinations for established connections.
#[derive(Clone)]
pub struct ConnectionQueues {
    /// Connections with a certificate from the cluster's CA.
    pub authenticated: mpsc::Sender<TlsConnection>,
    /// Connections without a client certificate.
    pub unauthenticated: mpsc::Sender<TlsConnection>,
}

/// How a node serves the clients of a former cluster.
pub struct FormerCredentials {
    /// What it presents.
    pub credentials: Credentials,
    /// The roots of the clients' certificates.
    pub roots: Vec<AuthorityCertificate>,
}

/// The clusters that this one was recovered from.
pub trait FormerClusters: Send + Sync {
    /// Returns how to serve the clients of a cluster, or `None` if it is no former cluster.
    ///
    /// # Errors
    /// That cannot be told yet. The connection is closed, so that the client tries again.
    fn find(&self, cluster: ClusterId) -> BoxFuture<'_, io::Result<Option<FormerCredentials>>>;
}

/// Accepts TLS connections on one port.
pub struct Acceptor {
    tls: RwLock<Arc<ServerConfig>>,
    former_clusters: Option<Box<dyn FormerClusters>>,
    former_tls: RwLock<HashMap<ClusterId, Arc<ServerConfig>>>,
    other_protocol: Option<&'static [u8]>,
    limits: AcceptorLimits,
    clock: Clock,
    auditor: Option<Arc<dyn Auditor>>,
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
        let tls = RwLock::new(Arc::new(server_config(credentials, std::slice::from_ref(authority), other_protocol)?));
        let former_tls = RwLock::default();
        Ok(Self { tls, former_clusters: None, former_tls, other_protocol, limits, clock, auditor: None })
    }

    /// Reports the certificates that handshakes reject.
    #[must_use]
    pub fn with_auditor(self, auditor: Arc<dyn Auditor>) -> Self {
        Self { auditor: Some(auditor), ..self }
    }

    /// Also accepts the clients of former clusters.
    #[must_use]
    pub fn with_former_clusters(self, clusters: impl FormerClusters + 'static) -> Self {
        Self { former_clusters: Some(Box::new(clusters)), ..self }
    }

    /// Presents `credentials` in all later handshakes, and verifies clients against `roots`.
    pub fn set_credentials(&self, credentials: &Credentials, roots: &[AuthorityCertificate]) -> Result<(), PkiError> {
        *self.tls.write() = Arc::new(server_config(credentials, roots, self.other_protocol)?);
        Ok(())
    }

    /// Accepts connections until `tasks` shuts down.
    pub async fn run(self: Arc<Self>, listener: TcpListener, tasks: Tasks, queues: ConnectionQueues) {
        let shutdown = tasks.shutdown();
        while let Some(accepted) = shutdown.unless_cancelled(listener.accept()).await {
            match accepted {
                Ok((stream, peer)) => {
                    let Some(slot) = self.limits.handshakes.admit(peer.ip().into()) else { continue };
                    let this = Arc::clone(&self);
                    let queues = queues.clone();
                    let shutdown = shutdown.clone();
                    tasks.spawn("handshake", OnError::Log, async move {
                        let establishing = Box::pin(this.establish(stream, peer.ip(), &queues));
                        shutdown.unless_cancelled(slot.unless_evicted(establishing)).await;
                    });
                    // Evicted connections close, and new ones proceed, only when their tasks run.
                    tokio::task::yield_now().await;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept connection");
                    self.clock.sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    async fn establish(&self, stream: TcpStream, peer: IpAddr, queues: &ConnectionQueues) {
        match self.handshake(stream).await {
            Ok(connection) if has_certificate(&connection.stream) => {
                // Sending fails only during shutdown.
                let _stopping = queues.authenticated.send(connection).await;
            }
            Ok(TlsConnection { former_cluster: Some(cluster), .. }) => {
                tracing::debug!(?peer, %cluster, "connection closed: no node can enrol in a former cluster");
            }
            Ok(connection) => match self.limits.lease(peer, &self.clock) {
                Some(lease) => {
                    let _stopping =
                        queues.unauthenticated.send(TlsConnection { lease: Some(lease), ..connection }).await;
                }
                None => tracing::debug!(?peer, "connection closed: too many unauthenticated peers"),
            },
            Err(error) => {
                tracing::debug!(?peer, %error, "TLS handshake failed");
                let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
                if let (Some(rustls::Error::InvalidCertificate(_)), Some(auditor)) = (cause, &self.auditor) {
                    let anonymous = types::Principal::Anonymous;
                    auditor.observe(Observation::denial(anonymous, Some(peer), "TLS handshake", error.to_string()));
                }
            }
        }
    }

    async fn handshake(&self, stream: TcpStream) -> io::Result<TlsConnection> {
        stream.set_nodelay(true)?;
        let timed_out = |_| io::Error::from(io::ErrorKind::TimedOut);
        let accepting = Box::pin(async {
            let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), net::buffered(stream)).await?;
            let requested = start.client_hello().server_name().and_then(cluster_of_name);
            let former_tls = self.former_tls(requested).await?;
            let former_cluster = requested.filter(|_| former_tls.is_some());
            let tls = former_tls.unwrap_or_else(|| Arc::clone(&self.tls.read()));
            let stream = start.into_stream(tls).await?;
            Ok(TlsConnection { stream, former_cluster, lease: None, user: None, end: None, is_refused: false })
        });
        self.clock.timeout(self.limits.handshake_timeout, accepting).await.map_err(timed_out)?
    }

    /// Returns the configuration for the clients of a cluster, if it is a former one.
    async fn former_tls(&self, requested: Option<ClusterId>) -> io::Result<Option<Arc<ServerConfig>>> {
        let (Some(cluster), Some(clusters)) = (requested, &self.former_clusters) else { return Ok(None) };
        if let Some(tls) = self.former_tls.read().get(&cluster) {
            return Ok(Some(Arc::clone(tls)));
        }
        let Some(FormerCredentials { credentials, roots }) = clusters.find(cluster).await? else { return Ok(None) };
        let tls = Arc::new(server_config(&credentials, &roots, self.other_protocol).map_err(io::Error::other)?);
        self.former_tls.write().insert(cluster, Arc::clone(&tls));
        Ok(Some(tls))
    }
}

fn has_certificate(stream: &TlsStream<BufferedStream>) -> bool {
    stream.get_ref().1.peer_certificates().is_some_and(|chain| !chain.is_empty())
}

fn server_config(
    credentials: &Credentials,
    authorities: &[AuthorityCertificate],
    other_protocol: Option<&[u8]>,
) -> Result<ServerConfig, PkiError> {
    let unusable = |reason: String| PkiError::Malformed { what: "the node's TLS identity", reason };
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.der().clone()).map_err(|error| unusable(error.to_string()))?;
    }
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
    /// Set if the client has asked for a former cluster.
    former_cluster: Option<ClusterId>,
    /// Set for unauthenticated connections.
    lease: Option<Lease>,
    /// Set for a user's connection once it has been admitted.
    user: Option<(UserSlots, PeerCertificate)>,
    /// Completes when the peer has lost its access.
    end: Option<MaybeDone<BoxFuture<'static, ()>>>,
    /// Whether the certificate was not valid when the connection was made.
    pub(crate) is_refused: bool,
}

/// A time-limited slot for an unauthenticated connection.
struct Lease {
    /// `None` once expired.
    expiry: Option<BoxFuture<'static, ()>>,
    slot: Slot,
}

impl TlsConnection {
    /// Returns whether the client has presented a certificate from the cluster's CA, and that was not refused.
    pub const fn is_authenticated(&self) -> bool {
        self.lease.is_none()
    }

    /// Sets how many encrypted bytes may wait for the socket.
    pub fn set_buffer_limit(&mut self, bytes: usize) {
        self.stream.get_mut().1.set_buffer_limit(Some(bytes));
    }

    /// Returns the ALPN identifier that the handshake selected, if any.
    pub fn protocol(&self) -> Option<&[u8]> {
        self.stream.get_ref().1.alpn_protocol()
    }

    /// Counts the connection against the limits of its user, if it has one. Returns `None`, which closes it, if they are reached.
    ///
    /// A refused certificate counts as none, since anyone with an old CA key can choose its name and role.
    pub fn admit(self, cluster: ClusterId, users: &UserLimits, others: &AcceptorLimits, clock: &Clock) -> Option<Self> {
        let mut peer = self.connect_info();
        if self.is_refused {
            return Some(Self { lease: Some(others.lease(peer.address?, clock)?), ..self });
        }
        let issuer = self.former_cluster.unwrap_or(cluster);
        let Some(Ok(crate::Principal { role: Role::User { name, role, generation }, .. })) = peer.principal(issuer)
        else {
            return Some(self);
        };
        let address = peer.address?.into();
        // A revoked certificate must not use up the share of its successor.
        let (slots, allowance) = users.admit(&format!("{name} {generation}"), *role, address)?;
        peer.allowance = Some(Arc::new(allowance));
        Some(Self { user: Some((slots, peer)), ..self })
    }

    /// Makes all reads and writes fail once `end` has completed.
    pub(crate) fn close_after(&mut self, end: BoxFuture<'static, ()>) {
        self.end = Some(MaybeDone::Future(end));
    }

    /// Fails if the connection has been evicted, its lease has expired or the peer has lost its access. Otherwise registers the
    /// task to be woken then.
    fn checked_stream(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut TlsStream<BufferedStream>>> {
        if self.end.as_mut().is_some_and(|end| end.poll_unpin(context).is_ready()) {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the peer's certificate is no longer valid"));
        }
        let is_evicted = self.user.as_ref().is_some_and(|(slots, _)| slots.user.poll_evicted(context).is_ready())
            || self.lease.as_ref().is_some_and(|lease| lease.slot.poll_evicted(context).is_ready());
        if is_evicted {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "too many connections"));
        }
        if let Some(lease) = &mut self.lease
            && lease.expiry.as_mut().is_none_or(|expiry| expiry.poll_unpin(context).is_ready())
        {
            lease.expiry = None;
            return Err(io::Error::new(io::ErrorKind::TimedOut, "unauthenticated connection timed out"));
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl AsyncRead for TlsConnection {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked_stream(context)?.poll_read(context, buffer)
    }
}

impl AsyncWrite for TlsConnection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.checked_stream(context)?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.checked_stream(context)?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.checked_stream(context)?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.checked_stream(context)?.poll_shutdown(context)
    }
}

impl Connected for TlsConnection {
    type ConnectInfo = PeerCertificate;

    fn connect_info(&self) -> PeerCertificate {
        if let Some((_, peer)) = &self.user {
            return peer.clone();
        }
        let (socket, tls) = self.stream.get_ref();
        let mut peer = PeerCertificate::new(tls.peer_certificates());
        peer.address = socket.get_ref().peer_addr().ok().map(|address| address.ip());
        peer.former_cluster = self.former_cluster;
        peer
    }
}

#[cfg(test)]
mod tests;
