//! Raw TLS connections over the simulated network.

use hyper_util::rt::TokioIo;
use runtime::net::{TcpStream, connect};
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::{TlsConnector, rustls};
use tonic::transport;

use super::Certificate;

/// Connects a gRPC channel. Tonic's own connector would open a real socket.
pub async fn open_channel(endpoint: transport::Endpoint) -> transport::Channel {
    let connector = tower::service_fn(|uri: http::Uri| async move {
        connect(uri.authority().unwrap().as_str()).await.map(TokioIo::new)
    });
    endpoint.connect_with_connector(connector).await.unwrap()
}

impl Certificate {
    /// Opens a data connection to the first node.
    pub async fn data_connection(&self) -> TlsStream<TcpStream> {
        let certificate = |file| CertificateDer::from_pem_slice(self.read(file).as_bytes()).unwrap();
        let key = PrivateKeyDer::from_pem_slice(self.read("user.key").as_bytes()).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate("authority.pem")).unwrap();
        let config = rustls::ClientConfig::builder().with_root_certificates(roots);
        let mut config = config.with_client_auth_cert(vec![certificate("user.pem")], key).unwrap();
        config.alpn_protocols.push(wire::data::ALPN.to_vec());
        let socket = connect(&self.addresses[0]).await.unwrap();
        let name = self.server_name.clone().try_into().unwrap();
        TlsConnector::from(std::sync::Arc::new(config)).connect(name, socket).await.unwrap()
    }
}
