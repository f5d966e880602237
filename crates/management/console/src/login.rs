//! Signing in, with a link or a password, and signing out.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use auth::Delegation;
use axum::extract::{DefaultBodyLimit, Extension, RawQuery, State};
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use axum::{Form, Router};
use headers::{Cookie, HeaderMapExt as _};
use maud::html;
use serde::Deserialize;
use types::{Action, AuditEvent, ErrorKind, Observation, Principal};
use wire::{ErrorCode, Failure};

use crate::prompts::{self, CodePrompt, PasswordPrompt};
use crate::sessions::SESSION_LIFETIME;
use crate::{App, guard, layout, setup, ui};

pub const PATH: &str = "/login";
/// Fits a ticket and the longest password twice, percent-encoded.
const FORM_LENGTH_MAX: usize = 8 << 10;
const TITLE: &str = "Sign in";

/// Checks the passwords of users (docs/protocols/management.md#console-passwords).
#[tonic::async_trait]
pub trait PasswordSignIn: Send + Sync {
    /// Returns whether any user has a password.
    fn is_enabled(&self) -> bool;

    /// Checks the name and password for a new user.
    ///
    /// # Errors
    /// `InvalidRequest` with the rule that one of them breaks.
    fn check_new(&self, name: &str, password: &str) -> Result<(), Failure>;

    /// Checks a name and password, and returns what follows.
    ///
    /// # Errors
    /// `Denied` if either is wrong, with the field `user` for the audit log if the account exists; the code
    /// [`ErrorCode::OverLimit`] after too many failures.
    async fn sign_in(&self, name: String, password: String, address: IpAddr) -> Result<SignInStep, Failure>;
}

/// What follows a right password.
pub enum SignInStep {
    /// A session with these rights.
    Done(Delegation),
    /// A one-time code.
    Code(Arc<dyn CodePrompt>),
    /// No session, because the password is only that for SMB.
    WithoutRole(Arc<dyn PasswordPrompt>),
}

pub fn routes() -> Router<App> {
    prompts::routes()
        .route(PATH, get(with_link).post(with_password))
        .route(setup::PATH, get(setup::show).post(setup::submit))
        .layer(DefaultBodyLimit::max(FORM_LENGTH_MAX))
}

/// Exchanges the token of a link for a session cookie.
async fn with_link(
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
    let Some(link) = web::name::query(&query.unwrap_or_default(), "token") else {
        return Redirect::to("/").into_response();
    };
    let Some(delegation) = app.sessions.redeem(&String::from_utf8_lossy(&link)) else {
        let denial = "the link is unknown, has expired or has been used";
        audit(&app, peer, Principal::Anonymous, "console", Some(denial));
        return sign_in_page(&app, &headers, "This link has expired or has already been used.");
    };
    start_session(&app, peer, &headers, delegation, "console")
}

#[derive(Deserialize)]
struct Credentials {
    user: String,
    password: String,
}

/// Exchanges a user's name and password for a session cookie, or for the next form.
async fn with_password(
    State(app): State<App>,
    Extension(web::Peer(peer)): Extension<web::Peer>,
    headers: HeaderMap,
    Form(Credentials { user, password }): Form<Credentials>,
) -> Response {
    let result = match obstacle(&app, &headers) {
        Some(reason) => Err(Failure::new(ErrorKind::Denied, ErrorCode::Denied, reason)),
        None => app.environment.passwords.sign_in(user, password, peer.ip()).await,
    };
    match result {
        Ok(SignInStep::Done(delegation)) => start_session(&app, peer, &headers, delegation, "password"),
        Ok(SignInStep::Code(prompt)) => prompts::ask_for_code(&app, prompt),
        Ok(SignInStep::WithoutRole(prompt)) => {
            audit(&app, peer, prompt.principal(), "password, without a role", None);
            prompts::ask_for_password(&app, prompt)
        }
        Err(failure) => refuse(&app, peer, &headers, &failure),
    }
}

/// Says why a request may not sign in with a password, if so.
pub fn obstacle(app: &App, headers: &HeaderMap) -> Option<&'static str> {
    if !app.environment.passwords.is_enabled() {
        return Some("no user has a password");
    }
    if !guard::is_confidential(app, headers) {
        return Some("passwords are accepted only over HTTPS, or at a loopback address");
    }
    guard::is_cross_origin(headers).then_some("the request came from another site")
}

