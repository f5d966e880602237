//! Acceptor tests with real handshakes on loopback.

use runtime::limits::{ConnectionLimits, LimitMetrics};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::{TlsConnector, client};
use types::{ClusterId, NodeId, Timestamp};

use super::*;
use crate::{Authority, NodeKey, cluster_name};

const CLUSTER: ClusterId = ClusterId(uuid::Uuid::from_u128(1));
/// Longer than any limit under test.
const TIMEOUT: Duration = Duration::from_secs(30);

fn connections(total: usize) -> Connections {
    Connections::new("test", ConnectionLimits { total, per_peer: total }, &LimitMetrics::default())
}

fn generous() -> AcceptorLimits {
    AcceptorLimits {
        handshakes: connections(8),
        handshake_timeout: TIMEOUT,
        unauthenticated: connections(8),
        unauthenticated_timeout: TIMEOUT,
    }
}

struct Fixture {
    address: String,
    authority: Authority,
    authenticated: mpsc::Receiver<TlsConnection>,
    unauthenticated: mpsc::Receiver<TlsConnection>,
    tasks: Tasks,
}

fn now() -> Timestamp {
    let wall = Clock::real().wall();
    Timestamp { seconds: wall.seconds, nanoseconds: wall.nanoseconds }
}

impl Fixture {
    async fn new(limits: AcceptorLimits) -> Self {
        let authority = Authority::create(CLUSTER, now()).unwrap();
        let key = NodeKey::generate().unwrap();
        let certificate = authority.sign_node(&key.signing_request().unwrap(), NodeId(1), [1; 16], now()).unwrap();
        let credentials = Credentials::new(&certificate, authority.certificate(), &key).unwrap();
        let acceptor = Acceptor::new(&credentials, authority.certificate(), None, limits, Clock::real()).unwrap();
        let listener = net::listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (to_authenticated, authenticated) = mpsc::channel(8);
        let (to_unauthenticated, unauthenticated) = mpsc::channel(8);
        let tasks = Tasks::new("test");
        let queues = ConnectionQueues { authenticated: to_authenticated, unauthenticated: to_unauthenticated };
        tasks.spawn("acceptor", OnError::Log, Arc::new(acceptor).run(listener, tasks.clone(), queues));
        Self { address, authority, authenticated, unauthenticated, tasks }
    }

    /// Connects as the named admin, or without a certificate.
    async fn connect(&self, admin: Option<&str>) -> io::Result<client::TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add(self.authority.certificate().der().clone()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let builder = builder.with_root_certificates(roots);
        let config = match admin {
            None => builder.with_no_client_auth(),
            Some(name) => {
                let credentials = self.authority.issue_admin(name, [2; 16], now()).unwrap();
                let chain = CertificateDer::pem_slice_iter(credentials.chain_pem.as_bytes()).collect::<Result<_, _>>();
                let key = PrivateKeyDer::from_pem_slice(credentials.key_pem.expose().as_bytes()).unwrap();
                builder.with_client_auth_cert(chain.unwrap(), key).unwrap()
            }
        };
        let stream = net::connect(&self.address).await.unwrap();
        let name = ServerName::try_from(cluster_name(CLUSTER)).unwrap();
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }
}

/// Waits for the server to close the connection.
async fn closed(stream: &mut (impl AsyncRead + Unpin)) {
    let mut byte = [0];
    let read = Clock::real().timeout(TIMEOUT / 2, stream.read(&mut byte)).await;
    assert!(matches!(read, Ok(Ok(0) | Err(_))), "still open: {read:?}");
}

#[tokio::test]
async fn routes_connections_by_authentication() {
    let mut fixture = Fixture::new(generous()).await;
    let mut admin = fixture.connect(Some("ada")).await.unwrap();
    let mut authenticated = fixture.authenticated.recv().await.unwrap();
    assert!(authenticated.connect_info().principal(CLUSTER).is_some());
    admin.write_all(b"hello").await.unwrap();
    let mut text = [0; 5];
    authenticated.read_exact(&mut text).await.unwrap();
    assert_eq!(&text, b"hello");

    let _anonymous = fixture.connect(None).await.unwrap();
    assert!(fixture.unauthenticated.recv().await.unwrap().connect_info().principal(CLUSTER).is_none());
    drop((admin, authenticated));
    fixture.tasks.close(TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn handshake_timeout_frees_its_slot() {
    let limits =
        AcceptorLimits { handshakes: connections(1), handshake_timeout: Duration::from_millis(200), ..generous() };
    let mut fixture = Fixture::new(limits).await;
    let mut silent = net::connect(&fixture.address).await.unwrap();
    closed(&mut silent).await;
    let _admin = fixture.connect(Some("ada")).await.unwrap();
    assert!(fixture.authenticated.recv().await.is_some());
}

#[tokio::test]
async fn silent_connection_gives_way_to_a_new_one() {
    let mut fixture = Fixture::new(AcceptorLimits { handshakes: connections(1), ..generous() }).await;
    let mut silent = net::connect(&fixture.address).await.unwrap();
    let _admin = fixture.connect(Some("ada")).await.unwrap();
    assert!(fixture.authenticated.recv().await.is_some());
    closed(&mut silent).await;
}

#[tokio::test]
async fn oldest_unauthenticated_connection_gives_way() {
    let mut fixture = Fixture::new(AcceptorLimits { unauthenticated: connections(1), ..generous() }).await;
    let _first = fixture.connect(None).await.unwrap();
    let mut first = fixture.unauthenticated.recv().await.unwrap();
    let _second = fixture.connect(None).await.unwrap();
    assert_eq!(first.read(&mut [0]).await.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
    assert!(fixture.unauthenticated.recv().await.is_some());
}

#[tokio::test]
async fn only_unauthenticated_connections_expire() {
    let unauthenticated_timeout = Duration::from_millis(200);
    let mut fixture = Fixture::new(AcceptorLimits { unauthenticated_timeout, ..generous() }).await;
    let _anonymous = fixture.connect(None).await.unwrap();
    let mut connection = fixture.unauthenticated.recv().await.unwrap();
    let ended = connection.read(&mut [0]).await.unwrap_err();
    assert_eq!(ended.kind(), io::ErrorKind::TimedOut);
    assert_eq!(connection.write(b"more").await.unwrap_err().kind(), io::ErrorKind::TimedOut, "expiry is permanent");

    let _admin = fixture.connect(Some("ada")).await.unwrap();
    let mut authenticated = fixture.authenticated.recv().await.unwrap();
    let read = Clock::real().timeout(unauthenticated_timeout * 2, authenticated.read(&mut [0])).await;
    assert!(read.is_err(), "the connection stays open");
}
