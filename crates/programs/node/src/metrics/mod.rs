//! The Prometheus endpoint, the task that samples the node's gauges, and the probes of liveness and readiness for container
//! orchestrators, which have no certificate for the gRPC health service.

mod collector;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use http::StatusCode;
use http::header::{CONNECTION, CONTENT_TYPE};
use runtime::limits::Connections;
use runtime::net::TcpListener;
use runtime::{Metrics, OnError, Tasks};
use types::Network;
use web::Admission;

use crate::Result;
use crate::daemon::{Daemon, Platform};

pub use self::collector::Collector;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// Longer than an election.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts the listener. Exports the node's name and version as labels, which queries can join to other series.
pub async fn start(daemon: &Arc<Daemon>) -> Result<()> {
    let Platform { metrics, tasks, .. } = daemon.platform.clone();
    let listener = runtime::net::listen(daemon.config.metrics.listen).await?;
    let labels = vec![("name", daemon.config.name.clone()), ("version", env!("CARGO_PKG_VERSION").to_owned())];
    metrics.gauges("node_info", "Always 1; the labels describe this node").get_or_create(&labels).set(1);
    let clients = daemon.config.metrics.clients.clone();
    let probes = probes(Arc::clone(daemon));
    let serving = serve(listener, clients, daemon.limits.scrapers.clone(), metrics, probes, tasks.clone());
    tasks.spawn("metrics", OnError::Exit, serving);
    Ok(())
}

/// Serves `GET /metrics` and `probes` to loopback and to `clients` until `tasks` shuts down.
async fn serve(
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

/// Returns the routes `/livez` and `/readyz`. Liveness does not depend on other nodes, because a restart would not help.
fn probes(daemon: Arc<Daemon>) -> Router {
    let live = || std::future::ready("live\n");
    let ready = move || readiness(Arc::clone(&daemon));
    Router::new().route("/livez", get(live)).route("/readyz", get(ready))
}

/// A node is ready if it can serve a linearizable read, for which it must reach a quorum and have caught up.
async fn readiness(daemon: Arc<Daemon>) -> (StatusCode, &'static str) {
    let is_serving = *daemon.serving.borrow();
    let Some(member) = daemon.started_member().filter(|_| is_serving) else {
        return (StatusCode::SERVICE_UNAVAILABLE, "starting, stopping or not a member of a cluster\n");
    };
    match daemon.platform.clock.timeout(READ_TIMEOUT, member.state.latest()).await {
        Ok(Ok(_)) => (StatusCode::OK, "ready\n"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "no quorum, or catching up\n"),
    }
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
