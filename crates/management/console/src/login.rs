//! Signing in, with a link or a password, and signing out.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use auth::Delegation;
use axum::extract::rejection::ExtensionRejection;
use axum::extract::{DefaultBodyLimit, Extension, FromRequestParts, RawQuery, State};
use axum::http::header::SET_COOKIE;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use axum::{Form, Router};
use headers::{Cookie, HeaderMapExt as _};
use maud::html;
use serde::Deserialize;
use types::{Action, AuditEvent, ErrorKind, Observation, Principal};
use wire::{ErrorCode, Failure};

use crate::links::Grant;
use crate::prompts::{self, CodePrompt, PasswordPrompt};
use crate::sessions::SESSION_LIFETIME;
use crate::{App, guard, layout, setup, ui};

pub const PATH: &str = "/login";
/// Fits a ticket and the longest password twice, percent-encoded.
const FORM_LENGTH_MAX: usize = 8 << 10;
const TITLE: &str = "Sign in";
/// The answer to a link that is not valid.
pub const SPENT_LINK: &str = "This link has expired, has already been used, or has been replaced by a newer one.";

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

/// A request from a browser that need not be signed in. Handlers receive it as an extractor.
pub struct Visitor {
    pub app: App,
    pub address: IpAddr,
    pub headers: HeaderMap,
}

impl FromRequestParts<App> for Visitor {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, ExtensionRejection> {
        let Extension(web::Peer(peer)) = Extension::from_request_parts(parts, app).await?;
        Ok(Self { app: app.clone(), address: peer.ip(), headers: parts.headers.clone() })
    }
}

impl Visitor {
    /// Says why the request may not sign in with a password, if so.
    pub fn obstacle(&self) -> Option<&'static str> {
        if !self.app.environment.passwords.is_enabled() {
            return Some("no user has a password");
        }
        if !guard::is_confidential(&self.app, &self.headers) {
            return Some("passwords are accepted only over HTTPS, or at a loopback address");
        }
        guard::is_cross_origin(&self.headers).then_some("the request came from another site")
    }

    /// Replaces the browser's session, and redirects it to `path`.
    pub fn start_session(&self, delegation: Delegation, resource: &str, path: &str) -> Response {
        self.audit(delegation.caller().principal(), resource, None);
        end_session(&self.app, &self.headers);
        let token = self.app.sessions.open(delegation);
        ([(SET_COOKIE, cookie(&self.app, &token, SESSION_LIFETIME))], Redirect::to(path)).into_response()
    }

    pub fn audit(&self, principal: Principal, resource: &str, denial: Option<&str>) {
        let event = AuditEvent { action: Action::LogIn, resource: resource.to_owned() };
        let denial = denial.map(str::to_owned);
        self.app.environment.auditor.observe(Observation { principal, address: Some(self.address), event, denial });
    }

    /// Records a sign-in with a password that has failed.
    pub fn audit_failure(&self, failure: &Failure) {
        // A name that no account has may be a password in the wrong field, so it is not recorded.
        let resource = failure.fields.get("user").map(|user| format!("password of {user}"));
        self.audit(Principal::Anonymous, resource.as_deref().unwrap_or("password"), Some(&failure.message.to_string()));
    }

    /// Records that a link was not valid, and says so.
    pub fn refuse_link(&self) -> Response {
        self.audit(Principal::Anonymous, "console", Some("the link is unknown, has expired or has been used"));
        self.sign_in_page(SPENT_LINK)
    }

    pub fn sign_in_page(&self, reason: &str) -> Response {
        sign_in_page(&self.app, &self.headers, reason)
    }
}

pub fn routes() -> Router<App> {
    prompts::routes()
        .route(PATH, get(with_link).post(with_password))
        .route(setup::PATH, get(|| std::future::ready(Redirect::to("/"))).post(setup::submit))
        .route(crate::import::PATH, get(|| std::future::ready(Redirect::to("/"))).post(crate::import::submit))
        .layer(DefaultBodyLimit::max(FORM_LENGTH_MAX))
}

/// Exchanges the token of a link for a session cookie, or for the setup form.
async fn with_link(visitor: Visitor, method: Method, RawQuery(query): RawQuery) -> Response {
    // Link checkers must not use the link up.
    if method == Method::HEAD {
        return StatusCode::OK.into_response();
    }
    let Some(token) = web::name::query(&query.unwrap_or_default(), "token") else {
        return Redirect::to("/").into_response();
    };
    let token = String::from_utf8_lossy(&token);
    match visitor.app.links.redeem(&token) {
        Some(Grant::SignIn(delegation)) => visitor.start_session(delegation, "console", "/"),
        Some(Grant::SetUp { .. } | Grant::Finish { .. }) => {
            setup::render(&visitor.app, &setup::initial(&token), None).await
        }
        None => visitor.refuse_link(),
    }
}

#[derive(Deserialize)]
struct Credentials {
    user: String,
    password: String,
}

/// Exchanges a user's name and password for a session cookie, or for the next form.
async fn with_password(visitor: Visitor, Form(Credentials { user, password }): Form<Credentials>) -> Response {
    let result = match visitor.obstacle() {
        Some(reason) => Err(Failure::new(ErrorKind::Denied, ErrorCode::Denied, reason)),
        None => visitor.app.environment.passwords.sign_in(user, password, visitor.address).await,
    };
    match result {
        Ok(SignInStep::Done(delegation)) => visitor.start_session(delegation, "password", "/"),
        Ok(SignInStep::Code(prompt)) => prompts::ask_for_code(&visitor.app, prompt),
        Ok(SignInStep::WithoutRole(prompt)) => {
            visitor.audit(prompt.principal(), "password, without a role", None);
            prompts::ask_for_password(&visitor.app, prompt)
        }
        Err(failure) => {
            visitor.audit_failure(&failure);
            let page = visitor.sign_in_page(&format!("Sign-in failed: {}.", failure.message));
            (status_of(&failure), page).into_response()
        }
    }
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
            (ui::shell_command("Without a password, open the link that this prints:", "holdfast console"))
        }
    } else if (app.environment.is_unjoined)() {
        setup::ask_for_link()
    } else {
        let command =
            ui::open_shell(html! { p { "Open the link that this prints:" } (ui::command("holdfast console")) });
        ui::empty(TITLE, html! { (ui::message(reason)) (command) })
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
        app.sessions.logins.take(&token);
    }
}

/// `SameSite=Strict` would withhold the cookie after a link is followed from another site, such as a chat.
fn cookie(app: &App, token: &str, lifetime: Duration) -> String {
    let secure = if app.is_https { "; Secure" } else { "" };
    format!("{}={token}; Path=/; Max-Age={}; HttpOnly; SameSite=Lax{secure}", app.cookie, lifetime.as_secs())
}
