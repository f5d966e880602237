//! A user's certificate, for raw calls over TLS.

use std::fs;
use std::path::PathBuf;

use hyper_util::rt::TokioIo;
use runtime::net::{TcpStream, connect};
use sim::cluster::Cluster;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::{TlsConnector, rustls};
use tonic::transport;
use wire::{Authority, ClientTls, Endpoint, Identity};

/// The files that `user create --output` wrote.
pub struct Certificate {
    dir: PathBuf,
    server_name: String,
    addresses: Vec<String>,
}

impl Certificate {
    pub fn create(cluster: &Cluster, name: &str, options: &str) -> Self {
        wire::install_crypto_provider();
        let output = cluster.path(&format!("user-{name}"));
        cluster.cli_without_cluster().ok(&format!("user create {name} {options} --output {}", output.display()));
        let context =
            cluster.cli_without_cluster().json(&format!("--config {}/config.toml context list", output.display()));
        let addresses = context["endpoints"].as_array().unwrap().iter().map(|address| address.as_str().unwrap().into());
        let server_name = format!("{}.holdfast", context["cluster"].as_str().unwrap());
        Self { dir: output.join(name), server_name, addresses: addresses.collect() }
    }

    /// Returns a plain gRPC channel to the first node, for requests that the generated clients cannot send.
    pub async fn channel(&self) -> transport::Channel {
        let tls = transport::ClientTlsConfig::new()
            .domain_name(&self.server_name)
            .ca_certificate(transport::Certificate::from_pem(self.read("authority.pem")))
            .identity(transport::Identity::from_pem(self.read("user.pem"), self.read("user.key")));
        let endpoint = transport::Endpoint::from_shared(format!("https://{}", self.addresses[0])).unwrap();
        let address = self.addresses[0].clone();
        let connector = tower::service_fn(move |_: http::Uri| {
            let address = address.clone();
            async move { connect(&address).await.map(TokioIo::new) }
        });
        endpoint.tls_config(tls).unwrap().connect_with_connector(connector).await.unwrap()
    }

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

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir.join(file)).unwrap()
    }

    pub fn endpoint(&self, index: usize) -> Endpoint {
        let identity = Some(Identity::new(self.read("user.pem"), self.read("user.key").into()));
        let authority = Authority(self.read("authority.pem"));
        let tls = ClientTls { server_name: self.server_name.clone(), authority, identity };
        Endpoint::Tcp { address: self.addresses[index].clone(), tls }
    }
}
