//! The Prometheus endpoint, and the task that samples the node's gauges.

mod collector;
pub mod probes;

use std::net::IpAddr;

use axum::Router;
use axum::routing::get;
use http::header::{CONNECTION, CONTENT_TYPE};
use runtime::limits::Connections;
use runtime::net::TcpListener;
use runtime::{Metrics, Tasks};
use types::Network;
use web::Admission;

pub use self::collector::Collector;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Exports the node's name and version as labels, which queries can join to other series.
pub fn describe_node(metrics: &Metrics, name: &str) {
    let labels = vec![("name", name.to_owned()), ("version", env!("CARGO_PKG_VERSION").to_owned())];
    metrics.gauges("node_info", "Always 1; the labels describe this node").get_or_create(&labels).set(1);
}

/// Serves `GET /metrics` and `probes` to loopback and to `clients` until `tasks` shuts down.
pub async fn serve(
    listener: TcpListener,
    clients: Vec<Network>,
    connections: Connections,
    metrics: Metrics,
    probes: Router,
    tasks: Tasks,
) {
    let scrape = move || std::future::ready(([(CONTENT_TYPE, OPEN_METRICS), (CONNECTION, "close")], metrics.text()));
    let server = web::Server { connections, tls: None };
    let router = probes.route("/metrics", get(scrape));
    let admission =
        move |peer| if is_admitted(&clients, peer) { Admission::unless_loopback(peer) } else { Admission::Denied };
    server.serve_with(admission, listener, router, tasks).await;
}

fn is_admitted(clients: &[Network], peer: IpAddr) -> bool {
    peer.to_canonical().is_loopback() || clients.iter().any(|network| network.contains(peer))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use runtime::OnError;
    use runtime::limits::{ConnectionLimits, LimitMetrics};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    async fn send(request: &[u8]) -> String {
        let metrics = Metrics::new();
        metrics.gauge("answer", "The answer").set(42);
        let tasks = Tasks::new("test");
        let listener = runtime::net::listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let connections =
            Connections::new("test", ConnectionLimits { total: 1, per_peer: 1 }, &LimitMetrics::default());
        let serving = serve(listener, Vec::new(), connections, metrics, Router::new(), tasks.clone());
        tasks.spawn("metrics", OnError::Log, serving);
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
