//! The credentials of nodes and users, and an attacker who forges them.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use auth::{Authority, AuthorityCertificate, Credentials, NodeKey, SecretText};
use tonic::Code;
use tonic::transport::{self, Channel, ClientTlsConfig};
use types::{ClusterId, NodeId, Timestamp};
use wire::v1;
use wire::v1::cluster_client::ClusterClient;

use super::{Cli, Cluster, Runtime, eventually, open_channel};

pub fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap()
}

pub fn now() -> Timestamp {
    Timestamp { seconds: jiff::Timestamp::now().as_second(), nanoseconds: 0 }
}

pub fn keystore(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.path(&format!("n{node}/data/keystore"))
}

/// Returns a command line that runs with what `user create --output DIR/USER` wrote.
pub fn as_user(user: &str, command: &str) -> String {
    format!("--config DIR/{user}/config.toml {command}")
}

pub fn credentials_of(cluster: &Cluster, user: &str) -> Credentials {
    let dir = cluster.path(user).join(user);
    Credentials { chain_pem: read(dir.join("user.pem")), key_pem: SecretText::new(read(dir.join("user.key"))) }
}

pub fn cluster_id(cli: &Cli) -> ClusterId {
    cli.json("cluster status")["cluster"].as_str().unwrap().parse().unwrap()
}

/// Waits until all nodes have the same new root, its key and a certificate from it, and returns the root.
pub fn new_root(cluster: &Cluster, old: &str) -> String {
    let file = |node, name| fs::read_to_string(keystore(cluster, node).join(name)).unwrap_or_default();
    eventually("all nodes to have the new root", || {
        let root = file(1, "authority.crt");
        let has_switched = |node| {
            file(node, "authority.crt") == root
                && file(node, "node.crt").contains(&root)
                && !file(node, "authority.key").is_empty()
        };
        root != old && (1..=3).all(has_switched)
    });
    file(1, "authority.crt")
}

/// Somebody with a copy of the first node's keystore, and raw access to its port.
pub struct Thief {
    pub cluster: ClusterId,
    pub authority: Authority,
    pub address: SocketAddr,
    pub runtime: Runtime,
}

impl Thief {
    pub fn new(cluster: &Cluster) -> Self {
        wire::install_crypto_provider();
        let id = cluster_id(&cluster.cli(1));
        let root = AuthorityCertificate::from_pem(&read(keystore(cluster, 1).join("authority.crt"))).unwrap();
        let key = SecretText::new(read(keystore(cluster, 1).join("authority.key")));
        let authority = Authority::load(id, root, &key).unwrap();
        Self { cluster: id, authority, address: cluster.nodes()[0].address(), runtime: Runtime::new().unwrap() }
    }

    pub fn connect(&self, credentials: Option<&Credentials>) -> Channel {
        let mut tls = ClientTlsConfig::new()
            .domain_name(auth::cluster_name(self.cluster))
            .ca_certificate(transport::Certificate::from_pem(self.authority.certificate().pem()));
        if let Some(Credentials { chain_pem, key_pem }) = credentials {
            tls = tls.identity(transport::Identity::from_pem(chain_pem, key_pem.expose()));
        }
        let endpoint = transport::Endpoint::from_shared(format!("https://{}", self.address)).unwrap();
        self.runtime.block_on(open_channel(endpoint.tls_config(tls).unwrap()))
    }

    /// Calls a method that every valid certificate may call.
    pub fn call(&self, credentials: &Credentials) -> Result<(), Code> {
        let mut client = ClusterClient::new(self.connect(Some(credentials)));
        self.runtime
            .block_on(client.list_addresses(v1::ListAddressesRequest {}))
            .map(drop)
            .map_err(|error| error.code())
    }

    pub fn forge_node(&self, node: u64) -> Credentials {
        let key = NodeKey::generate().unwrap();
        let certificate = self.authority.sign_node(&key.signing_request().unwrap(), NodeId(node), [1; 16], now());
        Credentials::new(&certificate.unwrap(), self.authority.certificate(), &key).unwrap()
    }

    pub fn assert_forgeries_fail(&self, cli: &Cli) {
        let admin = cli.rows("user list").into_iter().find(|user| user["role"] == "admin").unwrap();
        for name in ["ghost", admin["name"].as_str().unwrap()] {
            let forged = self.authority.issue_admin(name, [1; 16], now()).unwrap();
            assert_eq!(self.call(&forged), Err(Code::PermissionDenied), "admin {name}");
        }
        for node in [1, 99] {
            assert_eq!(self.call(&self.forge_node(node)), Err(Code::PermissionDenied), "node {node}");
        }
    }
}
