//! Signs of a running cluster that a node without credentials can observe
//! (docs/protocols/programs.md#creating-a-cluster).
//!
//! Nothing here is authenticated, so it may only be a reason to refuse something.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use runtime::net::{TcpListener, TcpStream};
use runtime::{Clock, net};
use rustls::pki_types::ServerName;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

use super::PinnedError;
use super::pinned::pinned_config;
use crate::node_of_name;

/// For a connection, and again for its handshake.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// A node sends its `ClientHello` at once, and a silent connection must not hide the next one.
const HELLO_TIMEOUT: Duration = Duration::from_millis(500);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns whether a member of some cluster may be listening at `host:port`. Any TLS server counts. So does a listener
/// that stays silent, as a member does while it opens its disks.
///
/// # Errors
/// TLS cannot be set up.
pub async fn is_member_at(address: &str, clock: &Clock) -> Result<bool, PinnedError> {
    // No certificate has this digest, so the handshake ends when the server presents one.
    let connector = TlsConnector::from(Arc::new(pinned_config([0; 32])?));
    let name = ServerName::try_from("probe.holdfast")?;
    let Ok(Ok(stream)) = clock.timeout(PROBE_TIMEOUT, net::connect(address)).await else { return Ok(false) };
    let handshake = Box::pin(connector.connect(name, stream));
    let Ok(Err(error)) = clock.timeout(PROBE_TIMEOUT, handshake).await else { return Ok(true) };
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    Ok(matches!(cause, Some(rustls::Error::InvalidCertificate(_))))
}

/// Waits until a node of some cluster connects to reach one of its peers, and returns the address of that node.
pub async fn next_calling_node(listener: &TcpListener, clock: &Clock) -> IpAddr {
    loop {
        let Ok((stream, caller)) = listener.accept().await else {
            clock.sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        if matches!(clock.timeout(HELLO_TIMEOUT, Box::pin(asks_for_node(stream))).await, Ok(true)) {
            return caller.ip();
        }
    }
}

/// Clients ask for the name of the cluster instead, and keep doing so after it has been lost.
async fn asks_for_node(stream: TcpStream) -> bool {
    let Ok(start) = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await else { return false };
    let hello = start.client_hello();
    hello.server_name().and_then(node_of_name).is_some()
}
