//! Signing in and out.

use std::time::Duration;

use axum::extract::{Extension, RawQuery, State};
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse as _, Redirect, Response};
use headers::{Cookie, HeaderMapExt as _};
use types::{Action, AuditEvent, Observation, Principal};

use crate::sessions::SESSION_LIFETIME;
use crate::{App, layout};

pub const PATH: &str = "/login";

/// Exchanges the token of a link for a session cookie.
pub async fn log_in(
    State(app): State<App>,
    Extension(web::Peer(peer)): Extension<web::Peer>,
    method: Method,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    // Link checkers must not use the link up.
    if method == Method::HEAD {
        return StatusCode::OK.into_response();
    }
    let link = web::name::query(&query.unwrap_or_default(), "token").unwrap_or_default();
    let audit = |principal, denial| {
        let event = AuditEvent { action: Action::LogIn, resource: "console".to_owned() };
        app.auditor.observe(Observation { principal, address: Some(peer.ip()), event, denial });
    };
    let Some((token, principal)) = app.sessions.redeem(&String::from_utf8_lossy(&link)) else {
        audit(Principal::Anonymous, Some("the link is unknown, has expired or has been used".to_owned()));
        return sign_in_page("This link has expired or has already been used.");
    };
    audit(principal, None);
    end_session(&app, &headers);
    ([(SET_COOKIE, cookie(&app, &token, SESSION_LIFETIME))], Redirect::to("/")).into_response()
}

pub async fn log_out(State(app): State<App>, headers: HeaderMap) -> Response {
    end_session(&app, &headers);
    ([(SET_COOKIE, cookie(&app, "", Duration::ZERO))], Redirect::to("/")).into_response()
}

/// Returns the page for a browser without a valid session.
pub fn sign_in_page(reason: &str) -> Response {
    let message = format!("{reason} Run `holdfast console` and open the link that it prints.");
    (StatusCode::UNAUTHORIZED, layout::standalone("Sign in", &message)).into_response()
}

/// Returns the session token in a request's cookies.
pub fn session_token(app: &App, headers: &HeaderMap) -> Option<String> {
    headers.typed_get::<Cookie>()?.get(&app.cookie).map(str::to_owned)
}

fn end_session(app: &App, headers: &HeaderMap) {
    if let Some(token) = session_token(app, headers) {
        app.sessions.end(&token);
    }
}

/// `SameSite=Strict` would withhold the cookie after a link is followed from another site, such as a chat.
fn cookie(app: &App, token: &str, lifetime: Duration) -> String {
    let secure = if app.is_https { "; Secure" } else { "" };
    format!("{}={token}; Path=/; Max-Age={}; HttpOnly; SameSite=Lax{secure}", app.cookie, lifetime.as_secs())
}
