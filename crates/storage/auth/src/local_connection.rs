//! Connections to the admin socket, as a gRPC server needs them.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::stream::{self, BoxStream, StreamExt as _};
use runtime::net::{PeerCredentials, UnixListener, UnixStream};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tonic::transport::server::Connected;

/// A connection on a Unix socket. Each of its requests has an `Option<PeerCredentials>` among its extensions.
#[derive(Debug)]
pub struct LocalConnection(BufReader<UnixStream>);

impl LocalConnection {
    /// Returns the connections that `listener` accepts. The stream never ends.
    pub fn incoming(listener: UnixListener) -> BoxStream<'static, io::Result<Self>> {
        let accept = |listener: UnixListener| async move {
            let accepted = listener.accept().await;
            Some((accepted.map(BufReader::new).map(Self), listener))
        };
        stream::unfold(listener, accept).boxed()
    }

    /// Waits for the client's first write. If that is `preface`, consumes it and returns `true`. Cancel-safe.
    pub async fn take_preface(&mut self, preface: &[u8]) -> bool {
        let matches = self.0.fill_buf().await.is_ok_and(|received| received == preface);
        if matches {
            self.0.consume(preface.len());
        }
        matches
    }
}

impl Connected for LocalConnection {
    type ConnectInfo = Option<PeerCredentials>;

    fn connect_info(&self) -> Option<PeerCredentials> {
        self.0.get_ref().peer_credentials().ok()
    }
}

impl AsyncRead for LocalConnection {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().0).poll_read(context, buffer)
    }
}

impl AsyncWrite for LocalConnection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[tokio::test]
    async fn connection_identifies_its_peer() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.sock");
        let (listener, _name) = runtime::net::listen_unix(&path, 0o600).unwrap();
        let _client = runtime::net::connect_unix(&path).await.unwrap();
        let connection = LocalConnection::incoming(listener).next().await.unwrap().unwrap();
        let expected = PeerCredentials { uid: path.metadata().unwrap().uid(), pid: Some(std::process::id()) };
        assert_eq!(connection.connect_info(), Some(expected));
    }
}
