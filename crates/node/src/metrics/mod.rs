//! The Prometheus endpoint, and the task that samples the node's gauges.

mod collector;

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

pub use self::collector::Collector;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// The endpoint is unauthenticated, so idle connections must not be able to exhaust the node's file descriptors.
const CONNECTIONS_MAX: usize = 16;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Serves `GET /metrics` until shutdown.
pub async fn serve(listener: TcpListener, metrics: Metrics, shutdown: Shutdown) {
    let scrape = move || std::future::ready(([(CONTENT_TYPE, OPEN_METRICS), (CONNECTION, "close")], metrics.text()));
    let service = TowerToHyperService::new(Router::new().route("/metrics", get(scrape)));
    let respond = move |stream| respond(stream, service.clone()).boxed();
    let server = TcpListenerStream::new(listener).for_each_concurrent(CONNECTIONS_MAX, respond).boxed();
    shutdown.unless_cancelled(server).await;
}

async fn respond(stream: std::io::Result<TcpStream>, service: TowerToHyperService<Router>) {
    let clock = Clock::real();
    let Ok(stream) = stream else { return clock.sleep(ACCEPT_RETRY_DELAY).await };
    let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service).boxed();
    // A failed connection concerns only its client.
    let _ = clock.timeout(CONNECTION_TIMEOUT, connection).await;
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
        tasks.spawn("metrics", OnError::Log, serve(listener, metrics, tasks.shutdown()));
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
