//! The listeners: mutual TLS on the network port, and the metrics endpoint.

use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use types::ErrorKind;
use wire::{Authority, ClientTls, Endpoint, ErrorCode, Failure, Identity, peer, v1};
use zeroize::Zeroizing;

use crate::harness::{Daemons, simulate};

fn endpoint(daemons: &Daemons, cluster: &v1::InitializeResponse, identity: Option<Identity>) -> Endpoint {
    endpoint_at(daemons.node(0).port(), cluster, identity)
}

/// Returns an endpoint for the cluster's node on `port`.
pub fn endpoint_at(port: u16, cluster: &v1::InitializeResponse, identity: Option<Identity>) -> Endpoint {
    wire::install_crypto_provider();
    let tls = ClientTls {
        server_name: format!("{}.holdfast", cluster.cluster),
        authority: Authority(cluster.authority_pem.clone()),
        identity,
    };
    Endpoint::Tcp { address: format!("127.0.0.1:{port}"), tls }
}

/// Returns the identity of the cluster's first administrator.
pub fn admin(cluster: &v1::InitializeResponse) -> Identity {
    Identity::new(cluster.admin_certificate_pem.clone(), Zeroizing::new(cluster.admin_key_pem.clone()))
}

#[test]
fn port_requires_certificate_and_enforces_roles() {
    simulate(async || {
        let daemons = Daemons::start(1);
        let cluster = daemons.form().await;

        let connection = endpoint(&daemons, &cluster, Some(admin(&cluster))).connect().await.unwrap();
        let status = connection.cluster().status(v1::ClusterStatusRequest {}).await.unwrap().into_inner();
        assert_eq!(status.cluster, cluster.cluster);
        let raft = connection.raft().exchange(peer::RaftMessage::default()).await.unwrap_err();
        assert_eq!(Failure::from(raft).kind, ErrorKind::Denied, "an admin is not a node");
        let initialize = connection.cluster().initialize(v1::InitializeRequest::default()).await.unwrap_err();
        assert_eq!(Failure::from(initialize).kind, ErrorKind::Denied, "bootstrap needs the local socket");

        let anonymous = endpoint(&daemons, &cluster, None).connect().await.unwrap();
        let rejected = anonymous.cluster().status(v1::ClusterStatusRequest {}).await.unwrap_err();
        assert_eq!(Failure::from(rejected).kind, ErrorKind::Denied);
        let joining = anonymous.enrolment().join(peer::JoinRequest::default()).await.unwrap_err();
        assert_eq!(Failure::from(joining).kind, ErrorKind::Denied, "enrolment needs a token");
    });
}

#[test]
fn unauthenticated_request_is_size_limited_and_token_checked_first() {
    simulate(async || {
        let daemons = Daemons::start(1);
        let cluster = daemons.form().await;
        let peer = endpoint(&daemons, &cluster, None).connect().await.unwrap();

        let garbage = peer::JoinRequest {
            secret: vec![7; 32].into(),
            certificate_request_pem: "no request".to_owned(),
            volumes: vec!["no volume".to_owned(); 100],
            ..peer::JoinRequest::default()
        };
        let rejected = Failure::from(peer.enrolment().join(garbage.clone()).await.unwrap_err());
        assert_eq!((rejected.kind, rejected.code.as_str()), (ErrorKind::Denied, "token_rejected"), "{rejected}");

        let long = peer::JoinRequest { certificate_request_pem: "x".repeat(65 << 10), ..garbage };
        let rejected = Failure::from(peer.enrolment().join(long).await.unwrap_err());
        assert_eq!(rejected.code, ErrorCode::Transport, "{rejected}");
        assert!(rejected.to_string().contains("65536"), "{rejected}");
    });
}

/// Well above the handshake timeout.
const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn stalled_handshake_times_out() {
    simulate(async || {
        let daemons = Daemons::start(1);
        let cluster = daemons.form().await;
        let mut silent = runtime::net::connect(&format!("127.0.0.1:{}", daemons.node(0).port())).await.unwrap();
        let clock = runtime::Clock::real();

        let admin = endpoint(&daemons, &cluster, Some(admin(&cluster))).connect().await.unwrap();
        admin.cluster().status(v1::ClusterStatusRequest {}).await.unwrap();
        let mut nothing = Vec::new();
        let ended = clock.timeout(TIMEOUT, silent.read_to_end(&mut nothing)).await;

        assert!(ended.is_ok(), "the node still waits for the handshake");
    });
}

#[test]
fn certificate_of_another_cluster_is_rejected() {
    simulate(async || {
        let daemons = Daemons::start(1);
        let cluster = daemons.form().await;
        let others = Daemons::start(1);
        let other = others.form().await;

        let peer = endpoint(&daemons, &cluster, Some(admin(&other))).connect().await;
        let rejected = match peer {
            // In TLS 1.3 a client learns of the rejection only on its first read.
            Ok(connection) => connection.cluster().status(v1::ClusterStatusRequest {}).await.is_err(),
            Err(_) => true,
        };
        assert!(rejected);
        let impostor = Endpoint::Tcp {
            address: format!("127.0.0.1:{}", daemons.node(0).port()),
            tls: ClientTls {
                server_name: format!("{}.holdfast", other.cluster),
                authority: Authority(other.authority_pem.clone()),
                identity: None,
            },
        };
        assert!(impostor.connect().await.is_err(), "the client rejects another cluster's node");
    });
}

#[test]
fn metrics_cover_raft_and_volumes() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let scrape = || async {
            let text = daemons.metrics(0).await?;
            let wanted = [
                "holdfast_raft_leader 1\n",
                "holdfast_cluster_placement_groups 64\n",
                "holdfast_node_free_bytes ",
                "holdfast_node_failed_volumes 0\n",
                "holdfast_backup_units_total 0\n",
            ];
            if wanted.iter().all(|name| text.contains(name)) { Ok(text) } else { Err(text) }
        };
        let text = daemons.until("the metrics appear", scrape).await;
        assert!(text.ends_with("# EOF\n"), "{text}");
        let mut names: Vec<_> = text.lines().filter(|line| line.starts_with("# TYPE ")).collect();
        let all = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all, "duplicate metric: {text}");
    });
}
