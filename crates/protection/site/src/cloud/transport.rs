//! The HTTP client under `object_store`. It adds typed [`Fault`]s, a timeout on stalls instead of on whole transfers,
//! and listings that accept any key.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::stream;
use http::header::{AUTHORIZATION, CONTENT_RANGE, RANGE};
use http::{HeaderValue, Method, StatusCode};
use http_body_util::BodyExt as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use parking_lot::Mutex;
use reqwest::{Body, Certificate, NoProxy, Proxy, dns, redirect};
use runtime::{Clock, blocking};
use types::problem::{Remedy, Span, Text};
use types::text;
use url::Url;

use super::fault::{Class, Fault};
use super::listing;
use crate::READ_LENGTH_MAX;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A request fails when a whole period passes without progress.
const STALL_PERIOD: Duration = Duration::from_mins(1);
/// The further periods that a large transfer waits for its response, since a proxy may hold the whole body while it passes
/// over the slow link. Each wait that runs out doubles the number, up to the maximum.
const PATIENCE_MIN: u32 = 3;
const PATIENCE_MAX: u32 = 48;
/// Metadata services are link-local, and outside a cloud their address often drops packets. The AWS SDKs wait as long.
const METADATA_TIMEOUT: Duration = Duration::from_secs(1);
/// The granularity of upload progress.
const CHUNK_LENGTH: usize = 64 << 10;

/// The connections to one origin. Their client is built on first use, when the destination is known. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Pool(Arc<Mutex<Option<reqwest::Client>>>);

impl Pool {
    /// Closes the connections, once the requests that are in flight have ended.
    pub fn clear(&self) {
        *self.0.lock() = None;
    }
}

/// Creates the HTTP clients of one site: one for the store, and one for its token service, if any.
#[derive(Clone, derive_more::Debug)]
#[debug("Connector({endpoint})")]
pub struct Connector {
    /// Requests to any other origin are for tokens.
    pub endpoint: Url,
    pub ca_certificates: Vec<String>,
    /// The proxy URL, including any password.
    pub proxy: Option<String>,
    /// `AWS_CONTAINER_AUTHORIZATION_TOKEN`, which `object_store` can only read from a file.
    pub container_token: Option<HeaderValue>,
    /// Advice to show when no token can be obtained.
    pub credentials_help: &'static str,
    /// The connections to the store.
    pub pool: Pool,
}

impl Connector {
    pub fn http(&self) -> HttpClient {
        let patience = PATIENCE_MIN.into();
        HttpClient::new(Transport { connector: self.clone(), token_pool: Pool::default(), patience })
    }

    fn is_store(&self, url: &Url) -> bool {
        url.origin() == self.endpoint.origin()
    }

    /// A metadata service must be reached directly: through a proxy it would return the proxy's role.
    fn is_metadata(&self, url: &Url) -> bool {
        !self.is_store(url) && url.scheme() == "http"
    }

    fn client(&self, url: &Url) -> reqwest::Result<reqwest::Client> {
        // Fails only if a provider is installed already.
        drop(rustls::crypto::ring::default_provider().install_default());
        let mut builder = reqwest::Client::builder()
            .user_agent(concat!("holdfast/", env!("CARGO_PKG_VERSION")))
            .redirect(redirect::Policy::none())
            // Concurrent transfers are faster on a connection each.
            .http1_only()
            .connect_timeout(CONNECT_TIMEOUT);
        if self.is_metadata(url) {
            builder = builder.no_proxy().connect_timeout(METADATA_TIMEOUT);
        } else {
            builder = builder.dns_resolver(Arc::new(Resolver));
            if let Some(proxy) = &self.proxy {
                builder = builder.proxy(Proxy::all(proxy)?.no_proxy(NoProxy::from_env()));
            }
        }
        let parse = |text| Certificate::from_der(&BASE64_STANDARD.decode(text).unwrap_or_default());
        let roots = self.ca_certificates.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        let uses_tls = url.scheme() == "https" || self.proxy.as_ref().is_some_and(|proxy| proxy.starts_with("https:"));
        if uses_tls { builder.tls_certs_merge(roots) } else { builder.tls_certs_only(roots) }.build()
    }
}

