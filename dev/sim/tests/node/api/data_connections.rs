//! Data connections give the same answers as gRPC, to the same callers.

use std::sync::Arc;

use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::{TlsConnector, rustls};
use types::{Credentials, ErrorKind};
use wire::data::{ALPN, Body, Frame, Method as _};
use wire::{Connection, Endpoint, ErrorCode, Failure, Requester, peer, v1};

use super::listeners::{admin, endpoint_at};
use crate::harness::{Daemons, content, get, put, simulate};

/// Enough for a client to open a data connection and use it several times.
const CALLS: u64 = 10;

async fn data_requests(daemons: &Daemons, node: usize) -> u64 {
    daemons.metric(node, "data_requests_total").await.unwrap()
}

async fn fetch_unknown_block(connection: &Connection) -> Failure {
    let ids = vec![v1::BlockId { session: 1 << 40, sequence: 1 }];
    connection.call(v1::FetchRequest { ids, pg: 1, ..Default::default() }).await.unwrap_err().into()
}

#[test]
fn blocks_and_log_entries_travel_on_data_connections() {
    simulate(async || {
        let daemons = Daemons::start(3);
        let cluster = daemons.form().await;
        let client = daemons.connect(vec![endpoint_at(daemons.node(0).port(), &cluster, Some(admin(&cluster)))]).await;
        let session = client.open_session("test").await.unwrap();
        for number in 0..CALLS {
            let bytes = content(number, 1 << 20);
            put(&session, &number.to_string(), &bytes).await;
            assert!(get(&client, &number.to_string()).await.unwrap() == bytes);
        }
        for node in 0..3 {
            assert!(data_requests(&daemons, node).await >= CALLS, "node {node}");
        }
    });
}

#[test]
fn admin_socket_serves_data_connections() {
    simulate(async || {
        let mut daemons = Daemons::start(1);
        daemons.form().await;
        let connection = Endpoint::Unix(daemons.node(0).socket()).connect().await.unwrap();
        let before = data_requests(&daemons, 0).await;
        for _ in 0..CALLS {
            assert_eq!(fetch_unknown_block(&connection).await.code, ErrorCode::NoBlock);
            let denied = Failure::from(connection.call(peer::RaftMessage::default()).await.unwrap_err());
            assert_eq!(denied.kind, ErrorKind::Denied);
        }
        assert!(data_requests(&daemons, 0).await >= before + CALLS);
        assert!(daemons.terminate(0).await.success(), "an idle connection does not delay the shutdown");
    });
}

#[test]
fn roles_exports_and_errors_apply_as_with_grpc() {
    simulate(async || {
        let mut daemons = Daemons::start(1);
        let cluster = daemons.form().await;
        let connection = endpoint_at(daemons.node(0).port(), &cluster, Some(admin(&cluster))).connect().await.unwrap();
        let confined =
            Requester { export: "missing".to_owned(), credentials: Credentials::NOBODY, relay: None, caller: None };
        for _ in 0..CALLS {
            let denied = Failure::from(connection.call(peer::RaftMessage::default()).await.unwrap_err());
            assert!(denied.kind == ErrorKind::Denied && denied.to_string().contains("may not call"), "{denied}");
            let outside = confined.clone().scope(fetch_unknown_block(&connection)).await;
            assert!(outside.to_string().contains("missing"), "{outside}");
            assert_eq!(fetch_unknown_block(&connection).await.code, ErrorCode::NoBlock);
        }
        assert!(data_requests(&daemons, 0).await >= 2 * CALLS);

        assert!(daemons.terminate(0).await.success(), "an idle connection does not delay the shutdown");
        daemons.spawn(0);
        daemons.ready(0).await;
        assert_eq!(fetch_unknown_block(&connection).await.code, ErrorCode::NoBlock, "a closed connection is not used");
    });
}

#[test]
fn peer_without_certificate_is_disconnected() {
    simulate(async || {
        let daemons = Daemons::start(1);
        let cluster = daemons.form().await;
        wire::install_crypto_provider();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(cluster.authority_pem.as_bytes()).unwrap()).unwrap();
        let mut config = rustls::ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols.push(ALPN.to_vec());
        let socket = runtime::net::connect(&format!("127.0.0.1:{}", daemons.node(0).port())).await.unwrap();
        let name = format!("{}.holdfast", cluster.cluster).try_into().unwrap();
        let mut stream = TlsConnector::from(Arc::new(config)).connect(name, socket).await.unwrap();

        let body = Body::encode(v1::FetchRequest::default());
        let _may_be_closed =
            Frame { path: v1::FetchRequest::PATH.to_owned(), body, ..Frame::default() }.write(&mut stream).await;
        assert!(Frame::read(&mut stream, 1 << 20).await.is_err());
        assert_eq!(data_requests(&daemons, 0).await, 0);
    });
}
