//! The Prometheus endpoint, and the task that samples the node's gauges.

mod collector;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use futures::{FutureExt as _, StreamExt as _};
use http::header::{CONNECTION, CONTENT_TYPE};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use runtime::{Clock, Metrics, Shutdown};
use tokio::net::{TcpListener, TcpStream};
use tokio_stream::wrappers::TcpListenerStream;
use types::Network;

pub use self::collector::Collector;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// Idle connections must not be able to exhaust the node's file descriptors.
const CONNECTIONS_MAX: usize = 16;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Exports the node's name and version as labels, which queries can join to other series.
pub fn describe_node(metrics: &Metrics, name: &str) {
    let labels = vec![("name", name.to_owned()), ("version", env!("CARGO_PKG_VERSION").to_owned())];
    metrics.gauges("node_info", "Always 1; the labels describe this node").get_or_create(&labels).set(1);
}

/// Serves `GET /metrics` to loopback and to `clients` until shutdown.
pub async fn serve(listener: TcpListener, clients: Vec<Network>, metrics: Metrics, shutdown: Shutdown) {
    let clients: Arc<[Network]> = clients.into();
    let scrape = move || std::future::ready(([(CONTENT_TYPE, OPEN_METRICS), (CONNECTION, "close")], metrics.text()));
    let service = TowerToHyperService::new(Router::new().route("/metrics", get(scrape)));
    let respond = move |stream| respond(stream, Arc::clone(&clients), service.clone()).boxed();
    let server = TcpListenerStream::new(listener).for_each_concurrent(CONNECTIONS_MAX, respond).boxed();
    shutdown.unless_cancelled(server).await;
}

async fn respond(stream: std::io::Result<TcpStream>, clients: Arc<[Network]>, service: TowerToHyperService<Router>) {
    let clock = Clock::real();
    let Ok(stream) = stream else { return clock.sleep(ACCEPT_RETRY_DELAY).await };
    if !stream.peer_addr().is_ok_and(|peer| is_admitted(&clients, peer.ip())) {
        return;
    }
    let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service).boxed();
    // A failed connection concerns only its client.
    let _ = clock.timeout(CONNECTION_TIMEOUT, connection).await;
}

fn is_admitted(clients: &[Network], peer: IpAddr) -> bool {
    peer.to_canonical().is_loopback() || clients.iter().any(|network| network.contains(peer))
}

#[cfg(test)]
mod tests {
    use runtime::{OnError, Tasks};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    async fn send(request: &[u8]) -> String {
        let metrics = Metrics::new();
        metrics.gauge("answer", "The answer").set(42);
        let tasks = Tasks::new("test");
        let listener = runtime::net::listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tasks.spawn("metrics", OnError::Log, serve(listener, Vec::new(), metrics, tasks.shutdown()));
        let mut stream = runtime::net::connect(&address).await.unwrap();
        stream.write_all(request).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        tasks.close(Duration::from_secs(5)).await.unwrap();
        response
    }

    #[tokio::test]
    async fn scrape_returns_all_metrics() {
        let response = send(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n").await;
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
        assert!(response.contains("holdfast_answer 42\n") && response.ends_with("# EOF\n"), "{response}");
    }

    #[test]
    fn only_loopback_and_listed_networks_are_admitted() {
        let clients: [Network; 1] = ["192.0.2.0/25".parse().unwrap()];
        for (peer, expected) in [("::ffff:127.0.0.1", true), ("192.0.2.20", true), ("192.0.2.200", false)] {
            assert_eq!(is_admitted(&clients, peer.parse().unwrap()), expected, "{peer}");
        }
    }

    #[tokio::test]
    async fn other_requests_are_rejected() {
        for (request, status) in [
            (&b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n"[..], "404"),
            (b"POST /metrics HTTP/1.1\r\nConnection: close\r\n\r\n", "405"),
            (b"\x16\x03\x01\x00\r\n\r\n", "400"),
            (b"GET /metrics\r\n\r\n", "400"),
        ] {
            let response = send(request).await;
            assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
        }
    }
}