/// Resolves names within the restriction of this process.
struct Resolver;

impl dns::Resolve for Resolver {
    fn resolve(&self, name: dns::Name) -> dns::Resolving {
        Box::pin(async move { Ok(Box::new(runtime::net::resolve(name.as_str()).await?.into_iter()) as dns::Addrs) })
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.http())
    }
}

#[derive(Debug)]
struct Transport {
    connector: Connector,
    token_pool: Pool,
    /// See [`PATIENCE_MIN`].
    patience: AtomicU32,
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let url =
            Url::parse(&request.uri().to_string()).map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let period = if self.connector.is_metadata(&url) { 2 * METADATA_TIMEOUT } else { STALL_PERIOD };
        let progress = Progress::default();
        progress.watch(period, &self.patience, self.exchange(&url, request, &progress)).await.map_err(|mut fault| {
            if !self.connector.is_store(&url) {
                let help = self.connector.credentials_help;
                fault =
                    Fault::new(Class::NoToken, format!("no credentials: {help} (the token service failed: {fault})"))
                        .advising(Text::from("or give them with the site").remedy(Remedy::give_credentials()));
            }
            HttpError::new(HttpErrorKind::Unknown, fault)
        })
    }
}

impl Transport {
    async fn client(&self, url: &Url) -> reqwest::Result<reqwest::Client> {
        let Pool(pool) = if self.connector.is_store(url) { &self.connector.pool } else { &self.token_pool };
        let existing = pool.lock().clone();
        if let Some(client) = existing {
            return Ok(client);
        }
        let connector = self.connector.clone();
        let url = url.clone();
        let client = blocking(move || connector.client(&url)).await?;
        Ok(pool.lock().get_or_insert(client).clone())
    }

    async fn exchange(&self, url: &Url, request: HttpRequest, progress: &Progress) -> Result<HttpResponse, Fault> {
        let (mut head, body) = request.into_parts();
        if let Some(token) = &self.connector.container_token
            && head.headers.get(AUTHORIZATION).is_some_and(HeaderValue::is_empty)
        {
            head.headers.insert(AUTHORIZATION, token.clone());
        }
        let body = body.collect().await.map_err(|error| Fault::new(Class::Transient, error.to_string()))?.to_bytes();
        let body =
            if head.method == Method::PUT && body.len() > CHUNK_LENGTH { progress.upload(body) } else { body.into() };
        let is_listing = head.extensions.get::<listing::EncodeKeys>().is_some();
        let is_query =
            url.query().is_some_and(|query| query.starts_with("object-lock=") || query.starts_with("versions="));
        let is_whole_object =
            head.method == Method::GET && !head.headers.contains_key(RANGE) && !is_listing && !is_query;
        progress.set_waiting(head.headers.get(RANGE).and_then(range_length) > Some(CHUNK_LENGTH));
        let request = self.client(url).await?.request(head.method, url.clone()).headers(head.headers).body(body);
        let mut response = request.send().await?;
        progress.set_waiting(false);
        let mut body = progress.download(&mut response).await?;
        if !response.status().is_success() {
            return Err(Fault::from_response(response.status(), response.headers(), &String::from_utf8_lossy(&body)));
        }
        // `rclone serve s3` answers a request for a range with status 200. `object_store` checks which range it is.
        let is_range = !is_whole_object && response.headers().contains_key(CONTENT_RANGE);
        let status = if is_range { StatusCode::PARTIAL_CONTENT } else { response.status() };
        // A store that ignores ranges sends the object instead, which `object_store` rejects for good.
        let is_page = !is_whole_object && status == StatusCode::OK && is_web_page(&body);
        // The parser would take any other document for an empty listing.
        if is_page || (is_listing && !listing::is_listing(&String::from_utf8_lossy(&body))) {
            self.connector.pool.clear();
            let message = "the response is not that of an object store";
            return Err(Fault::new(Class::Transient, message)
                .advising(text!("check the {} and any proxy", Span::setting("endpoint"))));
        }
        if is_listing {
            body = listing::encode_keys(&String::from_utf8_lossy(&body)).into_bytes();
        }
        let mut response: HttpResponse = http::Response::from(response).map(|_| body.into());
        *response.status_mut() = status;
        Ok(response)
    }
}

