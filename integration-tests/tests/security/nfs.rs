//! A user without a certificate, on a machine that an export admits.

use std::net::{SocketAddr, TcpStream};

use nfs3_types::mount::{self, exports};
use nfs3_types::nfs3::nfsstat3::NFS3ERR_ACCES;
use nfs3_types::nfs3::stable_how::FILE_SYNC;
use nfs3_types::xdr_codec::Void;
use rustix::net::{AddressFamily, SocketType};

use crate::nfs::Fixture;
use crate::nfs::client::Client;
use crate::nfs::client4::{BOTH, Session};

/// Connects as root from a privileged port, if this process may bind one.
fn privileged(port: u16) -> Option<Client> {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    let loopback = |port| SocketAddr::from(([127, 0, 0, 1], port));
    (665..1024).rev().find(|source| rustix::net::bind(&socket, &loopback(*source)).is_ok())?;
    rustix::net::connect(&socket, &loopback(port)).unwrap();
    Some(Client::over(TcpStream::from(socket), 0))
}

fn listed_exports(client: &Client) -> usize {
    const EXPORT: u32 = 5;
    client.call::<exports<'_, '_>>(&client.record([mount::PROGRAM, mount::VERSION, EXPORT], &Void)).0.len()
}

#[test]
fn nfs_needs_an_export_that_enables_it_and_a_privileged_port() {
    let fixture = Fixture::new(1);
    let cli = fixture.cluster.cli(1);
    let Some(root) = privileged(fixture.ports[0]) else { return testkit::skip("cannot bind a privileged port") };
    let attacker = fixture.client(1, 0);
    let home = fixture.export("home");
    let secret = attacker.create(&home, "secret", 0o600).unwrap();
    attacker.write(&secret, 0, b"secret", FILE_SYNC).unwrap();
    // The handle and the connection date from when the client was admitted.
    let assert_refused = |client: &Client, reason: &str| {
        assert_eq!(client.read(&secret), Err(NFS3ERR_ACCES));
        assert_eq!(client.write(&secret, 0, b"x", FILE_SYNC), Err(NFS3ERR_ACCES));
        assert_eq!(client.mount("/home").unwrap_err(), "MNT3ERR_ACCES");
        assert_eq!(listed_exports(client), 0);
        let lines = || fixture.cluster.nodes()[0].log().matches(reason).count();
        testkit::cluster::eventually("the refusal in the log", || lines() > 0);
        assert_eq!(lines(), 1, "a repeated refusal is logged once");
    };

    cli.ok("export update home --no-nfs");
    assert_refused(&attacker, "not served over NFS");
    assert_refused(&root, "not served over NFS");
    cli.fails("export update home --insecure", "requires --nfs");

    cli.ok("export update home --nfs");
    assert_refused(&attacker, "source port is not privileged");
    assert_eq!(root.read(&secret).unwrap(), b"secret");
    assert_eq!(listed_exports(&root), 1);
    cli.fails("export update home --no-clients", "NFS does not authenticate");

    cli.all_ok(&["export delete home", "export create home /home --clients 127.0.0.1 --no-root-squash"]);
    assert_eq!(root.mount("/home").unwrap_err(), "MNT3ERR_ACCES", "NFS is off by default");
    cli.all_ok(&["export delete home", "export create home /home --nfs --clients 127.0.0.1"]);
    assert_eq!(attacker.mount("/home").unwrap_err(), "MNT3ERR_ACCES", "ports must be privileged by default");
    let secret = root.lookup(&root.mount("/home").unwrap(), "secret").unwrap();
    assert_eq!(root.read(&secret), Err(NFS3ERR_ACCES), "root is squashed by default");
}

#[test]
fn user_cannot_release_the_locks_of_its_host_by_posing_as_its_restart() {
    let fixture = Fixture::new(1);
    let Some(root) = privileged(fixture.ports[0]) else { return testkit::skip("cannot bind a privileged port") };
    fixture.export("home");
    let mut kernel = Session::new(root, "Linux NFSv4.2 host");
    let home = kernel.lookup("home").unwrap();
    let file = kernel.open(&home, "file", BOTH, 0).unwrap();
    let locks = kernel.lock(&file, 0, false).unwrap();

    let mut impostor = Session::register(fixture.client(1, 0), "Linux NFSv4.2 host", 1).unwrap();
    assert!(impostor.reclaim(&file, BOTH).is_err());
    Session::register(fixture.client(1, 0), "Linux NFSv4.2 host", 2).unwrap();
    kernel.unlock(&file, &locks, 0).unwrap();
}
