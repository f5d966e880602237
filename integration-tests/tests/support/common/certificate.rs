//! A user's certificate, for raw calls over TLS.

use std::fs;
use std::path::PathBuf;

use tonic::transport;
use wire::{Authority, ClientTls, Endpoint, Identity};

use super::{Cluster, open_channel};

/// The files that `user create --output` wrote.
pub struct Certificate {
    pub dir: PathBuf,
    pub server_name: String,
    pub addresses: Vec<String>,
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
        open_channel(endpoint.tls_config(tls).unwrap()).await
    }

    pub fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir.join(file)).unwrap()
    }

    pub fn endpoint(&self, index: usize) -> Endpoint {
        let identity = Some(Identity::new(self.read("user.pem"), self.read("user.key").into()));
        let authority = Authority(self.read("authority.pem"));
        let tls = ClientTls { server_name: self.server_name.clone(), authority, identity };
        Endpoint::Tcp { address: self.addresses[index].clone(), tls }
    }
}