/// Returns the number of bytes that a `Range` header asks for.
fn range_length(header: &HeaderValue) -> Option<usize> {
    let (first, last) = header.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    Some(last.parse::<usize>().ok()?.checked_sub(first.parse().ok()?)? + 1)
}

fn is_web_page(body: &[u8]) -> bool {
    let text = body.trim_ascii_start();
    let starts_with = |tag: &str| text.get(..tag.len()).is_some_and(|start| start.eq_ignore_ascii_case(tag.as_bytes()));
    starts_with("<html") || starts_with("<!doctype html")
}

/// The state of a transfer. Clones share it.
#[derive(Clone, Default)]
struct Progress {
    /// Whether it has moved since it was last checked.
    has_moved: Arc<AtomicBool>,
    /// Whether it is large, its request has been sent, and its response has not begun.
    is_waiting: Arc<AtomicBool>,
}

impl Progress {
    fn mark(&self) {
        self.has_moved.store(true, Ordering::Relaxed);
    }

    fn set_waiting(&self, is_waiting: bool) {
        if self.is_waiting.swap(is_waiting, Ordering::Relaxed) {
            self.mark();
        }
    }

    async fn watch<T>(
        &self,
        period: Duration,
        patience: &AtomicU32,
        transfer: impl Future<Output = Result<T, Fault>>,
    ) -> Result<T, Fault> {
        let mut transfer = pin!(transfer);
        let allowed = patience.load(Ordering::Relaxed);
        let mut idle = 0_u32;
        while idle == 0 || (idle <= allowed && self.is_waiting.load(Ordering::Relaxed)) {
            if let Ok(result) = Clock::real().timeout(period, &mut transfer).await {
                return result;
            }
            idle = if self.has_moved.swap(false, Ordering::Relaxed) { 0 } else { idle + 1 };
        }
        if idle > allowed {
            patience.fetch_max(PATIENCE_MAX.min(2 * allowed), Ordering::Relaxed);
        }
        Err(Fault::new(Class::Transient, format!("the request stalled for {:?}", period * idle)))
    }

    fn upload(&self, mut rest: bytes::Bytes) -> Body {
        let progress = self.clone();
        Body::wrap_stream(stream::iter(std::iter::from_fn(move || {
            progress.mark();
            let chunk = (!rest.is_empty()).then(|| rest.split_to(CHUNK_LENGTH.min(rest.len())))?;
            progress.set_waiting(rest.is_empty());
            Some(Ok::<_, Infallible>(chunk))
        })))
    }

    async fn download(&self, response: &mut reqwest::Response) -> Result<Vec<u8>, Fault> {
        let bounded = |length: u64| match length {
            0..=READ_LENGTH_MAX => Ok(length as usize),
            _ => Err(Fault::new(Class::TooLong(length), "the response is too long")),
        };
        let mut body = Vec::with_capacity(bounded(response.content_length().unwrap_or(0))?);
        while let Some(chunk) = response.chunk().await? {
            self.mark();
            bounded((body.len() + chunk.len()) as u64)?;
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_upload_completes_and_a_stalled_one_fails() {
        let patience = PATIENCE_MIN.into();
        // At a chunk in 8 seconds, 64 kbit/s, the object takes over two hours.
        for (seconds_per_chunk, seconds_to_answer, expected) in [
            (8, 0, Ok(64 << 20)),
            (150, 0, Err(Class::Transient)),
            // A proxy takes the body at once.
            (0, 140, Ok(64 << 20)),
            (0, 400, Err(Class::Transient)),
            (0, 400, Ok(64 << 20)),
        ] {
            let progress = Progress::default();
            let link = async {
                let mut body = progress.upload(vec![0; 64 << 20].into());
                let mut sent = 0;
                while let Some(frame) = body.frame().await {
                    sent += frame.unwrap().into_data().unwrap().len();
                    Clock::real().sleep(Duration::from_secs(seconds_per_chunk)).await;
                }
                Clock::real().sleep(Duration::from_secs(seconds_to_answer)).await;
                Ok(sent)
            };
            assert_eq!(progress.watch(STALL_PERIOD, &patience, link).await.map_err(|fault| fault.class), expected);
        }
    }
}
