//! A rotation of the CA under a mount.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use auth::{Authority, AuthorityCertificate, Credentials, NodeKey, SecretText};
use serde_json::Value;
use testkit::cluster::{Cli, Cluster, eventually};
use tokio::runtime::Runtime;
use tonic::Code;
use tonic::transport::{self, Channel, ClientTlsConfig, Server, ServerTlsConfig};
use types::{ClusterId, NodeId, Timestamp};
use wire::v1::cluster_client::ClusterClient;
use wire::{ClientTls, ConnectError, Endpoint, Identity, v1};

use crate::mount::Fixture;

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap()
}

fn now() -> Timestamp {
    Timestamp { seconds: jiff::Timestamp::now().as_second(), nanoseconds: 0 }
}

fn keystore(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.path(&format!("n{node}/data/keystore"))
}

/// Returns a command line that runs with what `user create --output DIR/USER` wrote.
fn as_user(user: &str, command: &str) -> String {
    format!("--config DIR/{user}/config.toml {command}")
}

fn credentials_of(cluster: &Cluster, user: &str) -> Credentials {
    let dir = cluster.path(user).join(user);
    Credentials { chain_pem: read(dir.join("user.pem")), key_pem: SecretText::new(read(dir.join("user.key"))) }
}

fn cluster_id(cli: &Cli) -> ClusterId {
    cli.json("cluster status")["cluster"].as_str().unwrap().parse().unwrap()
}

/// Somebody with a copy of the first node's keystore, and raw access to its port.
struct Thief {
    cluster: ClusterId,
    authority: Authority,
    port: u16,
    runtime: Runtime,
}

impl Thief {
    fn new(cluster: &Cluster) -> Self {
        wire::install_crypto_provider();
        let id = cluster_id(&cluster.cli(1));
        let root = AuthorityCertificate::from_pem(&read(keystore(cluster, 1).join("authority.crt"))).unwrap();
        let key = SecretText::new(read(keystore(cluster, 1).join("authority.key")));
        let authority = Authority::load(id, root, &key).unwrap();
        Self { cluster: id, authority, port: cluster.nodes()[0].port(), runtime: Runtime::new().unwrap() }
    }

    fn connect(&self, credentials: Option<&Credentials>) -> Channel {
        let mut tls = ClientTlsConfig::new()
            .domain_name(auth::cluster_name(self.cluster))
            .ca_certificate(transport::Certificate::from_pem(self.authority.certificate().pem()));
        if let Some(Credentials { chain_pem, key_pem }) = credentials {
            tls = tls.identity(transport::Identity::from_pem(chain_pem, key_pem.expose()));
        }
        let endpoint = transport::Endpoint::from_shared(format!("https://127.0.0.1:{}", self.port)).unwrap();
        self.runtime.block_on(endpoint.tls_config(tls).unwrap().connect()).unwrap()
    }

    /// Calls a method that every valid certificate may call.
    fn call(&self, credentials: &Credentials) -> Result<(), Code> {
        let mut client = ClusterClient::new(self.connect(Some(credentials)));
        self.runtime
            .block_on(client.list_addresses(v1::ListAddressesRequest {}))
            .map(drop)
            .map_err(|error| error.code())
    }

    fn forge_node(&self, node: u64) -> Credentials {
        let key = NodeKey::generate().unwrap();
        let certificate = self.authority.sign_node(&key.signing_request().unwrap(), NodeId(node), [1; 16], now());
        Credentials::new(&certificate.unwrap(), self.authority.certificate(), &key).unwrap()
    }

    fn assert_forgeries_fail(&self, cli: &Cli) {
        let admin = cli.rows("user list").into_iter().find(|user| user["role"] == "admin").unwrap();
        for name in ["ghost", admin["name"].as_str().unwrap()] {
            let forged = self.authority.issue_admin(name, [1; 16], now()).unwrap();
            assert_eq!(self.call(&forged), Err(Code::PermissionDenied), "admin {name}");
        }
        for node in [1, 99] {
            assert_eq!(self.call(&self.forge_node(node)), Err(Code::PermissionDenied), "node {node}");
        }
    }

    /// Starts a server with a forged certificate, and returns its address.
    fn pose_as_node(&self) -> String {
        let Credentials { chain_pem, key_pem } = self.forge_node(1);
        let tls = ServerTlsConfig::new().identity(transport::Identity::from_pem(chain_pem, key_pem.expose()));
        let _context = self.runtime.enter();
        let incoming = transport::server::TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = incoming.local_addr().unwrap().to_string();
        let server = Server::builder().tls_config(tls).unwrap();
        self.runtime.spawn(server.serve_with_incoming(tonic::service::Routes::default(), incoming));
        address
    }
}

