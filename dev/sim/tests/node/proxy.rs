//! A proxy that can stall a client in the middle of a request.

use std::path::PathBuf;

use runtime::net;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;

/// Bytes that still pass after stalling: enough for a request's headers, but less than [`Proxy::LONG_REQUEST`].
const LAST_BYTES: usize = 8 << 10;

/// A proxy in front of one node.
pub struct Proxy {
    /// While it is stalled, the bytes that each connection may still send.
    stalled: watch::Sender<Option<usize>>,
}

impl Proxy {
    /// A request larger than this cannot pass while the proxy is stalled.
    pub const LONG_REQUEST: usize = 64 << 10;

    /// Proxies a Unix socket and returns the path to connect to.
    pub fn to_socket(socket: PathBuf) -> (Self, PathBuf) {
        let front = socket.with_extension("slow");
        let (listener, _) = net::listen_unix(&front, 0o600).expect("the socket is free");
        let (stalled, stalled_rx) = watch::channel(None);
        tokio::spawn(async move {
            while let Ok(client) = listener.accept().await {
                // The node may have exited; drop the connection then.
                let Ok(node) = net::connect_unix(&socket).await else { continue };
                tokio::spawn(relay(client, node, stalled_rx.clone()));
            }
        });
        (Self { stalled }, front)
    }

    /// Proxies a TCP port and returns the port to connect to.
    pub async fn to_port(port: u16) -> (Self, u16) {
        let listener = net::listen(([127, 0, 0, 1], 0).into()).await.expect("a free port");
        let address = format!("127.0.0.1:{port}");
        let front = listener.local_addr().expect("local address").port();
        let (stalled, stalled_rx) = watch::channel(None);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                // The node may have exited; drop the connection then.
                let Ok(node) = net::connect(&address).await else { continue };
                tokio::spawn(relay(client, node, stalled_rx.clone()));
            }
        });
        (Self { stalled }, front)
    }

    /// Stalls client traffic after a few more bytes.
    pub fn stall(&self) {
        self.stalled.send_replace(Some(LAST_BYTES));
    }

    /// Stalls client traffic at once.
    pub fn cut(&self) {
        self.stalled.send_replace(Some(0));
    }

    /// Resumes client traffic.
    pub fn release(&self) {
        self.stalled.send_replace(None);
    }
}

async fn relay<S>(client: S, node: S, stalled_rx: watch::Receiver<Option<usize>>)
where
    S: AsyncRead + AsyncWrite + Send + 'static,
{
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_node, mut to_node) = tokio::io::split(node);
    let upstream = async move {
        let _ended = relay_upstream(&mut from_client, &mut to_node, stalled_rx).await;
        let _closed = to_node.shutdown().await;
    };
    let downstream = async move {
        let _ended = tokio::io::copy(&mut from_node, &mut to_client).await;
        let _closed = to_client.shutdown().await;
    };
    tokio::join!(upstream, downstream);
}

async fn relay_upstream(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    mut stalled_rx: watch::Receiver<Option<usize>>,
) -> std::io::Result<()> {
    let mut buffer = vec![0; 1 << 10];
    let mut passed = 0;
    loop {
        let read = from.read(&mut buffer).await?;
        if read == 0 {
            return Ok(());
        }
        let limit = *stalled_rx.borrow();
        passed = if limit.is_some() { passed + read } else { 0 };
        if limit.is_some_and(|limit| passed > limit) {
            let _released = stalled_rx.wait_for(Option::is_none).await;
        }
        to.write_all(&buffer[..read]).await?;
    }
}
