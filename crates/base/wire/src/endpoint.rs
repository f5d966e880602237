//! Peer addresses and connection setup.

use std::error::Error as _;
use std::path::PathBuf;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use runtime::net::{self, NetError};
use thiserror::Error;
use tonic::transport::{Channel, Endpoint as TonicEndpoint, Uri};
use tower::service_fn;
use types::ErrorKind;
use types::problem::{Problem, Remedy};

use crate::identity::is_untrusted;
use crate::{ClientTls, Connection, ErrorCode, Failure};

/// The upper bound on the duration of any RPC. Callers usually set shorter timeouts.
pub const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(300);
/// A handshake on a LAN takes milliseconds, but a node that is starting may take seconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Idle connections are pinged to detect peers that have lost power.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// Long enough to tolerate stalls of a fully loaded node.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// The HTTP/2 default of 64 KiB would stall a 4 MiB block about sixty times.
const STREAM_WINDOW: u32 = 8 << 20;
/// Allows several blocks in flight.
const CONNECTION_WINDOW: u32 = 32 << 20;
/// The largest HTTP/2 frame that a peer may send, in bytes. The default of 16 KiB costs a wakeup and a short TLS record for
/// each; much larger frames would delay the other requests on the connection.
pub const FRAME_LENGTH_MAX: u32 = 256 << 10;
/// The HPACK table size for responses: enough for the constant headers and one date. An h2 server adds a `date` entry
/// every second and searches them linearly; the default 4 KiB would accumulate sixty.
const HEADER_TABLE: u32 = 256;

/// The address of a peer.
#[derive(Clone, Debug)]
pub enum Endpoint {
    /// A local Unix socket, protected by its file mode.
    Unix(PathBuf),
    /// A TCP address, protected by mutual TLS.
    Tcp {
        /// `host:port`.
        address: String,
        /// The expected server and the client's identity.
        tls: ClientTls,
    },
    /// The node of this process, through [`Connection::in_process`] or [`Connection::with_data_handler`].
    InProcess(Connection),
}

/// The error returned when a connection cannot be established.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum ConnectError {
    /// The address is malformed.
    #[error("invalid address {address:?}: expected HOST:PORT")]
    Address { address: String },
    /// The CA certificate is unusable.
    #[error("invalid TLS configuration for {address}: the CA certificate is malformed")]
    Authority { address: String },
    /// The certificate or key is unusable.
    #[error("invalid TLS configuration for {address}: {source}")]
    Identity { address: String, source: tonic::transport::Error },
    /// The peer's certificate is of another authority.
    #[error("{address} belongs to a cluster with another certificate authority: check the address")]
    Untrusted { address: String },
    /// The cluster has replaced the one that this client first connected to, and reuses its IDs.
    #[error(
        "the cluster has been recovered from a backup since this client connected: mount it again, or repeat the command"
    )]
    Recovered,
    /// The peer is unreachable or failed authentication.
    #[error("cannot reach {address}: {reason}")]
    Unreachable { address: String, reason: String },
}

impl ConnectError {
    /// Returns the error's category.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Address { .. } | Self::Authority { .. } | Self::Identity { .. } => ErrorKind::InvalidRequest,
            // The address may have been reassigned, and another node may answer.
            Self::Untrusted { .. } | Self::Recovered | Self::Unreachable { .. } => ErrorKind::Unavailable,
        }
    }

    /// Returns the error with its remedies.
    pub fn explain(&self) -> Problem {
        let is_untrusted = matches!(self, Self::Untrusted { .. });
        let remedies = is_untrusted.then(|| [Remedy::recover_cluster(), Remedy::renew_certificates()]);
        Problem::opaque(self.to_string()).with_remedies(remedies.into_iter().flatten())
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        let failure = Self::explained(error.kind(), ErrorCode::Transport, error.explain());
        if matches!(error, ConnectError::Recovered) { failure.with(crate::failure::RECOVERED, true) } else { failure }
    }
}

impl Endpoint {
    /// Returns the address or path, for use in messages.
    pub fn name(&self) -> String {
        match self {
            Self::Unix(path) => path.display().to_string(),
            Self::Tcp { address, .. } => address.clone(),
            Self::InProcess(_) => "this node".to_owned(),
        }
    }

    /// Connects immediately.
    ///
    /// # Errors
    /// Fails if the address or TLS configuration is invalid, or the peer is unreachable.
    #[runtime::boxed]
    pub async fn connect(&self) -> Result<Connection, ConnectError> {
        let prepared = self.prepare()?;
        let channel = match self.clone() {
            Self::Unix(path) => prepared.connect_with_connector(service_fn(move |_: Uri| unix(path.clone()))).await,
            Self::Tcp { address, .. } => {
                prepared.connect_with_connector(service_fn(move |_: Uri| tcp(address.clone()))).await
            }
            Self::InProcess(connection) => return Ok(connection),
        };
        channel.map(|channel| Connection::new(channel, self)).map_err(|error| self.unreachable(&error))
    }

    /// Creates a channel that connects on first use and reconnects as needed.
    ///
    /// # Errors
    /// Fails if the address or TLS configuration is invalid.
    pub fn connect_lazily(&self) -> Result<Connection, ConnectError> {
        let prepared = self.prepare()?;
        let channel: Channel = match self.clone() {
            Self::Unix(path) => prepared.connect_with_connector_lazy(service_fn(move |_: Uri| unix(path.clone()))),
            Self::Tcp { address, .. } => {
                prepared.connect_with_connector_lazy(service_fn(move |_: Uri| tcp(address.clone())))
            }
            Self::InProcess(connection) => return Ok(connection),
        };
        Ok(Connection::new(channel, self))
    }

    fn prepare(&self) -> Result<TonicEndpoint, ConnectError> {
        let endpoint = match self {
            // The URI only supplies the `:authority` header that gRPC requires.
            Self::Unix(_) | Self::InProcess(_) => TonicEndpoint::from_static("http://node.holdfast"),
            Self::Tcp { address, tls } => TonicEndpoint::from_shared(format!("https://{address}"))
                .map_err(|_| ConnectError::Address { address: address.clone() })?
                .tls_config_with_verifier(
                    tls.to_tonic(),
                    tls.verifier().ok_or_else(|| ConnectError::Authority { address: address.clone() })?,
                )
                .map_err(|source| ConnectError::Identity { address: address.clone(), source })?,
        };
        Ok(endpoint
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT_MAX)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(FRAME_LENGTH_MAX)
            .http2_header_table_size(HEADER_TABLE))
    }

    fn unreachable(&self, error: &tonic::transport::Error) -> ConnectError {
        if is_untrusted(error) {
            return ConnectError::Untrusted { address: self.name() };
        }
        // Only the innermost error explains anything: tonic's own layers say "transport error".
        let innermost = std::iter::successors(error.source(), |&cause| cause.source()).last().unwrap_or(error);
        let reason = innermost.to_string();
        if crate::identity::is_of_recovered_cluster(&reason) {
            return ConnectError::Recovered;
        }
        ConnectError::Unreachable { address: self.name(), reason }
    }
}

async fn unix(path: PathBuf) -> Result<TokioIo<net::UnixStream>, NetError> {
    net::connect_unix(&path).await.map(TokioIo::new)
}

async fn tcp(address: String) -> Result<TokioIo<net::BufferedStream>, NetError> {
    net::connect(&address).await.map(net::buffered).map(TokioIo::new)
}
