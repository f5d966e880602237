//! The checks that precede every page, its deadline, and the rendering of its errors.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{FromRequest as _, Multipart, Request, State};
use axum::http::header::{CONTENT_TYPE, HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use types::Observation;

use crate::page::CSRF_FIELD;
use crate::service::host_of;
use crate::{App, Page, PageError, PageResult, Result, layout, login, pages};

const BODY_LENGTH_MAX: usize = 1 << 20;
/// Enough for the first field of an upload, which is all that is read before the sender is known.
const UPLOAD_START_LENGTH: usize = 4 << 10;
/// In a form or a query. Two bytes encode a field, which takes about a hundred once it is decoded.
const FIELDS_MAX: usize = 1000;
/// Longer than a node waits for a leader, so that the node's own error arrives first.
const READ_TIMEOUT: Duration = Duration::from_secs(25);
/// Allows every node to probe a site.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(200);

/// Rejects a request for a foreign host name that resolves to this listener (DNS rebinding). With HTTPS, the certificate
/// does that.
pub async fn require_known_host(State(app): State<App>, request: Request, next: Next) -> Response {
    let host = host_of(header(request.headers(), HOST));
    if is_confidential(&app, request.headers()) || host.eq_ignore_ascii_case(&app.host) {
        return next.run(request).await;
    }
    let message = "The console is not served under this host name: use localhost, or set console.advertise.";
    (StatusCode::MISDIRECTED_REQUEST, message).into_response()
}

/// Returns whether a request came over HTTPS, or was addressed to loopback. Plain HTTP under another name has passed a proxy.
pub fn is_confidential(app: &App, headers: &HeaderMap) -> bool {
    let host = host_of(header(headers, HOST));
    let is_loopback = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    app.is_https || is_loopback || host.eq_ignore_ascii_case("localhost")
}

/// Returns whether a request names an origin other than the console's own.
pub fn is_cross_origin(headers: &HeaderMap) -> bool {
    let origin = header(headers, ORIGIN).split_once("://").map(|(_, address)| address);
    headers.contains_key(ORIGIN) && origin != Some(header(headers, HOST))
}

/// Passes a request on with its [`Page`] if it belongs to a session whose user is still valid.
pub async fn require_session(State(app): State<App>, request: Request, next: Next) -> Response {
    let token = login::session_token(&app, request.headers());
    let Some(session) = token.and_then(|token| app.sessions.logins.find(&token)) else {
        return login::sign_in_page(&app, request.headers(), "You are not signed in.");
    };
    let address = request.extensions().get().map(|web::Peer(peer)| peer.ip());
    let principal = session.delegation.caller().principal();
    let auditor = Arc::clone(&app.environment.auditor);
    let deny = |reason: &str| auditor.observe(Observation::denial(principal, address, "console", reason));
    if let Err(status) = session.delegation.check(&app.environment.clock) {
        deny(status.message());
        return login::sign_in_page(&app, request.headers(), &format!("Your session has ended: {}.", status.message()));
    }
    let is_read = request.method().is_safe();
    let page = Page::new(app, session, &request);
    let limit = if is_read { READ_TIMEOUT } else { CHANGE_TIMEOUT };
    let deadline = request.extensions().get::<web::Deadline>().cloned().unwrap_or_default();
    let result =
        deadline.limit(page.clock(), limit, Box::pin(handle(&page, request, next))).await.unwrap_or_else(|| {
            let outcome = if is_read { "" } else { " The action may or may not have taken effect." };
            let message = format!("The cluster did not respond within {} seconds.{outcome}", limit.as_secs());
            Err(PageError::new(StatusCode::GATEWAY_TIMEOUT, message))
        });
    let response = result.unwrap_or_else(|error| layout::error(&page, &error, is_read));
    if response.status() == StatusCode::FORBIDDEN {
        deny("a page or form was forbidden");
    }
    response
}

async fn handle(page: &Page, mut request: Request, next: Next) -> PageResult {
    check_field_count(request.uri().query().unwrap_or_default().as_bytes())?;
    if !request.method().is_safe() {
        request = reject_forgery(page, request).await?;
    }
    request.extensions_mut().insert(page.clone());
    let mut response = next.run(request).await;
    if let Some(error) = response.extensions_mut().remove::<PageError>() {
        return Err(error);
    }
    // axum's extractors reject malformed input in plain text.
    let status = response.status();
    if status.is_client_error() && header(response.headers(), CONTENT_TYPE).starts_with("text/plain") {
        let text = to_bytes(response.into_body(), BODY_LENGTH_MAX).await.unwrap_or_default();
        return Err(PageError::new(status, String::from_utf8_lossy(&text)));
    }
    if status == StatusCode::METHOD_NOT_ALLOWED {
        return Err(PageError::new(status, "This address cannot be opened directly. Go back and use the form."));
    }
    Ok(response)
}

/// Requires the session's CSRF token and, if the client names an origin, that it is the console's own.
async fn reject_forgery(page: &Page, request: Request) -> Result<Request> {
    let forbidden = |message: &str| PageError::new(StatusCode::FORBIDDEN, message);
    let (parts, body) = request.into_parts();
    if is_cross_origin(&parts.headers) {
        return Err(forbidden("The request came from another site."));
    }
    let too_large = |_| PageError::new(StatusCode::PAYLOAD_TOO_LARGE, "The form is incomplete or larger than 1 MiB.");
    let (start, body) = if parts.uri.path() == pages::UPLOAD_PATH {
        peek(body).await.map_err(too_large)?
    } else {
        let whole = to_bytes(body, BODY_LENGTH_MAX).await.map_err(too_large)?;
        (whole.clone(), Body::from(whole))
    };
    if !is_multipart(&parts.headers) {
        check_field_count(&start)?;
    }
    let token = csrf_token(&parts.headers, &start).await.unwrap_or_default();
    // Digests compare in constant time.
    if blake3::hash(&token) != blake3::hash(page.session.csrf_token.as_bytes()) {
        return Err(forbidden("The form does not belong to this session. Reload the page and try again."));
    }
    Ok(Request::from_parts(parts, body))
}

/// Reads the start of an upload, which must have the CSRF token. Returns that, and a body that still yields everything.
async fn peek(body: Body) -> Result<(Bytes, Body), axum::Error> {
    let mut rest = body.into_data_stream().fuse();
    let mut start = Vec::new();
    while start.len() < UPLOAD_START_LENGTH
        && let Some(chunk) = rest.next().await
    {
        start.extend(chunk?);
    }
    let start = Bytes::from(start);
    Ok((start.clone(), Body::from_stream(stream::iter([Ok(start)]).chain(rest))))
}

/// Limits the fields of a URL-encoded form or query.
fn check_field_count(encoded: &[u8]) -> Result<()> {
    if encoded.split(|byte| *byte == b'&').nth(FIELDS_MAX).is_some() {
        let message = format!("The form has more than {FIELDS_MAX} fields.");
        return Err(PageError::new(StatusCode::PAYLOAD_TOO_LARGE, message));
    }
    Ok(())
}

/// Handlers read such a form one field at a time.
fn is_multipart(headers: &HeaderMap) -> bool {
    header(headers, CONTENT_TYPE).starts_with("multipart/form-data")
}

async fn csrf_token(headers: &HeaderMap, body: &Bytes) -> Option<Vec<u8>> {
    if !is_multipart(headers) {
        return web::name::query(std::str::from_utf8(body).ok()?, CSRF_FIELD);
    }
    let mut request = Request::new(Body::from(body.clone()));
    request.headers_mut().clone_from(headers);
    let mut form = Multipart::from_request(request, &()).await.ok()?;
    loop {
        let field = form.next_field().await.ok()??;
        if field.name() == Some(CSRF_FIELD) {
            return field.bytes().await.ok().map(Vec::from);
        }
    }
}

/// Returns the value of a header, or the empty string.
fn header(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
