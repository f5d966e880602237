//! The certificate of a running mount: its renewal, and a rotation of the CA.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use auth::Credentials;
use serde_json::Value;
use testkit::cluster::eventually;
use tonic::transport::{self, Server, ServerTlsConfig};
use wire::{ClientTls, ConnectError, Endpoint, Identity};

use crate::mount::Fixture;
use crate::support::credentials::{Thief, as_user, credentials_of, keystore, new_root, now, read};

impl Thief {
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

#[test]
fn mounts_that_share_a_context_renew_its_certificate_and_take_a_new_key() {
    const MOUNTS: [&str; 2] = ["one", "two"];
    let Some(mut fixture) = Fixture::new(1, &[]) else { return };
    let admin = fixture.cluster.cli(1);
    admin.ok("export create all / --no-root-squash");
    admin.ok("user create laptop --role client --export all --certificate-lifetime 20s --output DIR/laptop");
    let config = fixture.cluster.path("laptop/config.toml").display().to_string();
    MOUNTS.into_iter().for_each(|name| fixture.mount(name, &["--config", &config]));
    let cluster = &fixture.cluster;
    admin.ok("user renew laptop --output DIR/laptop");
    let given = credentials_of(cluster, "laptop");

    let write = |mount: &str| {
        let mut file = File::create(cluster.path(mount).join(mount)).unwrap();
        file.write_all(b"contents").and_then(|()| file.sync_all()).unwrap();
    };
    // A node closes the connections of an expired certificate within two seconds.
    let closed = auth::expiry(&given.chain_pem).unwrap().seconds + 2;
    eventually("the certificates from the admin to expire", || {
        MOUNTS.into_iter().for_each(write);
        now().seconds > closed
    });
    MOUNTS.into_iter().for_each(write);

    // Only a mount that has taken the new key can have renewed its certificate.
    assert_eq!(credentials_of(cluster, "laptop").fingerprint().unwrap(), given.fingerprint().unwrap());
    cluster.cli_without_cluster().ok(&as_user("laptop", "fs ls /"));
}

#[test]
fn mount_that_has_slept_past_the_end_of_its_certificate_says_so() {
    let Some(mut fixture) = Fixture::new(1, &[]) else { return };
    let admin = fixture.cluster.cli(1);
    admin.ok("export create all /");
    admin.ok("user create laptop --role client --export all --certificate-lifetime 20s --output DIR/laptop");
    let config = fixture.cluster.path("laptop/config.toml").display().to_string();
    let log = fixture.cluster.path("mount.log");
    fixture.mount_logging_to("asleep", &["--config", &config], File::create(&log).unwrap().into());
    fixture.shell("kill -STOP $PID_asleep");
    let expiry = auth::expiry(&credentials_of(&fixture.cluster, "laptop").chain_pem).unwrap();
    eventually("the certificate to expire", || now().seconds > expiry.seconds + 2);
    fixture.shell("kill -CONT $PID_asleep");
    eventually("the warning", || read(&log).contains("programs wait or fail until you replace the context"));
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