fn refuse(app: &App, peer: SocketAddr, headers: &HeaderMap, failure: &Failure) -> Response {
    audit_failure(app, peer, failure);
    (status_of(failure), sign_in_page(app, headers, &format!("Sign-in failed: {}.", failure.message))).into_response()
}

/// Records a sign-in with a password that has failed.
pub fn audit_failure(app: &App, peer: SocketAddr, failure: &Failure) {
    // A name that no account has may be a password in the wrong field, so it is not recorded.
    let resource =
        failure.fields.get("user").map_or_else(|| "password".to_owned(), |user| format!("password of {user}"));
    audit(app, peer, Principal::Anonymous, &resource, Some(failure.message.as_str()));
}

/// Returns the status of the response to a failed step of a sign-in.
pub fn status_of(failure: &Failure) -> StatusCode {
    match failure.kind {
        ErrorKind::InvalidRequest => StatusCode::BAD_REQUEST,
        ErrorKind::Denied if failure.code == ErrorCode::OverLimit => StatusCode::TOO_MANY_REQUESTS,
        ErrorKind::Denied => StatusCode::UNAUTHORIZED,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

pub fn start_session(
    app: &App,
    peer: SocketAddr,
    headers: &HeaderMap,
    delegation: Delegation,
    resource: &str,
) -> Response {
    (open_session(app, peer, headers, delegation, resource), Redirect::to("/")).into_response()
}

/// Replaces the browser's session, and returns the header that sets the new cookie.
pub fn open_session(
    app: &App,
    peer: SocketAddr,
    headers: &HeaderMap,
    delegation: Delegation,
    resource: &str,
) -> [(HeaderName, String); 1] {
    audit(app, peer, delegation.caller().principal(), resource, None);
    end_session(app, headers);
    let token = app.sessions.open(delegation);
    [(SET_COOKIE, cookie(app, &token, SESSION_LIFETIME))]
}

pub fn audit(app: &App, peer: SocketAddr, principal: Principal, resource: &str, denial: Option<&str>) {
    let event = AuditEvent { action: Action::LogIn, resource: resource.to_owned() };
    let observation = Observation { principal, address: Some(peer.ip()), event, denial: denial.map(str::to_owned) };
    app.environment.auditor.observe(observation);
}

pub async fn log_out(State(app): State<App>, headers: HeaderMap) -> Response {
    end_session(&app, &headers);
    ([(SET_COOKIE, cookie(&app, "", Duration::ZERO))], Redirect::to("/")).into_response()
}

/// Returns the page for a browser without a valid session. It asks for a password only if it would accept one.
pub fn sign_in_page(app: &App, headers: &HeaderMap, reason: &str) -> Response {
    let body = if app.environment.passwords.is_enabled() && guard::is_confidential(app, headers) {
        let user = html! { input name="user" autocomplete="username" autocapitalize="none" required autofocus; };
        let password = html! { input type="password" name="password" autocomplete="current-password" required; };
        html! {
            h2 { (TITLE) }
            p { (ui::message(reason)) }
            form method="post" action=(PATH) {
                (ui::field("User", "", user))
                (ui::field("Password", "", password))
                p { button.primary { (TITLE) } }
            }
            p.muted { (ui::message("Without a password, run `holdfast console` and open the link that it prints.")) }
        }
    } else if (app.environment.is_unjoined)() {
        setup::ask_for_link()
    } else {
        ui::empty(TITLE, ui::message(&format!("{reason} Run `holdfast console` and open the link that it prints.")))
    };
    (StatusCode::UNAUTHORIZED, layout::standalone(TITLE, &body)).into_response()
}

/// Returns the session token in a request's cookies.
pub fn session_token(app: &App, headers: &HeaderMap) -> Option<String> {
    headers.typed_get::<Cookie>()?.get(&app.cookie).map(str::to_owned)
}

/// Ends the session that a request belongs to, if any.
pub fn end_session(app: &App, headers: &HeaderMap) {
    if let Some(token) = session_token(app, headers) {
        app.sessions.end(&token);
    }
}

/// `SameSite=Strict` would withhold the cookie after a link is followed from another site, such as a chat.
fn cookie(app: &App, token: &str, lifetime: Duration) -> String {
    let secure = if app.is_https { "; Secure" } else { "" };
    format!("{}={token}; Path=/; Max-Age={}; HttpOnly; SameSite=Lax{secure}", app.cookie, lifetime.as_secs())
}