/// Writes, syncs and reads files until the sender of `stop` is dropped. Any failure panics.
fn load(dir: &Path, written: &AtomicU64, stop: &mpsc::Receiver<()>) {
    while stop.recv_timeout(Duration::from_millis(150)) == Err(RecvTimeoutError::Timeout) {
        let number = written.load(Ordering::Relaxed);
        let path = dir.join(number.to_string());
        let contents = format!("{number:8}").repeat(1000);
        let mut file = File::create_new(&path).unwrap();
        file.write_all(contents.as_bytes()).and_then(|()| file.sync_all()).unwrap();
        assert!(read(&path) == contents, "file {number}");
        written.fetch_add(1, Ordering::Relaxed);
    }
}

/// Waits until all nodes have the same new root, its key and a certificate from it, and returns the root.
fn new_root(cluster: &Cluster, old: &str) -> String {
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

#[test]
fn ca_rotates_without_a_failed_request_from_a_mount() {
    let Some(mut fixture) = Fixture::new(3, &["mount"]) else { return };
    let cluster = &mut fixture.cluster;
    let thief = Thief::new(cluster);
    let original = thief.authority.certificate().pem();
    cluster.cli(1).ok("user create offline --role viewer --output DIR/offline");
    eventually("three voters with the CA key", || {
        (1..=3).all(|node| keystore(cluster, node).join("authority.key").exists())
    });
    let dir = cluster.path("mount");
    let written = AtomicU64::new(0);
    let root = std::thread::scope(|scope| {
        let (_running, stop) = mpsc::channel();
        let load = scope.spawn(|| load(&dir, &written, &{ stop }));
        let more_files = || {
            let target = written.load(Ordering::Relaxed) + 3;
            eventually("more files", || load.is_finished() || written.load(Ordering::Relaxed) >= target);
            assert!(!load.is_finished(), "a request has failed");
        };
        more_files();
        cluster.node(3).kill().unwrap();
        cluster.cli(1).ok("cluster rotate-ca");
        more_files();
        cluster.node(3).start().unwrap();
        let root = new_root(cluster, original);

        // The leader dies while it runs the second rotation.
        let mut leader = Value::Null;
        eventually("a leader", || {
            leader = cluster.cli(1).json("cluster status")["leader"].clone();
            leader.is_u64()
        });
        let leader = leader.as_u64().unwrap() as usize;
        let job = cluster.cli(leader).json("cluster rotate-ca --detach")["job"].as_str().unwrap().to_owned();
        eventually("the new key", || {
            let keystore = keystore(cluster, leader);
            keystore.join("next-authority.key").exists() || read(keystore.join("authority.crt")) != root
        });
        cluster.node(leader).kill().unwrap();
        more_files();
        cluster.node(leader).start().unwrap();
        cluster.cli(leader % 3 + 1).ok(&format!("job wait {job}"));
        let root = new_root(cluster, &root);

        // Only the mount has used this context.
        let config = PathBuf::from(cluster.cli(1).json("user create probe --role viewer")["config"].as_str().unwrap());
        let context = config.with_file_name("holdfast");
        eventually("the mount to follow", || {
            read(context.join("authority.pem")) == root && read(context.join("admin.pem")).contains(&root)
        });
        more_files();
        root
    });

    let cli = cluster.cli_without_cluster();
    let offline = cluster.path("offline/offline");
    assert_eq!(read(offline.join("authority.pem")), original);
    cli.ok(&as_user("offline", "cluster status"));
    assert_eq!(read(offline.join("authority.pem")), root);
    assert!(read(offline.join("user.pem")).contains(&root));
    thief.assert_forgeries_fail(cli);

    let Credentials { chain_pem, key_pem } = credentials_of(cluster, "offline");
    let identity = Identity::new(chain_pem, key_pem.expose().to_owned().into());
    let tls = ClientTls {
        server_name: auth::cluster_name(thief.cluster),
        authority: wire::Authority(original.to_owned()),
        identity: Some(identity.clone()),
    };
    let impostor = Endpoint::Tcp { address: thief.pose_as_node(), tls };
    thief.runtime.block_on(impostor.connect()).expect("a client that has only the old root is deceived");
    identity.trust(&wire::Authority(root));
    assert!(matches!(thief.runtime.block_on(impostor.connect()), Err(ConnectError::Untrusted { .. })));
}
