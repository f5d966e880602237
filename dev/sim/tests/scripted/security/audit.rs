//! What the audit log records, and what a flood does to it.

use std::io::Write as _;

use futures::{StreamExt as _, stream};
use serde_json::Value;
use sim::cluster::{Cli, Cluster, Runtime, TcpStream, eventually, free_ports, simulate, world};
use wire::{Endpoint, ErrorCode, Failure, v1};

use crate::support::Certificate;

fn records(cluster: &Cluster) -> Vec<Value> {
    cluster.cli(1).rows("audit --limit 1024")
}

/// Returns the number of events with an action, a resource and a kind of principal.
fn count(records: &[Value], action: &str, resource: &str, role: &str) -> u64 {
    let is_match = |record: &&Value| {
        record["action"] == action && record["resource"] == resource && !record["principal"][role].is_null()
    };
    records.iter().filter(is_match).map(|record| record["count"].as_u64().unwrap()).sum()
}

fn get(port: u16, path: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    std::io::read_to_string(stream).unwrap()
}

#[test]
fn denials_and_logins_are_recorded() {
    simulate(|| {
        let [nfs, console] = free_ports(2).unwrap()[..] else { panic!("expected two ports") };
        let tables = format!("[nfs]\nlisten = \"127.0.0.1:{nfs}\"\n[console]\nlisten = \"127.0.0.1:{console}\"\n");
        let cluster = Cluster::formed_with(1, &tables).unwrap();
        let machine = world().add_machine("laptop");
        let cli = Cli::without_socket(&world(), &machine);
        let runtime = Runtime::on(&machine);
        cli.all_ok(&[
            "fs mkdir /home",
            "export create home /home --read-only",
            "user create laptop --role client --export home",
            "user create vera --role viewer",
            "fsck",
        ]);
        for denied in
            ["--context vera user list", "--context laptop fs mkdir /new", "--context laptop fs --export other ls /"]
        {
            cli.exits(5, denied);
        }
        let link = cli.ok("--context vera console");
        let path = &link.trim()[link.find("/login").unwrap()..];
        assert!(get(console, path).starts_with("HTTP/1.1 303"));
        assert!(get(console, path).starts_with("HTTP/1.1 401"));
        crate::nfs::client::Client::connect(nfs, 0).mount("/home").unwrap_err();

        let certificate = Certificate::create(&cluster, "mallory", "--role client --export home");
        let mallory = runtime.block_on(certificate.endpoint(0).connect()).unwrap();
        let root = v1::ReadDirectoryRequest { lin: types::Lin::ROOT.0, ..Default::default() };
        assert_eq!(
            Failure::from(runtime.block_on(mallory.namespace().read_directory(root)).unwrap_err()).code.as_str(),
            "no_inode"
        );
        cli.ok("user revoke mallory");
        runtime.block_on(mallory.namespace().stat_fs(v1::StatFsRequest::default())).unwrap_err();

        let Endpoint::Tcp { address, mut tls } = certificate.endpoint(0) else { panic!("not a network endpoint") };
        tls.identity = None;
        let anonymous =
            runtime.block_on(Endpoint::Tcp { address: address.clone(), tls: tls.clone() }.connect()).unwrap();
        runtime.block_on(anonymous.enrolment().join(wire::peer::JoinRequest::default())).unwrap_err();
        let forged = rcgen::generate_simple_self_signed(["ada".to_owned()]).unwrap();
        tls.identity = Some(wire::Identity::new(forged.cert.pem(), forged.signing_key.serialize_pem().into()));
        if let Ok(forger) = runtime.block_on(Endpoint::Tcp { address, tls }.connect()) {
            runtime.block_on(forger.cluster().status(v1::ClusterStatusRequest {})).unwrap_err();
        }

        // A viewer's listing does not hasten the commits.
        let list = || cli.rows("--context vera audit --limit 1024");
        eventually("the handshake to be recorded", || count(&list(), "access.deny", "TLS handshake", "anonymous") > 0);
        let log = records(&cluster);
        for (action, resource, role) in [
            ("cluster.fsck", "Cluster/Fsck", "admin"),
            ("access.deny", "Users/List", "viewer"),
            ("access.deny", "Namespace/Execute", "client"),
            ("access.deny", "Exports/Attach", "client"),
            ("console.link", "Console/CreateLink", "viewer"),
            ("console.login", "console", "viewer"),
            ("console.login", "console", "anonymous"),
            ("access.deny", "NFS export home", "anonymous"),
            ("access.deny", "Namespace/ReadDirectory", "client"),
            ("access.deny", "Namespace/StatFs", "client"),
            ("access.deny", "Enrolment/Join", "anonymous"),
        ] {
            assert_eq!(count(&log, action, resource, role), 1, "{action} {resource} {role}: {}", cli.ok("audit"));
        }
        let denial = log.iter().find(|record| record["resource"] == "Users/List").unwrap();
        assert_eq!(denial["address"], machine.ip().to_string());
        assert!(denial["error"]["message"].as_str().unwrap().contains("may not call"), "{denial}");
    });
}

#[test]
fn flood_is_counted_and_displaces_nothing() {
    simulate(|| {
        const CALLS: u64 = 2000;
        let cluster = Cluster::formed_with(1, "[limits]\nactions_per_hour = 20\n").unwrap();
        let runtime = Runtime::new().unwrap();
        cluster.cli(1).ok("export create all / --read-only");
        let certificate = Certificate::create(&cluster, "mallory", "--role client --export all");
        let mallory = runtime.block_on(certificate.endpoint(0).connect()).unwrap();
        let before = records(&cluster);

        let key = rcgen::KeyPair::generate().unwrap();
        let certificate_request_pem =
            rcgen::CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap();
        let renewal = v1::RenewUserRequest { certificate_request_pem, ..Default::default() };
        let mut renewed = 0;
        for _ in 0..200 {
            match runtime.block_on(mallory.users().renew(renewal.clone())) {
                Ok(_) => renewed += 1,
                Err(status) => assert_eq!(Failure::from(status).code, ErrorCode::OverLimit),
            }
        }
        assert!((5..=7).contains(&renewed), "{renewed}");
        let denied = async |_| drop(mallory.users().list(v1::ListUsersRequest::default()).await.unwrap_err());
        runtime.block_on(stream::iter(0..CALLS).for_each_concurrent(32, denied));

        let log = records(&cluster);
        assert_eq!(count(&log, "access.deny", "Users/List", "client"), CALLS);
        assert_eq!(count(&log, "access.deny", "Users/Renew", "client"), 200 - renewed);
        assert!(log.ends_with(&before) && log.len() < before.len() + 30, "{} records", log.len());
        let revisions = log[0]["revision"].as_u64().unwrap() - before[0]["revision"].as_u64().unwrap();
        assert!(revisions < CALLS / 4, "the flood took {revisions} operations");
    });
}
